/** Tests reading the kernel's socket tables. */
import assert from 'node:assert/strict';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { type AddressInfo, createServer } from 'node:net';
import { test } from 'node:test';
import { isTcpListenerTrusted } from '../../../../../lib/api/io/tcp-listener-trust.ts';
import {
  parseSocketTable,
  readSockets,
  SocketState,
} from '../../../../../lib/core/io/socket-table.ts';

test('a row yields its owner, its IPv6 address and its IPv4-mapped address', () => {
  const [socket] = parseSocketTable(
    '   0: B80D0120000000000000000001000000:0016 0000000000000000FFFF00000701280A:C3D4 01 ' +
      '00000000:00000000 00:00000000 00000002  1000        3 1234\n',
  );
  assert.deepEqual(
    [socket?.localIp(), socket?.localPort, socket?.remoteIp(), socket?.state, socket?.uid],
    ['2001:db8::1', 22, '10.40.1.7', SocketState.established, 1000],
  );
});

test("the current user's TCP port is trusted only while it has a listener", async (t) => {
  const server = createServer().listen(0, '127.0.0.1');
  t.after(() => server.close());
  await once(server, 'listening');
  const { port } = server.address() as AddressInfo;
  assert.equal(isTcpListenerTrusted(port), true);
  await once(server.close(), 'close');
  assert.equal(isTcpListenerTrusted(port), false);
});

test('an unconnected UDP socket is listed as closed', async (t) => {
  const socket = createSocket('udp4').bind(0, '127.0.0.1');
  t.after(() => socket.close());
  await once(socket, 'listening');
  const found = readSockets('udp').find(({ localPort }) => localPort === socket.address().port);
  assert.deepEqual([found?.localIp(), found?.state], ['127.0.0.1', SocketState.closed]);
});
