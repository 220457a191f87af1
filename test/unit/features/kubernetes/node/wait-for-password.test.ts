/** Tests the probe that stops a node from generating a new password while other routers run. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, createServer } from 'node:net';
import { test } from 'node:test';
import { acceptsConnections } from '../../../../../features/kubernetes/node/initial-password.js';
import { requireIpv6 } from '../../../../support/requirements.js';

for (const [family, host, address] of [
  [4, '127.0.0.1', '127.0.0.1'],
  [6, '::1', '[::1]'],
] as const) {
  test(`the startup probe detects a running router on a node with an IPv${family} address`, async (t) => {
    if (!requireIpv6(t, family)) return;
    const server = createServer((socket) => socket.destroy()).listen(0, host);
    t.after(() => server.close());
    await once(server, 'listening');
    const { port } = server.address() as AddressInfo;
    assert.equal(await acceptsConnections(address, port), true);
    await once(server.close(), 'close');
    assert.equal(await acceptsConnections(address, port), false);
  });
}
