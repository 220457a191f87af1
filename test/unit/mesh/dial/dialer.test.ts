/** Tests the dialer with a fake clock that jumps from one timer to the next. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseIp } from '../../../../lib/core/ip.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { MAX_DISCOVERED_TARGETS } from '../../../../mesh/dial/choose-addresses.ts';
import {
  INITIAL_DIAL_BACKOFF_MS,
  MAX_DIAL_BACKOFF_MS,
  MAX_UNREACHABLE_BACKOFF_MS,
} from '../../../../mesh/dial/dial-target.ts';
import type { DialerMeshState, DialerOptions } from '../../../../mesh/dial/dial-types.ts';
import { Dialer, MAX_CONCURRENT_DISCOVERY_DIALS } from '../../../../mesh/dial/dialer.ts';
import { ABSENT_NEIGHBOUR_EXPIRY_MS } from '../../../../mesh/dial/known-neighbours.ts';
import {
  CLOSE_CODE_CONNECTED_TO_SELF,
  CLOSE_CODE_LEGACY_PEER_OVER_IPV6,
} from '../../../../mesh/peer/close-reasons.ts';
import type { PeerPresence } from '../../../../mesh/records/peer-presence-tracker.ts';
import type { LinkSelection } from '../../../../mesh/topology/link-selector.ts';
import type { PeerEntry } from '../../../../mesh/topology/peer-entry.ts';
import { fc } from '../../../support/fast-check.ts';
import { entry, link, linkMap, seededRandom } from '../../../support/topology.ts';

const REFUSED = { code: 'econnrefused', text: 'connection refused' };
const OTHER = 2 as PeerName;
/** A link selection that makes the dialer connect to every peer immediately. */
const ALL_PEERS: LinkSelection = {
  hashRingNeighbours: new Set(),
  selectedPeers: new Set(),
  peersWithTraffic: new Set(Array.from({ length: 10_000 }, (_, i) => i as PeerName)),
  isFullMesh: true,
};
const ENDED = { code: 'closed', text: 'EOF' };
const OURSELF = { code: CLOSE_CODE_CONNECTED_TO_SELF, text: 'cannot connect to ourself' };

interface World {
  readonly connections: { remoteAddr: string; outbound: boolean }[];
  peers: readonly PeerEntry[];
  readonly connectedPeers: Set<PeerName>;
  linkSelection: LinkSelection;
  endpoints?: NonNullable<DialerMeshState['endpoints']>;
  readonly standings: Map<PeerName, PeerPresence>;
  readonly keyIds: Map<PeerName, string>;
}

function setup(options: Partial<DialerOptions> = {}, seed = 1) {
  const world: World = {
    connections: [],
    peers: [],
    connectedPeers: new Set(),
    linkSelection: ALL_PEERS,
    standings: new Map(),
    keyIds: new Map(),
  };
  const self = 1 as PeerName;
  const meshState = () => ({
    ...world,
    peers: new Map(world.peers.map((peer) => [peer.name, peer])),
    localPeer: self,
    connectionCount: world.connections.length,
    keyIdOf: (peer: PeerName) => world.keyIds.get(peer) ?? null,
    peerState: (peer: PeerName) => world.standings.get(peer) ?? 'missing',
  });
  const dialer = new Dialer(
    { ownPort: 6783, discovery: true, connLimit: 0, ...options },
    { random: seededRandom(seed), meshState },
  );
  return { world, dialer };
}

function dials(dialer: Dialer): string[] {
  const found: string[] = [];
  for (let action = dialer.pollAction(); action !== null; action = dialer.pollAction()) {
    found.push(`${action.addresses}${action.direct ? ' direct' : ''}`);
  }
  return found;
}

const item = (text: string, ips: string, port: number | null = null) => ({
  text,
  ips: ips.split(' ').map(parseIp),
  port,
});
const stateOf = (dialer: Dialer, address: string) =>
  dialer.targets().find((target) => target.address === address);

test("configured peers are dialled immediately, and their port defaults to the local router's port", () => {
  const { dialer } = setup({ ownPort: 7000 });
  dialer.connect(
    [item('a', '10.0.0.1'), item('b:9', '10.0.0.2', 9), item('c', 'fe80::1')],
    false,
    0,
  );
  assert.deepEqual(dials(dialer), [
    '10.0.0.1:7000 direct',
    '10.0.0.2:9 direct',
    '[fe80::1]:7000 direct',
  ]);
  assert.deepEqual(dialer.locations.configured.targetsAsEntered, ['a', 'b:9', 'c']);
  assert.equal(dialer.nextTimeoutMs(), Infinity);
});

test('the dial backoff grows by 50% per attempt from about 2 s to about 10 s, with jitter', () => {
  const { dialer } = setup();
  dialer.connect([item('a', '10.0.0.1')], false, 0);
  let nowMs = 0;
  let intervalMs = INITIAL_DIAL_BACKOFF_MS;
  for (let attempt = 0; attempt < 30; attempt++) {
    assert.deepEqual(dials(dialer), ['10.0.0.1:6783 direct']);
    dialer.handleAttemptFailed('10.0.0.1:6783', REFUSED, nowMs);
    const delayMs = dialer.nextTimeoutMs() - nowMs;
    assert.ok(delayMs >= intervalMs / 2 && delayMs < intervalMs * 1.5, `${delayMs}`);
    intervalMs = Math.min(intervalMs * 1.5, MAX_UNREACHABLE_BACKOFF_MS);
    dialer.handleTimeout(nowMs + delayMs - 1);
    assert.deepEqual(dials(dialer), []);
    nowMs += delayMs;
    dialer.handleTimeout(nowMs);
  }
  assert.equal(intervalMs, MAX_UNREACHABLE_BACKOFF_MS);
  assert.deepEqual(stateOf(dialer, '10.0.0.1:6783')?.lastError, REFUSED);
});

test('a peer whose session went silent is redialled quickly, but only for five minutes', () => {
  const { dialer } = setup();
  const key = '10.0.0.1:6783';
  dialer.connect([item('a', '10.0.0.1')], false, 0);
  dials(dialer);
  dialer.handleConnected(key, OTHER, 0);
  dialer.handleEnded(key, { code: 'socket-unacknowledged', text: '' }, OTHER, 0);
  for (let nowMs = 0; nowMs < 400_000; dialer.handleTimeout(nowMs)) {
    const { timeoutMs = 10_000 } = dialer.pollAction() ?? assert.fail('no attempt');
    dialer.handleAttemptFailed(key, REFUSED, nowMs + timeoutMs);
    assert.equal(dialer.nextTimeoutMs() - nowMs < 5_000, nowMs < 300_000, `at ${nowMs} ms`);
    nowMs = dialer.nextTimeoutMs();
  }
});

test('a broken connection is redialled immediately, unless it broke at once', () => {
  const { dialer } = setup();
  dialer.connect([item('a', '10.0.0.1')], false, 0);
  dials(dialer);
  for (const [i, code] of ['socket-econnreset', 'replaced-by-peer', 'socket-epipe'].entries()) {
    dialer.handleConnected('10.0.0.1:6783', OTHER, i * 8_000);
    dialer.handleEnded('10.0.0.1:6783', { code, text: '' }, OTHER, (i + 1) * 8_000);
    assert.equal(dials(dialer).length, 1);
  }
  dialer.handleConnected('10.0.0.1:6783', OTHER, 24_000);
  dialer.handleEnded('10.0.0.1:6783', { code: 'socket-econnreset', text: '' }, OTHER, 24_100);
  assert.deepEqual(dials(dialer), []);
});

test('saved neighbours are dialled quickly for five minutes after a start', () => {
  const { dialer } = setup();
  const address = '10.0.0.1:6783';
  dialer.locations.restoreNeighbours([{ name: OTHER, address }]);
  dialer.start(0);
  dialer.refreshTargets(0);
  for (let nowMs = 0; nowMs < 400_000; dialer.handleTimeout(nowMs)) {
    const { timeoutMs = 10_000 } = dialer.pollAction() ?? assert.fail('no attempt');
    dialer.handleAttemptFailed(address, REFUSED, nowMs + timeoutMs);
    assert.equal(dialer.nextTimeoutMs() - nowMs < 5_000, nowMs < 300_000, `at ${nowMs} ms`);
    nowMs = dialer.nextTimeoutMs();
  }
});

test('the dial backoff grows to 6 minutes for a host that accepts TCP but rejects the session', () => {
  const { dialer } = setup();
  dialer.connect([item('a', '10.0.0.1')], false, 0);
  let nowMs = 0;
  let delayMs = 0;
  for (let attempt = 0; attempt < 30; attempt++) {
    assert.deepEqual(dials(dialer), ['10.0.0.1:6783 direct']);
    dialer.handleEnded('10.0.0.1:6783', ENDED, null, nowMs);
    delayMs = dialer.nextTimeoutMs() - nowMs;
    nowMs += delayMs;
    dialer.handleTimeout(nowMs);
  }
  assert.ok(delayMs >= MAX_DIAL_BACKOFF_MS / 2);
  dials(dialer);
  dialer.handleEnded('10.0.0.1:6783', ENDED, null, nowMs);
  dialer.retryNow(nowMs);
  assert.deepEqual(dials(dialer), ['10.0.0.1:6783 direct'], 'the network has changed');
});

test('former neighbours that have left the topology are redialled for one day', () => {
  const { dialer, world } = setup();
  const other = 2 as PeerName;
  const third = 3 as PeerName;
  const connections = linkMap([
    link(other, { remoteTcpAddr: '10.0.0.2:40000', outbound: false }),
    link(third, { remoteTcpAddr: '10.0.0.3:7000' }),
  ]);
  world.peers = [entry(1, { connections }), entry(other), entry(third)];
  world.connections.push({ remoteAddr: '10.0.0.2:40000', outbound: false });
  world.connections.push({ remoteAddr: '10.0.0.3:7000', outbound: true });
  for (const name of [other, third]) world.connectedPeers.add(name);
  dialer.refreshTargets(0);
  assert.deepEqual(dials(dialer), []);
  const known = dialer.locations.knownPeers();
  assert.deepEqual(known, [
    { name: other, address: '10.0.0.2:6783' },
    { name: third, address: '10.0.0.3:7000' },
  ]);

  world.peers = [entry(1)];
  world.connections.length = 0;
  world.connectedPeers.clear();
  dialer.refreshTargets(1000);
  assert.deepEqual(dials(dialer), ['10.0.0.2:6783', '10.0.0.3:7000']);
  dialer.refreshTargets(10 * ABSENT_NEIGHBOUR_EXPIRY_MS);
  assert.ok(dialer.locations.neighbours.has(other), 'an isolated host forgets no peers');

  world.connections.push({ remoteAddr: '10.0.0.4:6783', outbound: true });
  world.keyIds.set(third, 'key');
  dialer.refreshTargets(11 * ABSENT_NEIGHBOUR_EXPIRY_MS);
  dialer.refreshTargets(12 * ABSENT_NEIGHBOUR_EXPIRY_MS + 1);
  assert.deepEqual(
    [dialer.locations.neighbours.has(other), dialer.locations.neighbours.has(third)],
    [false, true],
    'a member does not expire',
  );

  const next = setup().dialer;
  next.locations.restoreNeighbours(known);
  next.refreshTargets(0);
  assert.deepEqual(dials(next), ['10.0.0.2:6783', '10.0.0.3:7000']);
  next.connect([], true, 1);
  assert.deepEqual(next.locations.knownPeers(), [], 'a new peer list replaces the known peers');
});

test('a peer is redialled immediately if its session lasted over a minute, and with backoff otherwise', () => {
  const { dialer, world } = setup();
  dialer.connect([item('a', '10.0.0.1')], false, 0);
  dials(dialer);
  world.connections.push({ remoteAddr: '10.0.0.1:6783', outbound: true });
  dialer.handleConnected('10.0.0.1:6783', OTHER, 10);
  assert.equal(stateOf(dialer, '10.0.0.1:6783')?.state, 'connected');
  world.connections.pop();
  dialer.handleEnded('10.0.0.1:6783', ENDED, null, 60_001);
  assert.deepEqual(dials(dialer), ['10.0.0.1:6783 direct']);
  dialer.handleEnded('10.0.0.1:6783', ENDED, null, 60_002);
  assert.deepEqual(dials(dialer), []);
  const delayMs = dialer.nextTimeoutMs() - 60_002;
  assert.ok(delayMs >= 1000 && delayMs < 3000);
});

test('an address that belongs to the local host is redialled with a backoff starting at 30 s', () => {
  const { dialer } = setup();
  dialer.connect([item('a', '10.0.0.1'), item('b', '10.0.0.2')], false, 0);
  dials(dialer);
  dialer.handleEnded('10.0.0.2:6783', ENDED, null, 0);
  let nowMs = 1;
  for (const longestMs of [45_000, 67_500, 101_250]) {
    dialer.handleEnded('10.0.0.1:6783', OURSELF, null, nowMs);
    assert.equal(dialer.remoteTargetCount(), 1);
    const tryAtMs = stateOf(dialer, '10.0.0.1:6783')?.tryAtMs ?? assert.fail();
    assert.ok(tryAtMs - nowMs >= longestMs / 3 && tryAtMs - nowMs <= longestMs, `${tryAtMs}`);
    nowMs = tryAtMs;
    dialer.handleTimeout(nowMs);
    assert.ok(dials(dialer).includes('10.0.0.1:6783 direct'));
    assert.equal(dialer.remoteTargetCount(), 1, 'the local address is excluded during a redial');
  }
});

test("a peer's second address is not redialled until the connection to its first address closes", () => {
  const { dialer, world } = setup();
  dialer.connect([item('a', '10.0.0.1'), item('b', '10.1.0.1')], false, 0);
  dials(dialer);
  world.connections.push({ remoteAddr: '10.0.0.1:6783', outbound: true });
  world.connectedPeers.add(OTHER);
  dialer.handleConnected('10.0.0.1:6783', OTHER, 10);
  dialer.handleEnded('10.1.0.1:6783', ENDED, OTHER, 20);
  assert.equal(stateOf(dialer, '10.1.0.1:6783')?.state, 'suspended');
  dialer.handleTimeout(3600_000);
  assert.deepEqual(dials(dialer), []);
  // An explicit connect request dials again, because the address may now belong to another host.
  dialer.connect([item('b', '10.1.0.1')], false, 3600_000);
  assert.deepEqual(dials(dialer), ['10.1.0.1:6783 direct']);
  dialer.handleEnded('10.1.0.1:6783', ENDED, OTHER, 3600_001);
  world.connections.pop();
  world.connectedPeers.clear();
  dialer.handleEnded('10.0.0.1:6783', ENDED, OTHER, 3700_000);
  dialer.handleTimeout(3710_000);
  assert.deepEqual(dials(dialer).sort(), ['10.0.0.1:6783 direct', '10.1.0.1:6783 direct']);
});

test('all addresses of a hostname are treated as a single peer to dial', () => {
  const { dialer, world } = setup();
  const both = '[2001:db8::1]:6783,10.0.0.1:6783 direct';
  const ipv4 = '10.0.0.1:6783';
  dialer.connect([item('a', '2001:db8::1 10.0.0.1')], false, 0);
  assert.deepEqual(dials(dialer), [both]);
  const key = '[2001:db8::1]:6783';
  dialer.handleAttemptFailed(key, REFUSED, 1, ipv4);
  assert.deepEqual(
    dialer.targets().map(({ address }) => address),
    [ipv4],
    'shown with the address that the error is about',
  );
  dialer.retryNow(2);
  assert.deepEqual(dials(dialer), [both]);
  // The connection succeeds on the second address.
  world.connections.push({ remoteAddr: ipv4, outbound: true });
  world.connectedPeers.add(OTHER);
  dialer.handleConnected(key, OTHER, 3);
  const links = [link(OTHER, { remoteTcpAddr: ipv4 })];
  world.peers = [entry(1), entry(OTHER), entry(3, { connections: linkMap(links) })];
  dialer.refreshTargets(1000);
  assert.deepEqual(dials(dialer), []);
  world.connections.pop();
  world.connectedPeers.clear();
  dialer.handleEnded(key, ENDED, OTHER, 100_000, ipv4);
  assert.deepEqual(dials(dialer), [both]);
});

test('when a hostname has several addresses, the dialer skips those of the local host and of incompatible peers', () => {
  const { dialer } = setup();
  const key = '[2001:db8::1]:6783';
  dialer.connect([item('a', '2001:db8::1 10.0.0.1 10.0.0.2')], false, 0);
  dials(dialer);
  dialer.handleEnded(key, { code: CLOSE_CODE_LEGACY_PEER_OVER_IPV6, text: '' }, OTHER, 1, key);
  assert.deepEqual(dials(dialer), ['10.0.0.1:6783,10.0.0.2:6783 direct'], 'dialled immediately');
  dialer.handleEnded(key, OURSELF, null, 2, '10.0.0.1:6783');
  assert.deepEqual(dials(dialer), ['10.0.0.2:6783 direct']);
  dialer.handleConnected(key, OTHER, 3);
  dialer.handleEnded(key, ENDED, OTHER, 100_000, '10.0.0.2:6783');
  assert.deepEqual(dials(dialer), ['10.0.0.2:6783 direct'], 'on later attempts');
  dialer.handleEnded(key, ENDED, null, 100_001, '10.0.0.2:6783');
  assert.deepEqual(dials(dialer), []);
  dialer.handleTimeout(200_000);
  assert.equal(dials(dialer).length, 1, 'all addresses are retried when none is left');
});

test('the dialer does not dial an address to which it has an open connection', () => {
  const { dialer, world } = setup();
  world.connections.push({ remoteAddr: '10.0.0.1:6783', outbound: true });
  dialer.connect([item('a', '10.0.0.1')], false, 0);
  assert.deepEqual(dials(dialer), []);
  world.connections.pop();
  dialer.refreshTargets(1);
  assert.deepEqual(dials(dialer), ['10.0.0.1:6783 direct']);
});

test('a host that has already connected to this router is not dialled unless it was configured with an explicit port', () => {
  const { dialer, world } = setup();
  world.connections.push({ remoteAddr: '10.0.0.1:40123', outbound: false });
  dialer.connect([item('a', '10.0.0.1'), item('a:6784', '10.0.0.1', 6784)], false, 0);
  assert.deepEqual(dials(dialer), ['10.0.0.1:6784 direct']);
});

test('when a connection is not needed, the dialer suspends retries to a configured peer and forgets a discovered peer', () => {
  const { dialer, world } = setup();
  world.peers = [entry(2, { connections: linkMap([link(3)]) })];
  dialer.connect([item('a', '10.0.0.1')], false, 0);
  dials(dialer);
  dialer.handleAttemptFailed('10.0.0.1:6783', REFUSED, 0);
  dialer.handleAttemptFailed('10.0.0.3:6783', REFUSED, 0);
  world.connections.push({ remoteAddr: '10.0.0.1:41000', outbound: false });
  world.peers = [];
  dialer.refreshTargets(1);
  assert.deepEqual(
    dialer.targets().map(({ address, state }) => [address, state]),
    [['10.0.0.1:6783', 'suspended']],
  );
  assert.equal(dialer.nextTimeoutMs(), Infinity);
  world.connections.pop();
  dialer.refreshTargets(10_000);
  assert.deepEqual(dials(dialer), ['10.0.0.1:6783 direct']);
});

test('a dial error from before an inbound connection is not blamed when that connection ends', () => {
  const { dialer, world } = setup();
  dialer.connect([item('a', '10.0.0.1')], false, 0);
  dialer.handleAttemptFailed('10.0.0.1:6783', REFUSED, 0);
  const errorAfterConnection = (endMs: number) => {
    world.connections.push({ remoteAddr: '10.0.0.1:41000', outbound: false });
    dialer.refreshTargets(endMs - 1);
    world.connections.pop();
    dialer.refreshTargets(endMs);
    return stateOf(dialer, '10.0.0.1:6783')?.lastError;
  };
  assert.deepEqual(errorAfterConnection(2), REFUSED, 'the error still explains the backoff');
  assert.equal(errorAfterConnection(60_000), null);
});

test('replacing or forgetting configured peers stops retries but keeps existing sessions', () => {
  const { dialer, world } = setup();
  dialer.connect([item('a', '10.0.0.1'), item('b', '10.0.0.2')], false, 0);
  dials(dialer);
  world.connections.push({ remoteAddr: '10.0.0.1:6783', outbound: true });
  dialer.handleConnected('10.0.0.1:6783', OTHER, 1);
  dialer.handleAttemptFailed('10.0.0.2:6783', REFUSED, 1);
  dialer.connect([item('c', '10.0.0.3')], true, 2);
  assert.deepEqual(dials(dialer), ['10.0.0.3:6783 direct']);
  assert.deepEqual(dialer.locations.configured.targetsAsEntered, ['c']);
  assert.equal(stateOf(dialer, '10.0.0.2:6783'), undefined);
  assert.equal(stateOf(dialer, '10.0.0.1:6783')?.state, 'connected');
  world.connections.pop();
  dialer.handleEnded('10.0.0.1:6783', ENDED, null, 100_000);
  assert.equal(stateOf(dialer, '10.0.0.1:6783'), undefined);
  dialer.forget(['c', 'unheard of'], 100_001);
  dialer.handleAttemptFailed('10.0.0.3:6783', REFUSED, 100_002);
  assert.deepEqual(dialer.targets(), []);
  assert.equal(dialer.nextTimeoutMs(), Infinity);
});

test("when gossip reports an inbound connection, discovery dials its source IP address on the local router's port", () => {
  const { dialer, world } = setup({ ownPort: 7000 });
  world.connectedPeers.add(2 as PeerName);
  const links = [
    link(1, { remoteTcpAddr: '10.0.0.1:1' }),
    link(2, { remoteTcpAddr: '10.0.0.2:1' }),
    link(3, { remoteTcpAddr: '10.0.0.3:6999' }),
    link(4, { remoteTcpAddr: '10.0.0.4:51234', outbound: false }),
    link(5, { remoteTcpAddr: 'rubbish' }),
  ];
  const own = entry(1, { connections: linkMap([link(9)]) });
  world.peers = [own, entry(2, { connections: linkMap(links) })];
  dialer.refreshTargets(0);
  assert.deepEqual(dials(dialer).sort(), ['10.0.0.3:6999', '10.0.0.4:7000']);
  assert.equal(dialer.counters['dial-addresses-refused'], 1);

  const quiet = setup({ discovery: false });
  quiet.world.peers = world.peers;
  quiet.dialer.refreshTargets(0);
  assert.deepEqual(dials(quiet.dialer), []);
});

test('the number of dial targets learnt from gossip is limited', () => {
  const { dialer, world } = setup();
  const links = Array.from({ length: MAX_DISCOVERED_TARGETS + 100 }, (_, i) =>
    link(10 + i, { remoteTcpAddr: `10.1.${i >> 8}.${i & 255}:6783` }),
  );
  world.peers = [entry(2, { connections: linkMap(links) })];
  dialer.refreshTargets(0);
  assert.equal(dialer.targets().length, MAX_DISCOVERED_TARGETS);
  assert.equal(dials(dialer).length, MAX_CONCURRENT_DISCOVERY_DIALS);
});

test('at the connection limit, a peer in a long list is dialled only if no other peer is connected to it', () => {
  const { dialer, world } = setup({ connLimit: 1 });
  world.connections.push({ remoteAddr: '10.0.0.9:6783', outbound: true });
  world.peers = [entry(2, { connections: linkMap([link(3), link(4)]) })];
  const aliases = Array.from({ length: 50 }, (_, index) => item(`node${index}`, '10.0.0.3'));
  dialer.connect([...aliases, item('new', '10.0.1.1')], false, 0);
  dialer.handleTimeout(10_000);
  assert.deepEqual(dials(dialer), ['10.0.1.1:6783 direct']);
  world.connections.pop();
  dialer.refreshTargets(11_000);
  assert.deepEqual(dials(dialer), ['10.0.0.3:6783 direct', '10.0.0.4:6783']);
});

test('a router that is one connection below its limit still backs off when several peers reject it', () => {
  const { world, dialer } = setup({ connLimit: 1 });
  world.peers = [entry(2, { connections: linkMap([link(3), link(4)]) })];
  dialer.refreshTargets(0);
  let calls = 0;
  for (let nowMs = 0; nowMs < 10_000; nowMs += 10) {
    dialer.handleTimeout(nowMs);
    for (const address of dials(dialer)) {
      calls++;
      // The local side admits the connection, but the remote side rejects it.
      world.connections.push({ remoteAddr: address, outbound: true });
      dialer.handleConnected(address, OTHER, nowMs);
      world.connections.pop();
      dialer.handleEnded(address, ENDED, null, nowMs);
    }
  }
  assert.ok(calls > 2 && calls <= 12, `${calls} dials within ten seconds`);
});

test('the dialer ignores events for unknown addresses', () => {
  const { dialer } = setup();
  dialer.handleAttemptFailed('10.0.0.1:1', REFUSED, 0);
  dialer.handleConnected('10.0.0.1:1', OTHER, 0);
  dialer.handleEnded('10.0.0.1:1', ENDED, null, 0);
  assert.deepEqual(dialer.targets(), []);
});

/**
 * Simulates 400 steps of random dial outcomes and checks three invariants. No address is dialled
 * while it has an attempt or session in progress, no address is dialled before its backoff expires,
 * and the dialer never stops retrying.
 */
function simulate(seed: number): void {
  const random = seededRandom(seed);
  const { dialer, world } = setup({}, seed + 1);
  const busy = new Map<string, number>();
  const dueAtMs = new Map<string, number>();
  const given = [1, 2, 3].map((n) => item(`host${n}`, `10.0.0.${n}`));
  const links = [4, 5].map((n) => link(n));
  world.peers = [entry(9, { connections: linkMap(links) })];
  world.connectedPeers.add(9 as PeerName);
  dialer.connect(given, false, 0);
  const dialled = new Set<string>();
  let nowMs = 0;
  for (let step = 0; step < 400; step++) {
    for (let action = dialer.pollAction(); action !== null; action = dialer.pollAction()) {
      const { target: address } = action;
      assert.ok(!busy.has(address), `seed ${seed}: ${address} dialled twice`);
      assert.ok(nowMs >= (dueAtMs.get(address) ?? 0), `seed ${seed}: ${address} too early`);
      busy.set(address, nowMs + random.float() * 20_000);
      dialled.add(address);
    }
    for (const [address, endsAtMs] of busy) {
      if (endsAtMs > nowMs) continue;
      const at = world.connections.findIndex((c) => c.remoteAddr === address);
      if (at < 0 && random.float() < 0.5) {
        busy.set(address, nowMs + random.float() * 200_000);
        world.connections.push({ remoteAddr: address, outbound: true });
        dialer.handleConnected(address, OTHER, nowMs);
        continue;
      }
      busy.delete(address);
      if (at >= 0) world.connections.splice(at, 1);
      const target = stateOf(dialer, address)!;
      assert.ok(target.state === 'attempting' || target.state === 'connected');
      if (at >= 0) dialer.handleEnded(address, ENDED, null, nowMs);
      else dialer.handleAttemptFailed(address, REFUSED, nowMs);
      const { tryAtMs } = stateOf(dialer, address)!;
      dueAtMs.set(address, typeof tryAtMs === 'number' ? tryAtMs : nowMs);
    }
    const wakeUps = [...busy.values()];
    const atMs = dialer.nextTimeoutMs();
    if (atMs !== Infinity) wakeUps.push(atMs);
    assert.ok(wakeUps.length > 0, `seed ${seed}: nothing left to wait for`);
    nowMs = Math.max(nowMs, Math.min(...wakeUps));
    dialer.handleTimeout(nowMs);
  }
  assert.equal(dialled.size, 5);
}

test('under random failures, the dialer keeps retrying without duplicate or premature attempts', async () => {
  await fc.assert(
    fc.property(fc.integer({ min: 0, max: 2 ** 31 }), (seed) => simulate(seed)),
    { numRuns: 30 },
  );
});

test('concurrent dial attempts are limited for discovered addresses but not for configured peers', () => {
  const { dialer, world } = setup();
  const count = 3 * MAX_CONCURRENT_DISCOVERY_DIALS;
  const links = Array.from({ length: count }, (_, i) =>
    link(i + 10, { remoteTcpAddr: `10.1.${i >> 8}.${i & 255}:6783` }),
  );
  world.peers = [entry(2, { connections: linkMap(links) })];
  dialer.refreshTargets(0);
  const first = dials(dialer);
  assert.equal(first.length, MAX_CONCURRENT_DISCOVERY_DIALS);
  assert.equal(dialer.nextTimeoutMs(), Infinity, 'no timer for targets waiting for a dial slot');
  dialer.connect([item('a', '10.0.0.1')], false, 1);
  assert.deepEqual(dials(dialer), ['10.0.0.1:6783 direct']);
  const seen = new Set(first);
  for (let queue = first, i = 0; i < 3; queue = dials(dialer), i++) {
    for (const address of queue) {
      seen.add(address);
      dialer.handleAttemptFailed(address, REFUSED, (i + 1) * 10_000);
    }
  }
  assert.equal(seen.size, count, 'every target was dialled');
});

test('refreshing the dial targets repeatedly does not rescan a large topology each time', () => {
  const { world } = setup();
  let scans = 0;
  const peers = Array.from({ length: 50 }, (_, p) =>
    entry(p + 2, { connections: linkMap(Array.from({ length: 50 }, (_, i) => link(i + 2))) }),
  );
  const view = () => ({
    ...world,
    localPeer: 1 as PeerName,
    connectionCount: 0,
    linkSelection: ALL_PEERS,
    peerState: () => 'missing' as const,
    keyIdOf: () => null,
  });
  const countingPeers = new Map(peers.map((peer) => [peer.name, peer]));
  const { values } = Map.prototype;
  countingPeers.values = () => {
    scans++;
    return values.call(countingPeers);
  };
  const dialer = new Dialer(
    { ownPort: 6783, discovery: true, connLimit: 0 },
    { random: seededRandom(1), meshState: () => ({ ...view(), peers: countingPeers }) },
  );
  for (let i = 0; i < 1000; i++) dialer.refreshTargets(0);
  assert.ok(scans <= 2, `${scans} scans of all peers`);
  const dueMs = dialer.nextTimeoutMs();
  assert.ok(dueMs > 0 && dueMs < 100, `${dueMs}`);
  dialer.handleTimeout(dueMs);
  assert.ok(scans > 2);
});

test('the peers of a well-connected neighbour are not dialled until their topology entries arrive', () => {
  const { world, dialer } = setup();
  const toThird = {
    remotePeer: 3 as PeerName,
    remoteTcpAddr: '10.0.0.3:6783',
    outbound: true,
    established: true,
  };
  const neighbour = { ...entry(2), connections: new Map([[toThird.remotePeer, toThird]]) };
  world.peers = [neighbour, ...[3, 4, 5, 6, 7, 8].map((name) => entry(name, { uid: 0n }))];
  dialer.refreshTargets(0);
  assert.deepEqual(dials(dialer), []);
  world.peers = [neighbour, { ...entry(3), uid: 7n }];
  dialer.refreshTargets(100);
  assert.deepEqual(dials(dialer), ['10.0.0.3:6783']);
});

test('the dial backoff also grows if a host with two addresses rejects the session on both', () => {
  const { dialer } = setup();
  const key = '[2001:db8::1]:6783';
  const wrongPassword = { code: 'wrong-password', text: '' };
  dialer.connect([item('a', '2001:db8::1 10.0.0.1')], false, 0);
  let nowMs = 0;
  let delayMs = 0;
  for (let round = 0; round < 20; round++) {
    for (const address of [key, '10.0.0.1:6783']) {
      assert.equal(dials(dialer).length, 1);
      dialer.handleEnded(key, wrongPassword, null, nowMs, address);
    }
    delayMs = dialer.nextTimeoutMs() - nowMs;
    nowMs += delayMs;
    dialer.handleTimeout(nowMs);
  }
  assert.ok(delayMs >= MAX_DIAL_BACKOFF_MS / 2, `${delayMs}`);
});

test('a hostname can be forgotten by its IP address if the router uses another port', () => {
  const { dialer } = setup({ ownPort: 7000 });
  dialer.connect([item('a', '10.0.0.1')], false, 0);
  dialer.forget(['10.0.0.1'], 1);
  assert.deepEqual(dialer.locations.configured.targetsAsEntered, []);
});

test('forgetting a peer does not affect a configured peer on another port of the same NAT', () => {
  const { dialer } = setup();
  const staying = { name: 3 as PeerName, address: '192.0.2.1:7002' };
  dialer.locations.restoreNeighbours([{ name: OTHER, address: '192.0.2.1:7001' }, staying]);
  dialer.connect([item('a:7001', '192.0.2.1', 7001), item('a:7002', '192.0.2.1', 7002)], false, 0);
  assert.deepEqual(dialer.forget(['a:7001'], 1), [OTHER]);
  assert.deepEqual(dialer.locations.knownPeers(), [staying]);
});

test('a former neighbour is not given up when its LAN announcements stop', () => {
  const { dialer } = setup();
  const text = 'lan 10.0.0.2:6783';
  dialer.locations.restoreNeighbours([{ name: OTHER, address: '10.0.0.2:6783' }]);
  dialer.connect([item(text, '10.0.0.2')], false, 0);
  assert.deepEqual(dialer.forget([text], 1), []);
  assert.deepEqual(dialer.locations.configured.targetsAsEntered, []);
  assert.ok(dialer.locations.neighbours.has(OTHER));
});

test('a configured peer is dropped at startup if a crash kept its removal from being applied', () => {
  const { world, dialer } = setup();
  world.standings.set(OTHER, 'removed');
  dialer.locations.restoreNeighbours([{ name: OTHER, address: '10.0.0.2:6783' }]);
  dialer.connect([item('b', '10.0.0.2')], false, 0);
  assert.deepEqual(
    [dialer.locations.configured.targetsAsEntered, dialer.locations.knownPeers()],
    [[], []],
  );
  dialer.connect([item('b', '10.0.0.2')], false, 1);
  assert.deepEqual(dials(dialer), ['10.0.0.2:6783 direct']);
});

/** Makes neighbour 2 report a link to an invented peer at each address. */
function gossipLinks(world: World, addresses: readonly string[]): void {
  const links = addresses.map((remoteTcpAddr, index) => link(10 + index, { remoteTcpAddr }));
  world.connectedPeers.add(OTHER);
  world.peers = [entry(2, { connections: linkMap(links) })];
}

const FORBIDDEN_IPS = [
  ...['127.0.0.1', '0.0.0.0', '169.254.169.254', '100.100.100.200', '224.0.0.1', '10.32.0.1'],
  ...['::1', '::ffff:127.0.0.1', 'fe80::1', 'fd00:ec2::254', 'fd20:ce::254'],
  ...['64:ff9b::a9fe:a9fe', '64:ff9b::7f00:1', '64:ff9b::a20:1'],
];
const withPort = (ip: string, mark = ':') => (ip.includes(':') ? `[${ip}]${mark}80` : `${ip}:80`);
const ADDRESS_SOURCES: Record<string, (rig: ReturnType<typeof setup>, ips: string[]) => void> = {
  gossip: ({ world }, ips) =>
    gossipLinks(
      world,
      ips.map((ip) => withPort(ip, '.')),
    ),
  'saved neighbours': ({ dialer }, ips) =>
    dialer.locations.restoreNeighbours(
      ips.map((ip, index) => ({ name: (10 + index) as PeerName, address: withPort(ip) })),
    ),
  'LAN discovery': ({ dialer }, ips) =>
    dialer.connect(
      ips.map((ip) => item(`lan ${ip}`, ip, 80)),
      false,
      0,
    ),
};

for (const [source, learn] of Object.entries(ADDRESS_SOURCES)) {
  test(`local, metadata and overlay addresses from ${source} are not dialled`, () => {
    const rig = setup({ isOverlayAddress: (ip) => ip.startsWith('10.32.') });
    learn(rig, [...FORBIDDEN_IPS, '198.51.100.1']);
    rig.dialer.refreshTargets(0);
    assert.match(dials(rig.dialer).join(), /^198\.51\.100\.1:80( direct)?$/);
  });

  test(`addresses from ${source} are dialled at a limited rate, and each gets its turn`, () => {
    const rig = setup();
    const { dialer } = rig;
    learn(
      rig,
      Array.from({ length: 250 }, (_, index) => `198.51.100.${index + 1}`),
    );
    dialer.refreshTargets(0);
    const dialled: string[] = [];
    for (let nowMs = 0; nowMs < 60_000; nowMs = dialer.nextTimeoutMs()) {
      dialer.handleTimeout(nowMs);
      for (let action = dialer.pollAction(); action !== null; action = dialer.pollAction()) {
        dialled.push(action.target);
        dialer.handleAttemptFailed(action.target, REFUSED, nowMs);
      }
    }
    assert.ok(dialled.length <= 1_000, `${dialled.length} dials in a minute`);
    assert.equal(new Set(dialled).size, 250);
  });
}

test('a peer that the user configured is dialled at any address, even during a flood of gossip', () => {
  const { dialer, world } = setup({ isOverlayAddress: (ip) => ip.startsWith('10.32.') });
  for (let round = 0; round < 10; round++) {
    gossipLinks(
      world,
      Array.from({ length: 50 }, (_, index) => `198.51.100.${index + 1}:${round + 1}`),
    );
    dialer.retryNow(0);
    for (const address of dials(dialer)) dialer.handleAttemptFailed(address, REFUSED, 0);
  }
  dialer.connect([item('a', '127.0.0.1 169.254.0.1 10.32.0.1', 80)], false, 0);
  assert.deepEqual(dials(dialer), ['127.0.0.1:80,169.254.0.1:80,10.32.0.1:80 direct']);
});

/** Makes an invented peer report that `peer` is at each of the IP addresses. */
function claimAddresses(world: World, peer: number, ips: readonly string[]): void {
  world.peers = ips.map((ip, index) =>
    entry(100 + index, { connections: linkMap([link(peer, { remoteTcpAddr: `${ip}:6783` })]) }),
  );
}

test('a configured address is dialled, without a warning, if gossip places a neighbour there', () => {
  const { dialer, world } = setup();
  const key = '192.0.2.3:6783';
  world.connectedPeers.add(OTHER);
  claimAddresses(world, OTHER, ['192.0.2.3']);
  dialer.connect([item('a', '192.0.2.3')], false, 0);
  assert.deepEqual(dials(dialer), [`${key} direct`]);
  dialer.handleAttemptFailed(key, REFUSED, 0);
  assert.equal(stateOf(dialer, key)?.state, 'suspended');
  dialer.refreshTargets(10_000);
  assert.deepEqual(dials(dialer), [`${key} direct`]);
  // A handshake confirms the claim.
  dialer.handleEnded(key, ENDED, OTHER, 10_000);
  dialer.refreshTargets(100_000);
  assert.deepEqual(dials(dialer), []);
});

test('a configured address is kept if gossip places a peer there that is then removed', () => {
  const { dialer, world } = setup();
  claimAddresses(world, 7, ['192.0.2.3']);
  dialer.connect([item('a', '192.0.2.3')], false, 0);
  world.peers = [];
  world.standings.set(7 as PeerName, 'removed');
  dialer.refreshTargets(1_000);
  assert.deepEqual(dialer.locations.configured.targetsAsEntered, ['a']);
  assert.equal(stateOf(dialer, '192.0.2.3:6783')?.peer, 7, 'the status explains the silence');
});

test('gossip saves the dials of a long list, except for an address that is given again alone', () => {
  const { dialer, world } = setup();
  const nodes = Array.from({ length: 60 }, (_, index) => `192.0.2.${index + 1}`);
  world.connectedPeers.add(OTHER);
  claimAddresses(world, OTHER, nodes);
  dialer.connect(
    nodes.map((ip) => item(ip, ip)),
    true,
    0,
  );
  dialer.refreshTargets(60_000);
  assert.deepEqual(dials(dialer), []);
  dialer.connect([item('192.0.2.3', '192.0.2.3')], false, 60_000);
  dialer.refreshTargets(70_000);
  assert.deepEqual(dials(dialer), ['192.0.2.3:6783 direct']);
});

for (const isObserved of [true, false]) {
  test(`invented peers do not delay a signed ${isObserved ? 'observed' : 'local'} endpoint`, () => {
    const honest = 9_000 as PeerName;
    const of = (peer: PeerName) =>
      peer === honest ? [{ ip: parseIp('192.0.2.9'), port: 6783, isObserved }] : [];
    const { dialer, world } = setup();
    world.endpoints = { of, usable: of, isPrivatelyLinked: () => true };
    const invented = Array.from({ length: MAX_DISCOVERED_TARGETS + 10 }, (_, index) => index);
    gossipLinks(
      world,
      invented.map((index) => `198.51.100.9:${index + 1}`),
    );
    world.peers = [...world.peers, ...invented.map((index) => entry(10 + index))];
    dialer.refreshTargets(0);
    world.peers = [...world.peers, entry(honest)];
    dialer.refreshTargets(1_000);
    dialer.handleAttemptFailed(dials(dialer)[0] ?? '', REFUSED, 1_000);
    const { target = '', addresses } = dialer.pollAction() ?? {};
    assert.deepEqual(addresses, ['192.0.2.9:6783']);
    if (!isObserved) return;
    for (let i = 0; i < 10; i++) dialer.handleAttemptFailed(target, REFUSED, 1_000);
    assert.ok(Number(stateOf(dialer, target)?.tryAtMs) < 2 * MAX_UNREACHABLE_BACKOFF_MS);
  });
}
