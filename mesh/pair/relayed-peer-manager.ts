/**
 * Manages peers whose traffic is relayed because they have no session with this router. The two
 * hosts negotiate an end-to-end key (pair-key-exchange.ts) and try to establish a direct link
 * (hole-punch-manager.ts). Keys and direct links both affect forwarding, so this class amends
 * the forwarding tables before they reach the data plane.
 */
import { parseEndpoint } from '../../core/ip.js';
import { DEFAULT_FULL_MESH_LIMIT } from '../../core/limits.js';
import type { PeerName } from '../../core/peer-name.js';
import type { Random } from '../../core/random.js';
import type { MeshOptions } from '../mesh-types.js';
import type { ForwardingTables, SealingPolicy } from '../overlay-transport.js';
import type { SessionTable } from '../peer/session-table.js';
import type { LinkAvoidance } from '../topology/link-avoidance.js';
import type { TransportSelector } from '../transport-selector.js';
import { HolePunchManager } from './hole-punch-manager.js';
import {
  type LocalAndObservedAddress,
  listLocalNatCandidates,
  type NatCandidate,
} from './nat-candidates.js';
import { PairKeyExchange } from './pair-key-exchange.js';

export interface RelayedPeerManagerDeps {
  readonly random: Random;
  readonly overlays: TransportSelector;
  readonly sessions: SessionTable;
  readonly avoidance: LinkAvoidance;
  readonly nowMs: () => number;
  /** Increments the counter for an event. */
  readonly count: (event: string) => void;
  /** Called when a direct link closes and its peer has already left the topology. */
  readonly onUnlinked: (peer: PeerName) => void;
}

export class RelayedPeerManager {
  /**
   * Negotiates end-to-end keys with peers whose traffic is relayed. It is null if the network has
   * no password, because hosts then have no keys.
   */
  readonly pairing: PairKeyExchange | null;
  /** The hole punching state, or null if there is no password or discovery is disabled. */
  readonly direct: HolePunchManager | null;
  readonly #options: MeshOptions;
  readonly #deps: RelayedPeerManagerDeps;
  /** The forwarding tables from the topology, before direct links are added. */
  #forwarding: ForwardingTables | null = null;
  /**
   * Peers that have left the topology but still have a direct link. The size of the set is limited
   * by the number of direct links.
   */
  readonly #lingering = new Set<PeerName>();

  constructor(options: MeshOptions, deps: RelayedPeerManagerDeps) {
    this.#options = options;
    this.#deps = deps;
    this.pairing = this.#makePairing();
    this.direct = this.pairing === null || !options.discovery ? null : this.#makeDirectLinks();
  }

  /**
   * Returns true if a neighbour observes a source address that is not local, which indicates NAT.
   */
  isBehindNat(): boolean {
    const seen = this.#candidates().filter(({ isObserved }) => isObserved);
    const own = new Set(this.#observations().map(({ local }) => local));
    return seen.some(({ ip }) => !own.has(ip));
  }

  /** Applies new forwarding tables from the topology. */
  handleForwarding(tables: ForwardingTables, nowMs: number): void {
    const before = this.#forwarding ?? tables;
    this.#forwarding = tables;
    this.#setForwarding();
    this.pairing?.handleRoutes(before.unicast, tables.unicast, nowMs);
  }

  /** Updates forwarding after the set of avoided links has changed. */
  handleAvoidedChanged(): void {
    this.#setForwarding();
  }

  /** Updates forwarding and direct links after host keys have been added or revoked. */
  handleMembersChanged(): void {
    // The peer name may stay in the topology, for example if another host has replaced the peer.
    for (const peer of this.pairing?.forgetRevoked() ?? []) {
      this.direct?.forget(peer);
      this.#deps.overlays.forgetPeer(peer);
    }
    this.#setForwarding();
    this.direct?.retainPeers((peer) => this.#options.members?.keyOf(peer) != null);
  }

  /** Discards all direct links and end-to-end keys, because a clone would reuse their nonces. */
  handleCloned(): void {
    this.direct?.retainPeers(() => false);
    for (const peer of this.pairing?.forgetAll() ?? []) this.#deps.overlays.forgetPeer(peer);
  }

  /**
   * Handles a neighbour's report of this host's public address, which can change when a NAT
   * restarts.
   */
  handleSeen(nowMs: number): void {
    this.direct?.handleSeen(nowMs);
  }

  /**
   * Checks whether a peer that has left the topology still has a hole-punched link. That can happen
   * when only the relay between the two hosts has failed. If so, this method returns true, and
   * `onUnlinked` is called later when the link closes.
   */
  linger(peer: PeerName): boolean {
    const isLinked = this.direct?.open.has(peer) === true;
    if (isLinked) this.#lingering.add(peer);
    return isLinked;
  }

  #makePairing(): PairKeyExchange | null {
    const { name, ciphers, members } = this.#options;
    if (members === null) return null;
    const { random, overlays, count } = this.#deps;
    return new PairKeyExchange(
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

  #makeDirectLinks(): HolePunchManager {
    const { name, isOverlayAddress = () => false } = this.#options;
    const { overlays, sessions, count, avoidance, nowMs } = this.#deps;
    return new HolePunchManager(name, {
      overlays,
      want: (peer, nowMs) => this.pairing?.requestKey(peer, nowMs),
      candidates: () => this.#candidates(),
      hasSession: (peer) => sessions.byPeer(peer) !== undefined,
      isOverlayAddress,
      onCost: (peer, cost) => avoidance.setDirectCost(peer, cost, nowMs()),
      onChange: () => {
        avoidance.review(nowMs());
        this.#setForwarding();
        this.#endLingering();
      },
      count,
    });
  }

  /** Returns this host's NAT traversal candidates. */
  #candidates(): readonly NatCandidate[] {
    return listLocalNatCandidates(this.#options.port, this.#observations());
  }

  #observations(): readonly LocalAndObservedAddress[] {
    return [...this.#deps.sessions.admitted()].flatMap(({ localAddr, observedEndpoint }) => {
      const local = parseEndpoint(localAddr)?.ip;
      return local === undefined ? [] : [{ local, seen: observedEndpoint }];
    });
  }

  /**
   * Sends the forwarding tables to the data plane, adding direct links and the peers that need
   * end-to-end encryption.
   */
  #setForwarding(): void {
    if (this.#forwarding === null) return;
    const { unicast, broadcast } = this.#forwarding;
    const lost = this.#neighboursWithoutRoute(unicast);
    const isRelayed = (peer: PeerName): boolean => (unicast.get(peer) ?? peer) !== peer;
    const avoided = new Set([...this.#deps.avoidance.avoided.keys()].filter(isRelayed));
    const punched = [...(this.direct?.open ?? [])].filter((peer) => !avoided.has(peer));
    const direct = new Set([...punched, ...lost]);
    const peers = new Set([...this.#forwarding.peers, ...direct]);
    const sealingPolicy = this.#sealingPolicy(peers);
    const seals = (peer: PeerName): boolean => sealingPolicy?.legacyPeers.has(peer) === false;
    const sealed = new Set(
      [...unicast.keys()].filter((peer) => seals(peer) && isRelayed(peer) && !direct.has(peer)),
    );
    const { name } = this.#options;
    const own = [...(broadcast.get(name) ?? []), ...lost];
    const tables = { ...this.#forwarding, peers, direct, sealed, sealingPolicy, avoided };
    this.#deps.overlays.setForwarding(
      lost.length === 0 ? tables : { ...tables, broadcast: new Map([...broadcast, [name, own]]) },
    );
  }

  /**
   * Decides which peers are exempt from end-to-end encryption, for both sending and receiving. If
   * this router refuses Weave Net 2, a peer without a certificate is not exempt: either the
   * certificate has not arrived yet, or the peer is not a member.
   */
  #sealingPolicy(peers: ReadonlySet<PeerName>): SealingPolicy | undefined {
    const { members, minVersion } = this.#options;
    if (members === null) return undefined;
    const uncertified = [...peers].filter((peer) => members.store.holderOf(peer) === null);
    return {
      legacyPeers: new Set(minVersion < 3 ? uncertified : []),
      exemptsUnknownMacs: peers.size - uncertified.length > DEFAULT_FULL_MESH_LIMIT,
    };
  }

  /**
   * Returns the neighbours whose connection once worked but that now have no route. Frames are
   * still sent to them directly, because an unreliable path is better than none.
   */
  #neighboursWithoutRoute(unicast: ReadonlyMap<PeerName, PeerName>): readonly PeerName[] {
    return [...this.#deps.sessions.admitted()]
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
      this.#deps.onUnlinked(peer);
    }
  }
}
