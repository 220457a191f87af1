/**
 * Decides when an admin removes an ephemeral host. This is a sans-IO state machine, which gets a
 * view of the members about once a second. It uses only monotonic time and stores nothing on disk,
 * so a restart or a jump of the clock can delay an expiry, but cannot bring it forward.
 *
 * A host that is absent may be dead, or this admin may be cut off from it. The timeout therefore
 * runs only while there is evidence against the latter. See `#findHoldReason`.
 */

/**
 * Hosts that vanish within this time of each other may have been lost to one cause. A session times
 * out after 60 s, and the news then has to spread.
 */
export const LOSS_WINDOW_MS = 90_000;
/** The least time that a host gets to connect after it has joined, or after a gap in the views. */
export const CONNECT_GRACE_MS = 60_000;
/** A longer gap between two views means that this process was suspended. */
const MAX_VIEW_GAP_MS = 10_000;
/** How long an admin that reaches only a minority waits before it takes the others to be dead. */
export const MINORITY_WAIT_MS = 24 * 3_600_000;

/** Another member, as this admin sees it now. */
export interface ObservedMember {
  readonly keyId: string;
  readonly isAdmin: boolean;
  /** How long the member may be absent, or null if it is permanent. */
  readonly removeAfterMs: number | null;
  /** Whether this admin issued the member's certificate. */
  readonly isAdmittedHere: boolean;
  /**
   * - `reachable`: There is a route to the member.
   * - `silent`: There is still a route, but its first hop has not confirmed this admin's last
   *   record, or has just lost its session.
   * - `stopped`, `left`: It announced that its router stops, or that it is leaving permanently.
   * - `missing`: It is absent without notice.
   */
  readonly presence: 'reachable' | 'silent' | 'stopped' | 'left' | 'missing';
}

export interface MembersView<Member> {
  readonly members: readonly Member[];
  /** Whether this host's own underlay link is up. */
  readonly isLinkUp: boolean;
  /** The start of the last liveness check that every host with a route has answered. */
  readonly allRepliedAtMs: number;
}

/**
 * Why absent hosts are not removed:
 * - `link-down`: This host's link is down.
 * - `admin-missing`: They vanished together with another admin, which may still reach them.
 * - `minority`: They vanished together, and this host reaches too few of the others.
 * - `isolated`: They vanished together, and this host reaches none of the others.
 */
export type HoldReason = 'link-down' | 'admin-missing' | 'minority' | 'isolated';

export interface ExpiryDecision<Member> {
  readonly expired: readonly Member[];
  /**
   * The hosts that have been absent for longer than their timeout, but are kept. Isolation may be
   * an outage of this admin, so it is listed without waiting for the timeout.
   */
  readonly held: readonly { readonly member: Member; readonly reason: HoldReason }[];
  /** Whether an expiry waits until the hosts that seem reachable have shown that they are. */
  readonly needsLivenessCheck: boolean;
}

interface MemberHistory {
  /** The time at which the member was first seen to be absent, or null while it has a route. */
  lostAtMs: number | null;
  /** The time from which its timeout runs. */
  countFromMs: number;
  hasConnected: boolean;
  /** Whether the absence says nothing about this admin: the host stopped, or has just joined. */
  isExplained: boolean;
  /** Whether a new host has reached this admin since the member last answered. */
  hasMissedJoin: boolean;
}

/** What a view says about this admin's own connectivity. */
interface Connectivity {
  readonly isLinkUp: boolean;
  readonly reachesAnyHost: boolean;
  readonly reachesMajority: boolean;
  /** The members that vanished without explanation at about the same time as another one. */
  readonly lostTogether: ReadonlySet<MemberHistory>;
  readonly adminLossTimesMs: readonly number[];
}

type Tracked<Member> = readonly [member: Member, history: MemberHistory];

export class ExpiryTracker {
  /** The histories by key ID. BOUNDED by the number of members in the last view. */
  #histories = new Map<string, MemberHistory>();
  #lastViewMs = Number.NEGATIVE_INFINITY;
  #graceUntilMs = 0;

  handleView<Member extends ObservedMember>(
    view: MembersView<Member>,
    nowMs: number,
  ): ExpiryDecision<Member> {
    const tracked = this.#updateHistories(view.members, nowMs);
    const connectivity = assessConnectivity(tracked, view.isLinkUp);
    const expired: Member[] = [];
    const held: { member: Member; reason: HoldReason }[] = [];
    let needsLivenessCheck = false;
    for (const [member, history] of tracked) {
      const { removeAfterMs, presence } = member;
      const { lostAtMs, hasConnected, isExplained } = history;
      if (removeAfterMs === null || lostAtMs === null) continue;
      if (presence === 'left') {
        expired.push(member);
        continue;
      }
      const reason = this.#findHoldReason(history, lostAtMs, connectivity, nowMs);
      if (reason !== null) {
        // Once the hold ends, the host gets its whole timeout to reconnect.
        history.countFromMs = nowMs;
        const isUrgent =
          reason === 'isolated' && (hasConnected || nowMs >= lostAtMs + CONNECT_GRACE_MS);
        if (isUrgent || nowMs - lostAtMs >= removeAfterMs) held.push({ member, reason });
        continue;
      }
      const isOverdue =
        nowMs >= history.countFromMs + removeAfterMs &&
        (hasConnected ? nowMs >= this.#graceUntilMs : nowMs >= lostAtMs + CONNECT_GRACE_MS);
      if (!isOverdue) continue;
      // The first host of a partition looks lost alone until the other sessions have timed out.
      const isSettled = view.allRepliedAtMs >= lostAtMs || nowMs >= lostAtMs + LOSS_WINDOW_MS;
      if (isExplained || isSettled) expired.push(member);
      else needsLivenessCheck = true;
    }
    return { expired, held, needsLivenessCheck };
  }

  /** Returns why this admin cannot rule out that it is cut off from an absent host, or null. */
  #findHoldReason(
    history: MemberHistory,
    lostAtMs: number,
    connectivity: Connectivity,
    nowMs: number,
  ): HoldReason | null {
    const { isLinkUp, reachesAnyHost, reachesMajority, lostTogether } = connectivity;
    if (!isLinkUp && !reachesAnyHost) return 'link-down';
    if (history.isExplained) return null;
    if (connectivity.adminLossTimesMs.some((atMs) => Math.abs(atMs - lostAtMs) <= LOSS_WINDOW_MS)) {
      return 'admin-missing';
    }
    if (history.hasMissedJoin || reachesMajority || !lostTogether.has(history)) return null;
    if (!reachesAnyHost) return 'isolated';
    return nowMs - lostAtMs >= MINORITY_WAIT_MS ? null : 'minority';
  }

  #updateHistories<Member extends ObservedMember>(
    members: readonly Member[],
    nowMs: number,
  ): Tracked<Member>[] {
    const known = this.#histories;
    const isFirstView = this.#lastViewMs === Number.NEGATIVE_INFINITY;
    const isAfterGap = nowMs - this.#lastViewMs > MAX_VIEW_GAP_MS;
    this.#lastViewMs = nowMs;
    if (isAfterGap && !isFirstView) this.#graceUntilMs = nowMs + CONNECT_GRACE_MS;
    const hasJustJoined = ({ keyId, isAdmittedHere }: Member): boolean =>
      !isFirstView && isAdmittedHere && !known.has(keyId);
    const hasJoin = members.some(hasJustJoined);
    const tracked = members.map((member): Tracked<Member> => {
      const { presence } = member;
      const history = known.get(member.keyId) ?? {
        lostAtMs: null,
        countFromMs: nowMs,
        hasConnected: false,
        isExplained: hasJustJoined(member),
        hasMissedJoin: false,
      };
      // A join makes this admin sign a record, which every live neighbour confirms immediately.
      history.hasMissedJoin = presence !== 'reachable' && (history.hasMissedJoin || hasJoin);
      if (presence === 'reachable' || presence === 'silent') {
        Object.assign(history, { lostAtMs: null, hasConnected: true, isExplained: false });
      } else {
        if (history.lostAtMs === null || isAfterGap) history.countFromMs = nowMs;
        history.lostAtMs ??= nowMs;
        history.isExplained ||= presence !== 'missing';
      }
      return [member, history];
    });
    this.#histories = new Map(tracked.map(([{ keyId }, history]) => [keyId, history]));
    return tracked;
  }
}

function assessConnectivity(
  tracked: readonly Tracked<ObservedMember>[],
  isLinkUp: boolean,
): Connectivity {
  const present = tracked.flatMap(([member, { lostAtMs }]) => (lostAtMs === null ? member : []));
  const missing = tracked
    .flatMap(([member, history]) =>
      history.lostAtMs === null || history.isExplained
        ? []
        : { member, history, atMs: history.lostAtMs },
    )
    .sort((a, b) => a.atMs - b.atMs);
  // A host that missed a join was absent while this admin was demonstrably online.
  const doubtful = missing.filter(({ history }) => !history.hasMissedJoin);
  const together = doubtful.filter(({ atMs }, index) =>
    [doubtful[index - 1], doubtful[index + 1]].some(
      (other) => other !== undefined && Math.abs(other.atMs - atMs) <= LOSS_WINDOW_MS,
    ),
  );
  const isPermanent = ({ removeAfterMs }: ObservedMember): boolean => removeAfterMs === null;
  // This admin counts towards both majorities, but is no evidence on its own.
  const isMajority = (reached: number, lost: number): boolean => reached > 0 && reached + 1 > lost;
  return {
    isLinkUp,
    reachesAnyHost: present.length > 0,
    reachesMajority:
      isMajority(present.length, doubtful.length) ||
      isMajority(
        present.filter(isPermanent).length,
        missing.filter(({ member }) => isPermanent(member)).length,
      ),
    lostTogether: new Set(together.map(({ history }) => history)),
    adminLossTimesMs: missing.flatMap(({ member, atMs }) => (member.isAdmin ? atMs : [])),
  };
}
