/** Tests the gob decoder that reuses parsed type definitions. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  createGobValueDecoder,
  GobDecoder,
  GobEncoder,
  gob,
} from '../../../../../lib/core/gob/index.ts';

test('the single-value and streaming gob decoders agree on valid, corrupted and truncated input', () => {
  const schema = gob.struct('Sample', { Name: gob.string, Ports: gob.slice(gob.uint16, 'Ports') });
  const bytes = new GobEncoder().encode(schema, { Name: 'web', Ports: [80, 443] }).finish();
  const decode = createGobValueDecoder(schema);
  const outcome = (run: () => unknown): unknown => {
    try {
      return run();
    } catch (error) {
      return String(error);
    }
  };
  for (const [i, byte] of bytes.entries()) {
    for (const input of [bytes.with(i, byte ^ 1), bytes.with(i, 0), bytes.subarray(0, i), bytes]) {
      assert.deepEqual(
        outcome(() => decode(input)),
        outcome(() => new GobDecoder(input).next(schema)),
      );
    }
  }
});
