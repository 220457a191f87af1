/** Tests the handler of `GET /ping`. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { SleeveTransport } from '../../../../fastdp/io/sleeve-transport.ts';
import { pingTarget } from '../../../../router/peers/ping.ts';
import { fake, testContext } from '../../../support/context.ts';

test('an IPv6 address is refused instead of being reported as silent', async () => {
  const context = {
    ...testContext({ arpProber: { ping: async () => null } }),
    sleeve: fake<SleeveTransport>({}),
  };
  assert.equal((await pingTarget({ address: '10.32.0.5' }, context)).milliseconds, null);
  await assert.rejects(pingTarget({ address: 'fd00::a20:5' }, context), { code: 'ping-invalid' });
});
