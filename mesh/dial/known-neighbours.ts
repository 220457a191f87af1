/**
 * Remembers current and former neighbours and their addresses. The list survives restarts. This
 * lets a host that has lost all its connections redial its neighbours.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { PeerPresence } from '../records/peer-presence-tracker.ts';

/** Maximum number of neighbours remembered. The oldest is evicted first. */
const MAX_NEIGHBOURS = 256;
/**
 * How long a neighbour without a certificate is remembered after it disappears from the topology.
 * The timer is reset while this host has no connections, because the fault may then be local. A
 * member is remembered until it leaves or is removed.
 */
export const ABSENT_NEIGHBOUR_EXPIRY_MS = 24 * 3600_000;

/** A neighbour and the address at which it can be dialled. */
export interface KnownPeer {
  readonly name: PeerName;
  /** The neighbour's listening address as `ip:port`. */
  readonly address: string;
  /** The neighbour's other usable endpoints, whose record expires while it is absent. */
  readonly endpoints?: readonly string[];
  /** Whether the last session was hole-punched. `address` is then the neighbour's UDP endpoint. */
  readonly isPunched?: boolean;
  /**
   * Whether the neighbour is still connected after `weave forget`. The host's firewall and routing
   * rules must cover such a neighbour, but it must not be saved.
   */
  readonly isForgotten?: boolean;
  /**
   * Whether this is a configured peer that has left the network. It must be saved, so that the
   * router still knows after a restart why nothing answers there. The firewall must not cover it.
   */
  readonly hasLeft?: boolean;
  /**
   * Whether this is the configured address of a peer that has since connected at another one. It is
   * saved, and kept from the firewall, for the same reasons.
   */
  readonly hasMoved?: boolean;
  /** The ID of the key with which the peer was last at `address`, if that is a configured peer. */
  readonly keyId?: string | undefined;
}

interface KnownNeighbour {
  readonly address: string;
  readonly endpoints: readonly string[];
  readonly nickname: string;
  readonly isPunched: boolean;
  /** Whether the neighbour is missing from the topology. */
  isAbsent: boolean;
  /**
   * The start of the neighbour's expiry period, which is when it was found to be missing from the
   * topology. It is null while the neighbour is present, and while it may not expire.
   */
  absentSinceMs: number | null;
}

export class KnownNeighbours {
  /** Neighbours by name, oldest first. The map holds at most MAX_NEIGHBOURS entries. */
  readonly #byName = new Map<PeerName, KnownNeighbour>();
  /**
   * The time at which the next absent neighbour is due to be forgotten, or Infinity if none is.
   * `updatePresence` updates this value.
   */
  #forgetAtMs = Number.POSITIVE_INFINITY;

  get forgetAtMs(): number {
    return this.#forgetAtMs;
  }

  /** Restores the list of neighbours that was saved before the router restarted. */
  restore(peers: readonly KnownPeer[]): void {
    for (const { name, address, endpoints = [], isPunched = false } of peers.slice(-MAX_NEIGHBOURS))
      this.#byName.set(name, {
        address,
        endpoints,
        nickname: '',
        isPunched,
        isAbsent: true,
        absentSinceMs: null,
      });
  }

  has(name: PeerName): boolean {
    return this.#byName.has(name);
  }

  nameAt(address: string): PeerName | null {
    for (const [name, known] of this.#byName) if (known.address === address) return name;
    return null;
  }

  /** Returns the neighbour's last known nickname, or an empty string if unknown. */
  nicknameOf(name: PeerName): string {
    return this.#byName.get(name)?.nickname ?? '';
  }

  list(): KnownPeer[] {
    return [...this.#byName].map(([name, { address, endpoints, isPunched }]) => ({
      name,
      address,
      ...(endpoints.length > 0 && { endpoints }),
      ...(isPunched && { isPunched }),
    }));
  }

  listAbsent(): KnownPeer[] {
    return this.list().filter(({ name }) => this.#byName.get(name)?.isAbsent);
  }

  /** Returns all known addresses of a neighbour, in order of preference. */
  addressesOf(name: PeerName): readonly string[] {
    const known = this.#byName.get(name);
    return known === undefined ? [] : [known.address, ...known.endpoints];
  }

  /** Records a currently connected neighbour. */
  recordConnected(
    name: PeerName,
    address: string,
    endpoints: readonly string[],
    nickname: string,
    isPunched = false,
  ): void {
    this.#byName.delete(name);
    this.#byName.set(name, {
      address,
      endpoints,
      nickname,
      isPunched,
      isAbsent: false,
      absentSinceMs: null,
    });
  }

  /**
   * Updates which neighbours are absent, and forgets those that have expired or left the network.
   * Returns the neighbours that have left.
   * @param present The peers in the topology.
   * @param mayExpire Returns whether a neighbour is forgotten if it stays absent.
   */
  updatePresence(
    present: ReadonlySet<PeerName>,
    mayExpire: (peer: PeerName) => boolean,
    peerState: (peer: PeerName) => PeerPresence,
    nowMs: number,
  ): KnownPeer[] {
    const left: KnownPeer[] = [];
    this.#forgetAtMs = Number.POSITIVE_INFINITY;
    for (const [name, known] of this.#byName) {
      known.isAbsent = !present.has(name);
      if (!known.isAbsent || !mayExpire(name)) known.absentSinceMs = null;
      else known.absentSinceMs ??= nowMs;
      const state = known.isAbsent ? peerState(name) : 'here';
      const hasLeft = state === 'left' || state === 'removed';
      if (hasLeft) left.push({ name, address: known.address });
      const isGone = hasLeft || nowMs - (known.absentSinceMs ?? nowMs) > ABSENT_NEIGHBOUR_EXPIRY_MS;
      if (isGone || this.#byName.size > MAX_NEIGHBOURS) this.#byName.delete(name);
      else if (known.absentSinceMs !== null) {
        this.#forgetAtMs = Math.min(
          this.#forgetAtMs,
          known.absentSinceMs + ABSENT_NEIGHBOUR_EXPIRY_MS,
        );
      }
    }
    return left;
  }

  /** Forgets the neighbours whose address matches, and returns those that were absent. */
  forgetByAddress(matches: (address: string) => boolean): PeerName[] {
    const absent: PeerName[] = [];
    for (const [name, { address, isAbsent }] of this.#byName) {
      if (!matches(address)) continue;
      this.#byName.delete(name);
      if (isAbsent) absent.push(name);
    }
    return absent;
  }

  delete(name: PeerName): void {
    this.#byName.delete(name);
  }

  clear(): void {
    this.#byName.clear();
  }
}
