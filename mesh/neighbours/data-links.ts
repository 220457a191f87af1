/**
 * Connects sessions to the data path. It starts overlay transports for admitted sessions, and
 * passes their events to the session and the topology. A link is only used for routing when both
 * ends report it as established.
 *
 *   open ─> established ─> linkAvoidance.setLinkWorking    `dataHoldReason` delays this
 *               ▲  └─ held ─┐
 *               └───────────┘
 */
import { type Endpoint, ipFamily, parseEndpoint, parseEndpointIp } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { CONTROL_TAG } from '../gossip/control-message.ts';
import type { MeshOptions } from '../mesh-types.ts';
import { type HostEndpoints, isPublicIpv4 } from '../pair/host-endpoints.ts';
import { createLocalCloseReason } from '../peer/close-reasons.ts';
import { type AdmittedSession, isAdmitted, type Session } from '../peer/session-table.ts';
import { canCarryDatagrams, type ForcedTcpList } from '../sessions/forced-tcp.ts';
import type { SessionLifecycle } from '../sessions/session-lifecycle.ts';
import type { LinkAvoidance } from '../topology/link-avoidance.ts';
import {
  type DataCipher,
  DEFAULT_TRANSPORT_NAME,
  LAST_RESORT_COST_MS,
  type LinkCost,
} from '../transport/overlay-transport.ts';
import { TcpFallbackQueues } from '../transport/tcp-fallback-queues.ts';
import type {
  TransportPeerEvent,
  TransportSelector,
  TransportSelectorAction,
} from '../transport/transport-selector.ts';

/** Number of neighbours that are asked for this host's NAT mapping. Two reveal a symmetric NAT. */
const MAX_OBSERVERS = 2;
const TCP_COST: LinkCost = { ms: LAST_RESORT_COST_MS, reason: 'blocked-udp' };

type SessionTransportOptions = Pick<
  MeshOptions,
  'name' | 'maxVersion' | 'isOverlayAddress' | 'extraFeatures'
>;
type EstablishedAction = Extract<TransportSelectorAction, { type: 'established' }>;

export interface DataLinksDeps {
  readonly transports: TransportSelector;
  readonly sessions: SessionLifecycle;
  readonly linkAvoidance: LinkAvoidance;
  readonly endpoints: HostEndpoints;
  readonly forcedTcp: ForcedTcpList;
  /** Increments the counter for an event. */
  readonly countEvent: (event: string) => void;
  /**
   * Returns a message that explains why data traffic to newly connected peers must wait, or null if
   * it may flow (see `Mesh.dataHoldReason`).
   */
  readonly dataHoldReason: () => string | null;
  /**
   * Called when a neighbour reports the source address from which it receives this host's
   * datagrams.
   */
  readonly onAddressObserved: () => void;
  readonly moveStream: (connId: number, remote: Endpoint) => void;
}

export class DataLinks {
  readonly #options: SessionTransportOptions;
  readonly #deps: DataLinksDeps;
  /**
   * Connections that are ready for data traffic but are being delayed by the `dataHoldReason` callback.
   * Maps each connection ID to the action that was delayed. The size of the map is limited by
   * the number of sessions.
   */
  readonly #heldConnections = new Map<number, EstablishedAction>();
  readonly #tcpFallbackQueues = new TcpFallbackQueues(() =>
    this.#deps.countEvent('tcp-datagrams-dropped'),
  );
  readonly #isWritable = (connId: number): boolean =>
    this.#deps.sessions.table.get(connId)?.isWriteBlocked === false;

  constructor(options: SessionTransportOptions, deps: DataLinksDeps) {
    this.#options = options;
    this.#deps = deps;
  }

  /**
   * A message that explains why data traffic on some working connections is being delayed, or null
   * if none is delayed.
   */
  get dataHoldReason(): string | null {
    return this.#heldConnections.size === 0 ? null : this.#deps.dataHoldReason();
  }

  open(session: AdmittedSession, cipher: DataCipher, nowMs: number): void {
    const { connId, outbound, introduction } = session;
    const [local, remote] = [session.localAddr, session.remoteAddr].map(parseEndpoint);
    const { transports } = this.#deps;
    const isPinned = cipher === 'none' && introduction.sessionKey !== null;
    transports.prepare(
      {
        connId,
        localPeer: this.#options.name,
        remotePeer: introduction.name,
        connectionUid: introduction.connectionUid,
        outbound,
        localIp: local?.ip ?? '',
        remoteIp: remote?.ip ?? '',
        remotePort: outbound || session.isPunched ? (remote?.port ?? null) : null,
        cipher,
        partialChecksums: introduction.ciphers !== null && this.#options.maxVersion >= 3,
        isPinned,
        hasTcpFallback: canCarryDatagrams(this.#options, session),
        alternativeEndpoints: isPinned ? [] : this.#listOtherEndpoints(session),
        sessionKey: cipher === 'none' ? null : introduction.sessionKey,
      },
      session.isPunched ? [DEFAULT_TRANSPORT_NAME] : introduction.transportNames,
    );
    transports.confirm(connId);
    this.#forceTcpIfListed(session, nowMs);
  }

  /** Passes a neighbour's current endpoints to its link. */
  updateEndpoints(peer: PeerName): void {
    const session = this.#deps.sessions.table.byPeer(peer);
    if (session !== undefined)
      this.#deps.transports.setEndpoints(session.connId, this.#listOtherEndpoints(session));
  }

  /** Renews this host's IPv4 NAT mapping, which links over IPv6 allow to expire. */
  refreshNatMapping(): void {
    const observers = this.#deps.sessions.table
      .overTcp()
      .filter(
        ({ observedEndpoints, introduction }) =>
          observedEndpoints[6] !== undefined &&
          this.#deps.endpoints.of(introduction.name).some(isPublicIpv4),
      );
    for (const { introduction } of observers.slice(0, MAX_OBSERVERS))
      this.updateEndpoints(introduction.name);
  }

  /** Lists a neighbour's other endpoints. */
  #listOtherEndpoints({ introduction, remoteAddr }: AdmittedSession): readonly Endpoint[] {
    const remote = parseEndpointIp(remoteAddr);
    return this.#deps.endpoints.usable(introduction.name).filter(({ ip }) => ip !== remote);
  }

  /** Applies `--force-tcp` to neighbours that have been renamed since they connected. */
  reviewForcedTcp(nowMs: number): void {
    for (const session of [...this.#deps.sessions.table.admitted()])
      this.#forceTcpIfListed(session, nowMs);
  }

  /** Handles a neighbour's request to send all datagrams over TCP. */
  handleForceTcp(session: Session, nowMs: number): void {
    if (isAdmitted(session)) this.#forceTcp(session, 'the peer', nowMs);
  }

  /** Stops a connection's transports. `isFinal` is true if no reconnection is expected. */
  close(connId: number, isFinal: boolean): void {
    this.#deps.transports.stop(connId, isFinal);
    this.#tcpFallbackQueues.discard(connId);
    this.#heldConnections.delete(connId);
  }

  /** Sends one queued datagram. Returns false if nothing is queued for a writable socket. */
  sendNextDatagram(nowMs: number): boolean {
    const { sessions, countEvent } = this.#deps;
    const next = this.#tcpFallbackQueues.take(this.#isWritable);
    if (next === null) return false;
    const session = sessions.table.get(next.connId) as AdmittedSession;
    sessions.send(session, CONTROL_TAG.datagram, next.datagram, nowMs);
    countEvent('tcp-datagrams-sent');
    return true;
  }

  handleTransportAction(
    action: Exclude<TransportSelectorAction, TransportPeerEvent>,
    nowMs: number,
  ): void {
    const { sessions, linkAvoidance, dataHoldReason } = this.#deps;
    const session = sessions.table.get(action.connId);
    if (session === undefined || !isAdmitted(session)) return;
    switch (action.type) {
      case 'seen':
        session.observedEndpoints[ipFamily(action.endpoint.ip)] = action.endpoint;
        this.#deps.onAddressObserved();
        break;
      case 'moved':
        if (session.isPunched) this.#deps.moveStream(action.connId, action.endpoint);
        else sessions.handleMoved(session, action.endpoint.ip, nowMs);
        break;
      case 'cost':
        if (session.tcpForcedBy === undefined)
          linkAvoidance.setCost(session.introduction.name, action.source, action.cost, nowMs);
        break;
      case 'send':
        sessions.send(session, CONTROL_TAG.overlayControl, action.payload, nowMs);
        break;
      case 'datagram':
        this.#tcpFallbackQueues.add(action.connId, action.flow, action.datagram, nowMs);
        break;
      case 'established':
        if (dataHoldReason() === null) this.#establish(session, action, nowMs);
        else this.#heldConnections.set(action.connId, action);
        // The request cannot be sent in `open`, because the session is not running yet.
        if (session.tcpForcedBy === 'this host')
          sessions.send(session, CONTROL_TAG.forceTcp, new Uint8Array(0), nowMs);
        break;
      case 'held':
        this.#heldConnections.delete(action.connId);
        sessions.handleDataHeld(session, action.reason, nowMs);
        linkAvoidance.setLinkWorking(session.introduction.name, false, nowMs);
        break;
      case 'switched':
        sessions.handleTransportSwitched(session, action.overlay, action.fault, nowMs);
        break;
      case 'key-ready':
        sessions.handleKeyReady(session, action.epoch, nowMs);
        break;
      case 'exhausted':
        sessions.close(session, createLocalCloseReason(action.code, action.reason), nowMs);
    }
  }

  /**
   * Marks the delayed connections as established once the `dataHoldReason` callback allows data traffic.
   */
  releaseHeldConnections(nowMs: number): void {
    if (this.#heldConnections.size === 0 || this.#deps.dataHoldReason() !== null) return;
    for (const [connId, action] of this.#heldConnections) {
      const session = this.#deps.sessions.table.get(connId);
      if (session !== undefined && isAdmitted(session)) this.#establish(session, action, nowMs);
    }
    this.#heldConnections.clear();
  }

  #establish(
    session: AdmittedSession,
    { overlay, udpFault }: EstablishedAction,
    nowMs: number,
  ): void {
    const { sessions, linkAvoidance } = this.#deps;
    const { name } = session.introduction;
    sessions.handleEstablished(session, overlay, udpFault ?? null, nowMs);
    const isFallback = udpFault !== undefined && session.tcpForcedBy === undefined;
    linkAvoidance.setCost(name, 'transport', isFallback ? TCP_COST : null, nowMs);
    linkAvoidance.setLinkWorking(name, true, nowMs);
  }

  #forceTcpIfListed(session: AdmittedSession, nowMs: number): void {
    if (this.#deps.forcedTcp.includes(session.introduction.name))
      this.#forceTcp(session, 'this host', nowMs);
  }

  /** Moves a session's datagrams to TCP. The transport responds with an `established` event. */
  #forceTcp(session: AdmittedSession, by: 'this host' | 'the peer', nowMs: number): void {
    if (session.tcpForcedBy !== undefined || !canCarryDatagrams(this.#options, session)) return;
    session.tcpForcedBy = by;
    this.#deps.transports.forceTcp(session.connId);
    // A forced link has no cost. Otherwise its traffic could move to a relay, and so back to UDP.
    this.#deps.linkAvoidance.setCost(session.introduction.name, 'probes', null, nowMs);
  }
}
