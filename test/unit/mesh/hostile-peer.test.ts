/**
 * A peer that was let in and then says anything at all. It may lose its session; nothing it says
 * may throw, or keep the mesh from serving others.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import * as fc from 'fast-check';
import { concatBytes, utf8 } from '../../../core/bytes.js';
import { MAX_PEERS } from '../../../core/limits.js';
import type { PeerName } from '../../../core/peer-name.js';
import { encodeGossip } from '../../../mesh/control-message.js';
import { Connection } from '../../../mesh/peer/connection.js';
import { encodeChanges } from '../../../mesh/topology/changes-codec.js';
import type { PeerEntry } from '../../../mesh/topology/peer-entry.js';
import { PeerTable } from '../../../mesh/topology/peer-table.js';
import { encodeTopology } from '../../../mesh/topology/topology-codec.js';
import { newMesh } from '../../sim/world/new-mesh.js';
import { SeededRandom } from '../../sim/world/seeded-random.js';
import { SimChannel } from '../../sim/world/sim-channel.js';
import { hostKeyOf } from '../../support/members.js';
import { entry, link, linkMap } from '../../support/topology.js';

const ours = 1 as PeerName;
const theirs = 2 as PeerName;
/** The only one whose key is known here. */
const victim = 50 as PeerName;
const keyOf = (name: PeerName) => (name === victim ? hostKeyOf(victim).publicKey : null);
const common = {
  minVersion: 1,
  maxVersion: 3,
  ciphers: [],
  extraFeatures: {},
} as const;

/**
 * A mesh with one admitted session, whose other end is in our hands.
 * @param hasKeys false: as without a password, where names need nobody to vouch for them
 */
function rig(remembered: readonly PeerName[] = [], hasKeys = true, random = new SeededRandom(1)) {
  const keys = hasKeys ? { keys: { hostKey: hostKeyOf(ours), keyOf } } : {};
  const mesh = newMesh({ ...common, name: ours, nickname: 'ours' }, { random, ...keys });
  mesh.registerChannel(new SimChannel('words'));
  const options = {
    ...common,
    doorkeeper: null,
    connId: 1,
    outbound: true,
    remoteAddr: '192.0.2.1:6783',
    localAddr: '192.0.2.2:40000',
    identity: { name: theirs, nickname: 'theirs', uid: 2n, shortId: 2 },
    trustsRemote: false,
    overlays: ['sleeve'],
  };
  const hostile = new Connection(options, { random });
  let nowMs = 1000;
  let admitted = false;
  let closed = false;
  const shuttle = (): void => {
    for (let busy = true; busy; ) {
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
    say: (tag: number, payload: Uint8Array): void => {
      if (!closed) hostile.send(tag, payload);
      shuttle();
    },
    pass: (ms: number): void => {
      nowMs += ms;
      mesh.handleTimeout(nowMs);
      shuttle();
    },
    /** Another peer calls. @returns whether it is let in. */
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

/** A topology payload that is valid, and names us and many others. */
const validTopology = (() => {
  const self = { name: theirs, nickname: 'theirs', uid: 2n, shortId: 2 };
  const topology = new PeerTable({ self }, { random: new SeededRandom(2) });
  for (let i = 1; i < 9; i++) {
    if (i === theirs) continue;
    const remotePeer = i as PeerName;
    topology.introduce(remotePeer, `peer${i}`, BigInt(i) << 60n, i);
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
  fc.constant(utf8('poison')),
  fc.constant(utf8('word')),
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

test('no message from an admitted peer breaks the mesh', () => {
  fc.assert(
    fc.property(fc.array(message, { maxLength: 12 }), (messages) => {
      const { say, pass, status, mesh } = rig();
      for (const [tag, payload] of messages) {
        say(tag, payload);
        pass(60);
      }
      pass(31_000);
      const { peers, connections } = status();
      assert.equal(peers[0]?.name, ours);
      assert.ok(connections.length <= 2_000);
      assert.ok(mesh.topology.peers.size >= 1);
    }),
    { numRuns: 300 },
  );
});

test('a valid message after an invalid overlay control message is processed', () => {
  const { say, isClosed, status } = rig();
  for (const bad of [[], [0], [9, 9], [255]]) say(7, Uint8Array.from(bad));
  say(99, utf8('unknown tag'));
  say(4, encodeGossip({ channel: 'topology', source: theirs, payload: validTopology }));
  assert.equal(isClosed(), false);
  assert.equal(status().peers.length, 8);
});

test('a neighbour of before is turned away while invented peers fill the topology', () => {
  const former = 7 as PeerName;
  const { say, call, pass, mesh } = rig([former], false);
  const links = Array.from({ length: MAX_PEERS - 2 }, (_, i) => link(1_000 + i));
  const payload = encodeTopology([
    entry(theirs, { uid: 2n, version: 99n, connections: linkMap(links) }),
  ]);
  say(4, encodeGossip({ channel: 'topology', source: theirs, payload }));
  pass(0);
  assert.equal(mesh.topology.full, true);
  assert.equal(call(former), false);
  assert.equal(call(1_000 as PeerName), true, 'whoever has an entry may come');
});

test('a message that describes another host, in its last version, does not part the two', () => {
  const { say, pass, mesh } = rig();
  const self = { name: victim, nickname: 'victim', uid: 7n, shortId: 50 };
  const there = new PeerTable({ self }, { random: new SeededRandom(3) });
  there.addConnection(link(theirs));
  const tell = (payload: Uint8Array): void =>
    say(4, encodeGossip({ channel: 'topology', source: theirs, payload }));
  tell(encodeTopology([entry(theirs, { uid: 2n, connections: linkMap([link(victim)]) })]));
  tell(there.encodeNews([victim], true));
  const last = 2n ** 64n - 1n;
  const invented = entry(victim, { uid: last, version: last });
  tell(encodeChanges([{ kind: 'complete', entry: invented }]));
  tell(encodeTopology([invented]));
  pass(31_000);
  assert.deepEqual(mesh.topology.peers.get(victim)?.connections, there.self.connections);
});

test('a neighbour that passes on what somebody else has spoilt keeps its session', () => {
  // Without the channel it passes gossip on as its own, and a source may have been made up.
  const { say, isClosed, status } = rig();
  const message = { channel: 'words', payload: utf8('poison') };
  for (const source of [3 as PeerName, theirs]) {
    say(4, encodeGossip({ ...message, source }));
    say(5, encodeGossip({ ...message, channel: 'topology', source, destination: ours }));
    say(6, encodeGossip({ ...message, source }));
  }
  assert.equal(isClosed(), false);
  assert.equal(status().counters['gossip-failed'], 6);
});

test('a topology of megabytes comes in parts, and what is wrong in a later one ends the session', () => {
  const links = (at: number) =>
    linkMap([link(theirs), ...[1, 2, 3, 4, 5].map((i) => link(at + i))]);
  const peers = Array.from({ length: 4_000 }, (_, i) => entry(100 + i, { connections: links(i) }));
  const own = entry(theirs, { uid: 2n, version: 9n, connections: linkMap(peers.map(toLink)) });
  // Whoever leads to the others comes last, so nobody can be reached until then.
  const payload = encodeTopology([...peers, own]);
  for (const isDamaged of [false, true]) {
    const { say, pass, mesh, isClosed } = rig([], false);
    if (isDamaged) payload.fill(255, payload.length - 100);
    say(4, encodeGossip({ channel: 'topology', source: theirs, payload }));
    let parts = 0;
    for (; mesh.nextTimeout()?.reason === 'rest of a large message'; parts++) {
      if (parts === 0) assert.equal(mesh.topology.peers.size, 2);
      pass(30);
    }
    assert.ok(parts > 10, `${parts}`);
    assert.equal(isClosed(), isDamaged);
    if (!isDamaged) assert.equal(mesh.topology.peers.size, 4_099);
  }
});

test('malformed gossip ends the session', () => {
  const { say, isClosed, status } = rig();
  const payload = concatBytes(validTopology.subarray(0, 100), utf8('zzz'));
  say(4, encodeGossip({ channel: 'topology', source: theirs, payload }));
  assert.equal(isClosed(), true);
  assert.equal(status().peers.length, 1, 'and the peer is forgotten');
});

test('of two connections with one peer one stays, but none if their ids are equal', () => {
  assert.equal(rig().call(theirs), true);
  // The two ends might else keep different ones.
  const unlucky = Object.assign(new SeededRandom(1), { uint64: () => 7n });
  assert.equal(rig([], true, unlucky).call(theirs), false);
});
