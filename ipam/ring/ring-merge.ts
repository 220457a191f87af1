/**
 * Merges a received IPAM ring into the local ring. Each ring entry is identified by its token,
 * which is the first address of its range. The result contains the tokens of both rings, with the
 * newer entry for each token.
 *
 * Keeping the newer entry is sufficient in a healthy network, where each entry is modified only by
 * its owner. After a takeover, a restore from backup or a partition, two peers may claim the same
 * addresses. A `RingMergePolicy` resolves such conflicts without closing any connection.
 * Source: spec/weave-net-2/ipam.md 4.
 */
import { ProtocolError } from '../../lib/core/errors.ts';
import { formatIpv4 } from '../../lib/core/numeric-ipv4.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import type { RingEntry, RingState } from '../allocator-types.ts';
import type { AddressRange } from '../space/address-range.ts';
import { incrementVersion, ringDistance, spanOfEntry, validateIpamRing } from './ring.ts';

/**
 * A conflict found while merging IPAM rings. The received ring assigns an address range to another
 * peer, but this peer owns that range and is using it.
 */
export interface RingConflict extends AddressRange {
  /**
   * The kind of conflict:
   * - `inside`: the received entry starts in the middle of a range that this peer owns.
   * - `same-version`: both entries start at the same address and have the same version.
   * - `newer`: both entries start at the same address, and the received version is higher.
   */
  readonly kind: 'inside' | 'same-version' | 'newer';
  /** The entry of the local IPAM ring that contains the first disputed address. */
  readonly ours: RingEntry;
  readonly theirs: RingEntry;
  /** Description of the conflict, worded as in Weave Net 2. */
  readonly text: string;
}

/**
 * How to resolve a conflict between two IPAM ring entries:
 * - `take`: accept the received entry.
 * - `keep`: keep the local entry unchanged.
 * - `counter`: keep the range, and raise the entry's version so that other peers accept it.
 */
export type RingConflictResolution = 'take' | 'keep' | 'counter';

export interface RingMergePolicy {
  /** Returns whether any address in the range is allocated or not locally owned. */
  isInUse(range: AddressRange): boolean;
  /**
   * Decides a conflict over an address range that this peer is using. If this method throws, the
   * merge is abandoned and the local IPAM ring stays unchanged.
   */
  resolve(conflict: RingConflict): RingConflictResolution;
  /**
   * Chooses between two IPAM ring entries that have the same version but different owners. It is
   * only called if the choice affects no address that is allocated on this host.
   */
  breakTie(ours: RingEntry, theirs: RingEntry): RingConflictResolution;
}

export interface RingMergeResult {
  readonly entries: readonly RingEntry[];
  readonly seeds: readonly PeerName[];
  /** Whether the received IPAM ring changed the local ring. */
  readonly hasChanged: boolean;
  /**
   * Whether the merge raised the version of one of this peer's own IPAM ring entries. This happens
   * when the received ring has a newer version of that entry, which the local entry must supersede.
   */
  readonly hasRaisedOwnVersion: boolean;
}

/**
 * Chooses between two IPAM ring entries of equal version in the same way as Weave Net 2. The entry
 * with more free addresses wins. If the counts are equal, the local entry wins.
 */
export function breakTieByFreeAddressCount(
  ours: RingEntry,
  theirs: RingEntry,
): RingConflictResolution {
  return theirs.free > ours.free ? 'take' : 'keep';
}

/**
 * Resolves a conflict between v3 peers when the other owners' votes do not decide it. The newer
 * entry wins, and the lower peer name breaks a tie, so both peers reach the same result.
 */
export function resolveRingConflictBetweenV3Peers({
  kind,
  ours,
  theirs,
}: RingConflict): RingConflictResolution {
  return kind === 'same-version' && ours.peer < theirs.peer ? 'counter' : 'take';
}

/**
 * Checks that a received IPAM ring is valid and compatible with the local ring.
 * @throws {ProtocolError} `ipam-ring-invalid`, `ipam-seeds-differ` or `ipam-range-differs`.
 */
export function checkRingsMergeable(ours: RingState, theirs: RingState): void {
  validateIpamRing(theirs);
  const seeded = ours.seeds.length > 0 && theirs.seeds.length > 0;
  const sameSeeds =
    ours.seeds.length === theirs.seeds.length &&
    ours.seeds.every((seed, i) => seed === theirs.seeds[i]);
  if (seeded && !sameSeeds) {
    throw new ProtocolError('ipam-seeds-differ', 'Received ring was seeded differently from ours');
  }
  if (ours.start !== theirs.start || ours.end !== theirs.end) {
    throw new ProtocolError('ipam-range-differs', 'Received range differs from ours');
  }
}

/**
 * Merges two IPAM rings without modifying either. `theirs` must have passed `checkRingsMergeable`.
 * Exceptions from the policy propagate to the caller.
 */
export function mergeRings(
  localPeer: PeerName,
  ours: RingState,
  theirs: RingState,
  policy: RingMergePolicy,
): RingMergeResult {
  return new RingMerger(localPeer, ours, theirs, policy).run();
}

class RingMerger {
  readonly #localPeer: PeerName;
  readonly #localRing: RingState;
  readonly #receivedRing: RingState;
  readonly #policy: RingMergePolicy;
  readonly #result: RingEntry[] = [];
  /**
   * The local IPAM ring entry that covers the address currently being merged. Null if that address
   * is covered by an entry taken from the received ring.
   */
  #coveringEntry: RingEntry | null;
  #hasChanged = false;
  #hasRaisedOwnVersion = false;

  constructor(localPeer: PeerName, ours: RingState, theirs: RingState, policy: RingMergePolicy) {
    this.#localPeer = localPeer;
    this.#localRing = ours;
    this.#receivedRing = theirs;
    this.#policy = policy;
    // The IPAM ring wraps around, so the addresses below the first entry belong to the last entry.
    this.#coveringEntry = ours.entries.at(-1) ?? null;
  }

  run(): RingMergeResult {
    const { entries } = this.#localRing;
    let next = 0;
    for (const entry of this.#receivedRing.entries) {
      for (; (entries[next]?.token ?? Number.POSITIVE_INFINITY) < entry.token; next++) {
        this.#keepLocalEntry(entries[next] as RingEntry);
      }
      const own = entries[next];
      if (own?.token === entry.token) {
        this.#mergeEntry(own, entry, next);
        next++;
      } else this.#insert(entry, own?.token ?? this.#localRing.end);
    }
    for (const entry of entries.slice(next)) this.#keepLocalEntry(entry);
    const seeds =
      this.#localRing.seeds.length > 0 ? this.#localRing.seeds : this.#receivedRing.seeds;
    return {
      entries: this.#capFreeCounts(),
      seeds,
      hasChanged: this.#hasChanged,
      hasRaisedOwnVersion: this.#hasRaisedOwnVersion,
    };
  }

  /**
   * Merges a received entry that starts at an address where the local IPAM ring has no entry. `end`
   * is the address at which the next local entry starts.
   */
  #insert(theirs: RingEntry, end: number): void {
    const cover = this.#coveringEntry;
    const wanted = { start: theirs.token, end };
    const contested = cover?.peer === this.#localPeer && theirs.peer !== this.#localPeer;
    if (contested && this.#policy.isInUse(wanted)) {
      const text =
        `Peer ${formatPeerName(theirs.peer)} says it owns the IP range from ` +
        `${formatIpv4(theirs.token)}, which I think I own`;
      const conflict = { kind: 'inside', ...wanted, ours: cover, theirs, text } as const;
      const resolution = this.#policy.resolve(conflict);
      if (resolution === 'keep') return;
      if (resolution === 'counter') {
        this.#takeReceivedEntry({
          ...theirs,
          peer: this.#localPeer,
          version: incrementVersion(theirs.version),
        });
        return;
      }
    }
    this.#takeReceivedEntry(theirs);
  }

  /** Merges a local entry and a received entry that start at the same address. */
  #mergeEntry(ours: RingEntry, theirs: RingEntry, index: number): void {
    const sameOwner = ours.peer === theirs.peer;
    if (theirs.version < ours.version) {
      this.#keepLocalEntry(ours);
      return;
    }
    if (theirs.version === ours.version && sameOwner) {
      // Peers never ask for space in a range that has no free addresses. A forged count of zero
      // would therefore hide the range until its owner next changed the entry.
      const isHidden = ours.free === 0 && theirs.free > 0 && ours.peer !== this.#localPeer;
      if (isHidden) this.#takeReceivedEntry(theirs);
      else this.#keepLocalEntry(ours);
      return;
    }
    if (sameOwner && ours.peer === this.#localPeer) {
      // The received ring has a newer version of an entry that this peer owns, so this host must
      // have been restored from an older state.
      this.#hasRaisedOwnVersion = true;
      this.#keepLocalEntry({ ...ours, version: incrementVersion(theirs.version) });
      return;
    }
    const tie = theirs.version === ours.version;
    const contested = ours.peer === this.#localPeer;
    const span = contested ? spanOfEntry(this.#localRing, this.#localRing.entries, index) : [];
    if (contested && span.some((range) => this.#policy.isInUse(range))) {
      this.#resolveConflict(ours, theirs, tie, span[0] as AddressRange);
    } else if (tie && this.#policy.breakTie(ours, theirs) === 'keep') this.#keepLocalEntry(ours);
    else this.#takeReceivedEntry(theirs);
  }

  #resolveConflict(ours: RingEntry, theirs: RingEntry, tie: boolean, span: AddressRange): void {
    const token = formatIpv4(ours.token);
    const text = tie
      ? `Inconsistent entries for ${token}: owned by ${formatPeerName(ours.peer)} but incoming ` +
        `message says ${formatPeerName(theirs.peer)}`
      : `Received update for IP range I own at ${token} v${ours.version}: incoming message says ` +
        `owner ${formatPeerName(theirs.peer)} v${theirs.version}`;
    const kind = tie ? 'same-version' : 'newer';
    const { start, end } = span;
    const resolution = this.#policy.resolve({ kind, start, end, ours, theirs, text });
    if (resolution === 'take') this.#takeReceivedEntry(theirs);
    else if (resolution === 'keep') this.#keepLocalEntry(ours);
    else {
      this.#hasChanged = true;
      this.#keepLocalEntry({ ...ours, version: incrementVersion(theirs.version) });
    }
  }

  #keepLocalEntry(entry: RingEntry): void {
    this.#result.push(entry);
    this.#coveringEntry = entry;
  }

  #takeReceivedEntry(entry: RingEntry): void {
    this.#result.push(entry);
    this.#coveringEntry = null;
    this.#hasChanged = true;
  }

  /**
   * Returns the merged entries, after limiting each entry's count of free addresses to the size of
   * its range. The merge may have shortened a range by inserting a new entry into it.
   */
  #capFreeCounts(): RingEntry[] {
    const [first] = this.#result;
    return this.#result.map((entry, i) => {
      const next = (this.#result[i + 1] ?? first ?? entry).token;
      const most = ringDistance(this.#localRing, entry.token, next);
      return entry.free > most ? { ...entry, free: most } : entry;
    });
  }
}
