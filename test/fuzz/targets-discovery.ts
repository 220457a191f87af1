/** Fuzzes peer discovery: LAN announcements and the peer list stored in Kubernetes. */

import { AddressRangeReclaimer } from '../../features/kubernetes/node/address-range-reclaimer.ts';
import { encodeClusterRecord } from '../../features/kubernetes/node/cluster-record.ts';
import { concatBytes } from '../../lib/core/bytes.ts';
import { parseIp } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import {
  deriveLanAnnouncementKey,
  encodeLanAnnouncement,
} from '../../mesh/lan/lan-announcement.ts';
import { MulticastDiscovery } from '../../mesh/lan/multicast-discovery.ts';
import { SeededRandom } from '../sim/world/seeded-random.ts';
import { exchange, openStream } from '../support/stream-pair.ts';
import type { FuzzTarget } from './target.ts';

const KEY = deriveLanAnnouncementKey(null);
const SELF = 1 as PeerName;
const announcement = (name: number): Uint8Array =>
  encodeLanAnnouncement({ name: name as PeerName, port: 6783, atMs: 1_790_000_000_000 }, KEY);

/** Delivers the input as an announcement, both unchanged and spliced with a valid announcement. */
function fuzzAnnouncement(input: Uint8Array): void {
  const neighbours = new MulticastDiscovery(
    { name: SELF, port: 6783, hmacKey: KEY },
    { random: new SeededRandom(1), isKnown: (peer) => peer === 3 },
    0,
  );
  neighbours.handleDatagram(input, parseIp('198.51.100.2'), 0);
  const sealed = announcement(input[13] ?? 0);
  neighbours.handleDatagram(
    concatBytes(input.subarray(0, 22), sealed.subarray(22)),
    parseIp('::'),
    1,
  );
  neighbours.handleDatagram(sealed, parseIp('198.51.100.3'), 2);
  neighbours.handleTimeout(60_000, 1_790_000_060_000);
  while (neighbours.pollAction() !== null);
}

const PEERS = 'kube-peers.weave.works/peers';
const self = { peer: '7a:00:00:00:00:0a', node: 'node-a' };
const record = encodeClusterRecord(
  {},
  {
    peers: [self, { peer: '7a:00:00:00:00:0b', node: 'node-b' }],
    reclaimers: new Map([['7a:00:00:00:00:0b', self.peer]]),
    removedPeers: new Map([['7a:00:00:00:00:0c', 'node-c']]),
    isEncrypted: true,
  },
);

/**
 * Uses the input as the peer list annotation, and completes each action until the state machine is
 * idle.
 */
function fuzzPeerList(input: Uint8Array): void {
  const annotations = { ...record, [PEERS]: Buffer.from(input).toString('utf8'), other: 'kept' };
  const membership = new AddressRangeReclaimer(self, { random: () => 0.5 }, 0);
  membership.handleNodes(new Map([['node-a', 'uid-a']]), 0);
  let stored: Readonly<Record<string, string>> = annotations;
  membership.handleTimeout(60_000);
  for (let version = 1; version < 10_000; version++) {
    const action = membership.pollAction();
    if (action === null) return;
    if (action.kind === 'write') {
      if (action.annotations['other'] !== 'kept')
        throw new Error('an unrelated annotation was removed');
      stored = action.annotations;
    }
    if (action.kind === 'look-up')
      membership.handleNodeLookup(action.node === self.node ? 'uid-a' : null, 60_000);
    else if (action.kind === 'remove') membership.handleRemoved();
    else if (action.kind === 'clear') membership.handleCleared();
    else {
      const record = { annotations: stored, resourceVersion: `${version}`, uid: 'uid-1' };
      membership.handleRecord(record, 60_000);
    }
  }
  throw new Error('the state machine never became idle');
}

const STREAM_DATAGRAMS = openStream().datagrams;

/** Sends the input to both ends of an open stream: as it is, and then with a member's valid MAC. */
function fuzzStream(input: Uint8Array): void {
  const { a, b } = openStream();
  a.port.write(a.connId, new Uint8Array(20_000), 0);
  for (const [from, to] of [
    [a, b],
    [b, a],
  ] as const) {
    to.port.handleDatagram(input, from.address, 0);
    to.port.handleDatagram(from.sign(input.subarray(6, -16)), from.address, 0);
  }
  exchange(a, b);
  for (const { port } of [a, b]) port.handleTimeout(60_000);
}

export const targets: readonly FuzzTarget[] = [
  { name: 'lan-announcement', seeds: [announcement(2), announcement(3)], run: fuzzAnnouncement },
  { name: 'punched-stream', seeds: STREAM_DATAGRAMS, run: fuzzStream },
  { name: 'cluster-record', seeds: [Buffer.from(record[PEERS] ?? '')], run: fuzzPeerList },
];
