/**
 * The table of all sessions, indexed by connection ID and by peer. It also enforces the limits that
 * apply to all sessions combined.
 */
import type { Endpoint, Family } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { DialError } from './close-reasons.ts';
import type { Connection, NewTcpConnection, PeerHandshakeInfo } from './connection.ts';

/**
 * Maximum number of concurrent inbound handshakes. If the limit is exceeded, the oldest handshake
 * is closed.
 */
export const MAX_INBOUND_HANDSHAKES = 128;

/** Memory limit for the incomplete messages of all sessions combined. */
export const MAX_BUFFERED_INPUT_BYTES = 256 * 1024 * 1024;

export interface Session extends NewTcpConnection {
  readonly outbound: boolean;
  /**
   * Whether to accept the peer even if it is not in the known topology. This is true for inbound
   * connections and for peers that the user configured.
   */
  readonly mayBeUnknown: boolean;
  readonly trustsRemote: boolean;
  readonly connection: Connection;
  /** The peer's handshake information, or null until the session is admitted. */
  introduction: PeerHandshakeInfo | null;
  /**
   * Whether the peer had proved its name when the session ended. Any host with the pre-shared key
   * can complete the handshake under any name.
   */
  hasProvedName?: boolean;
  readonly openedAtMs: number;
  /** Whether an overlay transport currently carries data in both directions. */
  established: boolean;
  /** The time at which the session was first established, or null if it never was. */
  establishedAtMs: number | null;
  /** The end whose `--force-tcp` made this session carry the datagrams. Absent if neither did. */
  tcpForcedBy?: 'this host' | 'the peer';
  /**
   * The error that explains why no data is flowing to the peer. In a new session, this starts as
   * the error with which the previous session with that peer ended, if any. It is null while data
   * can flow.
   */
  lastTransportError: DialError | null;
  /** The source address that the peer last saw on this host's datagrams, in each family. */
  readonly observedEndpoints: Partial<Record<Family, Endpoint>>;
  /**
   * The error with which the socket failed after an address change. The session then only carries
   * datagrams, until a new connection replaces it.
   */
  socketError?: Error;
  /** Whether the socket's send buffer is full. */
  isWriteBlocked: boolean;
  /** Number of buffered bytes that belong to an incomplete message. */
  bufferedBytes: number;
  /**
   * The priority that this router announced in the handshake for resolving duplicate peer names
   * (see peer-name-conflict-resolver.ts), or null if it announced none.
   */
  readonly ownNamePriorityMs: number | null;
}

/** A session that has passed admission. */
export type AdmittedSession = Session & { readonly introduction: PeerHandshakeInfo };

export function isAdmitted(session: Session): session is AdmittedSession {
  return session.introduction !== null;
}

export class SessionTable {
  /**
   * All sessions, keyed by connection ID, oldest first. There are at most as many as the connection
   * limit, plus MAX_INBOUND_HANDSHAKES, plus one for each dial target.
   */
  readonly #byId = new Map<number, Session>();
  /** The sessions that have been admitted, keyed by peer name. */
  readonly #byPeer = new Map<PeerName, AdmittedSession>();
  #deadlineMs = Infinity;
  #isDeadlineStale = false;
  #bufferedBytes = 0;

  get(connId: number): Session | undefined {
    return this.#byId.get(connId);
  }

  /** Returns the admitted session with the peer, if there is one. */
  byPeer(name: PeerName): AdmittedSession | undefined {
    return this.#byPeer.get(name);
  }

  all(): IterableIterator<Session> {
    return this.#byId.values();
  }

  admitted(): IterableIterator<AdmittedSession> {
    return this.#byPeer.values();
  }

  /** Returns the sessions with neighbours that run Weave Net 2. */
  legacySessions(): AdmittedSession[] {
    // A peer with a host key runs version 3, even if it omits the feature to pose as a legacy peer.
    return [...this.admitted()].filter(
      ({ introduction }) => introduction.namePriorityMs === null && introduction.hostKey === null,
    );
  }

  /** Returns the admitted sessions that are not hole-punched. */
  overTcp(): AdmittedSession[] {
    return [...this.admitted()].filter(({ isPunched }) => !isPunched);
  }

  /** The number of admitted sessions, which counts towards the connection limit. */
  get admittedCount(): number {
    return this.#byPeer.size;
  }

  /**
   * Returns the earliest timer deadline of all sessions. The result is cached, because checking
   * hundreds of sessions after every read would be expensive. Receiving data can only postpone a
   * deadline, so the cached value is never too late. It is recomputed when a session starts or is
   * admitted, and when the deadline passes.
   */
  nextTimeoutMs(): number {
    if (this.#isDeadlineStale) {
      this.#isDeadlineStale = false;
      this.#deadlineMs = Infinity;
      for (const session of this.#byId.values()) {
        this.#deadlineMs = Math.min(this.#deadlineMs, session.connection.nextTimeoutMs());
      }
    }
    return this.#deadlineMs;
  }

  /** Returns all sessions if the earliest deadline has passed, and an empty list otherwise. */
  takeAllIfDeadlinePassed(nowMs: number): readonly Session[] {
    if (nowMs < this.nextTimeoutMs()) return [];
    this.#isDeadlineStale = true;
    return [...this.#byId.values()];
  }

  add(session: Session): void {
    this.#byId.set(session.connId, session);
    this.#isDeadlineStale = true;
  }

  /** Marks the session as admitted, replacing any other session with the same peer. */
  admit(session: Session, introduction: PeerHandshakeInfo): AdmittedSession {
    session.introduction = introduction;
    this.#isDeadlineStale = true;
    const admitted = session as AdmittedSession;
    this.#byPeer.set(introduction.name, admitted);
    return admitted;
  }

  /**
   * Updates the total number of bytes buffered by all sessions. Call this whenever a session has
   * received data. If the total exceeds MAX_BUFFERED_INPUT_BYTES, returns the session with the
   * largest buffer, which the caller should close. Otherwise returns null.
   */
  updateBufferedBytes(session: Session): Session | null {
    const { bufferedBytes } = session.connection;
    this.#bufferedBytes += bufferedBytes - session.bufferedBytes;
    session.bufferedBytes = bufferedBytes;
    if (this.#bufferedBytes <= MAX_BUFFERED_INPUT_BYTES) return null;
    let most = session;
    for (const other of this.#byId.values())
      if (other.bufferedBytes > most.bufferedBytes) most = other;
    return most;
  }

  /** Removes a session. Returns false if it was not in the table. */
  remove(session: Session): boolean {
    this.#bufferedBytes -= session.bufferedBytes;
    session.bufferedBytes = 0;
    const { introduction } = session;
    if (introduction !== null && this.#byPeer.get(introduction.name) === session) {
      this.#byPeer.delete(introduction.name);
    }
    return this.#byId.delete(session.connId);
  }

  /**
   * Checks whether more than MAX_INBOUND_HANDSHAKES inbound sessions are waiting to be admitted. If
   * so, returns the oldest of them, which the caller should close. Otherwise returns null.
   */
  excessInboundSession(): Session | null {
    let oldest: Session | null = null;
    let count = 0;
    for (const session of this.#byId.values()) {
      if (session.outbound || session.introduction !== null) continue;
      oldest ??= session;
      count++;
    }
    return count > MAX_INBOUND_HANDSHAKES ? oldest : null;
  }
}
