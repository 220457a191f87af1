/** Tests the per-client connection limit of the DNS server's TCP listener. */
import assert from 'node:assert/strict';
import { connect } from 'node:net';
import { test } from 'node:test';
import { listenForDnsOverTcp } from '../../../../dns/io/tcp-listener.js';

/** Sends a one-byte message on a new connection. Resolves to whether the server replied. */
function isAnswered(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(port, '127.0.0.1', () => socket.write(Uint8Array.of(0, 1, 42)));
    socket.on('error', () => {});
    socket.once('data', () => socket.end());
    socket.once('close', () => resolve(socket.bytesRead > 0));
  });
}

test('closed DNS connections do not count towards the per-client connection limit', async (t) => {
  const listener = await listenForDnsOverTcp(
    '127.0.0.1',
    0,
    (message, _client, reply) => reply(message),
    () => true,
  );
  t.after(() => listener.close());
  for (let count = 1; count <= 100; count++) {
    assert.ok(await isAnswered(listener.port), `connection ${count} was refused`);
  }
});
