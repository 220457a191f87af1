/**
 * Decides when an admin removes an ephemeral host. This is a sans-IO state machine, which gets a
 * view of those hosts about once a second. It uses only monotonic time and stores nothing on disk,
 * so a restart or a jump of the clock can delay an expiry, but cannot bring it forward.
 *
 * An absent host may be dead, or merely cut off from this admin. The tracker does not try to tell
 * these apart, because a host that is still alive rejoins (rejoin-service.ts).
 */

/** The least time that a host gets to connect after it has joined, or after a gap in the views. */
export const CONNECT_GRACE_MS = 60_000;
/** A longer gap after a view with members means that this process was suspended. */
const MAX_VIEW_GAP_MS = 10_000;

/** An ephemeral member, as this admin sees it now. */
export interface ObservedMember {
  readonly keyId: string;
  /** How long the member may be absent. */
  readonly removeAfterMs: number;
  /**
   * - `reachable`: There is a path to the member.
   * - `stopped`, `left`: It announced that its router stops, or that it is leaving permanently.
   * - `missing`: It is absent without notice.
   */
  readonly presence: 'reachable' | 'stopped' | 'left' | 'missing';
  /** The time since this admin received the member's last signed announcement of its state. */
  readonly silentForMs: number;
}

export interface MembersView<Member> {
  readonly members: readonly Member[];
  /** Whether this host's own link is down, in which case no timeout runs. */
  readonly isOffline: boolean;
}

export interface ExpiryDecision<Member> {
  readonly expired: Member[];
  /** The hosts that have used half of their timeout, and must be asked whether they are alive. */
  readonly suspected: Member[];
  /** The hosts that are kept, but are absent without notice and have had time to connect. */
  readonly missing: Member[];
}

interface AbsenceTimer {
  /** The time from which the member's timeout runs. */
  countFromMs: number;
  readonly firstSeenMs: number;
  hasConnected: boolean;
}

export class ExpiryTracker {
  /** The timers by key ID. BOUNDED by the number of members in the last view. */
  #timers = new Map<string, AbsenceTimer>();
  #lastViewMs = Number.POSITIVE_INFINITY;
  /** The end of the last suspension, after which routes remain although their sessions are dead. */
  #resumedAtMs = Number.NEGATIVE_INFINITY;

  handleView<Member extends ObservedMember>(
    { members, isOffline }: MembersView<Member>,
    nowMs: number,
  ): ExpiryDecision<Member> {
    const wasSuspended = this.#timers.size > 0 && nowMs - this.#lastViewMs > MAX_VIEW_GAP_MS;
    const known = wasSuspended ? null : this.#timers;
    if (wasSuspended) this.#resumedAtMs = nowMs;
    this.#lastViewMs = nowMs;
    this.#timers = new Map();
    const decision: ExpiryDecision<Member> = { expired: [], suspected: [], missing: [] };
    for (const member of members) {
      const { keyId, presence, removeAfterMs, silentForMs } = member;
      const timer = known?.get(keyId) ?? {
        countFromMs: nowMs,
        firstSeenMs: nowMs,
        hasConnected: false,
      };
      this.#timers.set(keyId, timer);
      if (presence === 'reachable' || isOffline) timer.countFromMs = nowMs;
      if (presence === 'reachable') timer.hasConnected = true;
      const absentMs = Math.min(nowMs - timer.countFromMs, silentForMs);
      const graceFromMs = timer.hasConnected ? this.#resumedAtMs : timer.firstSeenMs;
      const isDue = nowMs >= graceFromMs + CONNECT_GRACE_MS;
      if (presence === 'left' || (isDue && absentMs >= removeAfterMs)) {
        decision.expired.push(member);
        continue;
      }
      if (absentMs >= removeAfterMs / 2) decision.suspected.push(member);
      if (isDue && presence === 'missing') decision.missing.push(member);
    }
    return decision;
  }
}
