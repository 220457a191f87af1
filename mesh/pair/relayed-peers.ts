/**
 * Peers without a session of this router: others relay the frames between their workloads and ours.
 * Both hosts agree on a key, so that no relay can read them (pair-key-exchange.ts), and try to do
 * without relays (direct-links-through-nat.ts). What the data plane learns of routes passes here,
 * since both change it.
 */
import { parseEndpoint } from '../../core/ip.js';
import type { PeerName } from '../../core/peer-name.js';
import type { Random } from '../../core/random.js';
import type { MeshOptions } from '../mesh-types.js';
import type { ForwardingTables } from '../overlay.js';
import type { OverlaySwitch } from '../overlay-switch.js';
import type { SessionTable } from '../peer/session-table.js';
import { type Candidate, ownCandidates, type Sighting } from './candidates.js';
import { DirectLinks } from './direct-links-through-nat.js';
import { Pairing } from './pair-key-exchange.js';

export interface RelayedPeersModules {
  readonly random: Random;
  readonly overlays: OverlaySwitch;
  readonly sessions: SessionTable;
  /** What happened, by stable name. */
  readonly count: (event: string) => void;
  /** A peer that had left the topology before has no direct link any more, either. */
  readonly onUnlinked: (peer: PeerName) => void;
}

export class RelayedPeers {
  /** null: there is no password, so hosts don't know each other's keys. */
  readonly pairing: Pairing | null;
  /** null likewise, and without discovery. */
  readonly direct: DirectLinks | null;
  readonly #options: MeshOptions;
  readonly #modules: RelayedPeersModules;
  /** As the topology has them. */
  #forwarding: ForwardingTables | null = null;
  /** Peers with a direct link that have left the topology since. BOUNDED by the direct links. */
  readonly #lingering = new Set<PeerName>();

  constructor(options: MeshOptions, modules: RelayedPeersModules) {
    this.#options = options;
    this.#modules = modules;
    this.pairing = this.#makePairing();
    this.direct = this.pairing === null || !options.discovery ? null : this.#makeDirectLinks();
  }

  /** Neighbours get our datagrams from another address than ours: a router in between has it. */
  isTranslated(): boolean {
    const seen = this.#candidates().filter(({ isSeen }) => isSeen);
    const own = new Set(this.#sightings().map(({ local }) => local));
    return seen.some(({ ip }) => !own.has(ip));
  }

  /** The topology has new routes. */
  handleForwarding(tables: ForwardingTables, nowMs: number): void {
    const before = this.#forwarding ?? tables;
    this.#forwarding = tables;
    this.#setForwarding();
    this.pairing?.handleRoutes(before.unicast, tables.unicast, nowMs);
  }

  /** Keys of hosts have become known, or are no longer valid. */
  handleMembersChanged(): void {
    this.#setForwarding();
    this.direct?.review((peer) => this.#options.members?.keyOf(peer) != null);
  }

  /** A neighbour has told where it gets our datagrams from, perhaps after a router's restart. */
  handleSeen(nowMs: number): void {
    this.direct?.handleSeen(nowMs);
  }

  /**
   * The topology has lost the peer, perhaps only with the relay between us.
   * @returns whether a direct link remains; `onUnlinked` follows at its end
   */
  linger(peer: PeerName): boolean {
    const isLinked = this.direct?.open.has(peer) === true;
    if (isLinked) this.#lingering.add(peer);
    return isLinked;
  }

  #makePairing(): Pairing | null {
    const { name, ciphers, members } = this.#options;
    if (members === null) return null;
    const { random, overlays, count } = this.#modules;
    return new Pairing(
      { name, ciphers },
      {
        keys: members,
        random,
        onKey: (peer, key) => overlays.setPairKey(peer, key),
        candidates: () => (this.direct === null ? [] : this.#candidates()),
        onPaired: (paired, nowMs) => this.direct?.handlePaired(paired, nowMs),
        onMtu: (peer, mtu) => overlays.setPairMtu(peer, mtu),
        count,
      },
    );
  }

  #makeDirectLinks(): DirectLinks {
    const { name, isOwn = () => false } = this.#options;
    const { overlays, sessions, count } = this.#modules;
    return new DirectLinks(name, {
      overlays,
      want: (peer, nowMs) => this.pairing?.want(peer, nowMs),
      candidates: () => this.#candidates(),
      hasSession: (peer) => sessions.byPeer(peer) !== undefined,
      isOwn,
      onChange: () => {
        this.#setForwarding();
        this.#endLingering();
      },
      count,
    });
  }

  /** Where others may reach this host without a relay. */
  #candidates(): readonly Candidate[] {
    return ownCandidates(this.#options.port, this.#sightings());
  }

  #sightings(): readonly Sighting[] {
    return [...this.#modules.sessions.admitted()].flatMap(({ localAddr, seenAs }) => {
      const local = parseEndpoint(localAddr)?.ip;
      return local === undefined ? [] : [{ local, seen: seenAs }];
    });
  }

  /** Frames to peers with a key are sealed wherever others relay them. */
  #setForwarding(): void {
    if (this.#forwarding === null) return;
    const { unicast, broadcast } = this.#forwarding;
    const lost = this.#neighboursWithoutRoute(unicast);
    const direct = new Set([...(this.direct?.open ?? []), ...lost]);
    const peers = new Set([...this.#forwarding.peers, ...direct]);
    const sealed = this.pairing?.behindRelays(unicast, direct) ?? new Set();
    const { name } = this.#options;
    const own = [...(broadcast.get(name) ?? []), ...lost];
    const tables = { ...this.#forwarding, peers, direct, sealed };
    this.#modules.overlays.setForwarding(
      lost.length === 0 ? tables : { ...tables, broadcast: new Map([...broadcast, [name, own]]) },
    );
  }

  /** Where nobody relays, a path that fails now and then is better than none. */
  #neighboursWithoutRoute(unicast: ReadonlyMap<PeerName, PeerName>): readonly PeerName[] {
    return [...this.#modules.sessions.admitted()]
      .filter(({ introduction, establishedMs }) => {
        return establishedMs !== null && !unicast.has(introduction.name);
      })
      .map(({ introduction }) => introduction.name);
  }

  #endLingering(): void {
    const open = this.direct?.open ?? new Set();
    for (const peer of this.#lingering) {
      if (open.has(peer)) continue;
      this.#lingering.delete(peer);
      this.#modules.onUnlinked(peer);
    }
  }
}
