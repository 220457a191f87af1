/**
 * Tests the limits on resources that untrusted peers can consume: accepted connections, log lines,
 * recorded refusals, gossip channels and sessions.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { type Logger, RateLimitedLog, silentLogger } from '../../../lib/core/log.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { Gossip, MAX_RELAY_ONLY_CHANNELS } from '../../../mesh/gossip/gossip.ts';
import type { MeshAction } from '../../../mesh/mesh-types.ts';
import {
  ACCEPT_INTERVAL_MS,
  ACCEPT_RATE_LIMIT_BURST,
  AcceptRateLimiter,
  MAX_QUEUED_CONNECTION_BUFFER_BYTES,
  MAX_QUEUED_CONNECTIONS,
} from '../../../mesh/peer/accept-rate-limiter.ts';
import {
  MAX_REMEMBERED_REFUSALS,
  REFUSAL_RETENTION_MS,
  RefusedConnectionLog,
} from '../../../mesh/peer/refused-connection-log.ts';
import { MAX_INBOUND_HANDSHAKES } from '../../../mesh/peer/session-table.ts';
import { newMesh } from '../../sim/world/new-mesh.ts';
import { SeededRandom } from '../../sim/world/seeded-random.ts';

const inbound = (connId: number) => ({
  connId,
  remoteAddr: `198.51.100.7:${connId}`,
  localAddr: '192.0.2.1:6783',
});

test('the listener accepts a burst of inbound connections immediately, then one every 50 ms', () => {
  const gate = new AcceptRateLimiter();
  for (let i = 1; i <= ACCEPT_RATE_LIMIT_BURST + 3; i++) assert.equal(gate.add(inbound(i)), null);
  let entered = 0;
  while (gate.take(1000) !== null) entered++;
  assert.equal(entered, ACCEPT_RATE_LIMIT_BURST);
  const atMs = gate.nextTimeoutMs(1000);
  assert.equal(atMs, 1000 + ACCEPT_INTERVAL_MS);
  assert.equal(
    gate.take(1000 + ACCEPT_INTERVAL_MS)?.connection.connId,
    ACCEPT_RATE_LIMIT_BURST + 1,
  );
  assert.equal(gate.remove(ACCEPT_RATE_LIMIT_BURST + 2), true);
  assert.equal(gate.take(2000)?.connection.connId, ACCEPT_RATE_LIMIT_BURST + 3);
  assert.equal(gate.nextTimeoutMs(2000), Infinity);
});

test('a rate-limited connection is accepted on time even if its delay is not a whole number of milliseconds', () => {
  const random = new SeededRandom(3);
  const gate = new AcceptRateLimiter();
  let nowMs = 1000;
  for (let i = 1; i <= 500; i++) {
    gate.add(inbound(i));
    nowMs += random.float();
    if (gate.take(nowMs) !== null) continue;
    nowMs = gate.nextTimeoutMs(nowMs);
    assert.notEqual(nowMs, Infinity, 'no connection is queued');
    assert.notEqual(gate.take(nowMs), null, `at ${nowMs}`);
  }
});

test('1,000 authenticated hosts connect within 5 s, while unauthenticated hosts stay rate-limited', () => {
  const from = (i: number) => ({ ...inbound(i), remoteAddr: `10.0.${i >> 8}.${i & 255}:5000` });
  for (const [isAdmitted, limitMs] of [
    [true, 5_000],
    [false, Number.POSITIVE_INFINITY],
  ] as const) {
    const gate = new AcceptRateLimiter();
    const inside = new Set<number>();
    /**
     * Time of each host's next connection attempt. Evicted hosts retry after one to three seconds.
     */
    const calls = Array.from({ length: 1_000 }, (_, i) => ({ id: i + 1, atMs: 0 }));
    let nowMs = 0;
    for (; inside.size < 1_000 && nowMs < 20_000; nowMs += 10) {
      for (const call of calls) {
        if (call.atMs > nowMs) continue;
        call.atMs = Number.POSITIVE_INFINITY;
        const evicted = gate.add(from(call.id));
        if (evicted === null) continue;
        const waitMs = 1_000 + ((evicted.connId * 37) % 2_000);
        (calls[evicted.connId - 1] as typeof call).atMs = nowMs + waitMs;
      }
      // Each handshake completes within one 10 ms step.
      const entering: number[] = [];
      for (let next = gate.take(nowMs); next !== null; next = gate.take(nowMs)) {
        entering.push(next.connection.connId);
      }
      for (const id of entering) {
        if (isAdmitted) gate.refundToken(from(id).remoteAddr, nowMs);
        inside.add(id);
      }
    }
    if (isAdmitted) assert.ok(inside.size === 1_000 && nowMs < limitMs, `${inside.size}`);
    else
      assert.ok(
        inside.size <= ACCEPT_RATE_LIMIT_BURST + 20_000 / ACCEPT_INTERVAL_MS,
        `${inside.size}`,
      );
  }
});

test('repeated successful connections from one address are still rate-limited', () => {
  const gate = new AcceptRateLimiter();
  let entered = 0;
  for (let i = 1; i <= 90; i++) {
    gate.add(inbound(i));
    if (gate.take(0) === null) continue;
    entered++;
    gate.refundToken(inbound(i).remoteAddr, 0);
  }
  assert.equal(entered, ACCEPT_RATE_LIMIT_BURST + 1);
});

test('evicts the oldest connection when the accept queue is full', () => {
  const gate = new AcceptRateLimiter();
  for (let i = 1; i <= MAX_QUEUED_CONNECTIONS; i++) gate.add(inbound(i));
  assert.equal(gate.add(inbound(500))?.connId, 1);
  assert.equal(gate.waitingCount, MAX_QUEUED_CONNECTIONS);
});

test('a connection flood from one address does not evict connections from other addresses', () => {
  const gate = new AcceptRateLimiter();
  gate.add({ ...inbound(1), remoteAddr: '203.0.113.1:5000' });
  gate.add({ ...inbound(2), remoteAddr: '[2001:db8::1]:5000' });
  for (let i = 3; i <= 1000; i++) {
    const evicted = gate.add(inbound(i));
    if (evicted !== null) assert.equal(evicted.remoteAddr.startsWith('198.51.100.7:'), true);
  }
  const late = gate.add({ ...inbound(1001), remoteAddr: '203.0.113.1:5001' });
  assert.match(
    late?.remoteAddr ?? '',
    /^198\.51\.100\.7:/,
    "a late arrival evicts one of the flooder's connections",
  );
  assert.equal(gate.take(0)?.connection.connId, 1);
  assert.equal(gate.take(0)?.connection.connId, 2);
});

test('the accept rate limiter treats an IPv6 /64 as a single source', () => {
  const gate = new AcceptRateLimiter();
  gate.add({ ...inbound(1), remoteAddr: '[2001:db8:0:1::1]:5000' });
  gate.add({ ...inbound(2), remoteAddr: '203.0.113.1:5000' });
  for (let i = 3; i <= 1000; i++) {
    const remoteAddr = `[2001:db8:0:2::${i.toString(16)}]:5000`;
    const evicted = gate.add({ ...inbound(i), remoteAddr });
    if (evicted !== null) assert.match(evicted.remoteAddr, /^\[2001:db8:0:2::/);
  }
  assert.equal(gate.take(0)?.connection.connId, 1);
  assert.equal(gate.take(0)?.connection.connId, 2);
});

test('a host that floods the accept queue does not starve other hosts', () => {
  const gate = new AcceptRateLimiter();
  let nowMs = 0;
  for (let i = 1; i <= 400; i++) gate.add(inbound(i));
  while (gate.take(nowMs) !== null);
  const others = ['203.0.113.1:5000', '203.0.113.2:5000'];
  for (const [i, remoteAddr] of others.entries()) gate.add({ ...inbound(900 + i), remoteAddr });
  const taken: (string | undefined)[] = [];
  for (let i = 0; i < 4; i++) {
    nowMs += ACCEPT_INTERVAL_MS;
    taken.push(gate.take(nowMs)?.connection.remoteAddr);
  }
  const isOther = (address?: string): boolean => others.includes(address ?? '');
  assert.deepEqual(taken.filter(isOther), others);
  assert.equal(taken[1], '198.51.100.7:21', 'the oldest connection is served too');
});

test('data received on a connection in the accept queue is buffered up to a limit', () => {
  const gate = new AcceptRateLimiter();
  gate.add(inbound(1));
  assert.equal(gate.bufferEarlyBytes(1, encodeUtf8('wea')), true);
  assert.equal(gate.bufferEarlyBytes(1, encodeUtf8('ve')), true);
  assert.equal(gate.bufferEarlyBytes(7, encodeUtf8('another peer')), true);
  assert.equal(gate.bufferEarlyBytes(1, new Uint8Array(MAX_QUEUED_CONNECTION_BUFFER_BYTES)), false);
  assert.deepEqual(gate.take(0)?.earlyBytes, encodeUtf8('weave'));
});

test('a protocol header received while a connection is in the accept queue is processed once it is accepted', () => {
  const mesh = newMesh({ name: 1 as PeerName });
  const written = new Set<number>();
  const closed = new Set<number>();
  const poll = (): void => {
    for (let next = mesh.pollAction(); next !== null; next = mesh.pollAction()) {
      if (next.type === 'write' && next.bytes.length === 1) written.add(next.connId);
      if (next.type === 'close') closed.add(next.connId);
    }
  };
  mesh.start(0);
  const count = ACCEPT_RATE_LIMIT_BURST + 5;
  for (let connId = 1; connId <= count; connId++) {
    mesh.handleAccepted(inbound(connId), 0);
    poll();
    mesh.handleBytes(connId, Uint8Array.of(...encodeUtf8('weave'), 1, 2), 0);
    poll();
  }
  mesh.handleAccepted(inbound(900), 0);
  mesh.handleBytes(900, new Uint8Array(MAX_QUEUED_CONNECTION_BUFFER_BYTES + 1), 0);
  poll();
  assert.deepEqual([...closed], [900]);
  for (let i = 1; i <= 6; i++) {
    mesh.handleTimeout(i * ACCEPT_INTERVAL_MS);
    poll();
  }
  assert.equal(written.size, count, 'each header was answered with the encryption flag');
});

test('repeated log lines are rate-limited, and the number of suppressed lines is logged', () => {
  const lines: string[] = [];
  const log: Logger = {
    ...silentLogger,
    info: (text, fields) => lines.push(`${text} ${JSON.stringify(fields)}`),
  };
  const limited = new RateLimitedLog({ log });
  for (let i = 0; i < 50; i++) limited.info('kind', 'refused', { i }, 1000);
  assert.equal(lines.length, 10);
  limited.info('other', 'else', {}, 1000);
  limited.info('kind', 'refused', {}, 12_000);
  assert.deepEqual(lines.slice(10), ['else {}', 'refused {"suppressed":40}']);
});

test('the list of recently refused addresses is limited in size and its entries expire', () => {
  const refusals = new RefusedConnectionLog();
  const refusal = (port: number) => ({ address: `192.0.2.1:${port}`, code: 'c', text: 't' });
  refusals.record('192.0.2.1', refusal(1), 0);
  refusals.record('192.0.2.1', refusal(2), 10);
  assert.deepEqual(refusals.list(20), [refusal(2)]);
  assert.deepEqual(refusals.list(11 + REFUSAL_RETENTION_MS), []);
  for (let i = 0; i < MAX_REMEMBERED_REFUSALS + 5; i++) refusals.record(`ip${i}`, refusal(i), 0);
  assert.equal(refusals.list(0).length, MAX_REMEMBERED_REFUSALS);
  refusals.forget('ip30');
  assert.equal(refusals.list(0).length, MAX_REMEMBERED_REFUSALS - 1);
});

test('a router relays only a limited number of unknown gossip channels', () => {
  const gossip = new Gossip(1 as PeerName, {
    routes: () => ({
      unicastHop: () => undefined,
      broadcastHops: () => [],
      randomNeighbours: () => [],
    }),
    poorlyConnectedNeighbours: () => [],
    connIdOf: () => undefined,
    onError: () => assert.fail(),
  });
  const sendGossip = (channel: string) =>
    gossip.handleMessage(
      1,
      { kind: 'gossip', channel, source: 2 as PeerName, payload: encodeUtf8('x') },
      0,
    );
  for (let i = 0; i < MAX_RELAY_ONLY_CHANNELS + 7; i++) sendGossip(`channel-${i}`);
  sendGossip('n'.repeat(1000));
  assert.equal(gossip.counters['gossip-surrogate-refused'], 7);
  assert.equal(gossip.counters['gossip-channel-name-too-long'], 1);
});

test('a router forgets unknown gossip channels once they are idle, and never relays digest messages', () => {
  const ends = new Map([
    [2, 20],
    [3, 30],
  ] as [PeerName, number][]);
  const gossip = new Gossip(1 as PeerName, {
    routes: () => ({
      unicastHop: (peer) => peer,
      broadcastHops: () => [3 as PeerName],
      randomNeighbours: (except) => [...ends.keys()].filter((peer) => peer !== except),
    }),
    poorlyConnectedNeighbours: () => [],
    connIdOf: (peer) => ends.get(peer),
    onError: () => assert.fail(),
  });
  const digestSync = { digests: () => new Map([[1, 1n]]), stateOf: () => null };
  const words = { name: 'words', digestSync, completeState: () => null };
  const take = (): null => null;
  gossip.register({ ...words, onGossip: take, onGossipBroadcast: take, onGossipUnicast: take });
  gossip.addConnection(20, false, 0);
  gossip.addConnection(30, true, 0);
  const sendGossip = (channel: string, kind: 'gossip' | 'broadcast', nowMs: number): void =>
    gossip.handleMessage(
      20,
      { kind, channel, source: 2 as PeerName, payload: encodeUtf8(`${channel} ${nowMs}`) },
      nowMs,
    );
  // While a digest message for peer 3 is queued, peer 2 (which lacks digest support) sends gossip
  // on the digest channel.
  gossip.spreadCompleteState();
  sendGossip('digests', 'gossip', 0);
  sendGossip('digests', 'broadcast', 0);
  assert.equal(gossip.takeNextMessage(30)?.channel, 'digests');
  assert.equal(gossip.takeNextMessage(30), null, 'only local gossip is queued');

  for (let i = 0; i < MAX_RELAY_ONLY_CHANNELS; i++) sendGossip(`invented-${i}`, 'gossip', 0);
  while (gossip.takeNextMessage(30) !== null);
  sendGossip('nameserver', 'gossip', 1_000);
  assert.equal(gossip.takeNextMessage(30), null);
  sendGossip('nameserver', 'gossip', 40_000);
  assert.equal(gossip.takeNextMessage(30)?.channel, 'nameserver');
});

test('inbound connections that send nothing are limited in number and time out', () => {
  const mesh = newMesh({ name: 1 as PeerName });
  const actions: MeshAction[] = [];
  const poll = (): void => {
    for (let next = mesh.pollAction(); next !== null; next = mesh.pollAction()) actions.push(next);
  };
  mesh.start(0);
  let nowMs = 0;
  for (let connId = 1; connId <= 300; connId++) {
    nowMs += ACCEPT_INTERVAL_MS / 2;
    mesh.handleAccepted(inbound(connId), nowMs);
    poll();
    mesh.handleTimeout(nowMs);
    poll();
  }
  const closed = actions.filter(({ type }) => type === 'close').length;
  assert.ok(
    300 - closed <= MAX_INBOUND_HANDSHAKES + MAX_QUEUED_CONNECTIONS,
    `${closed} were closed`,
  );
  for (let atMs = mesh.nextTimeoutMs(); atMs < nowMs + 20_000;) {
    mesh.handleTimeout(atMs);
    poll();
    atMs = mesh.nextTimeoutMs();
  }
  const ids = new Set(actions.flatMap((a) => (a.type === 'close' ? [a.connId] : [])));
  assert.equal(ids.size, 300, 'all connections close after the header deadline');
  assert.deepEqual(mesh.status(nowMs, 0).connections, [], 'silent connections are not listed');
});
