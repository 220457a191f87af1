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
import type { MeshOptions } from './mesh-types.js';
import type { DataCipher } from './overlay.js';
import type {
  OverlayPeerEvent,
  TransportSelector,
  TransportSelectorAction,
} from './overlay-switch.js';
import { listAlternativeEndpoints } from './pair/candidates.js';
import { createLocalCloseReason } from './peer/close-reasons.js';
import { formatCiphersHandshakeField } from './peer/negotiate-cipher.js';
import { type AdmittedSession, isAdmitted } from './peer/session-table.js';
import type { SessionManager } from './sessions.js';
import type { LinkAvoidance } from './topology/link-avoidance.js';

export interface SessionTransportManagerDeps {
  readonly overlays: TransportSelector;
  readonly sessions: SessionManager;
  readonly avoidance: LinkAvoidance;
  /**
   * Returns a message that explains why data traffic to newly connected peers must wait, or null if
   * it may flow (see `Mesh.dataHold`).
   */
  readonly dataHold: () => string | null;
  /**
   * Called when a neighbour reports the source address from which it receives this host's
   * datagrams.
   */
  readonly onSeen: (nowMs: number) => void;
}

export class SessionTransportManager {
  readonly #options: Pick<MeshOptions, 'name' | 'ciphers' | 'isOverlayAddress'>;
  readonly #deps: SessionTransportManagerDeps;
  /**
   * Connections that are ready for data traffic but are being delayed by the `dataHold` callback.
   * Maps each connection ID to the name of its working transport. The size of the map is limited by
   * the number of sessions.
   */
  readonly #withheld = new Map<number, string>();

  constructor(
    options: Pick<MeshOptions, 'name' | 'ciphers' | 'isOverlayAddress'>,
    deps: SessionTransportManagerDeps,
  ) {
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
        alternativeEndpoints: hasOthers
          ? listAlternativeEndpoints(remote.ip, introduction.addresses, isOverlayAddress)
          : [],
        sessionKey: cipher === 'none' ? null : introduction.sessionKey,
      },
      introduction.overlays,
    );
    overlays.confirm(connId);
  }

  close(connId: number): void {
    this.#deps.overlays.stop(connId);
    this.#withheld.delete(connId);
  }

  handle(action: Exclude<TransportSelectorAction, OverlayPeerEvent>, nowMs: number): void {
    const { sessions, avoidance, dataHold } = this.#deps;
    const session = sessions.table.get(action.connId);
    if (session === undefined || !isAdmitted(session)) return;
    switch (action.type) {
      case 'seen':
        session.observedEndpoint = action.endpoint;
        this.#deps.onSeen(nowMs);
        break;
      case 'cost':
        avoidance.setCost(session.introduction.name, action.source, action.cost, nowMs);
        break;
      case 'send':
        sessions.send(session, action.tag, action.payload, nowMs);
        break;
      case 'established':
        if (dataHold() === null) this.#establish(session, action.overlay, nowMs);
        else this.#withheld.set(action.connId, action.overlay);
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
    for (const [connId, overlay] of this.#withheld) {
      const session = this.#deps.sessions.table.get(connId);
      if (session !== undefined && isAdmitted(session)) this.#establish(session, overlay, nowMs);
    }
    this.#withheld.clear();
  }

  #establish(session: AdmittedSession, overlay: string, nowMs: number): void {
    this.#deps.sessions.handleEstablished(session, overlay, nowMs);
    this.#deps.avoidance.setWorking(session.introduction.name, true, nowMs);
  }
}
