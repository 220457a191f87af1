/**
 * Answers IPAM messages on behalf of all simulated members. The members share one copy of the IPAM
 * ring, because running a real allocator for each member would need quadratic time and memory.
 */

import { IPAM_CHANNEL, type RingEntry, type RingState } from '../../ipam/allocator-types.ts';
import {
  decodeIpamState,
  decodeIpamUnicast,
  encodeIpamState,
  encodeIpamUnicast,
  type IpamGossipState,
  type RangeClaim,
  type RangeHandshakeMessage,
  type TakeoverMessage,
} from '../../ipam/peers/message-codec.ts';
import { IpamSignatures } from '../../ipam/peers/message-signatures.ts';
import { computeRingId, TAKEOVER_VERSION_INCREMENT } from '../../ipam/ring/ring.ts';
import { IpamGossipUpdate } from '../../ipam/ring-gossip.ts';
import type { AddressRange } from '../../ipam/space/address-range.ts';
import { sha256TruncatedTo64Bits } from '../../lib/core/crypto/digest.ts';
import type { Ipv4 } from '../../lib/core/numeric-ipv4.ts';
import { type PeerName, UNKNOWN_PEER } from '../../lib/core/peer-name.ts';
import type { PartialGossipChannel } from '../../mesh/gossip/gossip-channel.ts';
import {
  ADDRESSES_PER_MEMBER,
  ALLOCATION_RANGE,
  firstAddressOf,
  NAMES_PER_MEMBER,
  type SimulatedMember,
} from './simulated-member.ts';

export interface SimulatedAllocatorsDeps {
  readonly router: PeerName;
  readonly members: ReadonlyMap<PeerName, SimulatedMember>;
  readonly unicast: (from: SimulatedMember, payload: Uint8Array) => void;
  /**
   * Delivers an IPAM broadcast from a simulated member to the router under test. The payload
   * arrives unchanged, as it would when relayed through a real network of this size.
   */
  readonly broadcast: (from: PeerName, encode: () => Uint8Array) => void;
}

export class SimulatedAllocators {
  readonly #deps: SimulatedAllocatorsDeps;
  readonly #entries = new Map<number, RingEntry>();
  readonly #seeds: PeerName[] = [];
  /** The router's latest handshake message to each member. */
  readonly #received = new Map<PeerName, RangeHandshakeMessage>();
  #sequence = 0n;
  #cache: { ring?: RingState; digest?: bigint } = {};

  constructor(deps: SimulatedAllocatorsDeps) {
    this.#deps = deps;
  }

  /**
   * Assigns an address range to a member. The range of the member with the highest index extends to
   * the end of the allocation range.
   */
  add({ index, name }: SimulatedMember): void {
    if (this.#seeds.length === 0) this.#seeds.push(name);
    this.#assign(firstAddressOf(index), name);
  }

  /**
   * Sends the router the IPAM messages that it would receive when `member` joins the network and
   * obtains an address range from `donor`.
   */
  announceJoin(member: SimulatedMember, donor: SimulatedMember): void {
    this.#assign(firstAddressOf(donor.index), donor.name);
    this.#broadcastRing(donor);
    this.#sendHandshake(donor);
    this.#sendHandshake(member);
  }

  /** Asks the router to approve the transfer of a removed member's address range to `admin`. */
  startTakeover(admin: SimulatedMember, removed: SimulatedMember): void {
    const ballot = { step: 'ask', target: removed.name, round: 1n, reason: '' } as const;
    this.#sendRing(admin, ballot);
  }

  /** Returns the IPAM channel of a member that is connected to the router. */
  channelOf(member: SimulatedMember): PartialGossipChannel {
    const state = () => new IpamGossipUpdate(() => encodeIpamState(this.#stateOf(member)));
    const merge = (payload: Uint8Array) => this.#merge(decodeIpamState(payload));
    return {
      name: IPAM_CHANNEL,
      digestSync: { digests: () => new Map([[0, this.#digest()]]), stateOf: state },
      completeState: state,
      onGossip: merge,
      onGossipBroadcast: merge,
    };
  }

  /** Handles a unicast from the router to `member`. */
  handleUnicast(member: SimulatedMember, payload: Uint8Array): void {
    const message = decodeIpamUnicast(payload);
    if (message?.type === 'handshake') {
      const { handshake } = message;
      this.#received.set(member.name, handshake);
      if (handshake.wantsRing) this.#sendRing(member);
      if (handshake.wantsClaim) this.#sendHandshake(member);
    } else if (message?.type === 'space-request') {
      const start = firstAddressOf(member.index);
      this.#assign(start, member.name);
      this.#assign(start + ADDRESSES_PER_MEMBER / 2, this.#deps.router);
      // The last member's range extends to the end of the allocation range. Add a ring entry after
      // the donated block, so that the member keeps the remaining addresses.
      const end = start + ADDRESSES_PER_MEMBER;
      if (!this.#entries.has(end)) this.#assign(end, member.name);
      this.#sendHandshake(member, { start: start + ADDRESSES_PER_MEMBER / 2, end });
      this.#broadcastRing(member);
      this.#sendRing(member);
    } else if (message?.type === 'ring-update') {
      const { state } = message;
      this.#merge(state);
      if (state.ring === null) this.#sendHandshake(member);
      if (state.v3?.ballot) this.#handleVote(member, state.v3.ballot);
    }
  }

  #handleVote(admin: SimulatedMember, vote: TakeoverMessage): void {
    if (vote.step !== 'agree') {
      setTimeout(() => this.#sendRing(admin, { ...vote, step: 'ask', reason: '' }), 1000);
      return;
    }
    for (const { token, peer } of this.#ring.entries) {
      if (peer === vote.target) this.#assign(token, admin.name, TAKEOVER_VERSION_INCREMENT);
    }
    this.#broadcastRing(admin);
    this.#sendHandshake(admin);
  }

  #assign(token: number, peer: PeerName, increment = 1): void {
    const version = (this.#entries.get(token)?.version ?? 0) + increment;
    const free = ADDRESSES_PER_MEMBER / 2 - NAMES_PER_MEMBER;
    this.#entries.set(token, { token: token as Ipv4, peer, version, free });
    this.#cache = {};
  }

  #merge({ ring }: IpamGossipState): null {
    for (const entry of ring?.entries ?? []) {
      if (entry.version <= (this.#entries.get(entry.token)?.version ?? -1)) continue;
      this.#entries.set(entry.token, entry);
      this.#cache = {};
    }
    return null;
  }

  get #ring(): RingState {
    this.#cache.ring ??= {
      ...ALLOCATION_RANGE,
      seeds: this.#seeds,
      entries: [...this.#entries.values()].sort((a, b) => a.token - b.token),
    };
    return this.#cache.ring;
  }

  #v3Fields(): NonNullable<IpamGossipState['v3']> {
    const { router, members } = this.#deps;
    const v3Peers = new Set([router, ...members.keys()].sort((a, b) => a - b));
    return { v3Peers, ballot: null, claim: null };
  }

  /** Computes the same digest as `RingGossip.digestState`. */
  #digest(): bigint {
    const empty = { nowSeconds: 0n, nicknames: new Map(), paxos: null, ring: null, v3: null };
    const hash = (part: Partial<IpamGossipState>) =>
      sha256TruncatedTo64Bits(encodeIpamState({ ...empty, ...part }));
    this.#cache.digest ??=
      hash({ ring: { ...this.#ring, peer: UNKNOWN_PEER } }) ^
      hash({ paxos: [], v3: this.#v3Fields() });
    return this.#cache.digest;
  }

  #claimOf({ name, uid }: SimulatedMember): RangeClaim {
    const { entries, end } = this.#ring;
    const owns = [];
    let version = 0n;
    for (let index = 0; index < entries.length; index++) {
      const entry = entries[index] as RingEntry;
      if (entry.peer !== name) continue;
      owns.push({ start: entry.token, end: entries[index + 1]?.token ?? end });
      version += BigInt(entry.version) * (owns.length === 1 ? 100n : 1n);
    }
    return { uid, version, ring: computeRingId(this.#ring), owns };
  }

  #stateOf(member: SimulatedMember, ballot: TakeoverMessage | null = null): IpamGossipState {
    const claim = signerOf(member).signClaim(this.#claimOf(member));
    return {
      nowSeconds: 0n,
      nicknames: new Map([...this.#deps.members].map(([name, { nickname }]) => [name, nickname])),
      paxos: null,
      ring: { ...this.#ring, peer: member.name },
      v3: { ...this.#v3Fields(), claim, ballot },
    };
  }

  #broadcastRing(member: SimulatedMember): void {
    this.#deps.broadcast(member.name, () => encodeIpamState(this.#stateOf(member)));
  }

  #sendRing(member: SimulatedMember, ballot: TakeoverMessage | null = null): void {
    const state = this.#stateOf(member, ballot);
    this.#deps.unicast(member, encodeIpamUnicast({ type: 'ring-update', state }));
  }

  #sendHandshake(member: SimulatedMember, donated: AddressRange | null = null): void {
    const received = this.#received.get(member.name);
    const handshake = {
      epoch: member.uid,
      confirms: received?.epoch ?? 0n,
      number: ++this.#sequence,
      answers: received?.number ?? 0n,
      claim: this.#claimOf(member),
      universe: ALLOCATION_RANGE,
      readiness: 0,
      wantsRing: false,
      wantsClaim: received?.confirms !== member.uid,
      uses: [],
      wanted: [],
      shared: [],
      transfer: donated,
      confirmedBy: donated === null ? [] : [...this.#deps.members.keys()],
      accepted: null,
    };
    const payload = encodeIpamUnicast({ type: 'handshake', handshake });
    signerOf(member).signHandshake(this.#deps.router, payload);
    this.#deps.unicast(member, payload);
  }
}

const signerOf = ({ name, hostKey }: SimulatedMember): IpamSignatures =>
  new IpamSignatures(name, { keys: { hostKey, keyOf: () => null } });
