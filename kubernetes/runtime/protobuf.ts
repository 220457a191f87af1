/**
 * The wire format of Protocol Buffers, as far as the interfaces of container runtimes need it:
 * texts, numbers, messages, lists and maps by their field numbers. A schema compiler and its
 * library would be larger than the few messages read and written here.
 * Source: protobuf.dev, "Encoding".
 */
import { fromUtf8 } from '../../core/bytes.js';
import { DecodeError } from '../../core/errors.js';

const VARINT = 0;
const FIXED64 = 1;
const LENGTH = 2;
const FIXED32 = 5;

type Value = string | number | boolean | Uint8Array;

/** @param fields number and value; what equals the default (empty, 0, false) is left out. */
export function encodeMessage(...fields: readonly (readonly [number, Value])[]): Uint8Array {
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

/** @param value not negative, and exact as a number. */
function varint(value: number): Uint8Array {
  const bytes: number[] = [];
  let rest = value;
  for (; rest > 127; rest = Math.floor(rest / 128)) bytes.push((rest % 128) | 128);
  return Uint8Array.from([...bytes, rest]);
}

/** A received message. Unknown fields are ignored; views lead into the input. */
export class Message {
  readonly #fields = new Map<number, (number | Uint8Array)[]>();

  /** @throws {DecodeError} `protobuf-invalid` */
  constructor(bytes: Uint8Array) {
    let at = 0;
    const number = (): number => {
      let value = 0;
      // Negative numbers have ten bytes, and mean nothing here.
      for (let scale = 1; scale < 2 ** 70; scale *= 128) {
        const byte = bytes[at++];
        if (byte === undefined) break;
        value += (byte & 127) * scale;
        if (byte < 128) return value;
      }
      throw new DecodeError('protobuf-invalid', `a number is cut off at byte ${at}`);
    };
    const take = (count: number): Uint8Array => {
      at += count;
      if (at <= bytes.length) return bytes.subarray(at - count, at);
      throw new DecodeError(
        'protobuf-invalid',
        `a field is longer than its message, ${count} bytes`,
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
      else throw new DecodeError('protobuf-invalid', `unknown wire type ${type}`);
      const field = Math.floor(tag / 8);
      const others = this.#fields.get(field);
      if (others === undefined) this.#fields.set(field, [value]);
      else others.push(value);
    }
  }

  /** Of a repeated field. */
  list(field: number): readonly Uint8Array[] {
    return (this.#fields.get(field) ?? []).filter((value) => typeof value !== 'number');
  }

  /** Empty if the field is absent; the last one counts. */
  bytes(field: number): Uint8Array {
    return this.list(field).at(-1) ?? new Uint8Array();
  }

  text(field: number): string {
    return fromUtf8(this.bytes(field));
  }

  /** 0 if the field is absent. */
  number(field: number): number {
    const value = this.#fields.get(field)?.at(-1);
    return typeof value === 'number' ? value : 0;
  }

  message(field: number): Message {
    return new Message(this.bytes(field));
  }

  messages(field: number): readonly Message[] {
    return this.list(field).map((bytes) => new Message(bytes));
  }

  /** Of texts. */
  map(field: number): ReadonlyMap<string, string> {
    return new Map(this.messages(field).map((entry) => [entry.text(1), entry.text(2)]));
  }
}
