/** Implements the subset of Go's `encoding/gob` that Weave Net messages use. */
export { createGobValueDecoder, GobDecoder } from './decoder.js';
export { GobEncoder } from './encoder.js';
export type { Schema, ValueOf } from './schema.js';
export * as gob from './schema.js';
