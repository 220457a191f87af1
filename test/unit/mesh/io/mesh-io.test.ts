/**
 * Tests the mesh on real loopback sockets: connection setup, errors, invalid input and shutdown.
 */

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { lookup } from 'node:dns/promises';
import { once } from 'node:events';
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';
import os from 'node:os';
import { type TestContext, test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { systemClock } from '../../../../lib/core/clock.ts';
import { errorCode } from '../../../../lib/core/errors.ts';
import { formatHostsLine, HOSTS_FILE } from '../../../../lib/core/etc-hosts/host-entries.ts';
import { type Ip, parseIp } from '../../../../lib/core/ip.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { getIntSocketOption, IPPROTO_TCP, TCP_MAXSEG } from '../../../../lib/sys/socket-options.ts';
import type { DialAction } from '../../../../mesh/dial/dial-types.ts';
import { listAdvertisedAddresses } from '../../../../mesh/io/advertised-addresses.ts';
import { MeshRunner } from '../../../../mesh/io/mesh-runner.ts';
import { resolveTarget, sortAddressesForDialling } from '../../../../mesh/io/resolve-target.ts';
import { TcpSession } from '../../../../mesh/io/tcp-session.ts';
import {
  TCP_MSS_BYTES,
  type TcpHandlers,
  TcpTransport,
} from '../../../../mesh/io/tcp-transport.ts';
import type { Mesh } from '../../../../mesh/mesh.ts';
import type {
  OverlayTransport,
  TransportEvent,
} from '../../../../mesh/transport/overlay-transport.ts';
import { type NewMeshOptions, newMesh } from '../../../sim/world/new-mesh.ts';
import { SeededRandom } from '../../../sim/world/seeded-random.ts';
import { SimChannel, WordSetGossip } from '../../../sim/world/sim-channel.ts';
import { generousTimeoutMs } from '../../../support/wait.ts';

const DEADLINE_MS = generousTimeoutMs(10_000);

/** Checks the condition on every event loop iteration until it is true or the deadline passes. */
async function until(condition: () => boolean, what: string): Promise<void> {
  const endMs = systemClock.nowMs() + DEADLINE_MS;
  while (!condition()) {
    assert.ok(systemClock.nowMs() < endMs, `${what}: not in time`);
    await nextTurn();
  }
}

/**
 * A fake overlay that reports a connection as established after one control message, without using
 * UDP.
 */
class EagerOverlay implements OverlayTransport {
  readonly name = 'sleeve';
  onEvent: (event: TransportEvent) => void = () => {};
  prepare(): void {}
  confirm(connId: number): void {
    this.onEvent({ type: 'control', connId, subTag: 1, data: new Uint8Array(0) });
  }
  handleControl(connId: number): void {
    // Deliver the event asynchronously, as the data plane thread would.
    setImmediate(() => this.onEvent({ type: 'established', connId }));
  }
  stop(): void {}
  setForwarding(): void {}
  forgetPeer(): void {}
}

const LOCAL = parseIp('127.0.0.1');
const dialTo = (address: string): DialAction => ({
  type: 'dial',
  target: address,
  addresses: [address],
  direct: true,
});

let hosts = 10;

async function router(t: TestContext, options: Partial<NewMeshOptions> & { port: number }) {
  const host = `127.0.0.${++hosts}`;
  const words = new SimChannel('words');
  const mesh = newMesh(
    { name: hosts as PeerName, shortId: hosts, ...options },
    { random: new SeededRandom(hosts), transports: [new EagerOverlay()] },
  );
  const sender = mesh.registerChannel(words);
  const tcp = new TcpTransport(
    { localAddresses: [parseIp(host)], listenPort: options.port },
    { log: silentLogger },
  );
  const targets: string[][] = [];
  const runner = new MeshRunner({
    mesh,
    tcp,
    clock: systemClock,
    log: silentLogger,
    onNameLost: () => {},
    onKeyRevoked: () => {},
    onMembersChanged: () => {},
    onTargetsChanged: (texts) => targets.push([...texts]),
  });
  await runner.start();
  t.after(() => runner.stop());
  const established = (): number =>
    runner.status().connections.filter(({ state }) => state === 'established').length;
  const lastError = (): string =>
    runner.status().connections.flatMap(({ lastError: error }) => error?.text ?? [])[0] ?? '';
  return { host, mesh, runner, words, sender, targets, tcp, established, lastError };
}

const noopHandlers: TcpHandlers = {
  onAccepted: () => {},
  onDialed: () => {},
  onDialFailed: () => {},
  onBytes: () => {},
  onWritable: () => {},
  onClosed: () => {},
};

/** Returns a TCP port that was free on 127.0.0.1 a moment ago. */
async function freePort(): Promise<number> {
  const tcp = new TcpTransport({ localAddresses: [LOCAL], listenPort: 0 }, { log: silentLogger });
  await tcp.listen(noopHandlers);
  const { port } = tcp;
  await tcp.shutDown();
  return port;
}

test('control connections limit their TCP MSS so that they survive PMTU black holes', async (t) => {
  const tcp = new TcpTransport({ localAddresses: [LOCAL], listenPort: 0 }, { log: silentLogger });
  await tcp.listen(noopHandlers);
  t.after(() => tcp.shutDown());
  const socket = connect({ host: '127.0.0.1', port: tcp.port });
  t.after(() => socket.destroy());
  await once(socket, 'connect');
  const { fd } = (socket as unknown as { _handle: { fd: number } })._handle;
  assert.ok(getIntSocketOption(fd, IPPROTO_TCP, TCP_MAXSEG) <= TCP_MSS_BYTES);
});

test('three routers connected over real TCP sockets deliver a large broadcast and detect a stopped peer', async (t) => {
  const port = await freePort();
  const password = encodeUtf8('wfvAwt7sj');
  const a = await router(t, { port, password });
  const b = await router(t, { port, password });
  const c = await router(t, { port, password });
  b.runner.connect([await resolveTarget(a.host)], false);
  c.runner.connect([await resolveTarget(`${a.host}:${port}`)], false);
  assert.deepEqual(c.targets, [[`${a.host}:${port}`]]);
  // A loopback address from gossip is never dialled.
  c.runner.connect([await resolveTarget(b.host)], false);
  await until(() => [a, b, c].every((r) => r.established() === 2), 'full mesh');
  // The message is large enough to span many reads and to fill the socket buffer.
  const large = 'x'.repeat(3_000_000);
  a.sender.broadcast(new WordSetGossip([large]));
  await until(() => b.words.words.has(large) && c.words.words.has(large), 'a large message');
  await a.runner.stop();
  await until(
    () => b.established() === 1 && c.established() === 1,
    'the other peers detect the disconnect',
  );
  await until(() => b.mesh.topology.peers.size === 2, 'the peer is removed from the topology');
});

test('after a process stall, pending socket data is read before timeouts fire', async (t) => {
  const events: string[] = [];
  let atMs = Number.POSITIVE_INFINITY;
  const mesh = {
    start() {},
    stop() {},
    connect() {},
    handleSocketClosed() {},
    pollAction: () => null,
    nextTimeoutMs: () => atMs,
    handleAccepted: () => events.push('accepted'),
    handleBytes: () => events.push('bytes'),
    handleTimeout: () => {
      atMs = Number.POSITIVE_INFINITY;
      events.push('timeout');
    },
  } as unknown as Mesh;
  const deps = {
    clock: systemClock,
    log: silentLogger,
    onNameLost: () => {},
    onKeyRevoked: () => {},
    onMembersChanged: () => {},
    onTargetsChanged: () => {},
  };
  const tcp = new TcpTransport({ localAddresses: [LOCAL], listenPort: 0 }, deps);
  const runner = new MeshRunner({ mesh, tcp, ...deps });
  await runner.start();
  t.after(() => runner.stop());
  const peer = connect(tcp.port, '127.0.0.1');
  t.after(() => peer.destroy());
  await until(() => events.length === 1, 'connection');
  atMs = systemClock.nowMs() + 20;
  runner.connect([], false);
  peer.write('heartbeat');
  // Block the event loop, as if the host were suspended.
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 100);
  await until(() => events.length === 3, 'both further events');
  assert.deepEqual(events, ['accepted', 'bytes', 'timeout']);
});

test('an internal error closes only the connection whose message triggered it', async (t) => {
  const port = await freePort();
  const first = await router(t, { port });
  const second = await router(t, { port });
  const third = await router(t, { port });
  first.runner.connect(
    [second, third].map(({ host }) => ({ text: host, ips: [parseIp(host)], port })),
    false,
  );
  await until(() => first.established() === 2, 'two connections');
  const take = first.words.onGossip;
  first.words.onGossip = () => {
    throw new TypeError('a fault');
  };
  second.sender.sendToRandomNeighbours(new WordSetGossip(['x']));
  const faults = (): number => first.runner.status().counters['internal-errors'] ?? 0;
  await until(() => faults() > 0, 'a fault');
  first.words.onGossip = take;
  const { counters } = first.runner.status();
  assert.equal(counters['connections-ended-internal-error'], faults());
  await until(() => first.established() === 2, 'two connections again');
});

test('a refused connection, a wrong password and a busy port produce the Weave Net 2 error messages', async (t) => {
  const listenPort = await freePort();
  const a = await router(t, { port: listenPort, password: encodeUtf8('one') });
  const b = await router(t, { port: listenPort, password: encodeUtf8('two') });
  b.runner.connect([await resolveTarget(`127.0.0.1:${listenPort}`)], false);
  const refused = `dial tcp ${b.host}:0->127.0.0.1:${listenPort}: connect: connection refused`;
  await until(() => b.lastError() === refused, refused);
  b.runner.connect([await resolveTarget(a.host)], true);
  for (const side of [a, b]) {
    await until(() => /Unable to decrypt TCP msg/.test(side.lastError()), 'the decryption error');
  }
  const second = new TcpTransport(
    { localAddresses: [parseIp(a.host)], listenPort },
    { log: silentLogger },
  );
  await assert.rejects(
    second.listen(noopHandlers),
    /listen tcp .* address already in use \(is another Weave router running/,
  );
});

test('invalid input closes only the connection that sent it', async (t) => {
  const port = await freePort();
  const a = await router(t, { port });
  const sockets = await Promise.all(
    ['GET / HTTP/1.1\r\n\r\n', 'weave\x01\x02\x07', 'weave\x01\x02\x00\xff\xff\xff\xff'].map(
      (text) =>
        new Promise<Socket>((resolve) => {
          const socket = connect({ host: a.host, port }, () => resolve(socket));
          socket.write(Buffer.from(text, 'latin1'));
        }),
    ),
  );
  const closed = sockets.map((s) => new Promise((resolve) => s.resume().once('close', resolve)));
  await Promise.all(closed);
  const b = await router(t, { port });
  b.runner.connect([await resolveTarget(a.host)], false);
  await until(() => a.established() === 1, 'a real router');
});

/** A listener that never accepts, so that its short queue fills up and SYNs go unanswered. */
const UNRESPONSIVE_LISTENER = `
  const server = require('node:net').createServer();
  server.listen({ host: '127.0.0.1', port: 0, backlog: 1 }, () => {
    require('node:fs').writeSync(1, String(server.address().port));
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20000);
  });
`;

test('dialling an invalid or unresponsive address reports the cause of the failure', async (t) => {
  const options = { localAddresses: [LOCAL], listenPort: 0 };
  const tcp = new TcpTransport(options, { log: silentLogger });
  const failures: string[] = [];
  await tcp.listen({
    ...noopHandlers,
    onDialFailed: (address, { text }) => failures.push(`${address} ${text}`),
  });
  t.after(() => tcp.shutDown());
  tcp.dial(dialTo('nonsense'));
  await until(() => failures.length === 1, 'a refusal');
  assert.match(failures[0] ?? '', /^nonsense .*invalid/);

  const child = spawn(process.execPath, ['-e', UNRESPONSIVE_LISTENER], {
    stdio: ['ignore', 'pipe', 'inherit'],
  });
  t.after(() => child.kill('SIGKILL'));
  const port = await new Promise((resolve) => child.stdout.once('data', resolve));
  for (let i = 0; i < 8; i++) tcp.dial({ ...dialTo(`127.0.0.1:${port}`), timeoutMs: 200 });
  await until(() => failures.length > 1, 'a timeout');
  assert.match(failures[1] ?? '', /dial tcp 127.0.0.1:0->127.0.0.1:\d+: connect: connection timed/);
});

test('a peer that stops reading is disconnected after a timeout or when the write queue is full', async (t) => {
  const stalledServer = createServer((socket) => socket.pause());
  await new Promise<void>((resolve) => stalledServer.listen(0, '127.0.0.1', resolve));
  t.after(() => stalledServer.close());
  const { port } = stalledServer.address() as AddressInfo;
  for (const [megabytes, code] of [
    [20, 'write-stalled'],
    [60, 'write-queue-full'],
  ] as const) {
    const options = { localAddresses: [], listenPort: 0, writeStallTimeoutMs: 100 };
    const tcp = new TcpTransport(options, { log: silentLogger });
    const errors: string[] = [];
    let blocked = false;
    await tcp.listen({
      ...noopHandlers,
      onDialed: ({ connId }) => {
        blocked = !tcp.write(connId, new Uint8Array(megabytes * 1024 * 1024));
      },
      onClosed: (_connId, error) => errors.push(errorCode(error)),
    });
    t.after(() => tcp.shutDown());
    tcp.dial(dialTo(`127.0.0.1:${port}`));
    await until(() => errors.length === 1, 'the connection error');
    assert.deepEqual(errors, [code]);
    assert.equal(blocked, true);
  }
});

test('slow message processing yields to the event loop between chunks', async (t) => {
  const server = createServer((socket) => socket.end(new Uint8Array(100_000).fill(7)));
  server.listen(0, '127.0.0.1');
  await once(server, 'listening');
  t.after(() => server.close());
  const socket = connect((server.address() as AddressInfo).port, '127.0.0.1');
  let turns = 0;
  let turnOfLast = -1;
  let bytes = 0;
  let isClosed = false;
  const onBytes = (chunk: Uint8Array): void => {
    assert.ok(turns > turnOfLast, 'the event loop ran between chunks');
    turnOfLast = turns;
    for (const endMs = performance.now() + 6; performance.now() < endMs;);
    assert.ok(chunk.every((byte) => byte === 7));
    bytes += chunk.length;
  };
  const onClosed = (): void => {
    isClosed = true;
  };
  const options = { socket, remoteAddr: '127.0.0.1:1', writeStallTimeoutMs: 60_000 };
  new TcpSession(options, { onBytes, onWritable: () => {}, onClosed });
  await until(() => ++turns > 0 && isClosed, 'the connection to close');
  assert.equal(bytes, 100_000);
});

test('the router reports once when the route to a connected peer switches to a different source address', async (t) => {
  const tcp = new TcpTransport(
    { localAddresses: [parseIp('127.0.0.9')], listenPort: 0 },
    { log: silentLogger },
  );
  let accepted = 0;
  await tcp.listen({ ...noopHandlers, onAccepted: () => accepted++ });
  t.after(() => tcp.shutDown());
  const socket = connect({ host: '127.0.0.9', port: tcp.port, localAddress: '127.0.0.8' });
  t.after(() => socket.destroy());
  await until(() => accepted === 1, 'connection');
  assert.deepEqual(
    [tcp.takeReroutedConnections().length, tcp.takeReroutedConnections().length],
    [1, 0],
  );
});

test('a peer with a full receive window is not mistaken for a dead peer', async (t) => {
  const stalledServer = createServer((socket) => socket.pause());
  await new Promise<void>((resolve) => stalledServer.listen(0, '127.0.0.1', resolve));
  t.after(() => stalledServer.close());
  const socket = connect((stalledServer.address() as AddressInfo).port, '127.0.0.1');
  t.after(() => socket.destroy());
  await once(socket, 'connect');
  const options = { socket, remoteAddr: '', writeStallTimeoutMs: DEADLINE_MS };
  const events = { onBytes: () => {}, onWritable: () => {}, onClosed: () => {} };
  const session = new TcpSession(options, events);
  session.write(new Uint8Array(20 * 1024 * 1024));
  // After this point, the socket buffers on both sides are full.
  await until(() => !session.failIfLost(false), 'data in flight');
  assert.equal(session.failIfLost(true), true);
  assert.equal(socket.destroyed, false);
});

test('peer addresses are resolved from IP addresses, hostnames and ports, and invalid addresses are rejected', async () => {
  const [ipv4, ipv6] = ['192.0.2.7', '2001:db8::1'].map(parseIp) as [Ip, Ip];
  assert.deepEqual(await resolveTarget(ipv4), { text: ipv4, ips: [ipv4], port: null });
  assert.deepEqual(await resolveTarget(ipv6), { text: ipv6, ips: [ipv6], port: null });
  const withPort = '[2001:db8::1]:7000';
  assert.deepEqual(await resolveTarget(withPort), { text: withPort, ips: [ipv6], port: 7000 });
  assert.ok((await resolveTarget('localhost:80')).ips.includes(LOCAL));
  // Whether the name is known not to exist depends on whether this machine has a name server.
  const answer = await lookup('no-such-host.invalid').then(String, errorCode);
  const code = answer === 'EAI_AGAIN' ? 'target-lookup-failed' : 'target-unresolved';
  await assert.rejects(resolveTarget('no-such-host.invalid'), { code });
  await assert.rejects(
    resolveTarget('a:b:c'),
    /invalid peer name "a:b:c", should be host\[:port\]/,
  );
  await assert.rejects(resolveTarget('127.0.0.1:nosuchservice'), { code: 'target-port-unknown' });
});

test('resolved addresses are dialled in a stable order that alternates between IPv6 and IPv4', () => {
  const resolved = [
    '192.0.2.9',
    'fe80::1%eth0',
    '2001:db8::2',
    '192.0.2.10',
    'fe80::2',
    '2001:db8::2',
  ];
  const ordered = ['2001:db8::2', '192.0.2.10', '192.0.2.9'];
  assert.deepEqual(sortAddressesForDialling(resolved), ordered);
  assert.deepEqual(sortAddressesForDialling(resolved.toReversed()), ordered);
});

/** Makes the test's mocks of built-in modules visible to named imports until the test ends. */
function exportMocks(t: TestContext): void {
  syncBuiltinESMExports();
  t.after(() => {
    t.mock.restoreAll();
    syncBuiltinESMExports();
  });
}

test('a connection that takes the last file descriptor advertises no addresses instead of throwing', (t) => {
  t.mock.method(os, 'networkInterfaces', () => {
    throw Object.assign(new Error('too many open files'), { code: 'EMFILE' });
  });
  exportMocks(t);
  assert.deepEqual(
    listAdvertisedAddresses([LOCAL], () => false),
    [],
  );
});

test("a peer's underlay address in /etc/hosts is found whatever the case of its name", async (t) => {
  const hosts = `192.0.2.5 Node1\n${formatHostsLine('10.32.0.1', 'node1')}\n`;
  const { readFileSync } = fs;
  t.mock.method(fs, 'readFileSync', (path: string, encoding: BufferEncoding) =>
    path === HOSTS_FILE ? hosts : readFileSync(path, encoding),
  );
  exportMocks(t);
  assert.deepEqual((await resolveTarget('Node1', async () => [])).ips, ['192.0.2.5']);
});
