/** Tests the limits and the connection handling of the DNS server's TCP listener. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect, Socket } from 'node:net';
import { buffer } from 'node:stream/consumers';
import { type TestContext, test } from 'node:test';
import { type DnsTcpQueryHandler, listenForDnsOverTcp } from '../../../../dns/io/tcp-listener.ts';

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

const MESSAGE = Buffer.of(0, 1, 42);

async function connectTo(t: TestContext, handle: DnsTcpQueryHandler): Promise<Socket> {
  const listener = await listenForDnsOverTcp('127.0.0.1', 0, handle, () => true);
  t.after(() => listener.close());
  const socket = connect(listener.port, '127.0.0.1');
  t.after(() => socket.destroy());
  await once(socket, 'connect');
  return socket;
}

test('a DNS client that half-closes its connection still receives a forwarded answer', async (t) => {
  const socket = await connectTo(t, (message, _client, reply) => setTimeout(reply, 50, message));
  socket.end(MESSAGE);
  assert.deepEqual(await buffer(socket), MESSAGE);
});

test('thousands of pipelined DNS queries are all answered', async (t) => {
  const socket = await connectTo(t, (message, _client, reply) => reply(message));
  const messages = Buffer.concat(Array.from({ length: 10_000 }, () => MESSAGE));
  socket.end(messages);
  assert.equal((await buffer(socket)).length, messages.length);
});

test('an idle DNS connection is closed even if an answer took longer than the idle timeout', {
  timeout: 20_000,
}, async (t) => {
  const { setTimeout: setSocketTimeout } = Socket.prototype;
  let answer = (): void => {};
  t.mock.method(
    Socket.prototype,
    'setTimeout',
    function (this: Socket, ms: number, onTimeout?: () => void) {
      const isIdleTimeout = ms === 8_000;
      if (isIdleTimeout) this.once('timeout', () => answer());
      return setSocketTimeout.call(this, isIdleTimeout ? 20 : ms, onTimeout);
    },
  );
  const socket = await connectTo(t, (message, _client, reply) => {
    answer = () => reply(message);
  });
  socket.write(MESSAGE);
  assert.deepEqual(await buffer(socket), MESSAGE);
});
