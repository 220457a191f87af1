/**
 * Splits a large gob stream into smaller, self-contained streams without decoding it, so that each
 * part can be processed quickly. Both generators read the input lazily.
 */
import { ByteWriter, concatBytes } from '../bytes.ts';
import { DecodeError } from '../errors.ts';
import { GobReader, writeSmallInt, writeUint } from './reader.ts';
import { WireTypeRegistry } from './wire-types.ts';

/**
 * Maximum size of the type definitions and leading fields that are copied into every part. Real
 * streams need less than 1 KiB. Without a limit, splitting would take quadratic time.
 */
const MAX_REPEATED_BYTES = 16 * 1024;

interface GobMessage {
  /** The encoded message, including its length prefix. */
  readonly bytes: Uint8Array;
  readonly content: Uint8Array;
  /**
   * The gob type ID of the message. It is positive if the message contains a value. Otherwise, the
   * message contains a type definition.
   */
  readonly typeId: number;
}

/**
 * Splits a gob stream that contains many values into shorter streams. Each resulting part starts
 * with the type definitions, so it can be decoded on its own.
 * @param partBytes The size at which a part is ended. A part may exceed it by one group of values.
 * @param group Number of consecutive values that must stay in the same part.
 * @throws {DecodeError} If the stream is truncated or contains an invalid integer.
 */
export function* splitGobValues(
  stream: Uint8Array,
  partBytes: number,
  group: number,
): Generator<Uint8Array> {
  const definitions: Uint8Array[] = [];
  let values: Uint8Array[] = [];
  let length = 0;
  for (const { bytes, typeId } of messagesOf(stream)) {
    if (typeId <= 0) {
      definitions.push(bytes);
      continue;
    }
    values.push(bytes);
    length += bytes.length;
    if (values.length % group !== 0 || length < partBytes) continue;
    yield concatBytes(...definitions, ...values);
    values = [];
    length = 0;
  }
  if (values.length > 0) yield concatBytes(...definitions, ...values);
}

/**
 * Splits a gob stream that contains one struct whose last field is a long list. Each resulting
 * stream contains the same struct, but with only about `partBytes` bytes of the list.
 * @throws {DecodeError} If the stream is malformed.
 */
export function* splitGobList(stream: Uint8Array, partBytes: number): Generator<Uint8Array> {
  const definitions: Uint8Array[] = [];
  const types = new WireTypeRegistry();
  for (const { bytes, content, typeId } of messagesOf(stream)) {
    const reader = new GobReader(content);
    reader.smallInt();
    if (typeId <= 0) {
      types.define(-typeId, reader);
      definitions.push(bytes);
      continue;
    }
    types.requireDefined(typeId);
    const type = types.get(typeId);
    const fields = type?.kind === 'struct' ? type.fields : [];
    const headStart = reader.offset;
    for (let field = -1; reader.remainingBytes > 0;) {
      const delta = reader.uint();
      if (delta === 0) break;
      field += delta;
      const fieldType = fields[field]?.typeId;
      if (fieldType === undefined) throw new DecodeError('gob-field-number', `field ${field}`);
      const list = types.get(fieldType);
      if (list?.kind !== 'slice') {
        types.skipValue(fieldType, reader);
        continue;
      }
      // `head` holds the encoded struct up to the start of the list. These bytes are copied into
      // every part.
      const head = content.subarray(headStart, reader.offset);
      checkRepeatedBytes(head.length);
      for (let left = reader.elementCount(Infinity, content.length); left > 0;) {
        const start = reader.offset;
        let count = 0;
        for (; left > 0 && reader.offset - start < partBytes; left--, count++) {
          types.skipValue(list.element, reader);
        }
        const writer = new ByteWriter();
        writeSmallInt(writer, typeId);
        writer.bytes(head);
        writeUint(writer, count);
        const value = writer.bytes(content.subarray(start, reader.offset)).u8(0).finish();
        const length = new ByteWriter();
        writeUint(length, value.length);
        yield concatBytes(...definitions, length.finish(), value);
      }
      return;
    }
  }
}

function* messagesOf(stream: Uint8Array): Generator<GobMessage> {
  let definitionBytes = 0;
  for (let at = 0; at < stream.length;) {
    const reader = new GobReader(stream.subarray(at));
    const content = reader.bytes();
    const bytes = stream.subarray(at, at + reader.offset);
    at += reader.offset;
    const typeId = new GobReader(content).smallInt();
    if (typeId <= 0) definitionBytes += bytes.length;
    checkRepeatedBytes(definitionBytes);
    yield { bytes, content, typeId };
  }
}

function checkRepeatedBytes(bytes: number): void {
  if (bytes <= MAX_REPEATED_BYTES) return;
  throw new DecodeError(
    'gob-definition',
    `gob stream has more than ${MAX_REPEATED_BYTES} bytes of type definitions or leading fields`,
  );
}
