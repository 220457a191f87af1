/**
 * Manages peers whose traffic is relayed because they have no session with this router. The two
 * hosts negotiate an end-to-end key (pair-key-exchange.ts) and try to open a session through their
 * NATs (hole-punch-manager.ts). Both affect forwarding, so this class amends the forwarding tables
 * before they reach the data plane.
 */

import { type Endpoint, formatEndpoint, isIpv6 } from '../../lib/core/ip.ts';
import { DEFAULT_FULL_MESH_LIMIT } from '../../lib/core/limits.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import type { MeshAction, MeshOptions } from '../mesh-types.ts';
import { createLocalCloseReason, UNUSED } from '../peer/close-reasons.ts';
import type { AdmittedSession } from '../peer/session-table.ts';
import type { ForcedTcpList } from '../sessions/forced-tcp.ts';
import type { SessionLifecycle } from '../sessions/session-lifecycle.ts';
import type { LinkAvoidance } from '../topology/link-avoidance.ts';
import type { ForwardingTables, SealingPolicy } from '../transport/overlay-transport.ts';
import type { TransportSelector } from '../transport/transport-selector.ts';
import { HolePunchManager } from './hole-punch-manager.ts';
import type { HostEndpoints } from './host-endpoints.ts';
import { listLocalNatCandidates, type NatCandidate } from './nat-candidates.ts';
import { PairKeyExchange } from './pair-key-exchange.ts';
import { type StreamEvent, StreamPort } from './stream-port.ts';

const PATH_UNWANTED = createLocalCloseReason(
  'unused',
  'the direct path through NAT loses frames, or TCP is forced for this peer',
);

export interface RelayedPeerManagerDeps {
  readonly random: Random;
  readonly transports: TransportSelector;
  readonly sessions: SessionLifecycle;
  readonly endpoints: HostEndpoints;
  readonly refreshNatMapping: () => void;
  readonly linkAvoidance: LinkAvoidance;
  readonly forcedTcp: ForcedTcpList;
  readonly canReach: (peer: PeerName) => boolean;
  readonly formerEndpoints: () => ReadonlyMap<PeerName, readonly Endpoint[]>;
  readonly nowMs: () => number;
  /** Increments the counter for an event. */
  readonly countEvent: (event: string) => void;
  /** Receives the bytes of a hole-punched session. */
  readonly onBytes: (connId: number, bytes: Uint8Array, nowMs: number) => void;
}

export class RelayedPeerManager {
  /**
   * Negotiates end-to-end keys with peers whose traffic is relayed. It is null if the network has
   * no password, because hosts then have no keys.
   */
  readonly keyExchange: PairKeyExchange | null;
  /** The hole punching state, or null if there is no password or discovery is disabled. */
  readonly holePuncher: HolePunchManager | null;
  readonly streams: StreamPort | null;
  readonly #options: MeshOptions;
  readonly #deps: RelayedPeerManagerDeps;
  /** The forwarding tables from the topology, before shortcuts are added. */
  #forwardingTables: ForwardingTables | null = null;
  #shortcuts: ReadonlySet<PeerName> = new Set();
  /** The time until which a peer gets no direct link. Each call of `suspendPath` prunes the map. */
  readonly #suspendedUntilMs = new Map<PeerName, number>();

  constructor(options: MeshOptions, deps: RelayedPeerManagerDeps) {
    this.#options = options;
    this.#deps = deps;
    this.keyExchange = this.#createKeyExchange();
    this.streams = options.discovery ? this.#createStreamPort() : null;
    this.holePuncher = this.streams && this.#createHolePuncher(this.streams);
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
    for (const { connId, introduction } of this.#punchedSessions()) {
      // Either the relay or the peer has failed. An idle link would take a minute to tell which.
      if (before.unicast.has(introduction.name) && !tables.unicast.has(introduction.name))
        this.#deps.sessions.probe(connId, nowMs);
    }
  }

  /** Updates forwarding after a link has been avoided, or a hole-punched one has changed state. */
  handleLinksChanged(): void {
    this.#setForwarding();
  }

  /** Performs a socket action on a stream. Returns false if the action is for the mesh's caller. */
  performOnStream(action: MeshAction, nowMs: number): boolean {
    const { streams } = this;
    if (streams === null || !('connId' in action) || action.connId >= 0) return false;
    const { connId } = action;
    if (action.type === 'close') streams.close(connId, action.graceful, nowMs);
    else if (action.type === 'probe') streams.probe(connId, nowMs);
    else if (action.type === 'write' && !streams.write(connId, action.bytes, nowMs))
      this.#deps.sessions.setWriteBlocked(connId, true);
    return true;
  }

  /** Tests the hole-punched sessions after a change to the host's addresses or routes. */
  handleNetworkChange(nowMs: number): void {
    for (const { connId } of this.#punchedSessions()) this.#deps.sessions.probe(connId, nowMs);
  }

  /** Closes a peer's hole-punched session for a while, or renews its key if it has none. */
  suspendPath(peer: PeerName, durationMs: number, nowMs: number): void {
    for (const [other, untilMs] of this.#suspendedUntilMs) {
      if (nowMs >= untilMs) this.#suspendedUntilMs.delete(other);
    }
    const session = this.#deps.sessions.table.byPeer(peer);
    if (session?.isPunched) {
      this.#suspendedUntilMs.set(peer, nowMs + durationMs);
      this.#deps.sessions.close(session, PATH_UNWANTED, nowMs);
    } else this.keyExchange?.requestKey(peer, nowMs);
  }

  /** Updates forwarding and hole-punched sessions after host keys or names have changed. */
  handleMembersChanged(nowMs: number): void {
    // The peer name may stay in the topology, for example if another host has replaced the peer.
    for (const peer of this.keyExchange?.forgetRevoked() ?? [])
      this.#deps.transports.forgetPeer(peer);
    this.#setForwarding();
    for (const session of this.#punchedSessions()) {
      if (!this.#mayPunchHoleTo(session.introduction.name))
        this.#deps.sessions.close(session, PATH_UNWANTED, nowMs);
    }
  }

  /** Discards all end-to-end keys, because a clone would reuse their nonces. */
  handleCloned(): void {
    for (const peer of this.keyExchange?.forgetAll() ?? []) this.#deps.transports.forgetPeer(peer);
  }

  /**
   * Handles a neighbour's report of this host's public address, which can change when a NAT
   * restarts.
   */
  handleAddressObserved(nowMs: number): void {
    this.holePuncher?.handleAddressObserved(nowMs);
  }

  /** The peers that get this host's frames over a hole-punched link, instead of their route. */
  get shortcuts(): ReadonlySet<PeerName> {
    return this.#shortcuts;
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
        if (this.#wantsStream(paired.peer)) this.#deps.refreshNatMapping();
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

  #wantsStream(peer: PeerName): boolean {
    return this.#mayPunchHoleTo(peer) && this.#deps.sessions.table.byPeer(peer) === undefined;
  }

  #createStreamPort(): StreamPort | null {
    const { name, members } = this.#options;
    if (members === null) return null;
    const { random, transports, countEvent } = this.#deps;
    return new StreamPort(name, {
      keys: members,
      random,
      send: (to, datagram) => transports.sendStreamDatagram(to, datagram),
      setAliases: (aliases) => transports.setStreamAliases(aliases),
      accepts: (peer) => this.#wantsStream(peer),
      onEvent: (event, nowMs) => this.#handleStreamEvent(event, nowMs),
      countEvent,
    });
  }

  #createHolePuncher(streams: StreamPort): HolePunchManager {
    const { sessions, linkAvoidance } = this.#deps;
    return new HolePunchManager({
      ...this.#deps,
      streams,
      requestPairKey: (peer, nowMs) => this.keyExchange?.requestKey(peer, nowMs),
      localCandidates: () => this.#localCandidates(),
      wantsStream: (peer) => this.#wantsStream(peer),
      onUnused: (peer, nowMs) => {
        const session = sessions.table.byPeer(peer);
        if (session && linkAvoidance.isInReserve(peer)) sessions.close(session, UNUSED, nowMs);
      },
    });
  }

  #handleStreamEvent(event: StreamEvent, nowMs: number): void {
    const { sessions, onBytes } = this.#deps;
    const { connId } = event;
    if (event.type === 'opened')
      sessions.handlePunched(connId, formatEndpoint(event.remote), event.isInitiator, nowMs);
    else if (event.type === 'data') onBytes(connId, event.bytes, nowMs);
    else if (event.type === 'writable') sessions.setWriteBlocked(connId, false);
    else sessions.handleSocketClosed(connId, event.error, nowMs);
    this.holePuncher?.handleStreamEvent(event, nowMs);
  }

  #punchedSessions(): AdmittedSession[] {
    return [...this.#deps.sessions.table.admitted()].filter(({ isPunched }) => isPunched);
  }

  /** Returns this host's NAT traversal candidates. */
  #localCandidates(): readonly NatCandidate[] {
    const mappings = this.#deps.sessions.table
      .overTcp()
      .flatMap(({ observedEndpoints }) => Object.values(observedEndpoints));
    return listLocalNatCandidates(mappings, this.#deps.endpoints.own);
  }

  /**
   * Sends the forwarding tables to the data plane, adding shortcuts and the peers that need
   * end-to-end encryption.
   */
  #setForwarding(): void {
    if (this.#forwardingTables === null) return;
    const { unicast, broadcast } = this.#forwardingTables;
    const lost = this.#neighboursWithoutRoute(unicast);
    const isRelayed = (peer: PeerName): boolean => (unicast.get(peer) ?? peer) !== peer;
    const avoided = new Set([...this.#deps.linkAvoidance.avoidedLinks.keys()].filter(isRelayed));
    const punched = this.#punchedSessions()
      .flatMap(({ established, introduction }) => (established ? introduction.name : []))
      .filter((peer) => isRelayed(peer) && !avoided.has(peer));
    const direct = new Set([...punched, ...lost]);
    this.#shortcuts = new Set(punched);
    const peers = new Set([...this.#forwardingTables.peers, ...direct]);
    const sealingPolicy = this.#sealingPolicy(peers);
    const seals = (peer: PeerName): boolean => sealingPolicy?.legacyPeers.has(peer) === false;
    const sealed = new Set(
      [...unicast.keys()].filter((peer) => seals(peer) && isRelayed(peer) && !direct.has(peer)),
    );
    const { name } = this.#options;
    // No broadcast tree leads to a peer without a route, so its link must carry ARP requests too.
    const own = [...(broadcast.get(name) ?? []), ...lost];
    this.#deps.transports.setForwarding({
      ...this.#forwardingTables,
      peers,
      direct,
      sealed,
      sealingPolicy,
      avoided,
      ...(lost.length > 0 && { broadcast: new Map([...broadcast, [name, own]]) }),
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
    return [...this.#deps.sessions.table.admitted()]
      .filter(({ introduction, establishedAtMs }) => {
        return establishedAtMs !== null && !unicast.has(introduction.name);
      })
      .map(({ introduction }) => introduction.name);
  }
}
