/**
 * What peers say to each other about addresses, in bytes: gob values, for unicasts behind a byte
 * that tells the type. Fields that the original does not know stand at the end of its struct; its
 * decoder skips them. Source: docs/reference/ipam.md 8, appendix B.
 *
 *   gossip, broadcast:  gossip state
 *   unicast:            0 range wanted | 1 gossip state | 2 range denied | 3 handshake
 *
 * The original hangs on a type that it does not know: a handshake goes only to peers that have said
 * that they are of our kind.
 */
import { concatBytes } from '../../core/bytes.js';
import { SIGNATURE_BYTES } from '../../core/crypto/host-key.js';
import { DecodeError } from '../../core/errors.js';
import { GobDecoder, GobEncoder, gob, type ValueOf } from '../../core/gob/index.js';
import type { Ipv4 } from '../../core/ipv4.js';
import { MAX_PEERS } from '../../core/limits.js';
import { type PeerName, peerNameFromNumber } from '../../core/peer-name.js';
import { clip } from '../../core/text.js';
import type { RingEntry, RingState } from '../interfaces.js';
import { MAX_VOTERS, type NodeEntry, type ProposalId } from '../ring/paxos.js';
import { ADDRESS_LIMIT, type AddressRange } from '../space/range.js';

/** Far above what a network of MAX_PEERS peers comes to; a ring of this size takes 1.5 MB. */
export const MAX_RING_ENTRIES = 65_536;
/** Three times the largest ring; reading it takes a tenth of a second. */
const MAX_MESSAGE_BYTES = 4 * 1024 * 1024;
const MAX_NICKNAME_LENGTH = 1024;
const MAX_REASON_LENGTH = 256;
/** Of a container engine: 64 hex digits; an API client chooses up to 256. */
const MAX_IDENT_LENGTH = 256;
/** More than the ranges of one host, however its addresses lie. */
export const MAX_HANDSHAKE_ENTRIES = 65_536;

const peerList = gob.slice(gob.uint48, 'Value', MAX_VOTERS);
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
const ballot = gob.struct('Ballot', {
  Step: gob.uint8,
  Target: gob.uint48,
  Round: gob.uint64,
  Reason: gob.string,
});
const ranges = gob.slice(range, '[]Range');
const word = gob.struct('Word', {
  Uid: gob.uint64,
  Version: gob.uint64,
  Ring: gob.uint64,
  Owns: ranges,
  Signature: gob.bytes,
});
const named = gob.struct('Named', { Address: gob.uint32, Ident: gob.string });
const handshake = gob.struct('Handshake', {
  Epoch: gob.uint64,
  Confirms: gob.uint64,
  Number: gob.uint64,
  Answers: gob.uint64,
  Word: word,
  Universe: range,
  Readiness: gob.uint16,
  WantsRing: gob.bool,
  WantsWord: gob.bool,
  Uses: ranges,
  Wanted: ranges,
  Shared: gob.slice(named, '[]Named'),
  Gift: gob.optional(range),
  Accepted: gob.optional(range),
});
const stateFields = {
  Now: gob.int64,
  Nicknames: gob.map(gob.uint48, gob.string, 'map[mesh.PeerName]string'),
  Paxos: gob.optional(gob.pairs(nodeId, nodeClaims, 'GossipState', MAX_VOTERS)),
  Ring: gob.optional(ring),
};
const plainState = gob.struct('gossipState', stateFields);
const fullState = gob.struct('gossipState', {
  ...stateFields,
  Healers: gob.optional(gob.map(gob.uint48, gob.uint8)),
  ReclaimSeconds: gob.uint32,
  Ballot: gob.optional(ballot),
  Word: gob.optional(word),
});

/** Steps of a take-over; see take-over-ranges.ts. */
const BALLOT_STEPS = ['ask', 'ask-if-gone', 'agree', 'refuse'] as const;
export type BallotStep = (typeof BALLOT_STEPS)[number];

/** One message of a take-over, from the sender of the unicast that it came in. */
export interface Ballot {
  readonly step: BallotStep;
  /** Whose ranges are to pass. */
  readonly target: PeerName;
  /** Tells the sender's attempts apart; an answer repeats it. */
  readonly round: bigint;
  /** Of a refusal, one sentence; otherwise empty. */
  readonly reason: string;
}

/** What a peer says of its own ranges. */
export interface Word {
  /** Of the router's run, see `IpamMeshView.uidOf`. */
  readonly uid: bigint;
  /** Rises with each change during that run. */
  readonly version: bigint;
  /** See `ringId`; 0: no ring. */
  readonly ring: bigint;
  readonly owns: readonly AddressRange[];
}

export interface SignedWord extends Word {
  /** See signatures.ts; empty: the network has no keys. */
  readonly signature: Uint8Array;
}

/** What only peers of ours send. */
export interface HealingState {
  /** Peers known to resolve conflicts by themselves and to shake hands, the sender among them. */
  readonly healers: ReadonlySet<PeerName>;
  /** The shortest time known after which peers take over; null: none. */
  readonly reclaimAfterMs: number | null;
  readonly ballot: Ballot | null;
  /** Of the peer that wrote the ring; null: it shows none. */
  readonly word: SignedWord | null;
}

export interface GossipState {
  /** Unix seconds of the sender; nobody looks at it. */
  readonly nowSeconds: bigint;
  readonly nicknames: ReadonlyMap<PeerName, string>;
  /** null: an observer, or one that has a ring. */
  readonly paxos: readonly NodeEntry[] | null;
  readonly ring: (RingState & { readonly peer: PeerName }) | null;
  /** null: from an original router. */
  readonly healing: HealingState | null;
}

/** An address in use, and by what. */
export interface NamedAddress {
  readonly address: Ipv4;
  readonly ident: string;
}

/** What two peers tell each other about themselves; see range-handshake.ts. */
export interface Handshake {
  /** Of the sender: changes when its ranges need to be confirmed anew. Not 0. */
  readonly epoch: bigint;
  /** The receiver's epoch that the sender confirms; 0: none. */
  readonly confirms: bigint;
  /** Rises with each message of the sender. */
  readonly number: bigint;
  /** Number of the receiver's last message that came. */
  readonly answers: bigint;
  readonly word: Word;
  readonly universe: AddressRange;
  /** How readily the sender gives up its ring, see choose-ring.ts. */
  readonly readiness: number;
  readonly wantsRing: boolean;
  /** The receiver has not confirmed the sender's epoch, or its word is out of date. */
  readonly wantsWord: boolean;
  /** Addresses in use that the receiver can't know from `word`. */
  readonly uses: readonly AddressRange[];
  /** Addresses outside of the shared range that the sender is about to use. */
  readonly wanted: readonly AddressRange[];
  /** Addresses that both use, or that are used here and wanted there. */
  readonly shared: readonly NamedAddress[];
  /** The last range that the sender gave to the receiver, until that is known to have it. */
  readonly gift: AddressRange | null;
  /** The receiver's gift that the sender knows to be given. */
  readonly accepted: AddressRange | null;
}

export type IpamUnicast =
  | { readonly type: 'handshake'; readonly handshake: Handshake }
  | { readonly type: 'space-request'; readonly range: AddressRange }
  | { readonly type: 'ring-update'; readonly state: GossipState }
  | { readonly type: 'denied'; readonly range: AddressRange };

/** Where it stands in the unicast of a handshake, behind the type. Zeros: there is no key. */
export const SIGNATURE = { start: 1, end: 1 + SIGNATURE_BYTES } as const;

const NO_SIGNATURE = new Uint8Array(0);

const TYPE = { spaceRequest: 0, ringUpdate: 1, denied: 2, handshake: 3 } as const;
/** Peers of ours that only resolve conflicts said 1; they do not shake hands. */
const HEALER_VERSION = 2;

export function encodeState(state: GossipState): Uint8Array {
  const value = {
    Now: state.nowSeconds,
    Nicknames: state.nicknames,
    Paxos:
      state.paxos?.map(({ node, claims }) => [toNode(node), toClaims(claims)] as const) ?? null,
    Ring: state.ring === null ? null : toRing(state.ring),
  };
  const { healing } = state;
  if (healing === null) return new GobEncoder().encode(plainState, value).finish();
  const { ballot: vote, reclaimAfterMs, word: own } = healing;
  const full = {
    ...value,
    Healers: new Map([...healing.healers].map((peer) => [peer as number, HEALER_VERSION])),
    ReclaimSeconds: Math.ceil((reclaimAfterMs ?? 0) / 1000),
    Ballot:
      vote === null
        ? null
        : {
            Step: BALLOT_STEPS.indexOf(vote.step) + 1,
            Target: vote.target as number,
            Round: vote.round,
            Reason: vote.reason,
          },
    Word: own === null ? null : toWord(own),
  };
  return new GobEncoder().encode(fullState, full).finish();
}

/**
 * The ring's contents are for `checkMergeable` to judge.
 * @throws {DecodeError} also `ipam-state-too-large` for more than a network can hold
 */
export function decodeState(bytes: Uint8Array): GossipState {
  checkLength(bytes);
  const value = new GobDecoder(bytes).next(fullState);
  const limits = [
    [value.Nicknames.size, MAX_PEERS, 'nicknames'],
    [value.Ring?.Entries.length ?? 0, MAX_RING_ENTRIES, 'ring entries'],
    [value.Ring?.Seeds.length ?? 0, MAX_PEERS, 'seeds'],
    [value.Healers?.size ?? 0, MAX_PEERS, 'peers'],
    [value.Word?.Owns.length ?? 0, MAX_HANDSHAKE_ENTRIES, 'ranges'],
  ] as const;
  for (const [count, most, what] of limits) {
    if (count > most) {
      throw new DecodeError('ipam-state-too-large', `${count} ${what}, at most ${most} are read`);
    }
  }
  const nicknames = new Map<PeerName, string>();
  for (const [peer, nickname] of value.Nicknames) {
    nicknames.set(peerNameFromNumber(peer), clip(nickname, MAX_NICKNAME_LENGTH));
  }
  return {
    nowSeconds: value.Now,
    nicknames,
    paxos: value.Paxos?.map(([node, claims]) => fromNodeEntry(node, claims)) ?? null,
    ring: value.Ring === null ? null : fromRing(value.Ring),
    healing: fromHealing(value),
  };
}

export function encodeUnicast(message: IpamUnicast): Uint8Array {
  if (message.type === 'ring-update') {
    return prefixed(TYPE.ringUpdate, encodeState(message.state));
  }
  if (message.type === 'handshake') {
    const body = encodeHandshake(message.handshake);
    return prefixed(TYPE.handshake, concatBytes(new Uint8Array(SIGNATURE_BYTES), body));
  }
  const body = new GobEncoder().encode(range, toRange(message.range)).finish();
  return prefixed(message.type === 'denied' ? TYPE.denied : TYPE.spaceRequest, body);
}

/**
 * @returns null for an empty message and for a type that is not known: neither is an error
 * @throws {DecodeError}
 */
export function decodeUnicast(bytes: Uint8Array): IpamUnicast | null {
  const body = bytes.subarray(1);
  switch (bytes[0]) {
    case TYPE.spaceRequest:
      return { type: 'space-request', range: decodeRange(body) };
    case TYPE.ringUpdate:
      return { type: 'ring-update', state: decodeState(body) };
    case TYPE.denied:
      return { type: 'denied', range: decodeRange(body) };
    case TYPE.handshake:
      return { type: 'handshake', handshake: decodeHandshake(bytes.subarray(SIGNATURE.end)) };
    default:
      return null;
  }
}

/** A ring by itself, as the original stores it. @throws {DecodeError} */
export function decodeRing(bytes: Uint8Array): RingState & { readonly peer: PeerName } {
  const value = new GobDecoder(bytes).next(ring);
  const count = Math.max(value.Entries.length, value.Seeds.length);
  if (count > MAX_RING_ENTRIES) {
    throw new DecodeError('ipam-state-too-large', `${count} entries, at most ${MAX_RING_ENTRIES}`);
  }
  return fromRing(value);
}

/** For the snapshot: what a voter must not forget. */
export function encodeVotes(entries: readonly NodeEntry[]): Uint8Array {
  const state = { nowSeconds: 0n, nicknames: new Map(), ring: null, healing: null };
  return encodeState({ ...state, paxos: entries });
}

function prefixed(type: number, body: Uint8Array): Uint8Array {
  const out = new Uint8Array(body.length + 1);
  out[0] = type;
  out.set(body, 1);
  return out;
}

function encodeHandshake(message: Handshake): Uint8Array {
  const { gift, accepted } = message;
  return new GobEncoder()
    .encode(handshake, {
      Epoch: message.epoch,
      Confirms: message.confirms,
      Number: message.number,
      Answers: message.answers,
      Word: toWord(message.word),
      Universe: toRange(message.universe),
      Readiness: message.readiness,
      WantsRing: message.wantsRing,
      WantsWord: message.wantsWord,
      Uses: message.uses.map(toRange),
      Wanted: message.wanted.map(toRange),
      Shared: message.shared.map(({ address, ident }) => ({ Address: address, Ident: ident })),
      Gift: gift === null ? null : toRange(gift),
      Accepted: accepted === null ? null : toRange(accepted),
    })
    .finish();
}

/** @throws {DecodeError} also `ipam-state-too-large` */
function decodeHandshake(bytes: Uint8Array): Handshake {
  checkLength(bytes);
  const value = new GobDecoder(bytes).next(handshake);
  const { Word, Uses, Wanted, Shared } = value;
  const count = Math.max(Word.Owns.length, Uses.length, Wanted.length, Shared.length);
  if (count > MAX_HANDSHAKE_ENTRIES) {
    const text = `${count} ranges in a handshake, at most ${MAX_HANDSHAKE_ENTRIES} are read`;
    throw new DecodeError('ipam-state-too-large', text);
  }
  return {
    epoch: value.Epoch,
    confirms: value.Confirms,
    number: value.Number,
    answers: value.Answers,
    word: fromWord(Word),
    universe: fromRange(value.Universe),
    readiness: value.Readiness,
    wantsRing: value.WantsRing,
    wantsWord: value.WantsWord,
    uses: Uses.map(fromRange),
    wanted: Wanted.map(fromRange),
    shared: Shared.map(({ Address, Ident }) => ({
      address: Address as Ipv4,
      ident: clip(Ident, MAX_IDENT_LENGTH),
    })),
    gift: value.Gift === null ? null : fromRange(value.Gift),
    accepted: value.Accepted === null ? null : fromRange(value.Accepted),
  };
}

/** @throws {DecodeError} `ipam-state-too-large`, before anything is made of it */
function checkLength({ length }: Uint8Array): void {
  if (length <= MAX_MESSAGE_BYTES) return;
  const text = `${length} bytes, at most ${MAX_MESSAGE_BYTES} are read`;
  throw new DecodeError('ipam-state-too-large', text);
}

const toRange = ({ start, end }: AddressRange): ValueOf<typeof range> => ({
  Start: start,
  End: end % ADDRESS_LIMIT,
});

/** @throws {DecodeError} `ipam-range-empty` */
function decodeRange(bytes: Uint8Array): AddressRange {
  return fromRange(new GobDecoder(bytes).next(range));
}

/** @throws {DecodeError} `ipam-range-empty` */
function fromRange({ Start: start, End: end }: ValueOf<typeof range>): AddressRange {
  const wide = end === 0 ? ADDRESS_LIMIT : end;
  if (start >= wide) throw new DecodeError('ipam-range-empty', `range from ${start} to ${end}`);
  return { start, end: wide };
}

const toWord = ({
  uid,
  version,
  ring,
  owns,
  signature = NO_SIGNATURE,
}: Word & Partial<SignedWord>): ValueOf<typeof word> => ({
  Uid: uid,
  Version: version,
  Ring: ring,
  Owns: owns.map(toRange),
  Signature: signature,
});
/** @throws {DecodeError} `ipam-range-empty` */
const fromWord = (value: ValueOf<typeof word>): SignedWord => ({
  uid: value.Uid,
  version: value.Version,
  ring: value.Ring,
  owns: value.Owns.map(fromRange),
  signature: value.Signature,
});

type WireProposal = ValueOf<typeof proposalId>;

const toNode = (node: NodeEntry['node']): ValueOf<typeof nodeId> => ({
  Name: node.name,
  UID: node.uid,
});
const toProposal = (id: ProposalId): WireProposal => ({
  Round: id.round,
  Proposer: toNode(id.proposer),
});
const toClaims = (claims: NodeEntry['claims']): ValueOf<typeof nodeClaims> => ({
  Promise: toProposal(claims.promise),
  Accepted: toProposal(claims.accepted),
  AcceptedVal: {
    Value: claims.acceptedValue.value,
    Origin: toProposal(claims.acceptedValue.origin),
  },
});

function toRing(state: RingState & { readonly peer: PeerName }): ValueOf<typeof ring> {
  return {
    Start: state.start,
    End: state.end % ADDRESS_LIMIT,
    Peer: state.peer,
    Entries: state.entries.map(({ token, peer, version, free }) => ({
      Token: token,
      Peer: peer,
      Version: version,
      Free: Math.min(free, ADDRESS_LIMIT - 1),
    })),
    Seeds: state.seeds,
  };
}

const fromNode = (node: ValueOf<typeof nodeId>): NodeEntry['node'] => ({
  name: peerNameFromNumber(node.Name),
  uid: node.UID,
});
const fromProposal = (id: WireProposal): ProposalId => ({
  round: id.Round,
  proposer: fromNode(id.Proposer),
});

function fromNodeEntry(
  node: ValueOf<typeof nodeId>,
  claims: ValueOf<typeof nodeClaims>,
): NodeEntry {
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

function fromRing(value: ValueOf<typeof ring>): RingState & { readonly peer: PeerName } {
  const entries: RingEntry[] = value.Entries.map(({ Token, Peer, Version, Free }) => ({
    token: Token as Ipv4,
    peer: peerNameFromNumber(Peer),
    version: Version,
    free: Free,
  }));
  return {
    start: value.Start as Ipv4,
    end: value.End === 0 ? ADDRESS_LIMIT : value.End,
    peer: peerNameFromNumber(value.Peer),
    entries,
    seeds: value.Seeds.map(peerNameFromNumber),
  };
}

function fromHealing(value: ValueOf<typeof fullState>): HealingState | null {
  if (value.Healers === null) return null;
  const step = BALLOT_STEPS[(value.Ballot?.Step ?? 0) - 1];
  return {
    healers: new Set(
      [...value.Healers]
        .filter(([, version]) => version >= HEALER_VERSION)
        .map(([peer]) => peerNameFromNumber(peer)),
    ),
    reclaimAfterMs: value.ReclaimSeconds === 0 ? null : value.ReclaimSeconds * 1000,
    ballot:
      value.Ballot === null || step === undefined
        ? null
        : {
            step,
            target: peerNameFromNumber(value.Ballot.Target),
            round: value.Ballot.Round,
            reason: clip(value.Ballot.Reason, MAX_REASON_LENGTH),
          },
    word: value.Word === null ? null : fromWord(value.Word),
  };
}
