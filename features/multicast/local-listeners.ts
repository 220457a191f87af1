/**
 * Tracks multicast group membership on the local bridge, based on IGMP and MLD reports.
 *
 * A report adds a group. When the group's last listener leaves or is silent for LIFETIME_MS, two
 * group-specific queries are sent. The group is removed unless a report arrives within two seconds.
 *
 * A general query is sent once a minute, and a workload is queried immediately when its MAC address
 * first appears on the bridge. This host must receive all multicast traffic whenever the table may
 * be incomplete. That is the case after startup, after a limit has been exceeded, and while a local
 * workload acts as a multicast router.
 */

import { FAMILIES } from '../../lib/core/ip.ts';
import type { Mac } from '../../lib/core/mac.ts';
import {
  getMulticastGroupFamily,
  type MulticastGroup,
  type MulticastMembershipQuery,
  type MulticastMembershipReport,
  type MulticastSnoopingEvent,
} from '../../lib/core/multicast-group.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';

/** The reasons why a host receives every multicast group. Hosts publish the code, not the text. */
export const MULTICAST_FLOOD_REASONS = {
  starting: 'it has just started',
  stalled: 'the router process on the host was stalled',
  router: 'the host has a multicast router',
  'legacy-containers': 'the host has containers that were attached by Weave Net 2',
  'report-rate': 'workloads on the host join and leave multicast groups too often',
  'change-rate': 'multicast group membership on the host changes too often',
  'host-limit': 'workloads on the host have joined too many multicast groups',
  'network-limit': 'the network has too many multicast groups',
  unknown: 'the host has asked for every group',
} as const;

export type MulticastFloodReason = keyof typeof MULTICAST_FLOOD_REASONS;

export const MAX_MULTICAST_GROUPS = 1_024;
/** Maximum number of (group, listener) pairs. */
const MAX_LISTENERS = 16_384;
const MAX_ROUTERS = 64;

/** Interval between general queries. */
const QUERY_INTERVAL_MS = 60_000;
/** Maximum response time advertised in general queries. */
const MAX_RESPONSE_MS = 10_000;
/**
 * A workload stops counting as a member of a group if it sends no IGMP or MLD report for this long.
 * The timeout allows for two lost reports.
 */
const LIFETIME_MS = 200_000;
/** How long a multicast router is remembered after its last message. Source: RFC 3376 8.5. */
const ROUTER_LIFETIME_MS = 255_000;
/**
 * Number of general IGMP and MLD queries sent at startup. After these queries, all local listeners
 * are assumed to be known.
 */
const STARTUP_QUERIES = 3;
const STARTUP_INTERVAL_MS = 5_000;
const STARTUP_RESPONSE_MS = 4_000;
/**
 * Maximum response time advertised in IGMP and MLD last member queries. The same time is used for
 * the query that is sent to a newly attached workload.
 */
const LAST_MEMBER_RESPONSE_MS = 800;
const LAST_MEMBER_INTERVAL_MS = 1_000;
const LAST_MEMBER_QUERIES = 2;
/**
 * Tolerance for the timer that removes a multicast group after its last member query. If the timer
 * fires later than this, the process was probably stalled and membership reports may be waiting to
 * be read. The removal is then postponed by this long.
 */
const LATE_MS = 200;
/** Rate limit for queries to a single group or workload: a burst of 64, then one every 5 ms. */
const QUERY_LIMIT = { capacity: 64, refillMs: 5 };
/** Interval between scans for expired listeners. */
const SWEEP_MS = 5_000;
/**
 * If the process stalls for longer than this, reports may have been lost, so the membership table
 * is rebuilt.
 */
const STALL_MS = 10_000;
/**
 * How long to wait before rebuilding the membership table after the message rate limit or the group
 * limit is exceeded.
 */
const OVERFLOW_MS = 60_000;

interface GroupListeners {
  /** Time of the last report from each listener. */
  readonly lastReportMsByMac: Map<Mac, number>;
  /**
   * The state of the last member queries, which are sent after the group's last listener leaves.
   * `nextMs` is the time of the next query or timeout.
   * The field is null while the group has listeners.
   */
  lastMemberQuery: { queriesSent: number; nextMs: number } | null;
}

export class LocalMulticastListenerTable {
  /**
   * The local listeners of each multicast group. Holds at most MAX_MULTICAST_GROUPS groups and
   * MAX_LISTENERS listeners.
   */
  readonly #groups = new Map<MulticastGroup, GroupListeners>();
  #listenerCount = 0;
  /**
   * The time at which each local multicast router or querier was last seen. Holds at most
   * MAX_ROUTERS entries.
   */
  readonly #lastSeenMsByRouter = new Map<Mac, number>();
  /**
   * IGMP and MLD queries waiting to be returned by `pollQuery`. The caller empties the queue after
   * every event.
   */
  readonly #queries: MulticastMembershipQuery[] = [];
  readonly #queryRateLimiter: TokenBucket;
  #incompleteReason: MulticastFloodReason | null = null;
  /** Number of startup queries sent since the table was reset. */
  #startupQueriesSent = 0;
  #queryAtMs = 0;
  #sweepAtMs = 0;

  constructor(nowMs: number) {
    this.#queryRateLimiter = new TokenBucket(QUERY_LIMIT, nowMs);
    this.#reset('starting', nowMs, nowMs);
  }

  /**
   * Explains why the list of local groups may be incomplete, as a code such as `starting`.
   * While there is such a reason, this host must receive every multicast group. The value is null
   * if the list is complete.
   */
  get incompleteReason(): MulticastFloodReason | null {
    return this.hasRouter ? 'router' : this.#incompleteReason;
  }

  get groups(): Iterable<MulticastGroup> {
    return this.#groups.keys();
  }

  listenersOf(group: MulticastGroup): readonly Mac[] {
    return [...(this.#groups.get(group)?.lastReportMsByMac.keys() ?? [])];
  }

  /**
   * Whether a local workload is a multicast router. Such a router needs the IGMP and MLD reports
   * from other hosts.
   */
  get hasRouter(): boolean {
    return this.#lastSeenMsByRouter.size > 0;
  }

  handleMessage(message: MulticastSnoopingEvent, nowMs: number): void {
    switch (message.type) {
      case 'report':
        for (const report of message.reports) this.#handleReport(report, message.mac, nowMs);
        return;
      case 'router':
        if (
          this.#lastSeenMsByRouter.size < MAX_ROUTERS ||
          this.#lastSeenMsByRouter.has(message.mac)
        ) {
          this.#lastSeenMsByRouter.set(message.mac, nowMs);
        }
        return;
      case 'arrived':
        for (const family of FAMILIES) {
          const query = {
            family,
            group: null,
            destinationMac: message.mac,
            maxResponseMs: LAST_MEMBER_RESPONSE_MS,
          };
          if (!this.#queueQuery(query, nowMs)) this.scheduleGeneralQuery(nowMs);
        }
        return;
      case 'missed':
        this.#reset('report-rate', nowMs, nowMs + OVERFLOW_MS);
    }
  }

  /** Schedules a general query within one second, instead of at the next regular interval. */
  scheduleGeneralQuery(nowMs: number): void {
    if (this.#incompleteReason === null)
      this.#queryAtMs = Math.min(this.#queryAtMs, nowMs + LAST_MEMBER_INTERVAL_MS);
  }

  pollQuery(): MulticastMembershipQuery | null {
    return this.#queries.shift() ?? null;
  }

  handleTimeout(nowMs: number): void {
    if (nowMs - this.#sweepAtMs > STALL_MS) this.#reset('stalled', nowMs, nowMs);
    if (nowMs >= this.#sweepAtMs) this.#expireListeners(nowMs);
    if (nowMs >= this.#queryAtMs) this.#sendGeneralQuery(nowMs);
    for (const [group, { lastMemberQuery }] of this.#groups) {
      if (lastMemberQuery !== null && nowMs >= lastMemberQuery.nextMs)
        this.#queryLastMember(group, lastMemberQuery, nowMs);
    }
  }

  nextTimeoutMs(): number {
    let next = Math.min(this.#queryAtMs, this.#sweepAtMs);
    for (const { lastMemberQuery } of this.#groups.values()) {
      if (lastMemberQuery !== null) next = Math.min(next, lastMemberQuery.nextMs);
    }
    return next;
  }

  /** Clears the table and marks it as incomplete until the startup queries have finished. */
  #reset(incompleteReason: MulticastFloodReason, nowMs: number, queryAtMs: number): void {
    this.#incompleteReason = incompleteReason;
    this.#groups.clear();
    this.#listenerCount = 0;
    this.#startupQueriesSent = 0;
    this.#queryAtMs = queryAtMs;
    this.#sweepAtMs = nowMs;
  }

  #handleReport({ group, isLeaving }: MulticastMembershipReport, mac: Mac, nowMs: number): void {
    const known = this.#groups.get(group);
    const hasListened = known?.lastReportMsByMac.has(mac) === true;
    if (isLeaving) {
      if (hasListened) this.#remove(known, mac, nowMs);
      return;
    }
    const isFull = known === undefined && this.#groups.size >= MAX_MULTICAST_GROUPS;
    if (isFull || (!hasListened && this.#listenerCount >= MAX_LISTENERS)) {
      this.#reset('host-limit', nowMs, nowMs + OVERFLOW_MS);
      return;
    }
    const membership = known ?? { lastReportMsByMac: new Map(), lastMemberQuery: null };
    if (!hasListened) this.#listenerCount++;
    membership.lastReportMsByMac.set(mac, nowMs);
    membership.lastMemberQuery = null;
    this.#groups.set(group, membership);
  }

  #remove(membership: GroupListeners, mac: Mac, nowMs: number): void {
    membership.lastReportMsByMac.delete(mac);
    this.#listenerCount--;
    if (membership.lastReportMsByMac.size === 0)
      membership.lastMemberQuery = { queriesSent: 0, nextMs: nowMs };
  }

  #queryLastMember(
    group: MulticastGroup,
    search: { queriesSent: number; nextMs: number },
    nowMs: number,
  ): void {
    if (search.queriesSent < LAST_MEMBER_QUERIES) {
      const query = { group, destinationMac: null, maxResponseMs: LAST_MEMBER_RESPONSE_MS };
      const wasQueued = this.#queueQuery(
        { ...query, family: getMulticastGroupFamily(group) },
        nowMs,
      );
      if (wasQueued) search.queriesSent++;
      search.nextMs = wasQueued
        ? nowMs + LAST_MEMBER_INTERVAL_MS
        : this.#queryRateLimiter.nextTokenMs(nowMs);
    } else if (nowMs > search.nextMs + LATE_MS) search.nextMs = nowMs + LATE_MS;
    else this.#groups.delete(group);
  }

  /** Queues a query. Returns false if the rate limit is exceeded. */
  #queueQuery(query: MulticastMembershipQuery, nowMs: number): boolean {
    const isAllowed = this.#queryRateLimiter.tryTake(nowMs);
    if (isAllowed) this.#queries.push(query);
    return isAllowed;
  }

  #sendGeneralQuery(nowMs: number): void {
    if (this.#incompleteReason !== null && this.#startupQueriesSent === STARTUP_QUERIES) {
      this.#incompleteReason = null;
      this.#queryAtMs = nowMs + QUERY_INTERVAL_MS;
      return;
    }
    const isFirst = this.#incompleteReason !== null;
    const maxResponseMs = isFirst ? STARTUP_RESPONSE_MS : MAX_RESPONSE_MS;
    for (const family of FAMILIES) {
      this.#queries.push({ family, group: null, destinationMac: null, maxResponseMs });
    }
    if (isFirst) this.#startupQueriesSent++;
    this.#queryAtMs = nowMs + (isFirst ? STARTUP_INTERVAL_MS : QUERY_INTERVAL_MS);
  }

  #expireListeners(nowMs: number): void {
    this.#sweepAtMs = nowMs + SWEEP_MS;
    for (const [mac, heardMs] of this.#lastSeenMsByRouter) {
      if (nowMs - heardMs > ROUTER_LIFETIME_MS) this.#lastSeenMsByRouter.delete(mac);
    }
    for (const membership of this.#groups.values()) {
      for (const [mac, heardMs] of membership.lastReportMsByMac) {
        if (nowMs - heardMs > LIFETIME_MS) this.#remove(membership, mac, nowMs);
      }
    }
  }
}
