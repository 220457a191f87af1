/** Tests the handler of `GET /ping`. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type PingDeps, pingTarget } from '../../../../router/peers/ping.js';

test('an IPv6 address is refused instead of being reported as silent', async () => {
  const deps = { arpProber: { ping: async () => null } } as unknown as PingDeps;
  assert.equal((await pingTarget({ address: '10.32.0.5' }, deps)).milliseconds, null);
  await assert.rejects(pingTarget({ address: 'fd00::a20:5' }, deps), { code: 'ping-invalid' });
});
