/** The table of all sessions, by connection id and by peer, with their common limits. */
import { earliest, type Timeout } from '../../core/clock.js';
import type { Endpoint } from '../../core/ip.js';
import type { PeerName } from '../../core/peer-name.js';
import type { Connection, Introduction } from './connection.js';

/** Inbound connections in the handshake at the same time; beyond it the oldest is closed. */
export const MAX_INTRODUCING = 128;

/** Incomplete messages that all sessions together may hold. */
export const MAX_HELD_INPUT_BYTES = 256 * 1024 * 1024;

export interface Session {
  readonly connId: number;
  readonly outbound: boolean;
  /** `ip:port`: the dialled address, or the source of an inbound connection. */
  readonly remoteAddr: string;
  readonly localAddr: string;
  /** The dialer's name for it, see `NewSocket`. */
  readonly target?: string;
  /** The user specified the address, or the peer called us: it need not be in the topology yet. */
  readonly mayBeUnknown: boolean;
  readonly trustsRemote: boolean;
  readonly connection: Connection;
  /** What the peer was told of it; empty: nothing. See members/members-exchange.ts. */
  readonly membersDigest: string;
  /** Set on admission; the connection is in the topology from then on. */
  introduction: Introduction | null;
  readonly openedMs: number;
  /** An overlay carries data in both directions. */
  established: boolean;
  /** When it first did; null: not yet. */
  establishedMs: number | null;
  /** Why no data passes, or why the last session ended; null while this one is established. */
  lastFault: { readonly code: string; readonly text: string } | null;
  /** Where the peer gets our datagrams from; null: it hasn't told. */
  seenAs: Endpoint | null;
  /** The socket cannot send any more at the moment. */
  blocked: boolean;
  /** Received bytes of an incomplete message. */
  heldBytes: number;
  /** How long we have run, as the peer was told; null: not told. See duplicate-peer-name.ts. */
  readonly ownSeniorityMs: number | null;
}

/** A session that was admitted. */
export type AdmittedSession = Session & { readonly introduction: Introduction };

export function isAdmitted(session: Session): session is AdmittedSession {
  return session.introduction !== null;
}

export class SessionTable {
  /** Oldest first. BOUNDED by the connection limit, MAX_INTRODUCING and the dialer's targets. */
  readonly #byId = new Map<number, Session>();
  /** BOUNDED by the admitted sessions. */
  readonly #byPeer = new Map<PeerName, AdmittedSession>();
  #deadline: Timeout | null = null;
  #deadlineStale = false;
  #heldBytes = 0;

  get(connId: number): Session | undefined {
    return this.#byId.get(connId);
  }

  /** Our connection to the peer, if it was admitted. */
  byPeer(name: PeerName): AdmittedSession | undefined {
    return this.#byPeer.get(name);
  }

  all(): IterableIterator<Session> {
    return this.#byId.values();
  }

  admitted(): IterableIterator<AdmittedSession> {
    return this.#byPeer.values();
  }

  /** Neighbours that run Weave Net 2. */
  originals(): AdmittedSession[] {
    return [...this.admitted()].filter(({ introduction }) => introduction.seniorityMs === null);
  }

  admittedPeers(): ReadonlySet<PeerName> {
    return new Set(this.#byPeer.keys());
  }

  /** Admitted sessions, inbound and outbound, to compare with the connection limit. */
  get admittedCount(): number {
    return this.#byPeer.size;
  }

  /**
   * The earliest deadline of all sessions. Received bytes only postpone deadlines, so it is
   * sufficient to recompute it when a session starts or is admitted, and when the deadline has
   * passed. Asking hundreds of sessions after every chunk of bytes would cost more than processing
   * the chunk.
   */
  nextTimeout(): Timeout | null {
    if (this.#deadlineStale) {
      this.#deadlineStale = false;
      this.#deadline = null;
      for (const session of this.#byId.values()) {
        this.#deadline = earliest(this.#deadline, session.connection.nextTimeout());
      }
    }
    return this.#deadline;
  }

  /** @returns all sessions if the earliest deadline has passed, else none. */
  takeDue(nowMs: number): readonly Session[] {
    const next = this.nextTimeout();
    if (next === null || nowMs < next.atMs) return [];
    this.#deadlineStale = true;
    return [...this.#byId.values()];
  }

  add(session: Session): void {
    this.#byId.set(session.connId, session);
    this.#deadlineStale = true;
  }

  /** The session takes the place of any other one with the same peer. */
  admit(session: Session, introduction: Introduction): AdmittedSession {
    session.introduction = introduction;
    this.#deadlineStale = true;
    const admitted = session as AdmittedSession;
    this.#byPeer.set(introduction.name, admitted);
    return admitted;
  }

  /**
   * To be called after each input of a session.
   * @returns a session to close because all of them together hold too much, or null
   */
  noteHeld(session: Session): Session | null {
    const { heldBytes } = session.connection;
    this.#heldBytes += heldBytes - session.heldBytes;
    session.heldBytes = heldBytes;
    if (this.#heldBytes <= MAX_HELD_INPUT_BYTES) return null;
    let most = session;
    for (const other of this.#byId.values()) if (other.heldBytes > most.heldBytes) most = other;
    return most;
  }

  /** @returns false if the session was not in the table. */
  remove(session: Session): boolean {
    this.#heldBytes -= session.heldBytes;
    session.heldBytes = 0;
    const { introduction } = session;
    if (introduction !== null && this.#byPeer.get(introduction.name) === session) {
      this.#byPeer.delete(introduction.name);
    }
    return this.#byId.delete(session.connId);
  }

  /** The oldest inbound connection in the handshake if there are too many of them, else null. */
  excessCaller(): Session | null {
    let oldest: Session | null = null;
    let count = 0;
    for (const session of this.#byId.values()) {
      if (session.outbound || session.introduction !== null) continue;
      oldest ??= session;
      count++;
    }
    return count > MAX_INTRODUCING ? oldest : null;
  }
}
