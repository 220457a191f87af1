/**
 * Tests outgoing topology gossip: merging, message size limits and memory use.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { MAX_CONTROL_FRAME_BYTES } from '../../../../lib/core/limits.ts';
import { type PeerName, UNKNOWN_PEER } from '../../../../lib/core/peer-name.ts';
import { encodeTopology } from '../../../../mesh/topology/legacy-topology-codec.ts';
import { PeerTable } from '../../../../mesh/topology/peer-table.ts';
import { TopologyChannel } from '../../../../mesh/topology/topology-channel.ts';
import { comparable, entry, link, linkMap, seededRandom } from '../../../support/topology.ts';

const self = { name: 1 as PeerName, nickname: 'self', uid: 1n, shortId: null };

function setUp() {
  const topology = new PeerTable({ localPeer: self }, { random: seededRandom(1) });
  const channel = new TopologyChannel({ topology, onUpdate: () => {} });
  return { topology, channel };
}

test('a topology update that is too large for one message is split into several', () => {
  const from = setUp();
  const remoteTcpAddr = '[fe80:1111:2222:3333:4444:5555:6666:7777%enx001122334455].65535';
  const peers = Array.from({ length: 380 }, (_, p) => {
    const links = Array.from({ length: 400 }, (_, i) => link(1000 + i, { remoteTcpAddr }));
    return entry(2 + p, { connections: linkMap(links) });
  });
  for (const peer of peers) {
    from.channel.onGossip(encodeTopology([peer]), UNKNOWN_PEER, 0);
  }
  const payloads = [...(from.channel.completeState()?.encode() ?? [])];
  assert.ok(payloads.length > 1, 'the full topology exceeds the message limit');
  for (const payload of payloads) assert.ok(payload.length < MAX_CONTROL_FRAME_BYTES - 4096);
  const to = setUp();
  for (const payload of payloads.reverse()) to.channel.onGossip(payload, UNKNOWN_PEER, 0);
  const others = (table: PeerTable) => [...table.peers.values()].filter(({ name }) => name > 1);
  assert.deepEqual(comparable(others(to.topology)), comparable(others(from.topology)));
});

test('merging topology updates combines their peers without mutating the inputs', () => {
  const { topology, channel } = setUp();
  const peers = [2, 3, 4].map((name) => entry(name));
  channel.onGossip(encodeTopology(peers), UNKNOWN_PEER, 0);
  const [a, b, c] = peers.map(({ name }) => channel.deltaUpdate(new Set([name])));
  assert.ok(a && b && c);
  const before = [...a.encode()];
  const merged = a.merge(b).merge(c);
  assert.deepEqual([...a.encode()], before);
  assert.deepEqual([...b.encode()], [topology.encode([3 as PeerName])]);
  assert.deepEqual([...merged.encode()], [topology.encode([2, 3, 4] as PeerName[])]);
  assert.ok((merged.bufferedBytes ?? 0) > (a.bufferedBytes ?? 0));
});

test('truncated nicknames and addresses do not keep the original long strings in memory', () => {
  const { topology, channel } = setUp();
  const before = process.memoryUsage().heapUsed;
  const long = 'x'.repeat(2 * 1024 * 1024);
  for (let name = 2; name < 66; name++) {
    const connections = linkMap([link(1, { remoteTcpAddr: `${name}${long}` })]);
    const peer = entry(name, { nickname: `${name}${long}`, connections });
    channel.onGossip(encodeTopology([peer]), UNKNOWN_PEER, 0);
  }
  assert.equal(topology.peers.size, 65);
  const grown = process.memoryUsage().heapUsed - before;
  assert.ok(grown < 128 * 1024 * 1024, `memory grew by ${grown} bytes after 256 MiB of names`);
});
