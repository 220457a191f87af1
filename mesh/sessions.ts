/**
 * Manages the sessions with other routers, from the accepted or dialled socket to the end. It
 * admits peers and remembers why others were refused. The mesh adds admitted peers to topology,
 * gossip and overlays.
 * Source: docs/reference/wire-protocol.md 3.1, 3.8 to 3.13.
 *
 *   handleAccepted ─> accept gate ─┐
 *   handleDialed ──────────────────┴─> handshake ─> members ─> onAdmitted ─> onMessage* ─> onEnded
 *                                                └> refused ───────────────────────────> onEnded
 */
import { toHex, wipe } from '../core/bytes.js';
import { earliest, type Timeout } from '../core/clock.js';
import { DecodeError } from '../core/errors.js';
import { ipOf } from '../core/ip.js';
import { formatPeerName, type PeerName } from '../core/peer-name.js';
import type { Random } from '../core/random.js';
import type { RateLimitedLog } from '../core/rate-limited-log.js';
import { excerpt } from '../core/text.js';
import { AdmissionControl, type SessionsView } from './admission-control.js';
import { TAG } from './control-message.js';
import { MEMBERS_FEATURE } from './members/members-exchange.js';
import type { MeshCounters } from './mesh-counters.js';
import type { MeshAction, MeshOptions, NewSocket } from './mesh-types.js';
import type { DataCipher } from './overlay.js';
import { AcceptGate, callerOf } from './peer/accept-gate.js';
import type { Admission } from './peer/admission.js';
import { Connection, type Introduction } from './peer/connection.js';
import type { NameClaims } from './peer/duplicate-peer-name.js';
import { announceAddresses } from './peer/features.js';
import { type LeaveReason, leaveLater } from './peer/leave-reasons.js';
import { announceConnections } from './peer/open-connections.js';
import { RecentRefusals, type Refusal } from './peer/recent-refusals.js';
import type { KeyAction } from './peer/rekeying.js';
import {
  type AdmittedSession,
  isAdmitted,
  type Session,
  SessionTable,
} from './peer/session-table.js';
import { isTrustedAddress } from './peer/trusted-subnets.js';

/** Peers for which we remember why the last session ended. */
const MAX_REMEMBERED_ENDS = 256;

/** Reasons that do not indicate a problem, so the status does not show them. */
const UNREMARKABLE: ReadonlySet<string> = new Set([
  'duplicate-connection',
  'lost-by-peer',
  'connected-to-self',
  'name-taken',
  'shutting-down',
  'too-many-callers',
  'trial',
  'unused',
  'guest',
]);

const GUEST = leaveLater('guest', 'the caller is a new host that is joining the network');

const COPIED = leaveLater(
  'machine-copied',
  'this machine was cloned, restored from a snapshot or suspended; reconnecting with new keys',
);

const INPUT_MEMORY = leaveLater(
  'input-memory',
  'incomplete messages take too much memory, and this connection holds the most',
);

export interface SessionsModules {
  readonly random: Random;
  readonly counters: MeshCounters;
  readonly log: RateLimitedLog;
  readonly view: SessionsView;
  readonly names: NameClaims;
  /** Call `settle` soon. */
  readonly onPending: () => void;
  /** Save `members.state()`. */
  readonly onMembersChanged: () => void;
  /** Hosts may have been removed. */
  readonly onNewPassword: (nowMs: number) => void;
  /** Writes and closes. */
  readonly onAction: (action: MeshAction) => void;
  /** The peer was admitted. Messages can be sent to it after this returns. */
  readonly onAdmitted: (session: AdmittedSession, cipher: DataCipher, nowMs: number) => void;
  readonly onMessage: (session: Session, tag: number, payload: Uint8Array, nowMs: number) => void;
  /** See rekeying.ts: `handleKeyReady` must follow on `renew-key`. */
  readonly onKey: (session: Session, action: KeyAction) => void;
  /** @param superseded another session with the same peer has replaced this one */
  readonly onEnded: (
    session: Session,
    reason: LeaveReason,
    superseded: boolean,
    nowMs: number,
  ) => void;
}

export class Sessions {
  /** For readers. Only this class calls methods that change it. */
  readonly table = new SessionTable();
  readonly #options: MeshOptions;
  readonly #modules: SessionsModules;
  readonly #gate = new AcceptGate();
  readonly #refusals = new RecentRefusals();
  readonly admission: AdmissionControl;
  /** Why the last session with a peer ended; oldest first. BOUNDED by MAX_REMEMBERED_ENDS. */
  readonly #lastEnds = new Map<PeerName, { readonly code: string; readonly text: string }>();
  #terminationCount = 0;
  #stopping = false;

  constructor(options: MeshOptions, modules: SessionsModules) {
    this.#options = options;
    this.#modules = modules;
    this.admission = new AdmissionControl(options, {
      ...modules,
      table: this.table,
      onAdmit: (...decision) => this.#admit(...decision),
      close: (session, reason, nowMs) => this.close(session, reason, nowMs),
      drain: (session, nowMs) => this.#drain(session, nowMs),
      doubt: (existing, nowMs) => this.#doubt(existing, nowMs),
    });
  }

  /** Callers waiting at the accept gate. */
  get waitingCount(): number {
    return this.#gate.waitingCount;
  }

  /** Connections with peers that ended since the start. Callers that were refused don't count. */
  get terminationCount(): number {
    return this.#terminationCount;
  }

  /** Inbound connections that were refused recently. */
  refusals(nowMs: number): readonly Refusal[] {
    return this.#refusals.list(nowMs);
  }

  /** Sentences about problems that need an administrator. */
  warnings(nowMs: number): readonly string[] {
    return this.#modules.names.warnings(nowMs);
  }

  /** An inbound connection was accepted. The handshake starts when the accept gate permits it. */
  handleAccepted(socket: NewSocket): void {
    this.#modules.counters.add('connections-accepted');
    const evicted = this.#stopping ? socket : this.#gate.add(socket);
    if (evicted !== null) this.#reject(evicted.connId, 'accept-rate');
  }

  /** An outbound connection was opened. @param direct the user specified the address */
  handleDialed(socket: NewSocket, direct: boolean, nowMs: number): void {
    if (this.#stopping) this.#reject(socket.connId, 'shutting-down');
    else this.#open(socket, true, direct, nowMs);
  }

  /** @param chunk copied; the caller may reuse it. Unknown ids are ignored. */
  handleBytes(connId: number, chunk: Uint8Array, nowMs: number): void {
    if (!this.#gate.hold(connId, chunk)) {
      this.#gate.remove(connId);
      this.#reject(connId, 'accept-early-bytes');
    }
    const session = this.table.get(connId);
    if (session === undefined) return;
    session.connection.handleBytes(chunk, nowMs);
    this.#drain(session, nowMs);
    const excess = this.table.noteHeld(session);
    if (excess !== null) this.close(excess, INPUT_MEMORY, nowMs);
  }

  /** @param error null if the peer closed the connection cleanly */
  handleSocketClosed(connId: number, error: Error | null, nowMs: number): void {
    this.#gate.remove(connId);
    const session = this.table.get(connId);
    if (session === undefined) return;
    session.connection.handleSocketClosed(error, nowMs);
    this.#drain(session, nowMs);
  }

  /** The caller is not a router. Another part of the program has taken over its socket. */
  handleGuest(connId: number, nowMs: number): void {
    this.#gate.remove(connId);
    const session = this.table.get(connId);
    if (session !== undefined) this.close(session, GUEST, nowMs);
  }

  /** Starts the session of one waiting caller. @returns false if none may start now */
  admitNextCaller(nowMs: number): boolean {
    const next = this.#stopping ? null : this.#gate.take(nowMs);
    if (next === null) return false;
    this.#open(next.caller, false, true, nowMs);
    if (next.early.length > 0) this.handleBytes(next.caller.connId, next.early, nowMs);
    return true;
  }

  handleTimeout(nowMs: number): void {
    this.admission.handleTimeout(nowMs);
    for (const session of this.table.takeDue(nowMs)) {
      session.connection.handleTimeout(nowMs);
      this.#drain(session, nowMs);
    }
  }

  /** @param lastInputMs when the mesh had its last input */
  nextTimeout(lastInputMs: number): Timeout | null {
    const next = earliest(this.#gate.nextTimeout(lastInputMs), this.table.nextTimeout());
    return earliest(next, this.admission.nextTimeout());
  }

  /** Sends a message if the session is admitted and still running. */
  send(session: Session, tag: number, payload: Uint8Array, nowMs: number): void {
    session.connection.send(tag, payload);
    this.#drain(session, nowMs);
  }

  /** All overlays can open what is sealed with the new key. */
  handleKeyReady(session: Session, epoch: number, nowMs: number): void {
    session.connection.handleKeyReady(epoch, nowMs);
    this.#drain(session, nowMs);
  }

  /** An overlay carries data in both directions. */
  handleEstablished(session: AdmittedSession, overlay: string, nowMs: number): void {
    session.established = true;
    session.establishedMs ??= nowMs;
    this.#modules.names.noteMember();
    session.lastFault = null;
    this.#lastEnds.delete(session.introduction.name);
    this.#log(session, 'connection established', { overlay }, nowMs);
  }

  /** Data does not pass in both directions, or no longer does. The session goes on. */
  handleHeld(session: AdmittedSession, reason: string, nowMs: number): void {
    session.established = false;
    // The reason suspects closed ports. Once data has passed, those are open.
    session.lastFault =
      session.establishedMs === null
        ? { code: 'no-datagrams', text: reason }
        : { code: 'data-path-lost', text: 'data no longer gets through' };
    const { connId, remoteAddr, introduction } = session;
    const text = 'connection carries no data';
    const peer = `${formatPeerName(introduction.name)}(${excerpt(introduction.nickname)})`;
    this.#modules.log.warn(text, text, { connId, remoteAddr, peer, reason }, nowMs);
    // If the host does not answer at all, there may be another way to it.
    this.#doubt(session, nowMs);
  }

  /** Frames take another overlay from now on. @param fault why not a better one. */
  handleSwitched(
    session: AdmittedSession,
    overlay: string,
    fault: string | null,
    nowMs: number,
  ): void {
    const reason = fault === null ? {} : { reason: fault };
    this.#log(session, 'overlay of a connection changed', { overlay, ...reason }, nowMs);
  }

  close(session: Session, reason: LeaveReason, nowMs: number): void {
    session.connection.close(reason, nowMs);
    this.#drain(session, nowMs);
  }

  /** Closes sessions whose end at this host is gone. @param lost addresses it had */
  closeLost(lost: ReadonlySet<string>, nowMs: number): void {
    for (const session of [...this.table.all()]) {
      const ip = ipOf(session.localAddr);
      if (ip === null || !lost.has(ip)) continue;
      const text = `this host no longer has the address ${ip}`;
      this.close(session, leaveLater('local-address-gone', text), nowMs);
    }
  }

  /** Closes the session if the peer no longer answers. */
  test(connId: number, nowMs: number): void {
    const session = this.table.get(connId);
    if (session !== undefined && isAdmitted(session)) this.#doubt(session, nowMs);
  }

  /** Ends encrypted sessions: a copy of this machine may have the same keys and counters. */
  closeCopied(nowMs: number): void {
    for (const session of [...this.table.all()]) {
      const isPlain = session.connection.introduction?.sessionKey === null;
      if (!isPlain) this.close(session, COPIED, nowMs);
    }
  }

  /** Ends all sessions. New inbound and outbound connections are rejected afterwards. */
  stop(nowMs: number): void {
    this.#stopping = true;
    const reason = leaveLater('shutting-down', 'this router is shutting down');
    for (const session of [...this.table.all()]) this.close(session, reason, nowMs);
  }

  #open(socket: NewSocket, outbound: boolean, mayBeUnknown: boolean, nowMs: number): void {
    const { random, view } = this.#modules;
    const { name, minVersion, maxVersion, members } = this.#options;
    const { trustedSubnets, ciphers, extraFeatures } = this.#options;
    const { uid, seniorityMs } = this.#modules.names.own(nowMs);
    const trustsRemote = isTrustedAddress(trustedSubnets, socket.remoteAddr);
    const membersDigest = members === null || maxVersion < 3 ? '' : toHex(members.digest());
    const connection = new Connection(
      {
        ...socket,
        outbound,
        identity: { name, nickname: view.nickname(), uid, shortId: view.shortId() },
        doorkeeper: members,
        minVersion,
        maxVersion,
        trustsRemote,
        overlays: view.overlays,
        ciphers,
        extraFeatures: {
          ...extraFeatures,
          ...(maxVersion === 3 ? this.#modules.names.introduce(nowMs) : {}),
          ...(membersDigest === '' ? {} : { [MEMBERS_FEATURE]: membersDigest }),
          ...announceAddresses(socket.ownAddresses ?? [], this.#options.port),
        },
        // With a lower maximum we behave as an original router, also to the limits of others.
        ...(outbound && maxVersion === 3 ? { latestFeatures: () => this.#connections() } : {}),
      },
      { random },
    );
    const session: Session = {
      ...socket,
      outbound,
      mayBeUnknown,
      trustsRemote,
      connection,
      membersDigest,
      introduction: null,
      openedMs: nowMs,
      established: false,
      establishedMs: null,
      lastFault: null,
      seenAs: null,
      blocked: false,
      heldBytes: 0,
      ownSeniorityMs: maxVersion === 3 ? seniorityMs : null,
    };
    this.table.add(session);
    const excess = this.table.excessCaller();
    if (excess !== null) {
      this.close(excess, leaveLater('too-many-callers', 'too many callers at once'), nowMs);
    }
    connection.start(nowMs);
    this.#drain(session, nowMs);
  }

  /** For the peer that is called. */
  #connections(): Record<string, string> {
    const admitted = [...this.table.admitted()];
    return announceConnections(admitted.map(({ introduction }) => introduction.connectionUid));
  }

  /** Carries out the actions of a session. To be called after every input to it. */
  #drain(session: Session, nowMs: number): void {
    const { counters, onAction, onMessage, onKey } = this.#modules;
    for (;;) {
      const action = session.connection.pollAction();
      if (action === null) return;
      switch (action.type) {
        case 'write':
          onAction({ type: 'write', connId: session.connId, bytes: action.bytes });
          break;
        case 'introduced':
          this.admission.meet(session, action.introduction, nowMs);
          break;
        case 'message':
          counters.add(`messages-received-tag-${action.tag}`);
          if (action.tag === TAG.members) this.admission.handleNews(session, action.payload, nowMs);
          else if (action.tag === TAG.nameTaken)
            this.#handleRefusal(session, action.payload, nowMs);
          else onMessage(session, action.tag, action.payload, nowMs);
          break;
        case 'renew-key':
        case 'use-new-key':
          onKey(session, action);
          break;
        case 'closed':
          this.#end(session, action.reason, nowMs);
      }
    }
  }

  /** A peer calls although we are connected: it may have lost that connection, e.g. its address. */
  #doubt(existing: Session | undefined, nowMs: number): void {
    if (existing === undefined || this.table.get(existing.connId) === undefined) return;
    this.send(existing, TAG.heartbeat, new Uint8Array(0), nowMs);
    this.#modules.onAction({ type: 'probe', connId: existing.connId });
  }

  /** In the order of 3.12. The caller, `#drain`, continues to poll the session afterwards. */
  #admit(
    session: Session,
    introduction: Introduction,
    { cipher, replaces }: Admission,
    nowMs: number,
  ): void {
    const { counters, onAdmitted } = this.#modules;
    const replaced = this.table.byPeer(introduction.name);
    counters.add('handshakes-ok');
    if (!session.outbound) this.#gate.welcome(session.remoteAddr, nowMs);
    const admitted = this.table.admit(session, introduction);
    // The new session is already in the table, so the peer stays in the topology.
    if (replaced !== undefined && replaces !== null) this.close(replaced, replaces, nowMs);
    session.lastFault = this.#lastEnds.get(introduction.name) ?? null;
    this.#refusals.forget(callerOf(session.remoteAddr));
    this.admission.welcome(session, introduction, nowMs);
    onAdmitted(admitted, cipher, nowMs);
    session.connection.admit(nowMs);
    const { version, sessionKey } = introduction;
    const fields = { version, encrypted: sessionKey !== null, cipher };
    this.#log(session, 'connection added', fields, nowMs);
  }

  /** Only from a neighbour that has not let us in yet. */
  #handleRefusal(session: Session, payload: Uint8Array, nowMs: number): void {
    if (session.establishedMs !== null) return;
    try {
      this.#modules.names.handleRefusal(payload, nowMs);
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
    }
  }

  /** In the order of 3.13, whichever end closed the session. */
  #end(session: Session, reason: LeaveReason, nowMs: number): void {
    const { counters, onAction, onEnded } = this.#modules;
    if (!this.table.remove(session)) return;
    this.admission.forget(session);
    const sessionKey = session.connection.introduction?.sessionKey ?? null;
    if (sessionKey !== null) wipe(sessionKey);
    onAction({
      type: 'close',
      connId: session.connId,
      code: reason.code,
      // To the other end of an earlier connection, whatever a copy sends may be old.
      graceful: reason.byUs && reason !== COPIED,
    });
    counters.add(`connections-ended-${reason.code}`);
    let superseded = false;
    if (isAdmitted(session)) {
      this.#terminationCount++;
      const { name } = session.introduction;
      superseded = this.table.byPeer(name) !== undefined;
      this.#rememberEnd(name, reason);
    } else {
      counters.add(`handshakes-failed-${reason.code}`);
      this.#noteRefusal(session, reason, nowMs);
    }
    onEnded(session, reason, superseded, nowMs);
    this.admission.noteGone(session, reason, nowMs);
    this.#log(session, 'connection ended', { code: reason.code, reason: reason.text }, nowMs);
  }

  /** Closes a socket that has no session. */
  #reject(connId: number, code: string): void {
    this.#modules.counters.add(`connections-rejected-${code}`);
    this.#modules.onAction({ type: 'close', connId, code, graceful: false });
  }

  #rememberEnd(peer: PeerName, { code, text }: LeaveReason): void {
    if (UNREMARKABLE.has(code)) return;
    this.#lastEnds.delete(peer);
    this.#lastEnds.set(peer, { code, text });
    if (this.#lastEnds.size <= MAX_REMEMBERED_ENDS) return;
    const [oldest] = this.#lastEnds.keys();
    if (oldest !== undefined) this.#lastEnds.delete(oldest);
  }

  #noteRefusal(session: Session, reason: LeaveReason, nowMs: number): void {
    // Callers that send nothing, like health checks and port scanners, are not routers.
    const spoke = session.connection.state !== 'idle' && session.connection.counters.bytesIn > 0;
    if (session.outbound || !spoke || UNREMARKABLE.has(reason.code)) return;
    const { code, text } = reason;
    const refusal = { address: session.remoteAddr, code, text };
    this.#refusals.note(callerOf(session.remoteAddr), refusal, nowMs);
  }

  #log(
    session: Session,
    text: string,
    fields: Readonly<Record<string, string | number | boolean>>,
    nowMs: number,
  ): void {
    const { connId, remoteAddr, outbound, introduction } = session;
    const peer =
      introduction === null
        ? {}
        : { peer: `${formatPeerName(introduction.name)}(${excerpt(introduction.nickname)})` };
    const kind = introduction === null ? `${text}: stranger` : text;
    this.#modules.log.info(kind, text, { connId, remoteAddr, outbound, ...peer, ...fields }, nowMs);
  }
}
