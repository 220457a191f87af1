#!/usr/bin/env node
/**
 * Implements `npm run bench -- messages`, which measures how long a single control message can
 * block the receiver's main thread. The largest acceptable message of each type is sent to a
 * simulated host that runs the real state machines. The result is the CPU time of the longest
 * processing step.
 */

import { nameserverGossipCodec } from '../dns/legacy/gossip-codec.ts';
import { encodeDnsNameEntries } from '../dns/name-replicator.ts';
import { decodeIpamState, encodeIpamState, MAX_RING_ENTRIES } from '../ipam/peers/message-codec.ts';
import { ByteWriter, encodeUtf8 } from '../lib/core/bytes.ts';
import { SigningKey } from '../lib/core/crypto/host-key.ts';
import { MAX_CONTROL_FRAME_BYTES, MAX_PEERS } from '../lib/core/limits.ts';
import type { Ipv4 } from '../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import * as trust from '../mesh/members/trust-record.ts';
import * as hostRecords from '../mesh/records/signed-record.ts';
import { encodeTopology } from '../mesh/topology/legacy-topology-codec.ts';
import { type FullHost, makeFullHost } from '../test/sim/world/machines.ts';
import { fixedGossipData } from '../test/sim/world/malicious-member.ts';
import { SeededRandom } from '../test/sim/world/seeded-random.ts';
import { SimNetwork } from '../test/sim/world/sim-network.ts';
import { hostKeyOf, networkPassword } from '../test/support/members.ts';
import { encodeCompactTopology, entry, link, linkMap } from '../test/support/topology.ts';
import { alignColumns } from './report/table.ts';

const [RECEIVER, SENDER] = [1, 2] as PeerName[] as [PeerName, PeerName];
/**
 * How many times each message is measured. Only the fastest time is reported, because the first
 * measurements include JIT compilation.
 */
const ROUNDS = 5;
const PASSWORD = encodeUtf8('wfvAwt7sj');

const times = <T>(count: number, make: (index: number) => T): T[] =>
  Array.from({ length: count }, (_, index) => make(index));

const names = (count: number, first = 0) =>
  times(count, (index) => ({
    ...({ type: 'A', data: '10.32.0.1', containerId: 'c', origin: SENDER } as const),
    hostname: `n${first + index}.weave.local.`,
    version: 1,
    tombstone: 0,
  }));

const entries = (count: number, links: number) =>
  times(count, (index) =>
    entry(100 + index, { connections: linkMap(times(links, (to) => link(100 + to))) }),
  );

const changes = (count: number, links: number): Uint8Array =>
  encodeCompactTopology(entries(count, links).map((entry) => ({ kind: 'complete', entry: entry })));

function recordsFrom(typeId: number, content: (number: number) => Uint8Array): Uint8Array {
  const signed = times(hostRecords.MAX_RECORDS_PER_MESSAGE, (number) => {
    const record = {
      origin: SENDER,
      recordType: typeId,
      number,
      version: 2 ** 47,
      content: content(number),
    };
    return { ...record, signature: hostRecords.signRecord(hostKeyOf(SENDER), record) };
  });
  return hostRecords.encodeSignedRecords(signed).next().value;
}

function certificates(recordCount: number, entriesPerRecord: number): Uint8Array {
  const caKey = new SigningKey(networkPassword(PASSWORD).caSeed);
  const random = new SeededRandom(1);
  const records = times(recordCount, (number) =>
    trust.signTrustRecord(caKey, {
      isSnapshot: false,
      author: SENDER,
      entries: times(entriesPerRecord, (index) => ({
        type: 'certificate',
        name: (100 + number * entriesPerRecord + index) as PeerName,
        publicKey: random.bytes(64),
        isAdmin: false,
        tokenId: null,
        author: SENDER,
      })),
    }),
  );
  return trust.encodeTrustRecordList(records);
}

function ring(host: FullHost, count: number): Uint8Array {
  const [payload] = host.allocator.machine.completeState()?.encode() ?? [];
  const state = decodeIpamState(payload as Uint8Array);
  const { entries: known, ...rest } = state.ring as NonNullable<typeof state.ring>;
  const last = known.at(-1) as (typeof known)[number];
  const more = times(count - known.length, (index) => ({
    ...last,
    free: 0,
    token: (last.token + 1 + index) as Ipv4,
  }));
  return encodeIpamState({ ...state, ring: { ...rest, entries: [...known, ...more] } });
}

type Kind = readonly [what: string, channel: string, payload: (sender: FullHost) => Uint8Array];

const KINDS: readonly Kind[] = [
  ['topology, 200 entries', 'topology', () => changes(200, 12)],
  ['topology, maximum number of links', 'topology', () => changes(40, 400)],
  ['topology, one peer with links to all others', 'topology', () => changes(1, MAX_PEERS - 10)],
  ['Weave Net 2 topology, 900 hosts', 'topology', () => encodeTopology(entries(900, 100))],
  [
    'full DNS name records',
    'records',
    () =>
      recordsFrom(hostRecords.HOST_RECORD_TYPE.names, (number) =>
        encodeDnsNameEntries(names(16, 16 * number)),
      ),
  ],
  [
    'oversized DNS name records',
    'records',
    () =>
      recordsFrom(hostRecords.HOST_RECORD_TYPE.names, (number) =>
        encodeDnsNameEntries(names(700, 700 * number)),
      ),
  ],
  [
    'maximum-size records',
    'records',
    () => recordsFrom(99, () => new Uint8Array(hostRecords.MAX_RECORD_CONTENT_BYTES)),
  ],
  ['single certificates', 'members', () => certificates(trust.MAX_TRUST_RECORDS_PER_MESSAGE, 1)],
  ['maximum number of certificates in one record', 'members', () => certificates(1, MAX_PEERS)],
  [
    '10,000 DNS names from Weave Net 2',
    'nameserver',
    () => nameserverGossipCodec.encode({ timestamp: 1_700_000_000, entries: names(10_000) }),
  ],
  [
    'digests',
    'digests',
    () => {
      const want = new ByteWriter().u8(2).u8(8).bytes(encodeUtf8('topology'));
      for (let key = 0; key < 80_000; key++) want.u48be(key);
      return want.finish();
    },
  ],
  ['IPAM ring with 3,000 ranges', 'IPallocation', (sender) => ring(sender, 3_000)],
  ['maximum-size IPAM ring', 'IPallocation', (sender) => ring(sender, MAX_RING_ENTRIES)],
  [
    'maximum-size message on an unknown channel',
    'other',
    () => new Uint8Array(MAX_CONTROL_FRAME_BYTES - 2_000),
  ],
];

const cpuMs = (): number => {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1000;
};

/**
 * Instruments a simulated host's mesh state machine to measure its CPU time per event. An event is
 * either received bytes or a timeout. The time includes the `pollAction` calls that follow the
 * event. Returns a function that reports the longest time so far, in milliseconds.
 */
function watch({ node: { mesh } }: FullHost): () => number {
  let stepMs = 0;
  let longestMs = 0;
  for (const name of ['handleBytes', 'handleTimeout', 'pollAction'] as const) {
    const method = mesh[name].bind(mesh) as (...args: unknown[]) => unknown;
    const timed = (...args: unknown[]): unknown => {
      const startMs = cpuMs();
      const result = method(...args);
      stepMs = (name === 'pollAction' ? stepMs : 0) + cpuMs() - startMs;
      longestMs = Math.max(longestMs, stepMs);
      return result;
    };
    Object.assign(mesh, { [name]: timed });
  }
  return () => longestMs;
}

function measure([, name, make]: Kind): { bytes: number; ms: number } {
  const options = { blockProbability: 0, cutsWrites: false, password: PASSWORD };
  const network = new SimNetwork(new SeededRandom(1), options);
  const receiver = makeFullHost(network.addNode({ name: RECEIVER, channels: [] }));
  const sender = makeFullHost(network.addNode({ name: SENDER, channels: [] }));
  sender.node.connect([receiver.node]);
  network.run(5_000);
  const payload = make(sender);
  const channel = sender.node.mesh.registerChannel({ name, onGossip: () => null });
  const longestMs = watch(receiver);
  sender.node.input(() => channel.sendToRandomNeighbours(fixedGossipData(payload)));
  network.run(2_000);
  return { bytes: payload.length, ms: longestMs() };
}

const rows = KINDS.map((kind) => {
  const results = times(ROUNDS, () => measure(kind));
  const ms = Math.min(...results.map((result) => result.ms));
  return [kind[0], ((results[0]?.bytes ?? 0) / 1000).toFixed(0), ms.toFixed(1)];
});
console.log(alignColumns([['message', 'KB', 'ms'], ...rows]));
