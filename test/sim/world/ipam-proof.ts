/**
 * Asserts the steps of "Why no address is given out twice" in ipam/README.md for one run of one
 * allocator. A broken step rarely causes a duplicate address, because that takes a second fault at
 * the same moment. The checker sees only the allocator's inputs, actions and disk.
 *
 * Step 9 concerns ipam/io/, which is not simulated. unit/ipam/io/ipam-runner.test.ts covers it.
 */
import assert from 'node:assert/strict';
import type { IpamAction, IpamSnapshot } from '../../../ipam/allocator-types.ts';
import {
  decodeIpamUnicast,
  type RangeHandshakeMessage,
} from '../../../ipam/peers/message-codec.ts';
import { PEER_LEAVE_VERSION_INCREMENT } from '../../../ipam/ring/ring.ts';
import {
  type AddressRange,
  rangeContains,
  rangesOverlap,
} from '../../../ipam/space/address-range.ts';
import { isAddressInRanges, subtractRanges } from '../../../ipam/space/local-address-space.ts';
import { formatIpv4, type Ipv4 } from '../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { IpamHost } from './ipam-host.ts';

const HANDSHAKE_TYPE = 3;
/** The shortest time after which a host may stop waiting for a confirmation. */
const MIN_WAIT_MS = 5_000;
/** A peer that reconnects this soon after its last message may keep its confirmation. */
const RECONNECT_MS = 10_000;

interface PeerRecord {
  /** The time since which the peer's confirmation has been missing, or null if it has confirmed. */
  unconfirmedSinceMs: number | null;
  /** The time at which the peer last connected or restarted. */
  connectedAtMs: number;
  /** The peer's latest handshake message since then. */
  latest: RangeHandshakeMessage | null;
  /** The peer's latest handshake message, which may predate the connection. */
  latestEver: RangeHandshakeMessage | null;
  heardAtMs: number;
  /** The donated ranges for which a donor has passed on the peer's confirmation. */
  confirmedDonations: AddressRange[];
}

export interface IpamProofCheckerDeps {
  readonly nowMs: () => number;
  /** Lists the other running v3 hosts that the host can reach. */
  readonly listPeers: () => readonly IpamHost[];
}

export class IpamProofChecker {
  readonly #host: IpamHost;
  readonly #deps: IpamProofCheckerDeps;
  readonly #records = new Map<PeerName, PeerRecord>();
  /** The peers that the allocator knows to be connected, with the number of their starts. */
  #topology = new Map<PeerName, number>();
  /** The epoch in the host's latest handshake message. */
  #epoch = 0n;
  /** The event since which an echo of that epoch proves nothing, or null. */
  #discardedBy: string | null = null;
  #disk: IpamSnapshot | null;
  #previousDisk: IpamSnapshot | null = null;
  /** The handshake message that the allocator is handling. */
  #input: { readonly from: PeerName; readonly message: RangeHandshakeMessage } | null = null;

  constructor(host: IpamHost, deps: IpamProofCheckerDeps) {
    this.#host = host;
    this.#deps = deps;
    this.#disk = host.disk;
  }

  /** Call this before the allocator learns of a change to the topology. */
  noteTopology(): void {
    const nowMs = this.#deps.nowMs();
    const before = this.#topology;
    this.#topology = new Map(this.#deps.listPeers().map(({ name, starts }) => [name, starts]));
    for (const [peer, starts] of this.#topology) {
      if (before.get(peer) === starts) continue;
      const record = this.#recordOf(peer);
      record.connectedAtMs = nowMs;
      record.latest = null;
      if (!before.has(peer) && nowMs - record.heardAtMs > RECONNECT_MS)
        record.unconfirmedSinceMs = nowMs;
    }
  }

  /** Discards all confirmations, as step 6 demands of the allocator after `event`. */
  discardConfirmations(event: string): void {
    this.#discardedBy = event;
    for (const record of this.#records.values()) record.confirmedDonations = [];
    this.#awaitAllPeers();
  }

  /** Records the arrival of any message from a peer. */
  noteHeard(peer: PeerName): void {
    this.#recordOf(peer).heardAtMs = this.#deps.nowMs();
  }

  /** Records a unicast, and calls `deliver` to let the allocator handle it and reply. */
  receive(from: PeerName, payload: Uint8Array, deliver: () => void): void {
    const message = decodeHandshake(payload);
    if (message !== null && this.#isCurrent(from, message)) {
      this.#recordMessage(from, message);
      this.#input = { from, message };
    }
    deliver();
    this.#input = null;
  }

  /** Checks an action that the host has just performed. */
  checkAction(action: IpamAction): void {
    if (action.type === 'persist') this.#checkDisk(this.#host.disk as IpamSnapshot);
    else if (action.type === 'unicast') this.#checkUnicast(action.destination, action.payload);
    else if (action.type !== 'log') return;
    else if (action.text === 'donated IP range to peer') this.#checkDonation();
    else if (action.text === 'took over IP ranges from an unreachable peer') {
      const isAlive = this.#connectedPeers().some(
        ([peer]) => action.fields['peer'] === `host${peer}`,
      );
      this.#assert(
        10,
        !isAlive,
        `took over the ranges of ${action.fields['peer']}, which it reaches`,
      );
    }
  }

  /** Checks a new address before its workload receives it. */
  checkGrant(address: Ipv4): void {
    const what = `allocated ${formatIpv4(address)}`;
    const disk = this.#disk;
    const holders = disk?.owned.filter(({ cidrs }) => cidrs.some(([held]) => held === address));
    this.#assert(8, holders !== undefined && holders.length > 0, `${what} before storing it`);
    this.#assert(1, holders?.length === 1 && !this.#host.workloads.has(address), `${what} twice`);
    // An optimistic claim is an exception, as is an address that no host can own.
    if (disk === null || holders?.[0]?.stranded.includes(address)) return;
    if (!rangeContains(disk.universe, address)) return;
    const isOwned = isAddressInRanges(rangesOf(disk, this.#host.name), address);
    this.#assert(2, isOwned, `${what} outside its ranges`);
    this.#checkConfirmations(what, address);
    for (const [peer, { latest }] of this.#connectedPeers()) {
      const isUsed = isAddressInRanges(latest?.uses ?? [], address);
      this.#assert(7, !isUsed, `${what}, which host${peer} has reported to be in use`);
    }
  }

  #checkDonation(): void {
    const { name, workloads } = this.#host;
    const lost = subtractRanges(rangesOf(this.#previousDisk, name), rangesOf(this.#disk, name));
    const isFree = !workloads.keys().some((address) => isAddressInRanges(lost, address));
    this.#assert(2, isFree, 'donated an address that it uses');
    this.#checkConfirmations('donated a range', null);
  }

  #checkConfirmations(what: string, address: Ipv4 | null): void {
    for (const [peer, { unconfirmedSinceMs, confirmedDonations }] of this.#connectedPeers()) {
      if (unconfirmedSinceMs === null) continue;
      if (address !== null && isAddressInRanges(confirmedDonations, address)) continue;
      const waitedMs = this.#deps.nowMs() - unconfirmedSinceMs;
      const cause = this.#discardedBy === null ? '' : ` after ${this.#discardedBy}`;
      const text = `${what}${cause}, having waited ${Math.round(waitedMs)} ms for host${peer} to confirm`;
      this.#assert(cause === '' ? 4 : 6, Math.ceil(waitedMs) >= MIN_WAIT_MS, text);
    }
  }

  #checkUnicast(to: PeerName, payload: Uint8Array): void {
    const sent = decodeHandshake(payload);
    if (sent === null) return;
    if (sent.epoch !== this.#epoch) {
      this.#epoch = sent.epoch;
      this.#discardedBy = null;
      this.#awaitAllPeers();
    }
    // Gossip also carries claims, so only a direct reply is sure to refer to the recorded one.
    if (sent.confirms === 0n || this.#input?.from !== to) return;
    const { claim } = this.#input.message;
    if (claim.ring === 0n || claim.ring !== sent.claim.ring) return;
    const overlaps = claim.owns.some((a) => sent.claim.owns.some((b) => rangesOverlap(a, b)));
    this.#assert(5, !overlaps, `confirmed a claim of host${to} to its own ranges`);
    const matches = subtractRanges(claim.owns, rangesOf(this.#disk, to)).length === 0;
    this.#assert(5, matches, `confirmed a claim of host${to} that contradicts its ring`);
  }

  #checkDisk(disk: IpamSnapshot): void {
    const before = this.#disk;
    this.#previousDisk = before;
    this.#disk = disk;
    if (before === null || before.ring === disk.ring || before.ring.entries.length === 0) return;
    if (`${before.ring.seeds}` !== `${disk.ring.seeds}`) {
      this.discardConfirmations('a ring replacement');
      return;
    }
    const entries = new Map(disk.ring.entries.map((entry) => [entry[0], entry]));
    for (const [token, oldOwner, oldVersion] of before.ring.entries) {
      const [, owner, version = -1] = entries.get(token) ?? [];
      const what = `the entry at ${formatIpv4(token as Ipv4)}`;
      this.#assert(3, version >= oldVersion, `dropped ${what}, or lowered its version`);
      if (owner === oldOwner || owner !== this.#host.name) continue;
      if (version >= oldVersion + PEER_LEAVE_VERSION_INCREMENT)
        this.discardConfirmations('a takeover');
    }
  }

  /** Returns false for a message that was overtaken, or sent before its sender restarted. */
  #isCurrent(from: PeerName, { claim, number }: RangeHandshakeMessage): boolean {
    const starts = this.#topology.get(from);
    if (starts !== undefined && claim.uid !== BigInt(starts)) return false;
    const { latestEver } = this.#recordOf(from);
    return latestEver?.claim.uid !== claim.uid || number > latestEver.number;
  }

  #recordMessage(from: PeerName, message: RangeHandshakeMessage): void {
    const record = this.#recordOf(from);
    const nowMs = this.#deps.nowMs();
    if (message.confirms === this.#epoch && this.#epoch !== 0n && this.#discardedBy === null) {
      record.unconfirmedSinceMs = null;
      record.confirmedDonations = [];
    } else record.unconfirmedSinceMs ??= record.latest === null ? record.connectedAtMs : nowMs;
    record.latest = message;
    record.latestEver = message;
    if (message.transfer === null) return;
    for (const peer of message.confirmedBy ?? [])
      this.#recordOf(peer).confirmedDonations.push(message.transfer);
  }

  #awaitAllPeers(): void {
    for (const record of this.#records.values()) {
      // A peer that has sent no handshake may only get pings, which don't reveal the epoch.
      if (record.latest === null) record.unconfirmedSinceMs ??= record.connectedAtMs;
      else record.unconfirmedSinceMs = this.#deps.nowMs();
    }
  }

  #connectedPeers(): [PeerName, PeerRecord][] {
    return this.#deps
      .listPeers()
      .filter(({ name, starts }) => this.#topology.get(name) === starts)
      .map(({ name }) => [name, this.#recordOf(name)]);
  }

  #recordOf(peer: PeerName): PeerRecord {
    const nowMs = this.#deps.nowMs();
    return this.#records.getOrInsertComputed(peer, () => ({
      unconfirmedSinceMs: nowMs,
      connectedAtMs: nowMs,
      latest: null,
      latestEver: null,
      heardAtMs: Number.NEGATIVE_INFINITY,
      confirmedDonations: [],
    }));
  }

  #assert(step: number, holds: boolean, text: string): void {
    if (!holds) assert.fail(`step ${step} of the proof is broken: host${this.#host.name} ${text}`);
  }
}

function decodeHandshake(payload: Uint8Array): RangeHandshakeMessage | null {
  const message = payload[0] === HANDSHAKE_TYPE ? decodeIpamUnicast(payload) : null;
  return message?.type === 'handshake' ? message.handshake : null;
}

/** Returns a peer's ranges according to a stored ring, whose first entry starts the range. */
function rangesOf(disk: IpamSnapshot | null, owner: PeerName): AddressRange[] {
  if (disk === null) return [];
  const { entries } = disk.ring;
  return entries.flatMap(([start, peer], i) =>
    peer === owner ? { start, end: entries[i + 1]?.[0] ?? disk.universe.end } : [],
  );
}
