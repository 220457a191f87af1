/** Fuzzes IPAM gossip against a complete allocator that has addresses in use. */

import { Allocator } from '../../ipam/allocator.ts';
import type { IpamInitMode } from '../../ipam/allocator-types.ts';
import {
  decodeIpamState,
  encodeIpamState,
  encodeIpamUnicast,
  type IpamGossipState,
} from '../../ipam/peers/message-codec.ts';
import { Ring } from '../../ipam/ring/ring.ts';
import { cidrToRange } from '../../ipam/space/address-range.ts';
import { ByteReader } from '../../lib/core/bytes.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import { type Ipv4, parseIpv4Cidr } from '../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { SeededRandom } from '../sim/world/seeded-random.ts';
import type { FuzzTarget } from './target.ts';

const SELF = 1 as PeerName;
const OTHER = 2 as PeerName;
const UNIVERSE = parseIpv4Cidr('10.0.0.0/24');

function newAllocator(init: IpamInitMode): Allocator {
  const allocator = new Allocator(
    {
      localPeer: SELF,
      nickname: 'self',
      uid: 7n,
      universe: UNIVERSE,
      defaultSubnet: UNIVERSE,
      init,
      reclaimAfterMs: null,
    },
    {
      random: new SeededRandom(1),
      mesh: {
        peers: () => [{ name: OTHER, nickname: 'other' }],
        uidOf: () => 0n,
        isReachable: (peer) => peer === OTHER,
        targetCount: () => 1,
        isCloned: () => false,
        isAbsenceExpected: () => false,
        admitsLegacyPeers: () => true,
      },
    },
  );
  allocator.start(null, [], 0);
  for (const ident of ['a', 'b', 'c']) {
    allocator.allocate({ ident, subnet: null, watched: true }, 0);
  }
  drain(allocator);
  return allocator;
}

function drain(allocator: Allocator): void {
  for (let action = allocator.pollAction(); action !== null; action = allocator.pollAction()) {
    if (action.type === 'persist') JSON.stringify(action.change.snapshot());
  }
}

/** Checks the allocator invariants that must hold after any message. */
function check(allocator: Allocator, nowMs: number): void {
  const status = allocator.status(nowMs);
  const own = status.entries.filter(({ peer }) => peer === SELF);
  const size = own.reduce((sum, entry) => sum + entry.size, 0);
  const free = status.owners.find(({ peer }) => peer === SELF)?.free ?? 0;
  if (free + status.activeAddresses !== size)
    throw new Error('free and used addresses do not add up to the owned total');
  const total = status.entries.reduce((sum, entry) => sum + entry.size, 0);
  if (total !== 0 && total !== status.universeAddresses)
    throw new Error('the ring does not cover the whole range');
  const stranded = new Set(status.stranded.map(({ cidr }) => cidr.address));
  for (const { cidrs } of allocator.list()) {
    for (const { address } of cidrs) {
      const isOwn = own.some((e) => address >= e.token && address < e.token + e.size);
      if (isOwn === stranded.has(address))
        throw new Error('an allocated address must be either owned or stranded');
    }
  }
}

function feed(init: IpamInitMode, inputs: readonly Uint8Array[]): void {
  const allocator = newAllocator(init);
  for (const [i, input] of inputs.entries()) {
    const nowMs = 6000 * i;
    for (const deliver of [
      () => allocator.onGossip(input, OTHER, nowMs),
      () => allocator.onGossipBroadcast(input, OTHER, nowMs),
      () => allocator.onGossipUnicast(input, OTHER, nowMs),
    ]) {
      try {
        deliver();
      } catch (error) {
        if (!(error instanceof DecodeError)) throw error;
      }
      drain(allocator);
    }
    check(allocator, nowMs);
    allocator.handleTimeout(nowMs);
    drain(allocator);
  }
  allocator.listProblems(0);
  check(allocator, 0);
  for (const payload of allocator.completeState().encode()) decodeIpamState(payload);
}

const RANGE_CLAIM = {
  uid: 0n,
  version: 1n,
  ring: 3n,
  owns: [cidrToRange(UNIVERSE)],
  signature: new Uint8Array(0),
};

function ringState(change: (ring: Ring) => void): IpamGossipState {
  const ring = new Ring(cidrToRange(UNIVERSE), OTHER);
  ring.divideAmong([SELF, OTHER]);
  change(ring);
  return {
    nowSeconds: 0n,
    nicknames: new Map([[OTHER, 'other']]),
    paxos: null,
    ring: { ...ring.state, peer: OTHER },
    v3: { v3Peers: new Set([OTHER]), ballot: null, claim: RANGE_CLAIM },
  };
}

const base = UNIVERSE.address;
const states = [
  ringState(() => {}),
  ringState((ring) => ring.transferAll(SELF, OTHER, 100)),
  ringState((ring) => ring.grantRange({ start: base + 192, end: base + 200 }, SELF)),
];
const vote: IpamGossipState = {
  ...(states[0] as IpamGossipState),
  ring: null,
  paxos: [
    {
      node: { name: OTHER, uid: 9n },
      claims: {
        promise: { round: 1n, proposer: { name: OTHER, uid: 9n } },
        accepted: { round: 1n, proposer: { name: OTHER, uid: 9n } },
        acceptedValue: {
          value: [SELF, OTHER],
          origin: { round: 1n, proposer: { name: OTHER, uid: 9n } },
        },
      },
    },
  ],
};
const ballot = { step: 'ask', target: OTHER, round: 5n, reason: '' } as const;
const asking = ringState(() => {});
const unicasts = [
  encodeIpamUnicast({ type: 'space-request', range: { start: base, end: base + 256 } }),
  encodeIpamUnicast({ type: 'denied', range: { start: base + 1, end: (base + 2) as Ipv4 } }),
  encodeIpamUnicast({
    type: 'ring-update',
    state: {
      ...asking,
      v3: { v3Peers: new Set([OTHER]), ballot, claim: RANGE_CLAIM },
    },
  }),
];
const all = [...states.map(encodeIpamState), encodeIpamState(vote), ...unicasts];

/** Splits the input into messages, each with a 16-bit length prefix. */
function splitMessages(input: Uint8Array): Uint8Array[] {
  const reader = new ByteReader(input);
  const payloads: Uint8Array[] = [];
  while (reader.remainingBytes >= 2) {
    const wanted = reader.u16be();
    payloads.push(reader.bytes(Math.min(wanted, reader.remainingBytes)));
  }
  return payloads;
}

const joined = Uint8Array.from(
  all.flatMap((part) => [part.length >> 8, part.length & 255, ...part]),
);
const SEEDED: IpamInitMode = { mode: 'seed', peers: [SELF, OTHER] };
const VOTING: IpamInitMode = { mode: 'consensus', peers: 2 };

export const targets: FuzzTarget[] = [
  { name: 'ipam-message', seeds: all, run: (input) => feed(SEEDED, [input]) },
  { name: 'ipam-vote', seeds: all, run: (input) => feed(VOTING, [input]) },
  { name: 'ipam-messages', seeds: [joined], run: (input) => feed(SEEDED, splitMessages(input)) },
];
