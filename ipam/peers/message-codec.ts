/**
 * Encodes and decodes IPAM messages. Messages are gob values, and a unicast is prefixed with a type
 * byte. Fields added in v3 come at the end of the Weave Net 2 struct, where legacy decoders skip
 * them. Source: spec/weave-net-2/ipam.md 8, appendix B.
 *
 *    gossip, broadcast:  gossip state
 *    unicast:            0 space request | 1 gossip state | 2 space denied | 3 handshake
 *
 * Weave Net 2 hangs on an unknown unicast type, so handshakes are only sent to known v3 peers.
 */
import { concatBytes } from '../../lib/core/bytes.ts';
import { SIGNATURE_BYTES } from '../../lib/core/crypto/host-key.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import {
  createGobValueDecoder,
  GobDecoder,
  GobEncoder,
  gob,
  type ValueOf,
} from '../../lib/core/gob/index.ts';
import { MAX_PEERS } from '../../lib/core/limits.ts';
import type { Ipv4 } from '../../lib/core/numeric-ipv4.ts';
import { type PeerName, peerNameFromNumber } from '../../lib/core/peer-name.ts';
import { parseReasonCode, toSafeNickname, toSafeWord } from '../../lib/core/untrusted-text.ts';
import type { RingEntry, RingState } from '../allocator-types.ts';
import { MAX_PAXOS_VOTERS, type PaxosNodeEntry, type PaxosProposalId } from '../ring/paxos.ts';
import { type AddressRange, IPV4_ADDRESS_COUNT } from '../space/address-range.ts';

/**
 * Maximum number of IPAM ring entries, far more than a network of MAX_PEERS peers needs. A full
 * ring encodes to 1.5 MB.
 */
export const MAX_RING_ENTRIES = 65_536;
/**
 * Maximum size of an IPAM message, which is about three times the size of the largest ring. A
 * message of this size takes about 100 ms to decode.
 */
const MAX_MESSAGE_BYTES = 4 * 1024 * 1024;
/**
 * Maximum length of a workload ID in an IPAM message. Container IDs have 64 hex digits, and API
 * clients may choose IDs of up to 256 characters.
 */
const MAX_IDENT_LENGTH = 256;
/**
 * Maximum number of items in each list of ranges or addresses in an IPAM handshake message. A host
 * needs far fewer, even if its ranges are fragmented.
 */
export const MAX_IPAM_HANDSHAKE_LIST_LENGTH = 65_536;

const peerList = gob.slice(gob.uint48, 'Value', MAX_PAXOS_VOTERS);
const nodeId = gob.struct('', { Name: gob.uint48, UID: gob.uint64 });
const proposalId = gob.struct('ProposalID', { Round: gob.uint64, Proposer: nodeId });
const acceptedValue = gob.struct('AcceptedValue', { Value: peerList, Origin: proposalId });
const nodeClaims = gob.struct('', {
  Promise: proposalId,
  Accepted: proposalId,
  AcceptedVal: acceptedValue,
});
const entry = gob.struct('entry', {
  Token: gob.uint32,
  Peer: gob.uint48,
  Version: gob.uint32,
  Free: gob.uint32,
});
const ring = gob.struct('Ring', {
  Start: gob.uint32,
  End: gob.uint32,
  Peer: gob.uint48,
  Entries: gob.slice(entry, 'entries'),
  Seeds: gob.slice(gob.uint48, '[]mesh.PeerName'),
});
const range = gob.struct('Range', { Start: gob.uint32, End: gob.uint32 });
const wireTakeover = gob.struct('Takeover', {
  Step: gob.uint8,
  Target: gob.uint48,
  Round: gob.uint64,
  Reason: gob.string,
  RangesDigest: gob.uint64,
});
const ranges = gob.slice(range, '[]Range');
const wireClaim = gob.struct('RangeClaim', {
  Uid: gob.uint64,
  Version: gob.uint64,
  Ring: gob.uint64,
  Owns: ranges,
  Signature: gob.bytes,
});
const sharedAddress = gob.struct('SharedAddress', { Address: gob.uint32, Ident: gob.string });
const handshake = gob.struct('Handshake', {
  Epoch: gob.uint64,
  Confirms: gob.uint64,
  Seq: gob.uint64,
  Ack: gob.uint64,
  Claim: wireClaim,
  Universe: range,
  Readiness: gob.uint16,
  WantsRing: gob.bool,
  WantsClaim: gob.bool,
  Uses: ranges,
  Wanted: ranges,
  Shared: gob.slice(sharedAddress, '[]SharedAddress'),
  Transfer: gob.optional(range),
  Accepted: gob.optional(range),
  ConfirmedBy: gob.slice(gob.uint48, '[]mesh.PeerName', MAX_PEERS),
  ReclaimSeconds: gob.uint32,
});
const stateFields = {
  Now: gob.int64,
  Nicknames: gob.map(gob.uint48, gob.string, 'map[mesh.PeerName]string'),
  Paxos: gob.optional(gob.pairs(nodeId, nodeClaims, 'GossipState', MAX_PAXOS_VOTERS)),
  Ring: gob.optional(ring),
};
const plainState = gob.struct('gossipState', stateFields);
const fullState = gob.struct('gossipState', {
  ...stateFields,
  V3Peers: gob.optional(gob.map(gob.uint48, gob.uint8)),
  Takeover: gob.optional(wireTakeover),
  Claim: gob.optional(wireClaim),
});
const decodeFullState = createGobValueDecoder(fullState);
const decodeWireHandshake = createGobValueDecoder(handshake);

/**
 * The types of message that peers exchange to agree on taking over a dead peer's address ranges.
 * See range-takeover.ts.
 */
const TAKEOVER_STEPS = ['ask', 'ask-if-gone', 'agree', 'refuse', 'ask-release'] as const;
type TakeoverStep = (typeof TAKEOVER_STEPS)[number];

/** The codes with which a peer refuses a takeover, and the text that the receiver shows. */
export const TAKEOVER_REFUSALS = {
  running: 'the peer to be removed is still running',
  reachable: 'the peer to be removed is still reachable',
  restarting: 'the peer to be removed disconnected only recently and may be restarting',
  'too-soon': 'the peer to be removed has not been unreachable for long enough',
  busy: 'too many IP range takeovers are in progress',
  competing: 'a competing takeover of these IP ranges is already in progress',
  promised: 'another peer is already taking over these IP ranges',
  unknown: 'this version does not recognise the reason',
} as const;
export type TakeoverRefusal = keyof typeof TAKEOVER_REFUSALS;

/**
 * A request or a vote about taking over a dead peer's address ranges. It is sent as part of a
 * `ring-update` unicast.
 */
export interface TakeoverMessage {
  readonly step: TakeoverStep;
  /** The peer whose ranges are being taken over. */
  readonly target: PeerName;
  /** A random ID for the takeover attempt. Replies carry the same ID. */
  readonly round: bigint;
  /** The reason for refusing the takeover. Empty unless `step` is `refuse`. */
  readonly reason: TakeoverRefusal | '';
  /**
   * A hash of the target's ranges in the candidate's IPAM ring. In a large network, a request
   * carries it in place of the ring, and a vote echoes it.
   */
  readonly rangesDigest?: bigint | undefined;
}

/** A peer's announcement of the address ranges that it owns. */
export interface RangeClaim {
  /**
   * The UID of the router process that made this announcement. A peer's UID changes whenever its
   * router restarts.
   */
  readonly uid: bigint;
  /**
   * The version of the range claim. It is incremented on every change, and is reset when the router
   * restarts.
   */
  readonly version: bigint;
  /**
   * The ID of the IPAM ring that the peer uses (see `computeRingId`), or 0 if it has no ring yet.
   */
  readonly ring: bigint;
  readonly owns: readonly AddressRange[];
}

export interface SignedRangeClaim extends RangeClaim {
  /** The peer's signature (see message-signatures.ts). Empty if the network has no keys. */
  readonly signature: Uint8Array;
}

/** The gossip fields that only v3 peers send. */
interface V3GossipFields {
  /**
   * The peers that the sender knows to run version 3, including the sender itself. These peers
   * support IPAM handshakes and automatic conflict resolution.
   */
  readonly v3Peers: ReadonlySet<PeerName>;
  readonly ballot: TakeoverMessage | null;
  /**
   * A signed list of the address ranges owned by the peer that wrote this message's IPAM ring
   * (`ring.peer`). Null if the message contains no such list.
   */
  readonly claim: SignedRangeClaim | null;
}

export interface IpamGossipState {
  /** The sender's Unix time in seconds. Receivers ignore it. */
  readonly nowSeconds: bigint;
  readonly nicknames: ReadonlyMap<PeerName, string>;
  /**
   * The sender's state in the Paxos vote that divides the allocation range. Null if the sender does
   * not take part in the vote, or if the range has already been divided.
   */
  readonly paxos: readonly PaxosNodeEntry[] | null;
  readonly ring: ReceivedRing | null;
  /** The v3 fields, or null if the sender is a legacy peer. */
  readonly v3: V3GossipFields | null;
}

/** A ring in a message. `peer` is the peer that wrote it. */
export type ReceivedRing = RingState & { readonly peer: PeerName };

/** An IPv4 address together with the ID of the workload that uses it. */
export interface AddressWithOwnerId {
  readonly address: Ipv4;
  readonly ident: string;
}

/**
 * A handshake message, in which a peer reports the addresses that it owns and uses. See
 * range-handshake.ts.
 */
export interface RangeHandshakeMessage {
  /**
   * A random, non-zero challenge. To confirm that the sender owns its address ranges, the receiver
   * echoes this value in the `confirms` field of its reply. The sender picks a new value whenever
   * it needs a new confirmation.
   */
  readonly epoch: bigint;
  /**
   * The sender's confirmation of the receiver's address ranges. It is a copy of the receiver's
   * `epoch` if the sender agrees that the receiver owns those ranges, and 0 otherwise.
   */
  readonly confirms: bigint;
  /** Sequence number, incremented for every message that the sender sends. */
  readonly number: bigint;
  /** Sequence number of the last handshake message that the sender got from the receiver. */
  readonly answers: bigint;
  readonly claim: RangeClaim;
  readonly universe: AddressRange;
  /**
   * A score for how willing the sender is to discard its IPAM ring and adopt another peer's ring. A
   * higher score means more willing. See choose-ring.ts.
   */
  readonly readiness: number;
  readonly wantsRing: boolean;
  /**
   * Whether the sender requests a handshake message in reply. It does so if the receiver has not
   * confirmed the sender's address ranges yet, or if it needs an up-to-date list of the receiver's
   * ranges.
   */
  readonly wantsClaim: boolean;
  /**
   * Addresses that the receiver must not allocate, because the sender is using them. If both peers
   * use the same IPAM ring, the list only contains addresses outside the sender's own ranges.
   * Otherwise, it contains all addresses that the sender is using.
   */
  readonly uses: readonly AddressRange[];
  /** Addresses outside the allocation range that the sender is about to use. */
  readonly wanted: readonly AddressRange[];
  /**
   * Addresses that the sender is using and that the receiver also uses or wants to use. Each
   * address comes with the ID of the sender's workload.
   */
  readonly shared: readonly AddressWithOwnerId[];
  /**
   * The last range that the sender transferred to the receiver. Every handshake repeats the range
   * until the receiver acknowledges it.
   */
  readonly transfer: AddressRange | null;
  /**
   * The last address range that the receiver transferred to the sender, echoed back as an
   * acknowledgement. Null if there is nothing to acknowledge.
   */
  readonly accepted: AddressRange | null;
  /**
   * The peers with which the sender's own handshake had ended when it donated `transfer`. Only the
   * message that announces a donation in a large network has this list. See confirmed-donation.ts.
   */
  readonly confirmedBy?: readonly PeerName[] | undefined;
  /**
   * How long the sender must be unreachable before its own ranges may be taken over automatically.
   * It is absent if the sender does not permit that.
   */
  readonly reclaimAfterMs?: number | undefined;
}

export type IpamUnicastMessage =
  | { readonly type: 'handshake'; readonly handshake: RangeHandshakeMessage }
  | { readonly type: 'space-request'; readonly range: AddressRange }
  | { readonly type: 'ring-update'; readonly state: IpamGossipState }
  | { readonly type: 'denied'; readonly range: AddressRange };

/**
 * Byte offsets of the signature in a handshake unicast, directly after the type byte. The signature
 * is all zeros if the sender has no key.
 */
export const HANDSHAKE_SIGNATURE_OFFSETS = { start: 1, end: 1 + SIGNATURE_BYTES } as const;

const NO_SIGNATURE = new Uint8Array(0);

const TYPE = { spaceRequest: 0, ringUpdate: 1, denied: 2, handshake: 3 } as const;
/**
 * The version of the IPAM protocol extensions that this router advertises to peers. Extension
 * version 1 added automatic conflict resolution, and version 2 added handshakes.
 */
const EXTENSION_VERSION = 2;

export function encodeIpamState(state: IpamGossipState): Uint8Array {
  const value = {
    Now: state.nowSeconds,
    Nicknames: state.nicknames,
    Paxos:
      state.paxos?.map(({ node, claims }) => [toNode(node), toClaims(claims)] as const) ?? null,
    Ring: state.ring && toRing(state.ring),
  };
  const { v3: v3Fields } = state;
  if (v3Fields === null) return new GobEncoder().encode(plainState, value).finish();
  const { ballot: vote, claim } = v3Fields;
  const full = {
    ...value,
    V3Peers: new Map([...v3Fields.v3Peers].map((peer) => [peer as number, EXTENSION_VERSION])),
    Takeover:
      vote === null
        ? null
        : {
            Step: TAKEOVER_STEPS.indexOf(vote.step) + 1,
            Target: vote.target as number,
            Round: vote.round,
            Reason: vote.reason,
            RangesDigest: vote.rangesDigest ?? 0n,
          },
    Claim: claim && toWireClaim(claim),
  };
  return new GobEncoder().encode(fullState, full).finish();
}

/**
 * Decodes a gossip state. The IPAM ring's contents are validated later by `checkRingsMergeable`.
 * @throws {DecodeError} If the state is malformed, or `ipam-state-too-large` if it exceeds a limit.
 */
export function decodeIpamState(bytes: Uint8Array): IpamGossipState {
  checkLength(bytes);
  const value = decodeFullState(bytes);
  const limits = [
    [value.Nicknames.size, MAX_PEERS, 'nicknames'],
    [value.Ring?.Entries.length ?? 0, MAX_RING_ENTRIES, 'ring entries'],
    [value.Ring?.Seeds.length ?? 0, MAX_PEERS, 'seeds'],
    [value.V3Peers?.size ?? 0, MAX_PEERS, 'peers'],
    [value.Claim?.Owns.length ?? 0, MAX_IPAM_HANDSHAKE_LIST_LENGTH, 'ranges'],
  ] as const;
  for (const [count, limit, what] of limits) {
    checkCount(count, limit, `${what} in IPAM message`);
  }
  const nicknames = new Map<PeerName, string>();
  for (const [peer, nickname] of value.Nicknames) {
    nicknames.set(peerNameFromNumber(peer), toSafeNickname(nickname));
  }
  return {
    nowSeconds: value.Now,
    nicknames,
    paxos: value.Paxos?.map(([node, claims]) => fromNodeEntry(node, claims)) ?? null,
    ring: value.Ring && fromRing(value.Ring),
    v3: fromV3Fields(value),
  };
}

export function encodeIpamUnicast(message: IpamUnicastMessage): Uint8Array {
  if (message.type === 'ring-update') {
    return prefixed(TYPE.ringUpdate, encodeIpamState(message.state));
  }
  if (message.type === 'handshake') {
    const body = encodeHandshake(message.handshake);
    return prefixed(TYPE.handshake, concatBytes(new Uint8Array(SIGNATURE_BYTES), body));
  }
  const body = new GobEncoder().encode(range, toRange(message.range)).finish();
  return prefixed(message.type === 'denied' ? TYPE.denied : TYPE.spaceRequest, body);
}

/**
 * Decodes a unicast. Returns null if the message is empty or has an unknown type.
 * @throws {DecodeError} If the message is malformed.
 */
export function decodeIpamUnicast(bytes: Uint8Array): IpamUnicastMessage | null {
  const body = bytes.subarray(1);
  switch (bytes[0]) {
    case TYPE.spaceRequest:
      return { type: 'space-request', range: decodeRange(body) };
    case TYPE.ringUpdate:
      return { type: 'ring-update', state: decodeIpamState(body) };
    case TYPE.denied:
      return { type: 'denied', range: decodeRange(body) };
    case TYPE.handshake:
      return {
        type: 'handshake',
        handshake: decodeHandshake(bytes.subarray(HANDSHAKE_SIGNATURE_OFFSETS.end)),
      };
    default:
      return null;
  }
}

/**
 * Decodes a standalone IPAM ring in the format that Weave Net 2 stores on disk.
 * @throws {DecodeError} If the ring is malformed or too large.
 */
export function decodeRing(bytes: Uint8Array): ReceivedRing {
  const value = new GobDecoder(bytes).next(ring);
  const count = Math.max(value.Entries.length, value.Seeds.length);
  checkCount(count, MAX_RING_ENTRIES, 'IPAM ring entries');
  return fromRing(value);
}

/** Encodes the Paxos state that a voter must persist in its snapshot. */
export function encodePaxosVotes(entries: readonly PaxosNodeEntry[]): Uint8Array {
  const state = { nowSeconds: 0n, nicknames: new Map(), ring: null, v3: null };
  return encodeIpamState({ ...state, paxos: entries });
}

function prefixed(type: number, body: Uint8Array): Uint8Array {
  return concatBytes(Uint8Array.of(type), body);
}

function encodeHandshake(message: RangeHandshakeMessage): Uint8Array {
  const { transfer, accepted } = message;
  return new GobEncoder()
    .encode(handshake, {
      Epoch: message.epoch,
      Confirms: message.confirms,
      Seq: message.number,
      Ack: message.answers,
      Claim: toWireClaim(message.claim),
      Universe: toRange(message.universe),
      Readiness: message.readiness,
      WantsRing: message.wantsRing,
      WantsClaim: message.wantsClaim,
      Uses: message.uses.map(toRange),
      Wanted: message.wanted.map(toRange),
      Shared: message.shared.map(({ address, ident }) => ({ Address: address, Ident: ident })),
      Transfer: transfer && toRange(transfer),
      Accepted: accepted && toRange(accepted),
      ConfirmedBy: message.confirmedBy ?? [],
      ReclaimSeconds: Math.ceil((message.reclaimAfterMs ?? 0) / 1000),
    })
    .finish();
}

/**
 * Decodes a handshake.
 * @throws {DecodeError} If it is malformed, or `ipam-state-too-large` if it exceeds a limit.
 */
function decodeHandshake(bytes: Uint8Array): RangeHandshakeMessage {
  checkLength(bytes);
  const value = decodeWireHandshake(bytes);
  const { Claim, Uses, Wanted, Shared } = value;
  const count = Math.max(Claim.Owns.length, Uses.length, Wanted.length, Shared.length);
  checkCount(count, MAX_IPAM_HANDSHAKE_LIST_LENGTH, 'ranges in IPAM handshake');
  return {
    epoch: value.Epoch,
    confirms: value.Confirms,
    number: value.Seq,
    answers: value.Ack,
    claim: fromWireClaim(Claim),
    universe: fromRange(value.Universe),
    readiness: value.Readiness,
    wantsRing: value.WantsRing,
    wantsClaim: value.WantsClaim,
    uses: Uses.map(fromRange),
    wanted: Wanted.map(fromRange),
    shared: Shared.map(({ Address, Ident }) => ({
      address: Address as Ipv4,
      ident: toSafeWord(Ident, MAX_IDENT_LENGTH),
    })),
    transfer: value.Transfer && fromRange(value.Transfer),
    accepted: value.Accepted && fromRange(value.Accepted),
    ...(value.ReclaimSeconds > 0 && { reclaimAfterMs: value.ReclaimSeconds * 1000 }),
    ...(value.ConfirmedBy.length > 0 && { confirmedBy: value.ConfirmedBy.map(peerNameFromNumber) }),
  };
}

/**
 * Rejects an oversized message before it is decoded.
 * @throws {DecodeError} `ipam-state-too-large`
 */
function checkLength({ length }: Uint8Array): void {
  if (length <= MAX_MESSAGE_BYTES) return;
  const text = `IPAM message too large: ${length} bytes exceeds the limit of ${MAX_MESSAGE_BYTES}`;
  throw new DecodeError('ipam-state-too-large', text);
}

const toRange = ({ start, end }: AddressRange): ValueOf<typeof range> => ({
  Start: start,
  End: end % IPV4_ADDRESS_COUNT,
});

function decodeRange(bytes: Uint8Array): AddressRange {
  return fromRange(new GobDecoder(bytes).next(range));
}

/**
 * Converts a range from its wire form, in which an end of 0 means 2^32.
 * @throws {DecodeError} `ipam-range-empty` if the range contains no addresses.
 */
function fromRange({ Start: start, End: end }: ValueOf<typeof range>): AddressRange {
  const wide = end === 0 ? IPV4_ADDRESS_COUNT : end;
  if (start >= wide)
    throw new DecodeError('ipam-range-empty', `empty address range from ${start} to ${end}`);
  return { start, end: wide };
}

const toWireClaim = ({
  uid,
  version,
  ring,
  owns,
  signature = NO_SIGNATURE,
}: RangeClaim & Partial<SignedRangeClaim>): ValueOf<typeof wireClaim> => ({
  Uid: uid,
  Version: version,
  Ring: ring,
  Owns: owns.map(toRange),
  Signature: signature,
});
const fromWireClaim = (value: ValueOf<typeof wireClaim>): SignedRangeClaim => ({
  uid: value.Uid,
  version: value.Version,
  ring: value.Ring,
  owns: value.Owns.map(fromRange),
  signature: value.Signature,
});

type WireProposal = ValueOf<typeof proposalId>;

const toNode = (node: PaxosNodeEntry['node']): ValueOf<typeof nodeId> => ({
  Name: node.name,
  UID: node.uid,
});
const toProposal = (id: PaxosProposalId): WireProposal => ({
  Round: id.round,
  Proposer: toNode(id.proposer),
});
const toClaims = (claims: PaxosNodeEntry['claims']): ValueOf<typeof nodeClaims> => ({
  Promise: toProposal(claims.promise),
  Accepted: toProposal(claims.accepted),
  AcceptedVal: {
    Value: claims.acceptedValue.value,
    Origin: toProposal(claims.acceptedValue.origin),
  },
});

function toRing(state: ReceivedRing): ValueOf<typeof ring> {
  return {
    Start: state.start,
    End: state.end % IPV4_ADDRESS_COUNT,
    Peer: state.peer,
    Entries: state.entries.map(({ token, peer, version, free }) => ({
      Token: token,
      Peer: peer,
      Version: version,
      Free: Math.min(free, IPV4_ADDRESS_COUNT - 1),
    })),
    Seeds: state.seeds,
  };
}

const fromNode = (node: ValueOf<typeof nodeId>): PaxosNodeEntry['node'] => ({
  name: peerNameFromNumber(node.Name),
  uid: node.UID,
});
const fromProposal = (id: WireProposal): PaxosProposalId => ({
  round: id.Round,
  proposer: fromNode(id.Proposer),
});

function fromNodeEntry(
  node: ValueOf<typeof nodeId>,
  claims: ValueOf<typeof nodeClaims>,
): PaxosNodeEntry {
  return {
    node: fromNode(node),
    claims: {
      promise: fromProposal(claims.Promise),
      accepted: fromProposal(claims.Accepted),
      acceptedValue: {
        value: claims.AcceptedVal.Value.map(peerNameFromNumber),
        origin: fromProposal(claims.AcceptedVal.Origin),
      },
    },
  };
}

function fromRing(value: ValueOf<typeof ring>): ReceivedRing {
  const entries: RingEntry[] = value.Entries.map(({ Token, Peer, Version, Free }) => ({
    token: Token as Ipv4,
    peer: peerNameFromNumber(Peer),
    version: Version,
    free: Free,
  }));
  return {
    start: value.Start as Ipv4,
    end: value.End === 0 ? IPV4_ADDRESS_COUNT : value.End,
    peer: peerNameFromNumber(value.Peer),
    entries,
    seeds: value.Seeds.map(peerNameFromNumber),
  };
}

function fromV3Fields(value: ValueOf<typeof fullState>): V3GossipFields | null {
  if (value.V3Peers === null) return null;
  const step = TAKEOVER_STEPS[(value.Takeover?.Step ?? 0) - 1];
  return {
    v3Peers: new Set(
      [...value.V3Peers]
        .filter(([, version]) => version >= EXTENSION_VERSION)
        .map(([peer]) => peerNameFromNumber(peer)),
    ),
    ballot:
      value.Takeover === null || step === undefined
        ? null
        : {
            step,
            target: peerNameFromNumber(value.Takeover.Target),
            round: value.Takeover.Round,
            reason:
              step === 'refuse' ? parseReasonCode(TAKEOVER_REFUSALS, value.Takeover.Reason) : '',
            ...(value.Takeover.RangesDigest !== 0n && {
              rangesDigest: value.Takeover.RangesDigest,
            }),
          },
    claim: value.Claim && fromWireClaim(value.Claim),
  };
}

/** Rejects a decoded list that has more than `limit` items. */
export function checkCount(count: number, limit: number, what: string): void {
  if (count > limit) {
    throw new DecodeError(
      'ipam-state-too-large',
      `too many ${what}: ${count} exceeds the limit of ${limit}`,
    );
  }
}
