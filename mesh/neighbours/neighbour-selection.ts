/**
 * Manages this router's neighbours: which peers to dial (dial/dialer.ts), which connections to
 * close as unnecessary (topology/link-selector.ts), and which peers to remember across restarts.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import type { ResolvedTarget } from '../dial/configured-peers.ts';
import { Dialer } from '../dial/dialer.ts';
import { CONTROL_TAG } from '../gossip/control-message.ts';
import type { MeshAction, MeshOptions } from '../mesh-types.ts';
import type { HostEndpoints } from '../pair/host-endpoints.ts';
import { type CloseReason, UNUSED } from '../peer/close-reasons.ts';
import { type AdmittedSession, isAdmitted, type Session } from '../peer/session-table.ts';
import type { PeerDepartureKind, PeerPresenceTracker } from '../records/peer-presence-tracker.ts';
import type { SessionLifecycle } from '../sessions/session-lifecycle.ts';
import type { LinkSelector } from '../topology/link-selector.ts';
import type { PeerTable } from '../topology/peer-table.ts';

/** The values of the first byte of a forget message (spec/protocol.md 4.7). */
const REMEMBER = 0;
const FORGET = 1;

/** Delay before a new neighbour is saved, so that a burst of connections causes one disk write. */
const SAVE_DELAY_MS = 1_000;

export interface NeighbourSelectionDeps {
  readonly random: Random;
  readonly linkSelector: LinkSelector;
  readonly sessions: SessionLifecycle;
  readonly topology: PeerTable;
  readonly endpoints: HostEndpoints;
  readonly peerStates: PeerPresenceTracker;
  readonly nowMs: () => number;
  readonly canReach: (peer: PeerName) => boolean;
  /** Increments the counter for an event. */
  readonly countEvent: (event: string) => void;
  readonly onTargetsChanged: (action: Extract<MeshAction, { type: 'targets-changed' }>) => void;
}

export class NeighbourSelection {
  readonly dialer: Dialer;
  readonly #localPeer: PeerName;
  readonly #deps: NeighbourSelectionDeps;
  /**
   * A fingerprint of the configured peers and known neighbours as they were last saved (see
   * `#targetsFingerprint`).
   */
  #savedTargetsFingerprint = '';
  #saveAtMs: number | null = null;
  /** The connected neighbours for which the local user has run `weave forget`. */
  readonly #forgottenPeers = new Set<PeerName>();
  /** The connected neighbours whose users have run `weave forget` for this host. */
  readonly #forgottenBy = new Set<PeerName>();

  constructor(options: MeshOptions, deps: NeighbourSelectionDeps) {
    const { name: localPeer, port: ownPort, discovery, connLimit, isOverlayAddress } = options;
    const { random, linkSelector, sessions, peerStates, nowMs } = deps;
    const { peers } = deps.topology;
    this.#localPeer = localPeer;
    this.#deps = deps;
    this.dialer = new Dialer(
      { ownPort, discovery, connLimit, ...(!options.mayOverlapUnderlay && { isOverlayAddress }) },
      {
        random,
        meshState: () => ({
          // A hole-punched session does not stop the dialling, because TCP would replace it.
          connections: sessions.table.overTcp(),
          sessions: [...sessions.table.all()].filter(({ isPunched }) => !isPunched),
          endpoints: deps.endpoints,
          isForgotten: (peer) => this.isForgotten(peer),
          peers,
          localPeer,
          connectedPeers: new Set(
            sessions.table.overTcp().map(({ introduction }) => introduction.name),
          ),
          connectionCount: sessions.table.admittedCount,
          linkSelection: linkSelector.selectLinks(peers, nowMs()),
          keyIdOf: (peer) => options.members?.store.acceptedKeyOf(peer)?.keyId ?? null,
          peerState: (peer) => peerStates.presenceOf(peer),
        }),
      },
    );
  }

  start(nowMs: number): void {
    this.#deps.linkSelector.start(nowMs);
  }

  /** Adds configured peers, or replaces the whole list. Existing connections stay open. */
  connect(items: readonly ResolvedTarget[], replace: boolean, nowMs: number): void {
    this.dialer.connect(items, replace, nowMs);
    const texts = this.#forgottenPeers.size === 0 ? [] : items.map(({ text }) => text);
    for (const session of this.#sessionsAt(texts)) {
      if (!this.#forgottenPeers.delete(session.introduction.name)) continue;
      this.#sendForget(session, REMEMBER, nowMs);
    }
    this.saveTargets();
  }

  /**
   * Removes configured peers like `forget`. If such a peer is connected, both routers also stop
   * remembering each other, so that neither redials the other as a former neighbour. Returns
   * whether any connected peer was still remembered.
   */
  forgetMutually(texts: readonly string[], nowMs: number): boolean {
    const forgottenBefore = this.#forgottenPeers.size;
    for (const session of this.#sessionsAt(texts)) {
      this.#forgottenPeers.add(session.introduction.name);
      this.#sendForget(session, FORGET, nowMs);
    }
    this.forget(texts, nowMs);
    return this.#forgottenPeers.size > forgottenBefore;
  }

  /** Handles a forget message, which affects only the entry of the neighbour that sent it. */
  handleForget(session: Session, [value]: Uint8Array): void {
    if (!isAdmitted(session)) return;
    const { name } = session.introduction;
    if (value === FORGET && !this.#forgottenBy.has(name)) {
      this.#forgottenBy.add(name);
      this.saveNeighbours();
    } else if (value === REMEMBER) {
      this.#forgottenBy.delete(name);
    }
  }

  /** Returns whether `weave forget` was run at either end of the connection to a neighbour. */
  isForgotten(peer: PeerName): boolean {
    return this.#forgottenPeers.has(peer) || this.#forgottenBy.has(peer);
  }

  #sendForget(session: AdmittedSession, value: number, nowMs: number): void {
    if (this.#deps.sessions.table.legacySessions().includes(session)) return;
    this.#deps.sessions.send(session, CONTROL_TAG.forget, Uint8Array.of(value), nowMs);
  }

  /** Returns the sessions with the peers that the given hostnames or addresses refer to. */
  #sessionsAt(texts: readonly string[]): AdmittedSession[] {
    const targets = texts.map((text) => this.dialer.locations.matchTarget(text));
    return [...this.#deps.sessions.table.admitted()].filter(({ remoteAddr, introduction }) =>
      targets.some(
        ({ matches, peers }) => matches(remoteAddr) || peers.includes(introduction.name),
      ),
    );
  }

  /**
   * Removes configured peers. If such a peer is not in the topology, this router also announces
   * that the peer has left the network.
   */
  forget(texts: readonly string[], nowMs: number, keepsNeighbours = false): void {
    for (const peer of this.dialer.forget(texts, nowMs, keepsNeighbours))
      this.#dismiss(peer, 'left');
    this.saveTargets();
  }

  /** Marks an absent peer as removed. Returns true if the peer was a known neighbour. */
  remove(peer: PeerName, nowMs: number): boolean {
    if (this.#deps.topology.peers.has(peer)) return false;
    const wasKnown = this.dialer.locations.neighbours.has(peer);
    this.#dismiss(peer, 'removed');
    this.dialer.refreshTargets(nowMs);
    this.saveTargets();
    return wasKnown;
  }

  /**
   * Returns true if the peer should be accepted despite the connection limit, for example because
   * it has few links or no route to this router.
   */
  needsLink(name: PeerName, uid: bigint): boolean {
    const { topology, canReach, linkSelector } = this.#deps;
    const entry = topology.peers.get(name);
    // Accept a peer that is unknown, unreachable or has restarted. A different UID indicates a
    // restart, which means that the peer's connections in the topology are out of date.
    if (entry === undefined || entry.uid !== uid || !canReach(name)) return true;
    const others = entry.connections.size - (entry.connections.has(this.#localPeer) ? 1 : 0);
    return linkSelector.needsLink(name, others, topology.peers);
  }

  handleAdmitted(session: AdmittedSession, nowMs: number): void {
    const { outbound, remoteAddr, target = remoteAddr, introduction } = session;
    this.#deps.linkSelector.noteLinkAdded(this.#deps.topology.peers, nowMs);
    if (session.isPunched)
      this.dialer.locations.handlePunched(
        introduction,
        remoteAddr,
        this.#deps.endpoints.usable(introduction.name),
      );
    else if (outbound) this.dialer.handleConnected(target, introduction.name, nowMs);
    else this.dialer.refreshTargets(nowMs);
    // After a crash, only the saved list tells which peer was at which address.
    this.#saveAtMs ??= nowMs + SAVE_DELAY_MS;
  }

  handleEnded(session: Session, reason: CloseReason, nowMs: number): void {
    const { remoteAddr, outbound, target = remoteAddr, connection } = session;
    if (isAdmitted(session) && !reason.byUs) {
      this.#deps.linkSelector.noteLinkClosed(session.introduction.name, nowMs);
    }
    const remoteName = session.hasProvedName ? (connection.introduction?.name ?? null) : null;
    const peer = remoteName === this.#localPeer ? null : remoteName;
    const isLast = peer !== null && this.#deps.sessions.table.byPeer(peer) === undefined;
    if (isLast && this.isForgotten(peer)) this.dialer.locations.neighbours.delete(peer);
    if (outbound && !session.isPunched)
      this.dialer.handleEnded(target, reason, peer, nowMs, remoteAddr);
    else if (isAdmitted(session)) this.dialer.refreshTargets(nowMs);
    // A later connection makes the two hosts ordinary neighbours again.
    if (isLast) {
      this.#forgottenPeers.delete(peer);
      this.#forgottenBy.delete(peer);
    }
  }

  /** Records that local workloads are exchanging frames with workloads on the peer. */
  noteTraffic(peer: PeerName, nowMs: number): void {
    if (this.#deps.linkSelector.noteTraffic(peer, nowMs)) this.dialer.refreshTargets(nowMs);
  }

  handleEndpointsChanged(nowMs: number): void {
    this.dialer.scheduleTargetRefresh(nowMs);
    this.#saveAtMs ??= nowMs + SAVE_DELAY_MS;
  }

  /** Handles a peer that has left the topology. */
  handlePeerGone(peer: PeerName, nowMs: number): void {
    this.#deps.linkSelector.forget(peer);
    // Refresh the dial targets, so that the peer is redialled if it was a neighbour.
    this.dialer.scheduleTargetRefresh(nowMs);
  }

  nextTimeoutMs(): number {
    return Math.min(
      this.dialer.nextTimeoutMs(),
      this.#deps.linkSelector.nextTimeoutMs(),
      this.#saveAtMs ?? Infinity,
    );
  }

  handleTimeout(nowMs: number): void {
    this.dialer.handleTimeout(nowMs);
    if (this.#saveAtMs === null || nowMs < this.#saveAtMs) return;
    this.#saveAtMs = null;
    this.saveNeighbours();
  }

  /**
   * Closes the connections that neither end needs any more. Does nothing until the next periodic
   * check is due.
   */
  closeUnusedLinks(nowMs: number): void {
    const { linkSelector, sessions, topology, countEvent } = this.#deps;
    if (nowMs < linkSelector.nextTimeoutMs()) return;
    const eagerOf = (peer: PeerName): number =>
      sessions.table.byPeer(peer)?.introduction.fullMeshLimit ?? Number.POSITIVE_INFINITY;
    for (const neighbour of linkSelector.findUnneededLinks(topology.peers, eagerOf, nowMs)) {
      const session = sessions.table.byPeer(neighbour);
      if (session === undefined) continue;
      countEvent('links-unused');
      sessions.close(session, UNUSED, nowMs);
    }
    // In a large network, this router connects to only some peers, and that selection changes over
    // time. Refresh the dial targets to follow it.
    if (topology.peers.size > linkSelector.fullMeshLimit) this.dialer.refreshTargets(nowMs);
  }

  saveTargets(): void {
    this.#savedTargetsFingerprint = this.#targetsFingerprint();
    this.#deps.onTargetsChanged({
      type: 'targets-changed',
      texts: this.dialer.locations.configured.targetsAsEntered,
      neighbours: this.dialer.locations
        .knownPeers()
        .map((peer) => (this.isForgotten(peer.name) ? { ...peer, isForgotten: true } : peer)),
    });
  }

  /**
   * Saves the known neighbours if they have changed. To reduce disk writes, it is called
   * periodically and after new connections rather than on every change.
   */
  saveNeighbours(): void {
    if (this.#targetsFingerprint() !== this.#savedTargetsFingerprint) this.saveTargets();
  }

  /** Returns a fingerprint of the known neighbours and configured peers, for detecting changes. */
  #targetsFingerprint(): string {
    const neighbours = this.dialer.locations
      .knownPeers()
      .map((peer) => JSON.stringify([peer, this.isForgotten(peer.name)]));
    return [...neighbours.sort(), ...this.dialer.locations.configured.targetsAsEntered].join();
  }

  #dismiss(peer: PeerName, what: PeerDepartureKind): void {
    if (!this.#deps.topology.peers.has(peer)) this.#deps.peerStates.recordDeparture(peer, what);
  }
}
