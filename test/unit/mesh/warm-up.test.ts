/** Tests that the warm-up before a take-over exercises a complete connection. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { systemClock } from '../../../lib/core/clock.js';
import { systemRandom } from '../../../lib/sys/random.js';
import { warmUpMesh } from '../../../mesh/warm-up.js';

test('the startup warm-up connects two in-memory peers until each has a route to the other', () => {
  const deps = { random: systemRandom, clock: systemClock };
  const [first, second] = warmUpMesh({ ciphers: ['aes-256-gcm'] }, deps);
  assert.ok(first && second);
  assert.ok(first.canReach(second.topology.self.name));
  assert.ok(second.canReach(first.topology.self.name));
});
