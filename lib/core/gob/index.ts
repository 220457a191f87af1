/** Implements the subset of Go's `encoding/gob` that Weave Net messages use. */
export { createGobValueDecoder, GobDecoder } from './decoder.ts';
export { GobEncoder } from './encoder.ts';
export type { Schema, ValueOf } from './schema.ts';
export * as gob from './schema.ts';
