/**
 * Tests the mesh against an admitted peer that sends arbitrary messages. The peer may be
 * disconnected, but no message may cause an exception or stop the mesh from serving other peers.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { concatBytes, encodeUtf8 } from '../../../lib/core/bytes.ts';
import { MAX_PEERS } from '../../../lib/core/limits.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { encodeGossip } from '../../../mesh/gossip/control-message.ts';
import { Connection } from '../../../mesh/peer/connection.ts';
import { encodeTopology } from '../../../mesh/topology/legacy-topology-codec.ts';
import type { PeerEntry } from '../../../mesh/topology/peer-entry.ts';
import { PeerTable } from '../../../mesh/topology/peer-table.ts';
import { newMesh } from '../../sim/world/new-mesh.ts';
import { SeededRandom } from '../../sim/world/seeded-random.ts';
import { SimChannel } from '../../sim/world/sim-channel.ts';
import { fc } from '../../support/fast-check.ts';
import { hostKeyOf } from '../../support/members.ts';
import { encodeCompactTopology, entry, link, linkMap } from '../../support/topology.ts';

const localName = 1 as PeerName;
const remoteName = 2 as PeerName;
/** The only remote peer whose host key is known locally. */
const victim = 50 as PeerName;
const keyOf = (name: PeerName) => (name === victim ? hostKeyOf(victim).publicKey : null);
const common = {
  minVersion: 2,
  maxVersion: 3,
  ciphers: [],
  extraFeatures: {},
} as const;

/**
 * Creates a mesh with one admitted session whose remote end is controlled by the test. If `hasKeys`
 * is false, peer names are unauthenticated, as in a network without a password.
 */
function setUp(remembered: readonly PeerName[] = [], hasKeys = true, random = new SeededRandom(1)) {
  const keys = hasKeys ? { keys: { hostKey: hostKeyOf(localName), keyOf } } : {};
  const mesh = newMesh({ ...common, name: localName, nickname: 'ours' }, { random, ...keys });
  mesh.registerChannel(new SimChannel('words'));
  const options = {
    ...common,
    credentials: null,
    connId: 1,
    outbound: true,
    remoteAddr: '192.0.2.1:6783',
    localAddr: '192.0.2.2:40000',
    identity: { name: remoteName, nickname: 'theirs', uid: 2n, shortId: 2 },
    trustsRemote: false,
    transportNames: ['sleeve'],
  };
  const hostile = new Connection(options, { random });
  let nowMs = 1000;
  let admitted = false;
  let closed = false;
  const shuttle = (): void => {
    for (let busy = true; busy;) {
      busy = false;
      for (let next = mesh.pollAction(); next !== null; next = mesh.pollAction()) {
        busy = true;
        if (next.type === 'write') hostile.handleBytes(next.bytes, nowMs);
        if (next.type === 'close') closed = true;
      }
      for (let next = hostile.pollAction(); next !== null; next = hostile.pollAction()) {
        busy = true;
        if (next.type === 'write' && !closed) mesh.handleBytes(9, next.bytes, nowMs);
        if (next.type === 'introduced') {
          admitted = true;
          hostile.admit(nowMs);
        }
      }
    }
  };
  mesh.rememberNeighbours(remembered.map((name) => ({ name, address: '192.0.2.7:6783' })));
  mesh.start(nowMs);
  const socket = { connId: 9, remoteAddr: '192.0.2.2:40000', localAddr: '192.0.2.1:6783' };
  mesh.handleAccepted(socket, nowMs);
  hostile.start(nowMs);
  shuttle();
  assert.ok(admitted && !closed, 'the session is up');
  return {
    mesh,
    sendMessage: (tag: number, payload: Uint8Array): void => {
      if (!closed) hostile.send(tag, payload);
      shuttle();
    },
    pass: (ms: number): void => {
      nowMs += ms;
      mesh.handleTimeout(nowMs);
      shuttle();
    },
    hasWorkDue: (): boolean => mesh.nextTimeoutMs() <= nowMs,
    /** Connects another peer and returns whether it is admitted. */
    call: (name: PeerName): boolean => {
      const caller = new Connection(
        {
          ...options,
          connId: 2,
          identity: { name, nickname: '', uid: BigInt(name), shortId: null },
        },
        { random },
      );
      mesh.handleAccepted({ ...socket, connId: 10 }, nowMs);
      caller.start(nowMs);
      for (let steps = 0; steps < 10; steps++) {
        for (let next = caller.pollAction(); next !== null; next = caller.pollAction()) {
          if (next.type === 'write') mesh.handleBytes(10, next.bytes, nowMs);
        }
        for (let next = mesh.pollAction(); next !== null; next = mesh.pollAction()) {
          if (next.type === 'write' && next.connId === 10) caller.handleBytes(next.bytes, nowMs);
        }
      }
      const { connections } = mesh.status(nowMs, nowMs);
      return connections.some(({ peer, outbound }) => peer?.name === name && !outbound);
    },
    isClosed: () => closed,
    status: () => mesh.status(nowMs, nowMs),
  };
}

/** A valid topology payload that includes the local peer and several others. */
const validTopology = (() => {
  const localPeer = { name: remoteName, nickname: 'theirs', uid: 2n, shortId: 2 };
  const topology = new PeerTable({ localPeer }, { random: new SeededRandom(2) });
  for (let i = 1; i < 9; i++) {
    if (i === remoteName) continue;
    const remotePeer = i as PeerName;
    topology.addFromHandshake(remotePeer, `peer${i}`, BigInt(i) << 60n, i);
    topology.addConnection({ remotePeer, remoteTcpAddr: `192.0.2.${i}:6783`, outbound: true });
  }
  return topology.encode(topology.peers.keys());
})();

const mutated = (base: Uint8Array): fc.Arbitrary<Uint8Array> =>
  fc.array(fc.tuple(fc.nat(base.length - 1), fc.nat(255)), { maxLength: 4 }).chain((changes) =>
    fc.nat(base.length).map((end) => {
      const bytes = base.slice(0, changes.length % 2 === 0 ? base.length : end);
      for (const [at, value] of changes) if (at < bytes.length) bytes[at] = value;
      return bytes;
    }),
  );

const toLink = ({ name }: PeerEntry) => link(name);

const anyName = fc.constantFrom(0, 1, 2, 3, 7, 2 ** 48 - 1).map((value) => value as PeerName);
const channel = fc.constantFrom('topology', 'words', 'other', '', 'x'.repeat(300));
const body = fc.oneof(
  fc.uint8Array({ maxLength: 64 }),
  mutated(validTopology),
  fc.constant(encodeUtf8('poison')),
  fc.constant(encodeUtf8('word')),
);
const gossip = fc
  .record({ channel, source: anyName, payload: body })
  .map((message) => encodeGossip(message));
const unicast = fc
  .record({ channel, source: anyName, destination: anyName, payload: body })
  .map((message) => encodeGossip(message));
const message = fc.oneof(
  fc.tuple(fc.constantFrom(4, 6), gossip),
  fc.tuple(fc.constant(5), unicast),
  fc.tuple(fc.nat(255), fc.uint8Array({ maxLength: 40 })),
  fc.tuple(fc.constantFrom(4, 5, 6), gossip.chain(mutated)),
  fc.tuple(fc.constantFrom(1, 2, 3, 7), fc.uint8Array({ maxLength: 6 })),
);

test('random or corrupted messages from an admitted peer never crash the mesh', async () => {
  await fc.assert(
    fc.property(fc.array(message, { maxLength: 12 }), (messages) => {
      const { sendMessage, pass, status, mesh } = setUp();
      for (const [tag, payload] of messages) {
        sendMessage(tag, payload);
        pass(60);
      }
      pass(31_000);
      const { peers, connections } = status();
      assert.equal(peers[0]?.name, localName);
      assert.ok(connections.length <= 2_000);
      assert.ok(mesh.topology.peers.size >= 1);
    }),
    { numRuns: 300 },
  );
});

test('an invalid transport control message does not prevent the next valid message from being processed', () => {
  const { sendMessage, isClosed, status } = setUp();
  for (const bad of [[], [0], [9, 9], [255]]) sendMessage(7, Uint8Array.from(bad));
  sendMessage(99, encodeUtf8('unknown tag'));
  sendMessage(4, encodeGossip({ channel: 'topology', source: remoteName, payload: validTopology }));
  assert.equal(isClosed(), false);
  assert.equal(status().peers.length, 8);
});

test('a new peer is refused while the topology table is full of fake peers', () => {
  const former = 7 as PeerName;
  const { sendMessage, call, pass, mesh } = setUp([former], false);
  const links = Array.from({ length: MAX_PEERS - 2 }, (_, i) => link(1_000 + i));
  const payload = encodeTopology([
    entry(remoteName, { uid: 2n, version: 99n, connections: linkMap(links) }),
  ]);
  sendMessage(4, encodeGossip({ channel: 'topology', source: remoteName, payload }));
  pass(0);
  assert.equal(mesh.topology.isFull, true);
  assert.equal(call(former), false);
  assert.equal(call(1_000 as PeerName), true, 'a peer with an entry is admitted');
});

test("a forged topology entry with the maximum version does not override a host's signed entry", () => {
  const { sendMessage, pass, mesh } = setUp();
  const localPeer = { name: victim, nickname: 'victim', uid: 7n, shortId: 50 };
  const there = new PeerTable({ localPeer }, { random: new SeededRandom(3) });
  there.addConnection(link(remoteName));
  const sendTopology = (payload: Uint8Array): void =>
    sendMessage(4, encodeGossip({ channel: 'topology', source: remoteName, payload }));
  sendTopology(
    encodeTopology([entry(remoteName, { uid: 2n, connections: linkMap([link(victim)]) })]),
  );
  sendTopology(there.encodeCompact([victim], true));
  const last = 2n ** 64n - 1n;
  const forged = entry(victim, { uid: last, version: last });
  sendTopology(encodeCompactTopology([{ kind: 'complete', entry: forged }]));
  sendTopology(encodeTopology([forged]));
  pass(31_000);
  assert.deepEqual(mesh.topology.peers.get(victim)?.connections, there.self.connections);
});

test('a neighbour that relays an invalid gossip payload is not disconnected', () => {
  // A peer without the channel relays gossip under its own name, and the source field can be
  // forged.
  const { sendMessage, isClosed, status } = setUp();
  const message = { channel: 'words', payload: encodeUtf8('poison') };
  for (const source of [3 as PeerName, remoteName]) {
    sendMessage(4, encodeGossip({ ...message, source }));
    sendMessage(
      5,
      encodeGossip({ ...message, channel: 'topology', source, destination: localName }),
    );
    sendMessage(6, encodeGossip({ ...message, source }));
  }
  assert.equal(isClosed(), false);
  assert.equal(status().counters['gossip-failed'], 6);
});

test('a multi-megabyte topology update closes the session if any of its chunks is invalid', () => {
  const links = (at: number) =>
    linkMap([link(remoteName), ...[1, 2, 3, 4, 5].map((i) => link(at + i))]);
  const peers = Array.from({ length: 4_000 }, (_, i) => entry(100 + i, { connections: links(i) }));
  const own = entry(remoteName, { uid: 2n, version: 9n, connections: linkMap(peers.map(toLink)) });
  // The entry that links to all other peers comes last, so none is reachable before the final
  // chunk.
  const payload = encodeTopology([...peers, own]);
  for (const isDamaged of [false, true]) {
    const { sendMessage, pass, hasWorkDue, mesh, isClosed } = setUp([], false);
    if (isDamaged) payload.fill(255, payload.length - 100);
    sendMessage(4, encodeGossip({ channel: 'topology', source: remoteName, payload }));
    let parts = 0;
    for (; hasWorkDue(); parts++) {
      if (parts === 0) assert.equal(mesh.topology.peers.size, 2);
      pass(30);
    }
    assert.ok(parts > 10, `${parts}`);
    assert.equal(isClosed(), isDamaged);
    if (!isDamaged) assert.equal(mesh.topology.peers.size, 4_099);
  }
});

test('malformed topology gossip closes the session', () => {
  const { sendMessage, isClosed, status } = setUp();
  const payload = concatBytes(validTopology.subarray(0, 100), encodeUtf8('zzz'));
  sendMessage(4, encodeGossip({ channel: 'topology', source: remoteName, payload }));
  assert.equal(isClosed(), true);
  assert.equal(status().peers.length, 1, 'and the peer is forgotten');
});

test('if two connections to the same peer have the same connection UID, both are closed', () => {
  assert.equal(setUp().call(remoteName), true);
  // With equal UIDs there is no tie-breaker, so each side might keep a different connection.
  const unlucky = Object.assign(new SeededRandom(1), { uint64: () => 7n });
  assert.equal(setUp([], true, unlucky).call(remoteName), false);
});
