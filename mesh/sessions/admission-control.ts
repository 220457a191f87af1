/**
 * Decides whether a peer may join the mesh. A session waits here after its handshake until three
 * checks pass: the peer has a valid certificate (members/membership-exchange.ts), no other running
 * host uses its name (peer/peer-name-conflict-resolver.ts), and the admission rules accept it
 * (peer/decide-admission.ts). The order matters, because the name check sends messages to other
 * hosts. Source: spec/protocol.md 4.6, spec/weave-net-2/wire-protocol.md 3.10.
 *
 *   handshake ─> certificate check ─> name check ─> admission rules ─> onAdmit
 *                    └────────────────────┴───────────────┴──────────> refused
 */
import { equalBytes } from '../../lib/core/bytes.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { truncateForErrorMessage } from '../../lib/core/untrusted-text.ts';
import { CONTROL_TAG } from '../gossip/control-message.ts';
import { MembershipExchange, type MembershipRejection } from '../members/membership-exchange.ts';
import type { NetworkMembership } from '../members/network-membership.ts';
import type { MeshOptions } from '../mesh-types.ts';
import {
  type CloseReason,
  closeReasonFromError,
  createLocalCloseReason,
} from '../peer/close-reasons.ts';
import type { PeerHandshakeInfo } from '../peer/connection.ts';
import {
  type AdmissionMeshState,
  closeReasonForDuplicateConnection,
  closeReasonForDuplicatePeerName,
  decideAdmission,
  type PeerAdmittedDecision,
} from '../peer/decide-admission.ts';
import { hasInitiatorLostConnection } from '../peer/detect-stale-connection.ts';
import { precomputeCpaceGenerator } from '../peer/key-exchange-v3.ts';
import { closeReasonForRejection } from '../peer/membership-close-reasons.ts';
import {
  decodePeerNameMessage,
  encodePeerNameInUseMessage,
  type PeerNameConflictResolver,
} from '../peer/peer-name-conflict-resolver.ts';
import {
  type AdmittedSession,
  isAdmitted,
  type Session,
  type SessionTable,
} from '../peer/session-table.ts';
import { isDataUnencrypted } from '../peer/trusted-subnets.ts';
import type { MeshCounters } from './mesh-counters.ts';

/** The mesh state, other than sessions, that admission decisions depend on. */
export interface SessionAdmissionMeshView {
  readonly shortId: () => number | null;
  readonly nickname: () => string;
  /**
   * Returns whether the peer is in the mesh topology, or is a former neighbour that this router has
   * saved.
   */
  readonly isKnown: (name: PeerName) => boolean;
  /**
   * Returns whether the table of known peers has reached its size limit and cannot add this peer.
   */
  readonly isTopologyFull: (name: PeerName) => boolean;
  /**
   * Returns whether the peer depends on a connection to this router, because it has few connections
   * or no other path into the mesh.
   */
  readonly needsLink: (name: PeerName, uid: bigint) => boolean;
  /** Returns the peer's UID in the topology, or undefined if the UID is unknown. */
  readonly uidOf: (name: PeerName) => bigint | undefined;
  /** Returns the `ip:port` at which other peers reach this peer, or an empty string if unknown. */
  readonly addressOf: (name: PeerName) => string;
  /**
   * Names of the transports (such as fastdp and sleeve) that this router offers, in order of
   * preference.
   */
  readonly transportNames: readonly string[];
}

const NEW_PASSWORD = createLocalCloseReason(
  'missed-password',
  'the network password has changed; set the new password on this Weave Net 2 peer',
);

/**
 * How long an admin waits before it revokes other keys for its own peer name, if no neighbour has
 * asked it to. The delay gives it time to detect a running host with the same name. A host whose
 * key does not hold the name waits twice as long, so that two running hosts do not revoke each
 * other.
 */
const NAME_TAKEOVER_DELAY_MS = 5_000;

/** Connection close codes which show that the remote host closed or reset the TCP connection. */
const CLOSED_BY_PEER: ReadonlySet<string> = new Set(['closed-by-peer', 'socket-econnreset']);

export type AdmissionEvent =
  /** The membership state has changed and must be saved to disk. */
  | { readonly type: 'members-changed' }
  /** Hosts have been removed, or the CA key has changed. */
  | { readonly type: 'hosts-removed' }
  /** Another key is certified for this host's name, and no peer has admitted this host. */
  | { readonly type: 'name-held' };

export interface AdmissionControlDeps {
  readonly sessionTable: SessionTable;
  readonly meshView: SessionAdmissionMeshView;
  readonly nameConflicts: PeerNameConflictResolver;
  readonly counters: MeshCounters;
  /**
   * Called when membership messages are waiting to be sent. The callback must arrange for `flush`
   * to be called soon.
   */
  readonly onPending: () => void;
  readonly onEvent: (event: AdmissionEvent) => void;
  readonly onAdmit: (
    session: Session,
    introduction: PeerHandshakeInfo,
    admission: PeerAdmittedDecision,
    nowMs: number,
  ) => void;
  readonly closeSession: (session: Session, reason: CloseReason, nowMs: number) => void;
  /** Performs the actions that a session's connection has queued, such as writing or closing. */
  readonly drainActions: (session: Session, nowMs: number) => void;
  /** Probes an existing session for liveness when its peer opens a second connection. */
  readonly probeSession: (existing: Session | undefined, nowMs: number) => void;
}

export class AdmissionControl {
  readonly #options: MeshOptions;
  readonly #deps: AdmissionControlDeps;
  /** The membership exchange, or null if the network has no password and any host may join. */
  readonly #membershipExchange: MembershipExchange | null;
  /** The sessions with membership messages that `flush` still has to send. */
  readonly #sessionsToFlush = new Set<Session>();
  /** The sessions that are waiting for the result of the duplicate name check. */
  readonly #awaitingNameCheck = new Map<Session, PeerHandshakeInfo>();
  #hasMembersChanged = false;
  #hasCaKeyChanged = false;
  #hasRemovedHosts = false;
  #wasAdmitted = false;
  #nameTakeoverAtMs: number | null = null;

  constructor(options: MeshOptions, deps: AdmissionControlDeps) {
    this.#options = options;
    this.#deps = deps;
    const { members } = options;
    this.#membershipExchange = members === null ? null : this.#makeExchange(members);
    if (members !== null) precomputeCpaceGenerator(members);
  }

  #makeExchange(members: NetworkMembership): MembershipExchange {
    // Treat the initial state as a change, so that it is saved and checked like any later state.
    this.#hasMembersChanged = true;
    members.subscribe(({ caKeyChange, records }) => {
      this.#hasMembersChanged = true;
      this.#hasCaKeyChanged ||= caKeyChange !== null;
      this.#hasRemovedHosts ||=
        caKeyChange !== null ||
        records.some(({ entries }) =>
          entries.some((entry) => entry.type === 'revocation' && entry.reason === 'removed'),
        );
      this.#deps.onPending();
    });
    return new MembershipExchange({
      members,
      send: (connId, payload) => {
        const session = this.#deps.sessionTable.get(connId);
        session?.connection.send(CONTROL_TAG.members, payload);
        if (session !== undefined) this.#sessionsToFlush.add(session);
      },
      isNameFree: (connId, nowMs) => {
        const session = this.#deps.sessionTable.get(connId);
        return session !== undefined && this.#checkName(session, nowMs);
      },
      onDecided: (connId, rejection, nowMs) =>
        this.#handleMembershipResult(connId, rejection, nowMs),
    });
  }

  /**
   * Applies membership changes to the sessions, and sends pending membership messages. Call this
   * after handling any message, connection event or timer.
   */
  flush(nowMs: number): void {
    const { members } = this.#options;
    if (members === null) return;
    do {
      const hasChanged = this.#hasMembersChanged;
      this.#hasMembersChanged = false;
      this.#membershipExchange?.processPending(nowMs);
      for (const session of this.#sessionsToFlush) {
        this.#sessionsToFlush.delete(session);
        this.#deps.drainActions(session, nowMs);
      }
      if (hasChanged) this.#handleMembersChanged(members, nowMs);
    } while (this.#hasMembersChanged);
  }

  /** Returns the neighbours that have confirmed the last membership change made on this host. */
  membershipConfirmations(): readonly PeerName[] {
    return this.#membershipExchange?.confirmations() ?? [];
  }

  /**
   * Returns whether the peer's messages may be acted on: it has shown a certificate, or it has
   * passed a handshake that needs none.
   */
  isTrusted({ connId, connection }: Session): boolean {
    return (
      connection.introduction?.hostKey === null ||
      this.#membershipExchange?.isCertified(connId) === true
    );
  }

  /**
   * Starts the admission checks for a session that has completed its handshake. Legacy peers need
   * no certificate, because their handshake has proved that they know the current password.
   */
  beginAdmission(session: Session, introduction: PeerHandshakeInfo, nowMs: number): void {
    const { name, hostKey } = introduction;
    if (this.#membershipExchange === null || hostKey === null) {
      this.#decideAdmission(session, introduction, nowMs);
      return;
    }
    session.connection.startMembershipCheck();
    this.#membershipExchange.startExchange(session.connId, { name, publicKey: hostKey }, nowMs);
  }

  handleMembershipMessage(session: Session, message: Uint8Array, nowMs: number): void {
    try {
      this.#membershipExchange?.handleMessage(session.connId, message, nowMs);
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
      this.#deps.counters.add('members-failed');
      // There is no need to process the connection's queued actions here. The caller does that
      // next, and will then see that the connection has closed.
      session.connection.close(closeReasonFromError(error));
    }
  }

  /**
   * Continues admission after the membership check. `rejection` is null if the peer is a member.
   */
  #handleMembershipResult(
    connId: number,
    rejection: MembershipRejection | null,
    nowMs: number,
  ): void {
    const session = this.#deps.sessionTable.get(connId);
    const introduction = session?.connection.introduction ?? null;
    if (session === undefined || introduction === null) return;
    session.connection.endMembershipCheck();
    if (rejection === null) this.#decideAdmission(session, introduction, nowMs);
    else session.connection.close(closeReasonForRejection(introduction, rejection));
    this.#sessionsToFlush.add(session);
  }

  #handleMembersChanged(members: NetworkMembership, nowMs: number): void {
    if (this.#hasCaKeyChanged) {
      this.#hasCaKeyChanged = false;
      // Legacy sessions were authenticated only by the old password, which a removed host knows.
      for (const session of [...this.#deps.sessionTable.all()]) {
        if (session.connection.isLegacy) this.#deps.closeSession(session, NEW_PASSWORD, nowMs);
      }
    }
    if (this.#hasRemovedHosts) {
      this.#hasRemovedHosts = false;
      this.#deps.onEvent({ type: 'hosts-removed' });
    }
    this.#scheduleNameTakeover(members, nowMs);
    this.#deps.onEvent({ type: 'members-changed' });
  }

  #scheduleNameTakeover(members: NetworkMembership, nowMs: number): void {
    const { isAdmin, status } = members;
    const canTakeOver = isAdmin && (status === 'member' || status === 'shadowed');
    if (!canTakeOver || members.rivalKeys().length === 0) this.#nameTakeoverAtMs = null;
    else this.#nameTakeoverAtMs ??= nowMs + NAME_TAKEOVER_DELAY_MS * (status === 'member' ? 1 : 2);
  }

  /**
   * Revokes the other keys for this host's name if this host sees no running host with that name,
   * and is connected to a peer that has the password. A worker could hide the running host. This
   * covers reinstalled hosts whose neighbours all run Weave Net 2.
   */
  #takeOverName(members: NetworkMembership, nowMs: number): void {
    this.#nameTakeoverAtMs = null;
    const isConnected = [...this.#deps.sessionTable.admitted()].some(
      ({ established, introduction: { name, hostKey } }) =>
        established && (hostKey === null || members.hasAdminCertificate(name)),
    );
    if (isConnected && !this.#deps.nameConflicts.mayHaveConflict(true, nowMs))
      members.takeOverName();
    if (!this.#wasAdmitted) this.#deps.onEvent({ type: 'name-held' });
    this.#scheduleNameTakeover(members, nowMs);
  }

  /**
   * Returns true if no other running host has the peer's name. Otherwise the session has been
   * refused, or waits for the reply of the host that has the name.
   */
  #checkName(session: Session, nowMs: number): boolean {
    const { introduction } = session.connection;
    if (introduction === null) return false;
    this.#awaitingNameCheck.delete(session);
    if (this.#isImpostor(introduction)) {
      session.connection.refuse(impostorReason(introduction));
      this.#sessionsToFlush.add(session);
      return false;
    }
    if (!this.#waitForNameCheck(introduction, nowMs)) return true;
    this.#awaitingNameCheck.set(session, introduction);
    return false;
  }

  #decideAdmission(session: Session, introduction: PeerHandshakeInfo, nowMs: number): void {
    const { name, connLimit, ciphers } = this.#options;
    const { nameConflicts, meshView } = this.#deps;
    const { uid } = nameConflicts.ownClaim(nowMs);
    if (!this.#checkName(session, nowMs)) return;
    const existing = this.#deps.sessionTable.byPeer(introduction.name);
    const decision = decideAdmission(
      { ...introduction, ...session, isDataUnencrypted: isDataUnencrypted(session, introduction) },
      {
        localPeer: { name, nickname: meshView.nickname(), uid },
        isPeerKnown: meshView.isKnown(introduction.name),
        isTopologyFull: meshView.isTopologyFull(introduction.name),
        existingConnection:
          existing === undefined
            ? null
            : describeExisting(existing, introduction, session, this.#options.maxVersion >= 3),
        connectionCount: this.#deps.sessionTable.admittedCount,
        connLimit,
        // `needsLink` may recalculate the routes, which is expensive. Its result only matters once
        // the connection limit is reached, so skip the call until then.
        needsLink:
          connLimit > 0 &&
          this.#deps.sessionTable.admittedCount >= connLimit &&
          meshView.needsLink(introduction.name, introduction.uid),
        transportNames: meshView.transportNames,
        ciphers,
      },
    );
    if (decision.type === 'admit') {
      this.#deps.onAdmit(session, introduction, decision, nowMs);
      return;
    }
    if (decision.closes !== null && existing !== undefined) {
      this.#deps.closeSession(existing, closeReasonForDuplicateConnection(introduction), nowMs);
    }
    if (decision.reason.code === 'duplicate-connection' && !session.outbound) {
      this.#deps.probeSession(existing, nowMs);
    }
    const hasOurName = introduction.name === name && introduction.uid !== uid;
    session.connection.refuse(decision.reason);
    if (hasOurName) nameConflicts.handleSameNamePeer(introduction, session, nowMs);
  }

  /** Returns true if the peer presents another host's name and UID without that host's key. */
  #isImpostor({ name, uid, hostKey }: PeerHandshakeInfo): boolean {
    const connectedPeer = this.#deps.sessionTable.byPeer(name)?.introduction;
    const isKnownUid = this.#deps.meshView.uidOf(name) === uid;
    const known = isKnownUid ? (this.#options.members?.keyOf(name) ?? null) : null;
    const key = connectedPeer?.uid === uid ? connectedPeer.hostKey : known;
    return key !== null && (hostKey === null || !equalBytes(key, hostKey));
  }

  /**
   * Checks whether a connecting peer has the same name as another host that may still be running.
   * If so, this method asks the other host whether it is alive (see
   * peer-name-conflict-resolver.ts). Returns true if the connecting peer must wait for the reply.
   */
  #waitForNameCheck(newcomer: PeerHandshakeInfo, nowMs: number): boolean {
    const { name, uid } = newcomer;
    const { nameConflicts } = this.#deps;
    if (name === this.#options.name || this.#options.maxVersion < 3) return false;
    const isOther = this.#knownUids(name).some(
      (run) => run !== uid && !nameConflicts.hasExited(run, nowMs),
    );
    return isOther && nameConflicts.queryOwner(newcomer, nowMs);
  }

  /** Returns the UIDs that the session table and the topology have for this peer name. */
  #knownUids(name: PeerName): bigint[] {
    const known = [
      this.#deps.sessionTable.byPeer(name)?.introduction.uid,
      this.#deps.meshView.uidOf(name),
    ];
    return known.filter((uid) => uid !== undefined);
  }

  /**
   * Refuses a waiting peer because another host keeps its name.
   * @param answer The reply from the current owner of the name.
   */
  refuseDuplicateName(uid: bigint, answer: Uint8Array, nowMs: number): void {
    for (const [session, introduction] of this.#sessionsAwaitingNameCheck()) {
      if (introduction.uid !== uid) continue;
      const { name, namePriorityMs } = introduction;
      const address =
        this.#deps.sessionTable.byPeer(name)?.remoteAddr ?? this.#deps.meshView.addressOf(name);
      const { nickname } = decodePeerNameMessage(answer);
      const nameOwner = `the host ${truncateForErrorMessage(nickname)} (${address || 'address unknown'})`;
      const reason = closeReasonForDuplicatePeerName(
        { ...introduction, remoteAddr: session.remoteAddr },
        nameOwner,
      );
      const last = {
        tag: CONTROL_TAG.nameTaken,
        payload: encodePeerNameInUseMessage(address, answer),
      };
      session.connection.refuse(reason, namePriorityMs === null ? null : last);
      this.#deps.drainActions(session, nowMs);
    }
  }

  /**
   * Resumes admission for a peer that was waiting because another host used its peer name. Called
   * once the other host has stopped or has given up the name.
   */
  resumeAfterNameCheck(uid: bigint, nowMs: number): void {
    for (const [session, introduction] of this.#sessionsAwaitingNameCheck()) {
      if (introduction.uid !== uid) continue;
      for (const run of this.#knownUids(introduction.name)) {
        if (run !== uid) this.#deps.nameConflicts.handleEnded(run, nowMs);
      }
      this.#awaitingNameCheck.delete(session);
      if (this.#membershipExchange?.isPending(session.connId))
        this.#membershipExchange.checkNeighbour(session.connId, nowMs);
      else this.#decideAdmission(session, introduction, nowMs);
      this.#deps.drainActions(session, nowMs);
    }
  }

  /** Returns the sessions whose admission is waiting for the duplicate peer name check. */
  #sessionsAwaitingNameCheck(): [Session, PeerHandshakeInfo][] {
    return [...this.#awaitingNameCheck].filter(
      ([{ connection }]) => connection.isAwaitingAdmission,
    );
  }

  /**
   * Handles a timeout while asking the current owner of a peer name whether it is alive. Normally
   * the owner is presumed dead, and the waiting peer may take the name. Weave Net 2 peers never
   * answer this query, so if the owner runs Weave Net 2, the waiting peer is refused instead.
   */
  #handleNameQueryTimeout(uid: bigint, nowMs: number): void {
    for (const [session, introduction] of this.#sessionsAwaitingNameCheck()) {
      const existing = this.#deps.sessionTable.byPeer(introduction.name);
      const isLegacy = existing !== undefined && existing.introduction.namePriorityMs === null;
      if (introduction.uid !== uid || !isLegacy) continue;
      this.#deps.probeSession(existing, nowMs);
      session.connection.refuse(closeReasonForDuplicateConnection(introduction));
      this.#deps.drainActions(session, nowMs);
    }
    this.resumeAfterNameCheck(uid, nowMs);
  }

  /** Notifies the membership layer that the session has been admitted. */
  handleAdmitted({ name, hostKey }: PeerHandshakeInfo): void {
    this.#wasAdmitted = true;
    if (hostKey === null) this.#options.members?.admitLegacyPeer(name);
  }

  /** Discards the admission state of a closed session. */
  forget(session: Session): void {
    this.#awaitingNameCheck.delete(session);
    this.#membershipExchange?.forget(session.connId);
  }

  handleTimeout(nowMs: number): void {
    const { members } = this.#options;
    for (const uid of this.#deps.nameConflicts.takeUnanswered(nowMs))
      this.#handleNameQueryTimeout(uid, nowMs);
    if (members !== null && nowMs >= (this.#nameTakeoverAtMs ?? Infinity)) {
      this.#takeOverName(members, nowMs);
    }
  }

  nextTimeoutMs(): number {
    return Math.min(
      this.#membershipExchange?.nextTimeoutMs() ?? Infinity,
      this.#deps.nameConflicts.nextTimeoutMs(),
      this.#nameTakeoverAtMs ?? Infinity,
    );
  }

  /**
   * Updates the duplicate peer name checks when a session ends. If the remote host closed the
   * connection, its router has probably exited. A restarted router with the same name can then be
   * admitted without waiting.
   */
  handleEnded(session: Session, reason: CloseReason, nowMs: number): void {
    const { nameConflicts } = this.#deps;
    const { introduction } = session.connection;
    if (introduction === null) return;
    if (!isAdmitted(session)) {
      // Any host with the pre-shared key can claim a UID, so keep a query that is still needed.
      const isNeeded = this.#sessionsAwaitingNameCheck().some(
        ([, { uid }]) => uid === introduction.uid,
      );
      if (!isNeeded) nameConflicts.forget(introduction.uid);
    } else if (CLOSED_BY_PEER.has(reason.code)) {
      nameConflicts.handleEnded(introduction.uid, nowMs);
      for (const [, { name, uid }] of this.#sessionsAwaitingNameCheck()) {
        if (name === introduction.name) this.resumeAfterNameCheck(uid, nowMs);
      }
    }
  }
}

function describeExisting(
  { connId, introduction, establishedAtMs, socketError, isPunched = false }: AdmittedSession,
  { uid, openConnectionIds }: PeerHandshakeInfo,
  { outbound, openedAtMs }: Session,
  hasAsked: boolean,
): AdmissionMeshState['existingConnection'] {
  const { connectionUid } = introduction;
  const old = { connectionUid, establishedMs: establishedAtMs };
  const isLost =
    socketError !== undefined ||
    (hasAsked && uid !== introduction.uid) ||
    (!outbound && hasInitiatorLostConnection(old, openConnectionIds, openedAtMs));
  return { connId, connectionUid, isLost, isPunched };
}

const impostorReason = ({ name, nickname }: PeerHandshakeInfo): CloseReason =>
  createLocalCloseReason(
    'impostor',
    `a host claims to be ${truncateForErrorMessage(nickname)} (${formatPeerName(name)}) but does not have that host's key`,
  );
