/**
 * Manages each session with another router, from the moment its socket is accepted or dialled until
 * it is closed. It admits peers and remembers why connections were refused. The mesh then adds
 * admitted peers to the topology, gossip and overlay transports.
 * Source: spec/weave-net-2/wire-protocol.md 3.1, 3.8 to 3.13.
 *
 *   handleAccepted ─> accept gate ─┐
 *   handleDialed ──────────────────┴─> handshake ─> members ─> admitted ─> message* ─> ended
 *                                                └> refused ────────────────────────> ended
 */

import { LRUCache } from 'lru-cache';
import { wipeBytes } from '../../lib/core/bytes.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import {
  formatEndpoint,
  type Ip,
  parseEndpoint,
  parseEndpointIp,
  parseIpOrNull,
} from '../../lib/core/ip.ts';
import type { LogFields, RateLimitedLog } from '../../lib/core/log.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Problem } from '../../lib/core/problem.ts';
import type { Random } from '../../lib/core/random.ts';
import { computeRateLimitKey } from '../../lib/core/rate-limits.ts';
import { CONTROL_TAG } from '../gossip/control-message.ts';
import type { MeshAction, MeshOptions } from '../mesh-types.ts';
import { AcceptRateLimiter } from '../peer/accept-rate-limiter.ts';
import { type CloseReason, createLocalCloseReason, type DialError } from '../peer/close-reasons.ts';
import { Connection, type NewTcpConnection, type PeerHandshakeInfo } from '../peer/connection.ts';
import { describePeer, type PeerAdmittedDecision } from '../peer/decide-admission.ts';
import { buildOpenConnectionsHandshakeField } from '../peer/detect-stale-connection.ts';
import type { PeerNameConflictResolver } from '../peer/peer-name-conflict-resolver.ts';
import { type RefusedConnection, RefusedConnectionLog } from '../peer/refused-connection-log.ts';
import type { RekeyAction } from '../peer/session-rekeyer.ts';
import {
  type AdmittedSession,
  isAdmitted,
  type Session,
  type SessionTable,
} from '../peer/session-table.ts';
import { isTrustedAddress } from '../peer/trusted-subnets.ts';
import { type DataCipher, DEFAULT_TRANSPORT_NAME } from '../transport/overlay-transport.ts';
import {
  AdmissionControl,
  type AdmissionEvent,
  type SessionAdmissionMeshView,
} from './admission-control.ts';
import type { MeshCounters } from './mesh-counters.ts';

/** Maximum number of peers whose last close reason is remembered. */
const MAX_REMEMBERED_ENDS = 256;
/** How long after an address change or a TCP timeout a session may outlive its socket. */
const REPLACEMENT_TIMEOUT_MS = 10_000;

/** Close codes that do not indicate a problem, and so are not shown in the status. */
const BENIGN_CODES: ReadonlySet<string> = new Set([
  'duplicate-connection',
  'replaced-by-peer',
  'connected-to-self',
  'name-taken',
  'shutting-down',
  'too-many-handshakes',
  'handshake-probe',
  'unused',
  'join-client',
]);

/** The dial target of a handshake probe, which only asks a neighbour for this host's address. */
export const ADDRESS_PROBE_TARGET = 'address probe';
/** Feature map key for the address from which the responder sees the connection come. */
const SOURCE_FEATURE_KEY = 'SourceAddress';
const PROBED = createLocalCloseReason(
  'handshake-probe',
  "the peer has reported this host's address",
);

const JOIN_CLIENT = createLocalCloseReason(
  'join-client',
  'the peer is a new host that is joining the network',
);

const MACHINE_CLONED = createLocalCloseReason(
  'host-cloned',
  'this machine was cloned, restored from a snapshot or suspended; reconnecting with new keys',
);

const INPUT_MEMORY = createLocalCloseReason(
  'input-memory',
  'partially received messages are using too much memory; closing the connection that uses the most',
);

export type SessionEvent =
  | AdmissionEvent
  | { readonly type: 'address-probed'; readonly ip: Ip }
  /** A peer has been admitted. Messages can be sent to it once this event has been handled. */
  | { readonly type: 'admitted'; readonly session: AdmittedSession; readonly cipher: DataCipher }
  | {
      readonly type: 'message';
      readonly session: Session;
      readonly tag: number;
      readonly payload: Uint8Array;
    }
  /**
   * A session's data key is being replaced (see session-rekeyer.ts). After `renew-key`, the
   * receiver must install the new key and then call `handleKeyReady`.
   */
  | (RekeyAction & { readonly connId: number })
  | {
      readonly type: 'ended';
      readonly session: Session;
      readonly reason: CloseReason;
      /** Whether another session with the same peer has replaced this one. */
      readonly superseded: boolean;
    };

export interface SessionLifecycleDeps {
  /** An empty table, which only the `SessionLifecycle` adds to and removes from. */
  readonly table: SessionTable;
  readonly random: Random;
  readonly counters: MeshCounters;
  readonly log: RateLimitedLog;
  readonly meshView: SessionAdmissionMeshView;
  readonly nameConflicts: PeerNameConflictResolver;
  /**
   * Called when membership messages are waiting to be sent. The callback must arrange for
   * `admission.flush` to be called soon.
   */
  readonly onPending: () => void;
  /** Called when a socket needs to be written to, closed or checked for liveness. */
  readonly onAction: (action: MeshAction) => void;
  readonly onEvent: (event: SessionEvent) => void;
}

export class SessionLifecycle {
  /** The session table. Other classes may read it but must not modify it. */
  readonly table: SessionTable;
  readonly #options: MeshOptions;
  readonly #deps: SessionLifecycleDeps;
  readonly #acceptLimiter = new AcceptRateLimiter();
  readonly #refusals = new RefusedConnectionLog();
  readonly admission: AdmissionControl;
  /** The last close reason for each peer. */
  readonly #lastCloseReasons = new LRUCache<PeerName, DialError>({
    max: MAX_REMEMBERED_ENDS,
  });
  /** The sessions that may outlive their sockets, with the peer's current address. */
  readonly #moves = new Map<Session, { readonly ip: Ip; readonly untilMs: number }>();
  #terminationCount = 0;
  #isStopping = false;

  constructor(options: MeshOptions, deps: SessionLifecycleDeps) {
    this.#options = options;
    this.#deps = deps;
    this.table = deps.table;
    this.admission = new AdmissionControl(options, {
      ...deps,
      sessionTable: deps.table,
      onAdmit: (...decision) => this.#admit(...decision),
      closeSession: (session, reason, nowMs) => this.close(session, reason, nowMs),
      drainActions: (session, nowMs) => this.#drainActions(session, nowMs),
      probeSession: (existing, nowMs) => this.#probe(existing, nowMs),
    });
  }

  /** The number of inbound connections queued by the rate limiter. */
  get waitingCount(): number {
    return this.#acceptLimiter.waitingCount;
  }

  /** The number of admitted sessions that have ended since startup. */
  get terminationCount(): number {
    return this.#terminationCount;
  }

  /** Returns the error that ended the last session with a peer, unless a newer session works. */
  lastErrorOf(peer: PeerName): DialError | null {
    return this.#lastCloseReasons.peek(peer) ?? null;
  }

  /** Returns the recently refused inbound connections. */
  refusals(nowMs: number): readonly RefusedConnection[] {
    return this.#refusals.list(nowMs);
  }

  /** Returns warnings about problems that need an administrator's attention. */
  warnings(nowMs: number): readonly Problem[] {
    return this.#deps.nameConflicts.warnings(nowMs);
  }

  /** Queues an accepted connection. Its handshake starts when the rate limiter allows. */
  handleAccepted(socket: NewTcpConnection): void {
    this.#deps.counters.add('connections-accepted');
    const evicted = this.#isStopping ? socket : this.#acceptLimiter.add(socket);
    if (evicted !== null) this.#closeRejectedSocket(evicted.connId, 'accept-rate');
  }

  /**
   * Starts a session on a new outbound connection. `direct` is true if the user configured the
   * address.
   */
  handleDialed(socket: NewTcpConnection, direct: boolean, nowMs: number): void {
    if (this.#isStopping) this.#closeRejectedSocket(socket.connId, 'shutting-down');
    else this.#open(socket, true, direct, nowMs);
  }

  /** Starts a session on a hole-punched stream, which only a member can open. */
  handlePunched(connId: number, remoteAddr: string, isInitiator: boolean, nowMs: number): void {
    const stream = { connId, remoteAddr, localAddr: '', isPunched: true };
    if (this.#isStopping) this.#closeRejectedSocket(connId, 'shutting-down');
    else this.#open(stream, isInitiator, true, nowMs);
  }

  setWriteBlocked(connId: number, isBlocked: boolean): void {
    const session = this.table.get(connId);
    if (session !== undefined) session.isWriteBlocked = isBlocked;
  }

  /** Handles received bytes. The chunk is copied, and unknown connection IDs are ignored. */
  handleBytes(connId: number, chunk: Uint8Array, nowMs: number): void {
    if (!this.#acceptLimiter.bufferEarlyBytes(connId, chunk)) {
      this.#acceptLimiter.remove(connId);
      this.#closeRejectedSocket(connId, 'accept-early-bytes');
    }
    const session = this.table.get(connId);
    if (session === undefined) return;
    session.connection.handleBytes(chunk, nowMs);
    this.#drainActions(session, nowMs);
    const excess = this.table.updateBufferedBytes(session);
    if (excess !== null) this.close(excess, INPUT_MEMORY, nowMs);
  }

  /** Handles a closed socket. `error` is null if the peer closed the connection cleanly. */
  handleSocketClosed(connId: number, error: Error | null, nowMs: number): void {
    this.#acceptLimiter.remove(connId);
    const session = this.table.get(connId);
    if (session === undefined) return;
    const move = this.#moves.get(session);
    if (move === undefined || error === null) {
      session.connection.handleSocketClosed(error);
      this.#drainActions(session, nowMs);
      return;
    }
    session.socketError = error;
    const { outbound, remoteAddr, target = remoteAddr, mayBeUnknown: direct } = session;
    const remote = parseEndpoint(remoteAddr);
    if (!outbound || remote === null) return;
    const addresses = [formatEndpoint({ ...remote, ip: move.ip })];
    this.#deps.onAction({ type: 'dial', target, addresses, direct });
  }

  /**
   * Tests a session's TCP connection after its datagrams have moved to a new path. If the socket
   * fails, the initiator dials `ip`. The session stays admitted in the meantime, so that the peer
   * keeps its data path, routes and names.
   */
  handleMoved(session: AdmittedSession, ip: Ip, nowMs: number): void {
    if (session.socketError !== undefined) return;
    this.#moves.set(session, { ip, untilMs: nowMs + REPLACEMENT_TIMEOUT_MS });
    this.#log(session, 'connection changed path', { ip }, nowMs);
    this.#probe(session, nowMs);
  }

  /**
   * Lets a session outlive its socket as after a move, because a NAT may have forgotten only the
   * TCP connection. Returns false if the session has no working UDP path.
   */
  awaitReplacement(connId: number, nowMs: number): boolean {
    const session = this.table.get(connId);
    if (!session?.established || session.lastTransportError !== null) return false;
    const ip = this.#moves.get(session)?.ip ?? parseEndpointIp(session.remoteAddr);
    if (ip === null) return false;
    this.#moves.set(session, { ip, untilMs: nowMs + REPLACEMENT_TIMEOUT_MS });
    return true;
  }

  /** Stops waiting for a replacement connection, and ends the session if its socket has failed. */
  #endMove(session: Session, nowMs: number): void {
    this.#moves.delete(session);
    if (session.socketError !== undefined)
      this.handleSocketClosed(session.connId, session.socketError, nowMs);
  }

  /**
   * Discards the session for an inbound connection that turned out to be a `weave join` client. The
   * join protocol takes over the socket.
   */
  handleJoinClient(connId: number, nowMs: number): void {
    this.#acceptLimiter.remove(connId);
    const session = this.table.get(connId);
    if (session !== undefined) this.close(session, JOIN_CLIENT, nowMs);
  }

  /** Starts the session for one queued inbound connection. Returns false if none may start yet. */
  startNextInbound(nowMs: number): boolean {
    const next = this.#isStopping ? null : this.#acceptLimiter.take(nowMs);
    if (next === null) return false;
    this.#open(next.connection, false, true, nowMs);
    if (next.earlyBytes.length > 0)
      this.handleBytes(next.connection.connId, next.earlyBytes, nowMs);
    return true;
  }

  handleTimeout(nowMs: number): void {
    this.admission.handleTimeout(nowMs);
    for (const [session, { untilMs }] of this.#moves)
      if (nowMs >= untilMs) this.#endMove(session, nowMs);
    for (const session of this.table.takeAllIfDeadlinePassed(nowMs)) {
      session.connection.handleTimeout(nowMs);
      this.#drainActions(session, nowMs);
    }
  }

  /**
   * Returns the next timer deadline, or Infinity if there is none.
   * @param lastInputMs The time of the most recent event, which is used as the current time.
   */
  nextTimeoutMs(lastInputMs: number): number {
    return Math.min(
      this.#acceptLimiter.nextTimeoutMs(lastInputMs),
      this.table.nextTimeoutMs(),
      this.admission.nextTimeoutMs(),
      ...Array.from(this.#moves.values(), ({ untilMs }) => untilMs),
    );
  }

  /** Sends a message if the session is admitted and still running. */
  send(session: Session, tag: number, payload: Uint8Array, nowMs: number): void {
    session.connection.send(tag, payload);
    this.#drainActions(session, nowMs);
  }

  /** Continues a rekey once all overlay transports can decrypt with the new key. */
  handleKeyReady(session: Session, epoch: number, nowMs: number): void {
    session.connection.handleKeyReady(epoch, nowMs);
    this.#drainActions(session, nowMs);
  }

  /**
   * Marks the session as established once an overlay transport carries data in both directions.
   * @param udpFault Why the data travels over TCP, or null if it uses UDP.
   */
  handleEstablished(
    session: AdmittedSession,
    overlay: string,
    udpFault: string | null,
    nowMs: number,
  ): void {
    session.established = true;
    session.establishedAtMs ??= nowMs;
    this.#deps.nameConflicts.noteMember();
    session.lastTransportError = null;
    this.#lastCloseReasons.delete(session.introduction.name);
    if (udpFault === null) {
      this.#log(session, 'connection established', { overlay }, nowMs);
      return;
    }
    const { tcpForcedBy } = session;
    const code = tcpForcedBy === undefined ? 'over-tcp' : 'forced-tcp';
    const reason = tcpForcedBy === undefined ? udpFault : `forced by ${tcpForcedBy}`;
    session.lastTransportError = { code, text: `over TCP: ${reason}` };
    this.#deps.onAction({ type: 'limit-unsent', connId: session.connId });
    this.#log(session, 'connection established over TCP', { overlay, reason }, nowMs);
  }

  /** Marks the session as not carrying data in both directions. The session stays open. */
  handleDataHeld(session: AdmittedSession, reason: string, nowMs: number): void {
    session.established = false;
    // The default `reason` suggests that a firewall blocks the UDP ports. That is unlikely if this
    // session has carried data before, so report a different error in that case.
    session.lastTransportError =
      session.establishedAtMs === null
        ? { code: 'no-datagrams', text: reason }
        : { code: 'data-path-lost', text: 'the data path has stopped working' };
    const { connId, remoteAddr, introduction } = session;
    const text = 'connection is not carrying data';
    const peer = describePeer(introduction);
    this.#deps.log.warn(text, text, { connId, remoteAddr, peer, reason }, nowMs);
    this.#endMove(session, nowMs);
    // Probe the TCP connection too. If that connection is dead, redialling may find another path to
    // the host.
    this.#probe(session, nowMs);
  }

  /**
   * Logs a switch to a different overlay transport. `fault` says why the preferred transport is not
   * in use.
   */
  handleTransportSwitched(
    session: AdmittedSession,
    overlay: string,
    fault: string | null,
    nowMs: number,
  ): void {
    const reason = fault === null ? {} : { reason: fault };
    this.#log(session, 'connection switched transport', { overlay, ...reason }, nowMs);
  }

  close(session: Session, reason: CloseReason, nowMs: number): void {
    session.connection.close(reason);
    this.#drainActions(session, nowMs);
  }

  /**
   * Closes the sessions whose local address is in `lost`, the set of addresses removed from this
   * host.
   */
  closeOnLostAddresses(lost: ReadonlySet<string>, nowMs: number): void {
    for (const session of [...this.table.all()]) {
      const ip = parseEndpointIp(session.localAddr);
      if (ip === null || !lost.has(ip)) continue;
      const text = `this host no longer has the address ${ip}`;
      this.close(session, createLocalCloseReason('local-address-gone', text), nowMs);
    }
  }

  /** Probes a session, which is closed if the peer no longer responds. */
  probe(connId: number, nowMs: number): void {
    const session = this.table.get(connId);
    if (session !== undefined && isAdmitted(session)) this.#probe(session, nowMs);
  }

  /**
   * Closes all encrypted sessions, because a clone of this VM may have the same keys and nonces.
   */
  closeAfterClone(nowMs: number): void {
    for (const session of [...this.table.all()]) {
      const isPlain = session.connection.introduction?.sessionKey === null;
      if (!isPlain) this.close(session, MACHINE_CLONED, nowMs);
    }
  }

  /** Ends all sessions. New inbound and outbound connections are rejected afterwards. */
  stop(nowMs: number): void {
    this.#isStopping = true;
    const reason = createLocalCloseReason('shutting-down', 'this router is shutting down');
    for (const session of [...this.table.all()]) this.close(session, reason, nowMs);
  }

  #open(socket: NewTcpConnection, outbound: boolean, mayBeUnknown: boolean, nowMs: number): void {
    const { random, meshView } = this.#deps;
    const { name, minVersion, maxVersion, members } = this.#options;
    const { trustedSubnets, ciphers, extraFeatures } = this.#options;
    const { uid, namePriorityMs } = this.#deps.nameConflicts.ownClaim(nowMs);
    const trustsRemote = !socket.isPunched && isTrustedAddress(trustedSubnets, socket.remoteAddr);
    const connection = new Connection(
      {
        ...socket,
        outbound,
        identity: { name, nickname: meshView.nickname(), uid, shortId: meshView.shortId() },
        credentials: members,
        isProbe: socket.target === ADDRESS_PROBE_TARGET,
        minVersion,
        maxVersion,
        trustsRemote,
        // The NATs are open only for the main UDP port.
        transportNames: socket.isPunched ? [DEFAULT_TRANSPORT_NAME] : meshView.transportNames,
        ciphers,
        extraFeatures: {
          ...extraFeatures,
          ...(maxVersion === 3 ? this.#deps.nameConflicts.buildHandshakeFeatures(nowMs) : {}),
          ...(!outbound &&
            maxVersion === 3 && { [SOURCE_FEATURE_KEY]: parseEndpointIp(socket.remoteAddr) ?? '' }),
        },
        // List the open connections in the handshake only if protocol 3 is enabled. With a lower
        // maximum version, this router must send the same features as Weave Net 2.
        ...(outbound && maxVersion === 3
          ? { latestFeatures: () => this.#openConnectionsFeature() }
          : {}),
      },
      { random },
    );
    const session: Session = {
      ...socket,
      outbound,
      mayBeUnknown,
      trustsRemote,
      connection,
      introduction: null,
      openedAtMs: nowMs,
      established: false,
      establishedAtMs: null,
      lastTransportError: null,
      observedEndpoints: {},
      isWriteBlocked: false,
      bufferedBytes: 0,
      ownNamePriorityMs: maxVersion === 3 ? namePriorityMs : null,
    };
    this.table.add(session);
    const excess = this.table.excessInboundSession();
    if (excess !== null) {
      this.close(
        excess,
        createLocalCloseReason('too-many-handshakes', 'too many concurrent inbound handshakes'),
        nowMs,
      );
    }
    connection.start(nowMs);
    this.#drainActions(session, nowMs);
  }

  /** Returns the feature map entry that lists this router's open connections. */
  #openConnectionsFeature(): Record<string, string> {
    const admitted = [...this.table.admitted()].filter(({ socketError }) => !socketError);
    return buildOpenConnectionsHandshakeField(
      admitted.map(({ introduction }) => introduction.connectionUid),
    );
  }

  /**
   * Performs the actions that a session's connection has queued. Call this after every call that
   * may change the connection.
   */
  #drainActions(session: Session, nowMs: number): void {
    const { counters, onAction, onEvent } = this.#deps;
    for (;;) {
      const action = session.connection.pollAction();
      if (action === null) return;
      switch (action.type) {
        case 'write':
          onAction({ type: 'write', connId: session.connId, bytes: action.bytes });
          break;
        case 'introduced':
          if (session.target === ADDRESS_PROBE_TARGET)
            this.#finishProbe(session, action.introduction);
          else this.admission.beginAdmission(session, action.introduction, nowMs);
          break;
        case 'message':
          counters.add(`messages-received-tag-${action.tag}`);
          if (action.tag === CONTROL_TAG.members)
            this.admission.handleMembershipMessage(session, action.payload, nowMs);
          else if (action.tag === CONTROL_TAG.nameTaken)
            this.#handleNameTaken(session, action.payload, nowMs);
          else onEvent({ ...action, session });
          break;
        case 'renew-key':
        case 'use-new-key':
          onEvent({ ...action, connId: session.connId });
          break;
        case 'closed':
          this.#end(session, action.reason, nowMs);
      }
    }
  }

  #finishProbe(session: Session, { features }: PeerHandshakeInfo): void {
    session.connection.close(PROBED);
    const ip = parseIpOrNull(features.get(SOURCE_FEATURE_KEY) ?? '');
    if (ip !== null) this.#deps.onEvent({ type: 'address-probed', ip });
  }

  /**
   * Sends a heartbeat and checks that it is acknowledged, to detect a connection that has died
   * silently.
   */
  #probe(existing: Session | undefined, nowMs: number): void {
    if (existing === undefined || this.table.get(existing.connId) === undefined) return;
    this.send(existing, CONTROL_TAG.heartbeat, new Uint8Array(0), nowMs);
    this.#deps.onAction({ type: 'probe', connId: existing.connId });
  }

  /**
   * Registers a session that has passed the admission checks. The steps follow the order in
   * wire-protocol.md 3.12. The caller must process the session's queued actions afterwards.
   */
  #admit(
    session: Session,
    introduction: PeerHandshakeInfo,
    { cipher, replacedConnectionReason }: PeerAdmittedDecision,
    nowMs: number,
  ): void {
    const { counters, onEvent } = this.#deps;
    const replaced = this.table.byPeer(introduction.name);
    counters.add('handshakes-ok');
    if (!session.outbound) this.#acceptLimiter.refundToken(session.remoteAddr, nowMs);
    const admitted = this.table.admit(session, introduction);
    // Close the old session with this peer only after the new one is in the table. In the opposite
    // order, the peer would briefly drop out of the topology.
    if (replaced !== undefined && replacedConnectionReason !== null)
      this.close(replaced, replacedConnectionReason, nowMs);
    session.lastTransportError = this.#lastCloseReasons.peek(introduction.name) ?? null;
    this.#refusals.forget(computeRateLimitKey(session.remoteAddr));
    this.admission.handleAdmitted(introduction);
    onEvent({ type: 'admitted', session: admitted, cipher });
    session.connection.admit(nowMs);
    const { version, sessionKey } = introduction;
    const fields = { version, encrypted: sessionKey !== null, cipher };
    this.#log(session, 'connection added', fields, nowMs);
  }

  /**
   * Handles a message in which the peer says that another host already has this router's peer name.
   * The message is ignored if the peer has not shown a certificate, or if the session has ever
   * carried data.
   */
  #handleNameTaken(session: Session, payload: Uint8Array, nowMs: number): void {
    if (session.establishedAtMs !== null || !this.admission.isTrusted(session)) return;
    try {
      this.#deps.nameConflicts.handleRefusal(payload, nowMs);
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
    }
  }

  /** Cleans up after either end closes a session, in the order given in wire-protocol.md 3.13. */
  #end(session: Session, reason: CloseReason, nowMs: number): void {
    const { counters, onAction, onEvent } = this.#deps;
    if (!this.table.remove(session)) return;
    session.hasProvedName = isAdmitted(session) || this.admission.isTrusted(session);
    this.admission.forget(session);
    this.#moves.delete(session);
    const sessionKey = session.connection.introduction?.sessionKey ?? null;
    if (sessionKey !== null) wipeBytes(sessionKey);
    onAction({
      type: 'close',
      connId: session.connId,
      code: reason.code,
      // If this VM has been cloned, reset the connection instead of flushing it, because any
      // buffered data may be stale.
      graceful: reason.byUs && reason !== MACHINE_CLONED,
    });
    counters.add(`connections-ended-${reason.code}`);
    let superseded = false;
    if (isAdmitted(session)) {
      this.#terminationCount++;
      const { name } = session.introduction;
      superseded = this.table.byPeer(name) !== undefined;
      this.#rememberCloseReason(name, reason);
    } else {
      counters.add(`handshakes-failed-${reason.code}`);
      this.#noteRefusal(session, reason, nowMs);
    }
    onEvent({ type: 'ended', session, reason, superseded });
    this.admission.handleEnded(session, reason, nowMs);
    this.#log(session, 'connection ended', { code: reason.code, reason: reason.text }, nowMs);
  }

  /** Closes a socket that has no session. */
  #closeRejectedSocket(connId: number, code: string): void {
    this.#deps.counters.add(`connections-rejected-${code}`);
    this.#deps.onAction({ type: 'close', connId, code, graceful: false });
  }

  #rememberCloseReason(peer: PeerName, { code, text }: CloseReason): void {
    if (!BENIGN_CODES.has(code)) this.#lastCloseReasons.set(peer, { code, text });
  }

  #noteRefusal(session: Session, reason: CloseReason, nowMs: number): void {
    // Ignore clients that sent nothing, such as health checks and port scanners.
    const hasSentData =
      session.connection.state !== 'idle' && session.connection.counters.bytesIn > 0;
    if (session.outbound || !hasSentData || BENIGN_CODES.has(reason.code)) return;
    const { code, text } = reason;
    const refusal = { address: session.remoteAddr, code, text };
    this.#refusals.record(computeRateLimitKey(session.remoteAddr), refusal, nowMs);
  }

  #log(session: Session, text: string, fields: LogFields, nowMs: number): void {
    const { connId, remoteAddr, outbound, introduction } = session;
    const peer = introduction === null ? {} : { peer: describePeer(introduction) };
    const kind = introduction === null ? `${text}: stranger` : text;
    this.#deps.log.info(kind, text, { connId, remoteAddr, outbound, ...peer, ...fields }, nowMs);
  }
}
