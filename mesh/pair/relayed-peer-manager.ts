/**
 * Manages peers whose traffic is relayed because they have no session with this router. The two
 * hosts negotiate an end-to-end key (pair-key-exchange.ts) and try to establish a direct link
 * (hole-punch-manager.ts). Keys and direct links both affect forwarding, so this class amends
 * the forwarding tables before they reach the data plane.
 */

import { isIpv6 } from '../../lib/core/ip.js';
import { DEFAULT_FULL_MESH_LIMIT } from '../../lib/core/limits.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import type { Random } from '../../lib/core/random.js';
import type { ForcedTcpList } from '../forced-tcp.js';
import type { MeshOptions } from '../mesh-types.js';
import type { ForwardingTables, SealingPolicy } from '../overlay-transport.js';
import type { SessionTable } from '../peer/session-table.js';
import type { LinkAvoidance } from '../topology/link-avoidance.js';
import type { PeerEntry } from '../topology/peer-entry.js';
import type { TransportSelector } from '../transport-selector.js';
import { HolePunchManager } from './hole-punch-manager.js';
import type { HostEndpoints } from './host-endpoints.js';
import { listLocalNatCandidates, type NatCandidate } from './nat-candidates.js';
import { PairKeyExchange } from './pair-key-exchange.js';

export interface RelayedPeerManagerDeps {
  readonly random: Random;
  readonly transports: TransportSelector;
  readonly sessions: SessionTable;
  readonly endpoints: HostEndpoints;
  readonly refreshNatMapping: () => void;
  readonly linkAvoidance: LinkAvoidance;
  readonly forcedTcp: ForcedTcpList;
  readonly topologyPeers: ReadonlyMap<PeerName, PeerEntry>;
  readonly canGossipWith: (peer: PeerName) => boolean;
  readonly nowMs: () => number;
  /** Increments the counter for an event. */
  readonly countEvent: (event: string) => void;
  /** Called when the direct link to a peer may have stopped or started working, or has closed. */
  readonly onDirectLinkChanged: (peer: PeerName) => void;
}

export class RelayedPeerManager {
  /**
   * Negotiates end-to-end keys with peers whose traffic is relayed. It is null if the network has
   * no password, because hosts then have no keys.
   */
  readonly keyExchange: PairKeyExchange | null;
  /** The hole punching state, or null if there is no password or discovery is disabled. */
  readonly holePuncher: HolePunchManager | null;
  readonly #options: MeshOptions;
  readonly #deps: RelayedPeerManagerDeps;
  /** The forwarding tables from the topology, before direct links are added. */
  #forwardingTables: ForwardingTables | null = null;
  #nextHops: ReadonlyMap<PeerName, PeerName> = new Map();
  /** The topology entry of each peer with a direct link, kept if the peer leaves the topology. */
  readonly #linkedPeers = new Map<PeerName, PeerEntry>();
  /** The time until which a peer gets no direct link. Each call of `suspendPath` prunes the map. */
  readonly #suspendedUntilMs = new Map<PeerName, number>();

  constructor(options: MeshOptions, deps: RelayedPeerManagerDeps) {
    this.#options = options;
    this.#deps = deps;
    this.keyExchange = this.#createKeyExchange();
    this.holePuncher =
      this.keyExchange === null || !options.discovery ? null : this.#createHolePuncher();
  }

  /**
   * Returns true if a neighbour observes an IPv4 address that is not local, which indicates NAT.
   */
  isBehindNat(): boolean {
    const seen = this.#localCandidates().filter(({ isObserved }) => isObserved);
    const local = this.#deps.endpoints.own.filter(({ isObserved }) => !isObserved);
    return (
      local.length > 0 && seen.some(({ ip }) => !isIpv6(ip) && local.every((own) => own.ip !== ip))
    );
  }

  /** Applies new forwarding tables from the topology. */
  handleForwarding(tables: ForwardingTables, nowMs: number): void {
    const before = this.#forwardingTables ?? tables;
    this.#forwardingTables = tables;
    this.#setForwarding();
    this.keyExchange?.handleRoutes(before.unicast, tables.unicast, nowMs);
    for (const peer of this.#linkedPeers.keys()) {
      if (tables.unicast.has(peer)) this.holePuncher?.handleRouteRestored(peer, nowMs);
      // Either the relay or the peer has failed. An idle link would take a minute to tell which.
      else if (before.unicast.has(peer)) this.holePuncher?.probe(peer);
    }
  }

  /** Updates forwarding after the set of avoided links has changed. */
  handleAvoidedChanged(): void {
    this.#setForwarding();
  }

  /** Closes a peer's direct link for a while, or renews its key if it has no such link. */
  suspendPath(peer: PeerName, durationMs: number, nowMs: number): void {
    for (const [other, untilMs] of this.#suspendedUntilMs) {
      if (nowMs >= untilMs) this.#suspendedUntilMs.delete(other);
    }
    if (this.holePuncher?.isOpen(peer)) {
      this.#suspendedUntilMs.set(peer, nowMs + durationMs);
      this.holePuncher.forget(peer);
    } else this.keyExchange?.requestKey(peer, nowMs);
  }

  /** Updates forwarding and direct links after host keys have been added or revoked. */
  handleMembersChanged(): void {
    // The peer name may stay in the topology, for example if another host has replaced the peer.
    for (const peer of this.keyExchange?.forgetRevoked() ?? []) {
      this.holePuncher?.forget(peer);
      this.#deps.transports.forgetPeer(peer);
    }
    this.#setForwarding();
    this.holePuncher?.retainPeers((peer) => this.#options.members?.keyOf(peer) != null);
    this.holePuncher?.retainPeers((peer) => this.#mayPunchHoleTo(peer));
  }

  /** Discards all direct links and end-to-end keys, because a clone would reuse their nonces. */
  handleCloned(): void {
    this.holePuncher?.retainPeers(() => false);
    for (const peer of this.keyExchange?.forgetAll() ?? []) this.#deps.transports.forgetPeer(peer);
  }

  /**
   * Handles a neighbour's report of this host's public address, which can change when a NAT
   * restarts.
   */
  handleAddressObserved(nowMs: number): void {
    this.holePuncher?.handleAddressObserved(nowMs);
  }

  /** The topology's routes for frames, and a direct route to each linked peer that has none. */
  get nextHops(): ReadonlyMap<PeerName, PeerName> {
    return this.#nextHops;
  }

  /** Returns the last topology entry of a peer if the direct link to it is open. */
  findLinkedPeer(peer: PeerName): PeerEntry | undefined {
    return this.holePuncher?.isOpen(peer) ? this.#linkedPeers.get(peer) : undefined;
  }

  #createKeyExchange(): PairKeyExchange | null {
    const { members } = this.#options;
    if (members === null) return null;
    const { random, transports, countEvent } = this.#deps;
    return new PairKeyExchange(this.#options, {
      keys: members,
      random,
      onKey: (peer, key) => transports.setPairKey(peer, key),
      localCandidates: (peer) => (this.#mayPunchHoleTo(peer) ? this.#localCandidates() : []),
      onKeyAgreed: (paired, nowMs) => {
        if (!this.#mayPunchHoleTo(paired.peer)) return;
        if (!this.holePuncher?.isOpen(paired.peer)) this.#deps.refreshNatMapping();
        this.holePuncher?.handlePairKey(paired, nowMs);
      },
      onPathMtu: (peer, mtu) => transports.setPairMtu(peer, mtu),
      countEvent,
    });
  }

  /** Returns false if hole punching is disabled, or if UDP must not be used with this peer. */
  #mayPunchHoleTo(peer: PeerName): boolean {
    const isSuspended = this.#deps.nowMs() < (this.#suspendedUntilMs.get(peer) ?? -Infinity);
    return this.holePuncher !== null && !isSuspended && !this.#deps.forcedTcp.includes(peer);
  }

  #createHolePuncher(): HolePunchManager {
    const { transports, sessions, countEvent, linkAvoidance, canGossipWith, nowMs } = this.#deps;
    return new HolePunchManager(this.#options.name, {
      transports,
      requestPairKey: (peer, nowMs) => this.keyExchange?.requestKey(peer, nowMs),
      localCandidates: () => this.#localCandidates(),
      hasSession: (peer) => sessions.byPeer(peer) !== undefined,
      canGossipWith,
      endpoints: this.#deps.endpoints,
      onLinkCostChanged: (peer, cost) => linkAvoidance.setDirectCost(peer, cost, nowMs()),
      onOpenLinksChanged: () => {
        linkAvoidance.reviewLinks(nowMs());
        this.#setForwarding();
        this.#updateLinkedPeers();
      },
      countEvent,
    });
  }

  /** Returns this host's NAT traversal candidates. */
  #localCandidates(): readonly NatCandidate[] {
    const mappings = [...this.#deps.sessions.admitted()].flatMap(({ observedEndpoints }) =>
      Object.values(observedEndpoints),
    );
    return listLocalNatCandidates(mappings, this.#deps.endpoints.own);
  }

  /**
   * Sends the forwarding tables to the data plane, adding direct links and the peers that need
   * end-to-end encryption.
   */
  #setForwarding(): void {
    if (this.#forwardingTables === null) return;
    const { unicast, broadcast } = this.#forwardingTables;
    const lost = this.#neighboursWithoutRoute(unicast);
    const isRelayed = (peer: PeerName): boolean => (unicast.get(peer) ?? peer) !== peer;
    const avoided = new Set([...this.#deps.linkAvoidance.avoidedLinks.keys()].filter(isRelayed));
    const punched = [...(this.holePuncher?.peersWithOpenLink ?? [])].filter(
      (peer) => !avoided.has(peer),
    );
    const direct = new Set([...punched, ...lost]);
    const peers = new Set([...this.#forwardingTables.peers, ...direct]);
    const sealingPolicy = this.#sealingPolicy(peers);
    const seals = (peer: PeerName): boolean => sealingPolicy?.legacyPeers.has(peer) === false;
    const sealed = new Set(
      [...unicast.keys()].filter((peer) => seals(peer) && isRelayed(peer) && !direct.has(peer)),
    );
    const { name } = this.#options;
    // No broadcast tree leads to a peer without a route, so its link must carry ARP requests too.
    const unrouted = punched.filter((peer) => !unicast.has(peer));
    const own = [...(broadcast.get(name) ?? []), ...lost, ...unrouted];
    const added = unrouted.map((peer) => [peer, peer] as const);
    this.#nextHops = added.length === 0 ? unicast : new Map([...unicast, ...added]);
    this.#deps.transports.setForwarding({
      ...this.#forwardingTables,
      peers,
      direct,
      sealed,
      sealingPolicy,
      avoided,
      unicast: this.#nextHops,
      ...(lost.length + added.length > 0 && { broadcast: new Map([...broadcast, [name, own]]) }),
    });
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
      .filter(({ introduction, establishedAtMs }) => {
        return establishedAtMs !== null && !unicast.has(introduction.name);
      })
      .map(({ introduction }) => introduction.name);
  }

  #updateLinkedPeers(): void {
    for (const peer of this.holePuncher?.peersWithOpenLink ?? []) {
      const entry = this.#deps.topologyPeers.get(peer);
      if (entry !== undefined) this.#linkedPeers.set(peer, entry);
    }
    for (const peer of this.#linkedPeers.keys()) {
      if (!this.holePuncher?.isEstablished(peer)) this.#linkedPeers.delete(peer);
      this.#deps.onDirectLinkChanged(peer);
    }
  }
}
