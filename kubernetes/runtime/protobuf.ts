/**
 * A minimal Protocol Buffers codec for the container runtime interfaces. It reads and writes
 * strings, integers, nested messages, repeated fields and maps by field number. Generated code and
 * its library would be much larger than the few messages that we need.
 * Source: protobuf.dev, "Encoding".
 */
import { decodeUtf8 } from '../../core/bytes.js';
import { DecodeError } from '../../core/errors.js';

const VARINT = 0;
const FIXED64 = 1;
const LENGTH = 2;
const FIXED32 = 5;

type Value = string | number | boolean | Uint8Array;

/**
 * Encodes a message from [field number, value] pairs. Empty strings, zero and false are omitted, as
 * in proto3.
 */
export function encodeProtobuf(...fields: readonly (readonly [number, Value])[]): Uint8Array {
  const parts = fields.flatMap(([field, value]) => {
    if (typeof value === 'number' || typeof value === 'boolean') {
      return Number(value) === 0 ? [] : [varint(field * 8 + VARINT), varint(Number(value))];
    }
    const bytes = typeof value === 'string' ? Buffer.from(value, 'utf8') : value;
    if (bytes.length === 0 && typeof value === 'string') return [];
    return [varint(field * 8 + LENGTH), varint(bytes.length), bytes];
  });
  return Buffer.concat(parts);
}

/** Encodes a non-negative safe integer as a varint. */
function varint(value: number): Uint8Array {
  const bytes: number[] = [];
  let rest = value;
  for (; rest > 127; rest = Math.floor(rest / 128)) bytes.push((rest % 128) | 128);
  return Uint8Array.from([...bytes, rest]);
}

/** A decoded protobuf message. Byte fields are views into the input buffer, not copies. */
export class ProtobufMessage {
  readonly #fields = new Map<number, (number | Uint8Array)[]>();

  /**
   * Decodes a message.
   * @throws {DecodeError} `protobuf-invalid`
   */
  constructor(bytes: Uint8Array) {
    let at = 0;
    const number = (): number => {
      let value = 0;
      // Read a varint, which has at most ten bytes of seven bits each. Negative numbers are not
      // supported, because none of the fields that this project reads can be negative.
      for (let scale = 1; scale < 2 ** 70; scale *= 128) {
        const byte = bytes[at++];
        if (byte === undefined) break;
        value += (byte & 127) * scale;
        if (byte < 128) return value;
      }
      throw new DecodeError('protobuf-invalid', `truncated protobuf varint at byte ${at}`);
    };
    const take = (count: number): Uint8Array => {
      at += count;
      if (at <= bytes.length) return bytes.subarray(at - count, at);
      throw new DecodeError(
        'protobuf-invalid',
        `a protobuf field of ${count} bytes extends past the end of its message`,
      );
    };
    while (at < bytes.length) {
      const tag = number();
      const type = tag % 8;
      let value: number | Uint8Array;
      if (type === VARINT) value = number();
      else if (type === LENGTH) value = take(number());
      else if (type === FIXED64) value = take(8);
      else if (type === FIXED32) value = take(4);
      else throw new DecodeError('protobuf-invalid', `unknown protobuf wire type ${type}`);
      const field = Math.floor(tag / 8);
      const others = this.#fields.get(field);
      if (others === undefined) this.#fields.set(field, [value]);
      else others.push(value);
    }
  }

  /** Returns all values of a repeated length-delimited field. */
  list(field: number): readonly Uint8Array[] {
    return (this.#fields.get(field) ?? []).filter((value) => typeof value !== 'number');
  }

  /**
   * Returns the last value of a length-delimited field, or an empty array if the field is absent.
   */
  bytes(field: number): Uint8Array {
    return this.list(field).at(-1) ?? new Uint8Array();
  }

  text(field: number): string {
    return decodeUtf8(this.bytes(field));
  }

  /** Returns the value of a varint field, or 0 if the field is absent. */
  number(field: number): number {
    const value = this.#fields.get(field)?.at(-1);
    return typeof value === 'number' ? value : 0;
  }

  message(field: number): ProtobufMessage {
    return new ProtobufMessage(this.bytes(field));
  }

  messages(field: number): readonly ProtobufMessage[] {
    return this.list(field).map((bytes) => new ProtobufMessage(bytes));
  }

  /** Returns the value of a `map<string, string>` field. */
  map(field: number): ReadonlyMap<string, string> {
    return new Map(this.messages(field).map((entry) => [entry.text(1), entry.text(2)]));
  }
}
