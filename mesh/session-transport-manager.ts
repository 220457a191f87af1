/**
 * Connects sessions to the data path. It starts overlay transports for admitted sessions, and
 * passes their events to the session and the topology. A link is only used for routing when both
 * ends report it as established.
 *
 *   open ─> established ─> avoidance.setWorking            `dataHold` delays this
 *               ▲  └─ held ─┐
 *               └───────────┘
 */
import { parseEndpoint } from '../core/ip.js';
import { CONTROL_TAG } from './control-message.js';
import type { MeshOptions } from './mesh-types.js';
import { type DataCipher, LAST_RESORT_COST_MS, type LinkCost } from './overlay-transport.js';
import { listAlternativeEndpoints } from './pair/nat-candidates.js';
import { createLocalCloseReason } from './peer/close-reasons.js';
import { formatCiphersHandshakeField } from './peer/negotiate-cipher.js';
import { type AdmittedSession, isAdmitted } from './peer/session-table.js';
import type { SessionManager } from './session-manager.js';
import { SessionDatagramQueues, TCP_FALLBACK_FEATURE_KEY } from './tcp-fallback-queues.js';
import type { LinkAvoidance } from './topology/link-avoidance.js';
import type {
  OverlayPeerEvent,
  TransportSelector,
  TransportSelectorAction,
} from './transport-selector.js';

const TCP_COST: LinkCost = { ms: LAST_RESORT_COST_MS, reason: 'blocked-udp' };

type Options = Pick<MeshOptions, 'name' | 'ciphers' | 'isOverlayAddress' | 'extraFeatures'>;
type EstablishedAction = Extract<TransportSelectorAction, { type: 'established' }>;

export interface SessionTransportManagerDeps {
  readonly overlays: TransportSelector;
  readonly sessions: SessionManager;
  readonly avoidance: LinkAvoidance;
  /** Increments the counter for an event. */
  readonly count: (event: string) => void;
  /**
   * Returns a message that explains why data traffic to newly connected peers must wait, or null if
   * it may flow (see `Mesh.dataHold`).
   */
  readonly dataHold: () => string | null;
  /**
   * Called when a neighbour reports the source address from which it receives this host's
   * datagrams.
   */
  readonly onSeen: () => void;
}

export class SessionTransportManager {
  readonly #options: Options;
  readonly #deps: SessionTransportManagerDeps;
  /**
   * Connections that are ready for data traffic but are being delayed by the `dataHold` callback.
   * Maps each connection ID to the action that was delayed. The size of the map is limited by
   * the number of sessions.
   */
  readonly #withheld = new Map<number, EstablishedAction>();
  readonly #datagrams = new SessionDatagramQueues();
  readonly #isWritable = (connId: number): boolean =>
    this.#deps.sessions.table.get(connId)?.blocked === false;

  constructor(options: Options, deps: SessionTransportManagerDeps) {
    this.#options = options;
    this.#deps = deps;
  }

  /**
   * A message that explains why data traffic on some working connections is being delayed, or null
   * if none is delayed.
   */
  get dataHold(): string | null {
    return this.#withheld.size === 0 ? null : this.#deps.dataHold();
  }

  open(session: AdmittedSession, cipher: DataCipher): void {
    const { connId, outbound, introduction } = session;
    const [local, remote] = [session.localAddr, session.remoteAddr].map(parseEndpoint);
    const { overlays } = this.#deps;
    const { isOverlayAddress = () => false } = this.#options;
    const isPinned = cipher === 'none' && introduction.sessionKey !== null;
    const hasOthers = remote !== undefined && remote !== null && !isPinned;
    overlays.prepare(
      {
        connId,
        localPeer: this.#options.name,
        remotePeer: introduction.name,
        connectionUid: introduction.connectionUid,
        outbound,
        localIp: local?.ip ?? '',
        remoteIp: remote?.ip ?? '',
        remotePort: outbound ? (remote?.port ?? null) : null,
        cipher,
        partialChecksums:
          introduction.ciphers !== null &&
          formatCiphersHandshakeField(this.#options.ciphers) !== null,
        isPinned,
        hasTcpFallback:
          this.#options.extraFeatures[TCP_FALLBACK_FEATURE_KEY] === '1' &&
          introduction.features.get(TCP_FALLBACK_FEATURE_KEY) === '1',
        alternativeEndpoints: hasOthers
          ? listAlternativeEndpoints(remote.ip, introduction.addresses, isOverlayAddress)
          : [],
        sessionKey: cipher === 'none' ? null : introduction.sessionKey,
      },
      introduction.overlays,
    );
    overlays.confirm(connId);
  }

  /** Stops a connection's transports. `isFinal` is true if no reconnection is expected. */
  close(connId: number, isFinal: boolean): void {
    this.#deps.overlays.stop(connId, isFinal);
    this.#datagrams.discard(connId);
    this.#withheld.delete(connId);
  }

  /** Sends one queued datagram. Returns false if nothing is queued for a writable socket. */
  sendNextDatagram(nowMs: number): boolean {
    const { sessions, count } = this.#deps;
    const next = this.#datagrams.take(this.#isWritable);
    if (next === null) return false;
    const session = sessions.table.get(next.connId) as AdmittedSession;
    sessions.send(session, CONTROL_TAG.datagram, next.datagram, nowMs);
    count('tcp-datagrams-sent');
    return true;
  }

  handle(action: Exclude<TransportSelectorAction, OverlayPeerEvent>, nowMs: number): void {
    const { sessions, avoidance, dataHold } = this.#deps;
    const session = sessions.table.get(action.connId);
    if (session === undefined || !isAdmitted(session)) return;
    switch (action.type) {
      case 'seen':
        session.observedEndpoint = action.endpoint;
        this.#deps.onSeen();
        break;
      case 'cost':
        avoidance.setCost(session.introduction.name, action.source, action.cost, nowMs);
        break;
      case 'send':
        sessions.send(session, CONTROL_TAG.overlayControl, action.payload, nowMs);
        break;
      case 'datagram':
        if (!this.#datagrams.add(action.connId, action.datagram, nowMs))
          this.#deps.count('tcp-datagrams-dropped');
        break;
      case 'established':
        if (dataHold() === null) this.#establish(session, action, nowMs);
        else this.#withheld.set(action.connId, action);
        break;
      case 'held':
        this.#withheld.delete(action.connId);
        sessions.handleHeld(session, action.reason, nowMs);
        avoidance.setWorking(session.introduction.name, false, nowMs);
        break;
      case 'switched':
        sessions.handleSwitched(session, action.overlay, action.fault, nowMs);
        break;
      case 'key-ready':
        sessions.handleKeyReady(session, action.epoch, nowMs);
        break;
      case 'exhausted':
        sessions.close(session, createLocalCloseReason(action.code, action.reason), nowMs);
    }
  }

  /**
   * Marks the delayed connections as established once the `dataHold` callback allows data traffic.
   */
  settle(nowMs: number): void {
    if (this.#withheld.size === 0 || this.#deps.dataHold() !== null) return;
    for (const [connId, action] of this.#withheld) {
      const session = this.#deps.sessions.table.get(connId);
      if (session !== undefined && isAdmitted(session)) this.#establish(session, action, nowMs);
    }
    this.#withheld.clear();
  }

  #establish(
    session: AdmittedSession,
    { overlay, udpFault }: EstablishedAction,
    nowMs: number,
  ): void {
    const { sessions, avoidance } = this.#deps;
    const { name } = session.introduction;
    sessions.handleEstablished(session, overlay, udpFault ?? null, nowMs);
    avoidance.setCost(name, 'transport', udpFault === undefined ? null : TCP_COST, nowMs);
    avoidance.setWorking(name, true, nowMs);
  }
}
