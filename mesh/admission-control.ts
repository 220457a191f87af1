/**
 * Who may join: whether the peer has its name to itself (duplicate-peer-name.ts), is a member
 * (members/members-exchange.ts), and finds room (admission.ts). A session waits here from its
 * introduction on. Source: docs/reference/wire-protocol.md 3.10.
 *
 *   meet ─> holder of the name ─> members ─> decision ─> onAdmit
 *                   └────────────────┴───────────┴─────> refused
 */
import { equalBytes } from '../core/bytes.js';
import { earliest, type Timeout } from '../core/clock.js';
import { formatFingerprint, hostIdOf } from '../core/crypto/host-key.js';
import { DecodeError } from '../core/errors.js';
import { formatPeerName, type PeerName } from '../core/peer-name.js';
import { excerpt } from '../core/text.js';
import { TAG } from './control-message.js';
import type { Members } from './members/members.js';
import { MEMBERS_FEATURE, MembersExchange, type Rejection } from './members/members-exchange.js';
import type { MeshCounters } from './mesh-counters.js';
import type { MeshOptions } from './mesh-types.js';
import {
  type Admission,
  type AdmissionView,
  decideAdmission,
  duplicateOf,
  nameTaken,
} from './peer/admission.js';
import type { Introduction } from './peer/connection.js';
import { decodeNameMessage, encodeRefusal, type NameClaims } from './peer/duplicate-peer-name.js';
import { prepareHandshakes } from './peer/key-exchange-ours.js';
import { type LeaveReason, leaveForError, leaveLater } from './peer/leave-reasons.js';
import { isLostByCaller } from './peer/open-connections.js';
import {
  type AdmittedSession,
  isAdmitted,
  type Session,
  type SessionTable,
} from './peer/session-table.js';
import { isInTheClear } from './peer/trusted-subnets.js';

/** The state outside of the sessions that admission depends on. */
export interface SessionsView {
  readonly shortId: () => number | null;
  readonly nickname: () => string;
  /** The peer has an entry in the topology. */
  readonly isKnown: (name: PeerName) => boolean;
  /** There is no room for this peer in the topology. */
  readonly isTopologyFull: (name: PeerName) => boolean;
  /** The peer has no other way into the mesh, or only a few links. */
  readonly needsLink: (name: PeerName, uid: bigint) => boolean;
  /** Of the peer's run in the topology; undefined: unknown. */
  readonly uidOf: (name: PeerName) => bigint | undefined;
  /** There is a route to the peer. */
  readonly isReachable: (name: PeerName) => boolean;
  /** Where others reach the peer, as `ip:port`; empty: unknown. */
  readonly addressOf: (name: PeerName) => string;
  /** Names of the overlays that we offer, best first. */
  readonly overlays: readonly string[];
}

const NEW_PASSWORD = leaveLater(
  'missed-password',
  'the network has a new password; set it on this peer, which runs Weave Net 2',
);

/** The kernel of the other end says that the process no longer has the connection. */
const CLOSED_BY_PEER: ReadonlySet<string> = new Set(['closed-by-peer', 'socket-econnreset']);

export interface AdmissionControlModules {
  readonly table: SessionTable;
  readonly view: SessionsView;
  readonly names: NameClaims;
  readonly counters: MeshCounters;
  /** Call `settle` soon. */
  readonly onPending: () => void;
  /** Save `members.state()`. */
  readonly onMembersChanged: () => void;
  /** Hosts may have been removed. */
  readonly onNewPassword: (nowMs: number) => void;
  readonly onAdmit: (
    session: Session,
    introduction: Introduction,
    admission: Admission,
    nowMs: number,
  ) => void;
  readonly close: (session: Session, reason: LeaveReason, nowMs: number) => void;
  /** Carries out what has been done to the connection of a session. */
  readonly drain: (session: Session, nowMs: number) => void;
  /** The peer calls although we are connected: whether that connection still works. */
  readonly doubt: (existing: Session | undefined, nowMs: number) => void;
}

export class AdmissionControl {
  readonly #options: MeshOptions;
  readonly #modules: AdmissionControlModules;
  /** null: the network has no password, so every host may join. */
  readonly #exchange: MembersExchange | null;
  /** The exchange has written to them: `settle` sends it. BOUNDED by the sessions. */
  readonly #undrained = new Set<Session>();
  /** Sessions that are, or have been, in the exchange. */
  readonly #met = new WeakSet<Session>();
  #passwordId: string;

  constructor(options: MeshOptions, modules: AdmissionControlModules) {
    this.#options = options;
    this.#modules = modules;
    const { members } = options;
    this.#passwordId = members?.passwordId ?? '';
    this.#exchange = members === null ? null : this.#makeExchange(members);
    if (members !== null) prepareHandshakes(members);
  }

  #makeExchange(members: Members): MembersExchange {
    const exchange = new MembersExchange({
      members,
      send: (connId, payload) => {
        const session = this.#modules.table.get(connId);
        session?.connection.send(TAG.members, payload);
        if (session !== undefined) this.#undrained.add(session);
      },
      onDecided: (connId, rejection, nowMs) => this.#handleMet(connId, rejection, nowMs),
      onChanged: (nowMs) => this.#handleMembersChanged(members, nowMs),
      isReachable: this.#modules.view.isReachable,
    });
    members.onChanged = () => {
      exchange.noteChanged();
      this.#modules.onPending();
    };
    return exchange;
  }

  /** Tells neighbours what is new about members. To be called after each input. */
  settle(nowMs: number): void {
    this.#exchange?.settle(nowMs);
    for (const session of this.#undrained) {
      this.#undrained.delete(session);
      this.#modules.drain(session, nowMs);
    }
  }

  /** First of all, so that a copy of a running host learns nothing. */
  meet(session: Session, introduction: Introduction, nowMs: number): void {
    if (!this.#awaitsName(introduction, nowMs)) this.#meetMember(session, introduction, nowMs);
  }

  /** Finds out whether the peer is a member. Originals have proved the newest password instead. */
  #meetMember(session: Session, introduction: Introduction, nowMs: number): void {
    const { name, hostKey, features } = introduction;
    const isDecided =
      name === this.#options.name || this.#met.has(session) || this.#isImpostor(introduction);
    if (this.#exchange === null || hostKey === null || isDecided) {
      this.#decide(session, introduction, nowMs);
      return;
    }
    this.#met.add(session);
    const digests = { own: session.membersDigest, theirs: features.get(MEMBERS_FEATURE) ?? '' };
    const host = { name, publicKey: hostKey };
    const isKnown = this.#exchange.meet(session.connId, host, digests, nowMs);
    if (isKnown) this.#decide(session, introduction, nowMs);
    else session.connection.meet();
  }

  handleNews(session: Session, message: Uint8Array, nowMs: number): void {
    try {
      this.#exchange?.handleMessage(session.connId, message, nowMs);
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
      this.#modules.counters.add('members-failed');
      // Our caller is polling the session's actions and will find the end among them.
      session.connection.close(leaveForError(error), nowMs);
    }
  }

  /** @param rejection null: the peer is a member */
  #handleMet(connId: number, rejection: Rejection | null, nowMs: number): void {
    const session = this.#modules.table.get(connId);
    const introduction = session?.connection.introduction ?? null;
    if (session === undefined || introduction === null) return;
    session.connection.leaveMeeting();
    if (rejection === null) this.#decide(session, introduction, nowMs);
    else session.connection.close(leaveAsStranger(introduction, rejection), nowMs);
    this.#undrained.add(session);
  }

  #handleMembersChanged(members: Members, nowMs: number): void {
    this.#modules.onMembersChanged();
    for (const session of [...this.#modules.table.admitted()])
      this.#reviewName(session, members, nowMs);
    if (members.passwordId === this.#passwordId) return;
    this.#passwordId = members.passwordId;
    this.#modules.onNewPassword(nowMs);
    // An original lets in who knows the old one; and a caller may be a removed host.
    for (const session of [...this.#modules.table.all()]) {
      if (session.connection.isOriginal) this.#modules.close(session, NEW_PASSWORD, nowMs);
    }
  }

  /** Another host has proved to have its name. It is refused when it calls again. */
  #reviewName(session: AdmittedSession, members: Members, nowMs: number): void {
    const { introduction, remoteAddr } = session;
    const { name, hostKey } = introduction;
    const key = members.keyOf(name);
    if (hostKey === null || key === null || equalBytes(key, hostKey)) return;
    const holder = `the host ${formatFingerprint(hostIdOf(name, key))}`;
    this.#modules.close(session, nameTaken({ ...introduction, remoteAddr }, holder), nowMs);
  }

  #decide(session: Session, introduction: Introduction, nowMs: number): void {
    const { name, connLimit, ciphers } = this.#options;
    const { names, view } = this.#modules;
    const { uid } = names.own(nowMs);
    if (this.#isImpostor(introduction)) {
      session.connection.refuse(leaveAsImpostor(introduction), nowMs);
      return;
    }
    if (this.#awaitsName(introduction, nowMs)) return;
    const existing = this.#modules.table.byPeer(introduction.name);
    const decision = decideAdmission(
      { ...introduction, ...session, inTheClear: isInTheClear(session, introduction) },
      {
        self: { name, nickname: view.nickname(), uid },
        known: view.isKnown(introduction.name),
        topologyFull: view.isTopologyFull(introduction.name),
        existing:
          existing === undefined
            ? null
            : describeExisting(existing, introduction, session, this.#options.maxVersion >= 3),
        connectionCount: this.#modules.table.admittedCount,
        connLimit,
        // Finding out takes current routes.
        needsLink:
          connLimit > 0 &&
          this.#modules.table.admittedCount >= connLimit &&
          view.needsLink(introduction.name, introduction.uid),
        overlays: view.overlays,
        ciphers,
      },
    );
    if (decision.type === 'admit') {
      this.#modules.onAdmit(session, introduction, decision, nowMs);
      return;
    }
    if (decision.closes !== null && existing !== undefined) {
      this.#modules.close(existing, duplicateOf(introduction), nowMs);
    }
    if (decision.reason.code === 'duplicate-connection' && !session.outbound) {
      this.#modules.doubt(existing, nowMs);
    }
    const isNamesake = introduction.name === name && introduction.uid !== uid;
    const tells = isNamesake && introduction.seniorityMs !== null;
    const refusal = tells ? names.refusalFor(introduction.uid, nowMs) : null;
    const last = refusal && { tag: TAG.nameTaken, payload: refusal };
    session.connection.refuse(decision.reason, nowMs, last);
    if (isNamesake) names.handleNamesake(introduction, session, nowMs);
  }

  /** Name and UID of a host are public, but only the host itself has its key. */
  #isImpostor({ name, uid, hostKey }: Introduction): boolean {
    const there = this.#modules.table.byPeer(name)?.introduction;
    const isRun = this.#modules.view.uidOf(name) === uid;
    const known = isRun ? (this.#options.members?.keyOf(name) ?? null) : null;
    const key = there?.uid === uid ? there.hostKey : known;
    return key !== null && (hostKey === null || !equalBytes(key, hostKey));
  }

  /**
   * Whether the topology, or a session, has another host with the peer's name that may be alive.
   * Then the peer waits until it is known, see duplicate-peer-name.ts.
   */
  #awaitsName(newcomer: Introduction, nowMs: number): boolean {
    const { name, uid } = newcomer;
    const { names } = this.#modules;
    if (name === this.#options.name || this.#options.maxVersion < 3) return false;
    const isOther = this.#runsOf(name).some((run) => run !== uid && !names.isGone(run, nowMs));
    return isOther && names.ask(newcomer, nowMs);
  }

  /** UIDs that a session or the topology has for the peer. */
  #runsOf(name: PeerName): bigint[] {
    const known = [
      this.#modules.table.byPeer(name)?.introduction.uid,
      this.#modules.view.uidOf(name),
    ];
    return known.filter((uid) => uid !== undefined);
  }

  /** Its name is another host's. @param answer of that host, see `NameClaims.ask` */
  refuseNamesake(uid: bigint, answer: Uint8Array, nowMs: number): void {
    for (const [session, introduction] of this.#waiting()) {
      if (introduction.uid !== uid) continue;
      const { name, seniorityMs } = introduction;
      const address =
        this.#modules.table.byPeer(name)?.remoteAddr ?? this.#modules.view.addressOf(name);
      const { nickname } = decodeNameMessage(answer);
      const holder = `the host ${excerpt(nickname)} (${address || 'address unknown'})`;
      const reason = nameTaken({ ...introduction, remoteAddr: session.remoteAddr }, holder);
      const last = { tag: TAG.nameTaken, payload: encodeRefusal(address, answer) };
      session.connection.refuse(reason, nowMs, seniorityMs === null ? null : last);
      this.#modules.drain(session, nowMs);
    }
  }

  /** Who had the name before is gone, or gives it up. */
  admitNamesake(uid: bigint, nowMs: number): void {
    for (const [session, introduction] of this.#waiting()) {
      if (introduction.uid !== uid) continue;
      for (const run of this.#runsOf(introduction.name)) {
        if (run !== uid) this.#modules.names.noteGone(run, nowMs);
      }
      this.#meetMember(session, introduction, nowMs);
      this.#modules.drain(session, nowMs);
    }
  }

  /** Sessions that `#awaitsName` holds back. */
  #waiting(): [Session, Introduction][] {
    return [...this.#modules.table.all()].flatMap((session): [Session, Introduction][] => {
      const { holding, isMeeting, introduction } = session.connection;
      return holding && !isMeeting && introduction !== null ? [[session, introduction]] : [];
    });
  }

  /** No answer: the holder is dead, unless it is an original, which gives none. */
  #handleUnanswered(uid: bigint, nowMs: number): void {
    for (const [session, introduction] of this.#waiting()) {
      const existing = this.#modules.table.byPeer(introduction.name);
      const isOriginal = existing !== undefined && existing.introduction.seniorityMs === null;
      if (introduction.uid !== uid || !isOriginal) continue;
      this.#modules.doubt(existing, nowMs);
      session.connection.refuse(duplicateOf(introduction), nowMs);
      this.#modules.drain(session, nowMs);
    }
    this.admitNamesake(uid, nowMs);
  }

  /** The session is in the table now. */
  welcome({ connId }: Session, { name, hostKey }: Introduction, nowMs: number): void {
    if (hostKey === null) this.#options.members?.welcomeOriginal(name);
    else this.#exchange?.welcome(connId, nowMs);
  }

  /** The session has ended. */
  forget({ connId }: Session): void {
    this.#exchange?.forget(connId);
  }

  handleTimeout(nowMs: number): void {
    for (const uid of this.#modules.names.takeUnanswered(nowMs)) this.#handleUnanswered(uid, nowMs);
  }

  nextTimeout(): Timeout | null {
    return earliest(this.#exchange?.nextTimeout() ?? null, this.#modules.names.nextTimeout());
  }

  /** A process that ends closes its connections, and the next one of that host need not wait. */
  noteGone(session: Session, reason: LeaveReason, nowMs: number): void {
    const { names } = this.#modules;
    const { introduction } = session.connection;
    if (introduction === null) return;
    if (!isAdmitted(session)) names.forget(introduction.uid);
    else if (CLOSED_BY_PEER.has(reason.code)) {
      names.noteGone(introduction.uid, nowMs);
      for (const [, { name, uid }] of this.#waiting()) {
        if (name === introduction.name) this.admitNamesake(uid, nowMs);
      }
    }
  }
}

function describeExisting(
  { connId, introduction, establishedMs }: AdmittedSession,
  { uid, connections }: Introduction,
  { outbound, openedMs }: Session,
  hasAsked: boolean,
): AdmissionView['existing'] {
  const { connectionUid } = introduction;
  const old = { connectionUid, establishedMs };
  const isLost =
    (hasAsked && uid !== introduction.uid) ||
    (!outbound && isLostByCaller(old, connections, openedMs));
  return { connId, connectionUid, isLost };
}

const leaveAsImpostor = ({ name, nickname }: Introduction): LeaveReason =>
  leaveLater(
    'impostor',
    `a host claims to be ${excerpt(nickname)} (${formatPeerName(name)}) but doesn't have its key`,
  );

function leaveAsStranger(
  { name, nickname }: Introduction,
  { reason, byPeer }: Rejection,
): LeaveReason {
  const peer = `${excerpt(nickname)} (${formatPeerName(name)})`;
  if (reason === 'silent') {
    return leaveLater('members-timeout', `${peer} did not send its list of members in time`);
  }
  if (reason === 'removed') {
    return byPeer
      ? leaveLater('removed', `${peer} says that this host was removed from the network`)
      : leaveLater('peer-removed', `${peer} was removed from the network`);
  }
  const text = `${peer} and this host have different passwords; one of them must join again`;
  return leaveLater(byPeer ? 'new-password' : 'missed-password', text);
}
