/**
 * Decodes streams in Go's gob format that contain a single struct. Every stream starts with type
 * definitions, which take longer to parse than a small value does. This decoder therefore parses
 * our own encoder's definitions once, and skips them in any stream that starts with the same bytes.
 */
import { GobDecoder, GobMessageDecoder } from './decoder.js';
import { GobEncoder } from './encoder.js';
import { GobReader } from './reader.js';
import { createZeroValueStruct, type Schema, type StructNode } from './schema.js';

/**
 * Returns a function that is equivalent to `new GobDecoder(bytes).next(schema)`, and throws the
 * same errors. `schema` must describe a struct.
 */
export function createGobValueDecoder<T>(schema: Schema<T>): (bytes: Uint8Array) => T {
  const zero = createZeroValueStruct(schema.node as StructNode) as T;
  const sample = new GobEncoder().encode(schema, zero).finish();
  const primed = new GobMessageDecoder();
  const reader = new GobReader(sample);
  let length = 0;
  while (primed.decode(reader.bytes(), schema) === undefined) length = reader.offset;
  const definitions = sample.subarray(0, length);
  return (bytes) => {
    if (bytes.length > length && Buffer.compare(bytes.subarray(0, length), definitions) === 0) {
      const message = new GobReader(bytes.subarray(length)).bytes();
      // Use the shared decoder only if the next message is a value. An additional type definition
      // would change the decoder's state and affect later streams.
      const isValue = message.length > 0 && new GobReader(message).smallInt() >= 0;
      if (isValue) return primed.decode(message, schema) as T;
    }
    return new GobDecoder(bytes).next(schema);
  };
}
