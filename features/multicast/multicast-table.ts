/**
 * Tracks which hosts need which multicast groups. It combines the listeners on the local bridge
 * with the records that other hosts publish. The caller supplies messages and time.
 *
 *   workloads ── IGMP, MLD ──> local listeners ── groups ──> per-host groups <──> record store
 *       <─────── queries ──────────┘                               │
 *   data plane <─────── groups needed by other hosts ──────────────┘
 */

import type { Mac } from '../../lib/core/mac.ts';
import {
  formatMulticastGroup,
  type MulticastGroup,
  type MulticastMembershipQuery,
  type MulticastSnoopingEvent,
  multicastGroupToMac,
} from '../../lib/core/multicast-group.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import {
  GroupSubscriptionTable,
  type GroupSubscriptionTableDeps,
  type MulticastSubscription,
} from './group-subscriptions.ts';
import {
  LocalMulticastListenerTable,
  MULTICAST_FLOOD_REASONS,
  type MulticastFloodReason,
} from './local-listeners.ts';

/**
 * How long to collect subscription changes before announcing them to other hosts. An application
 * often joins several groups at once, and the delay combines those changes into one update.
 */
const COLLECT_MS = 10;
/**
 * Rate limit for announcing this host's multicast subscriptions to other hosts: a burst of 20
 * updates, then one per second.
 */
const PUBLISH_LIMIT = { capacity: 20, refillMs: 1_000 };
/**
 * How long this host receives all multicast groups after exceeding PUBLISH_LIMIT. Subscribing to
 * all groups ensures that no traffic is lost while individual joins cannot be announced.
 */
const BACKOFF_MS = 60_000;

export interface MulticastStatus {
  /** The groups that have listeners, sorted by address. */
  readonly groups: readonly MulticastGroupStatus[];
  /** The hosts that receive every group, each with a user-facing reason. */
  readonly hostsReceivingAllGroups: readonly { readonly host: PeerName; readonly reason: string }[];
}

interface MulticastGroupStatus {
  /** IP address of the group. */
  readonly group: string;
  readonly listeners: readonly {
    readonly host: PeerName;
    /** MAC addresses of the listening workloads. This is empty for remote hosts. */
    readonly workloads: readonly Mac[];
  }[];
}

export interface MulticastTableDeps extends GroupSubscriptionTableDeps {
  /** Returns all hosts in the topology, including this host. */
  readonly hosts: () => Iterable<PeerName>;
  /** Is called synchronously. */
  readonly dataPlane: {
    sendMulticastQuery(question: MulticastMembershipQuery): void;
    /** If `macs` is null, the host receives all groups. */
    setGroups(host: PeerName, macs: readonly Mac[] | null): void;
    /** Sets whether IGMP and MLD reports from other hosts are delivered to local workloads. */
    setReportDelivery(isWanted: boolean): void;
  };
}

export class MulticastTable {
  readonly #localPeer: PeerName;
  readonly #deps: MulticastTableDeps;
  readonly #localListeners: LocalMulticastListenerTable;
  readonly #subscriptions: GroupSubscriptionTable;
  /** The reason given to `setReceiveAllGroups`. */
  #requestedFloodReason: MulticastFloodReason | null = null;
  readonly #publishLimit: TokenBucket;
  #backoffUntilMs = Number.NEGATIVE_INFINITY;
  /**
   * The time at which to check whether the published subscriptions need updating, or null if no
   * check is scheduled.
   */
  #publishAtMs: number | null = null;
  /**
   * Whether IGMP and MLD reports from other hosts are delivered to local workloads. The initial
   * value matches the data plane's default.
   */
  #deliversReports = true;

  constructor(localPeer: PeerName, deps: MulticastTableDeps, nowMs: number) {
    this.#localPeer = localPeer;
    this.#deps = deps;
    this.#localListeners = new LocalMulticastListenerTable(nowMs);
    this.#publishLimit = new TokenBucket(PUBLISH_LIMIT, nowMs);
    this.#subscriptions = new GroupSubscriptionTable(deps, (host, needs) => {
      const macs =
        needs === null || typeof needs === 'string' ? null : [...needs].map(multicastGroupToMac);
      deps.dataPlane.setGroups(host, macs);
    });
  }

  /** Handles an IGMP or MLD event from the local bridge. */
  handleMessage(message: MulticastSnoopingEvent, nowMs: number): void {
    this.#localListeners.handleMessage(message, nowMs);
    this.#handleLocalListenersChanged(nowMs);
  }

  /**
   * Stops using the subscriptions of hosts that have left or restarted. Call this whenever the set
   * of peers changes.
   */
  handlePeersChanged(): void {
    this.#subscriptions.handlePeersChanged();
  }

  /**
   * Requests that this host receive every multicast group, or withdraws the request if `reason` is
   * null.
   */
  setReceiveAllGroups(reason: MulticastFloodReason | null, nowMs: number): void {
    this.#requestedFloodReason = reason;
    this.#schedulePublish(nowMs);
  }

  handleTimeout(nowMs: number): void {
    if (this.#localListeners.nextTimeoutMs() <= nowMs) {
      this.#localListeners.handleTimeout(nowMs);
      this.#handleLocalListenersChanged(nowMs);
      // A timeout starts no burst of changes, so an idle router need not wake up again to collect.
      this.#publishAtMs = nowMs;
    }
    if (this.#publishAtMs !== null && this.#publishAtMs <= nowMs) this.#publish(nowMs);
  }

  nextTimeoutMs(): number {
    return Math.min(this.#localListeners.nextTimeoutMs(), this.#publishAtMs ?? Infinity);
  }

  status(): MulticastStatus {
    const groups = new Map<MulticastGroup, { host: PeerName; workloads: readonly Mac[] }[]>();
    const hostsReceivingAllGroups: { host: PeerName; reason: string }[] = [];
    for (const host of this.#deps.hosts()) {
      const isLocal = host === this.#localPeer;
      const published = this.#subscriptions.subscriptionOf(host);
      // While its updates are rate-limited, this host subscribes to more than it needs.
      const needs = isLocal && typeof published !== 'string' ? this.#localSubscription : published;
      if (needs === null) hostsReceivingAllGroups.push({ host, reason: NO_RECORD_REASON });
      else if (typeof needs === 'string')
        hostsReceivingAllGroups.push({ host, reason: MULTICAST_FLOOD_REASONS[needs] });
      const listed = isLocal
        ? this.#localListeners.groups
        : typeof needs === 'string'
          ? []
          : (needs ?? []);
      for (const group of listed) {
        const listeners = groups.getOrInsert(group, []);
        listeners.push({ host, workloads: isLocal ? this.#localListeners.listenersOf(group) : [] });
      }
    }
    const sorted = [...groups].sort(([a], [b]) => a.length - b.length || (a < b ? -1 : 1));
    return {
      groups: sorted.map(([group, listeners]) => ({
        group: formatMulticastGroup(group),
        listeners,
      })),
      hostsReceivingAllGroups,
    };
  }

  get #localSubscription(): MulticastSubscription {
    const reason = this.#requestedFloodReason ?? this.#localListeners.incompleteReason;
    return reason ?? new Set(this.#localListeners.groups);
  }

  #schedulePublish(nowMs: number): void {
    this.#publishAtMs = Math.min(this.#publishAtMs ?? Number.POSITIVE_INFINITY, nowMs + COLLECT_MS);
  }

  /**
   * Sends any pending IGMP and MLD queries, and schedules an update of the published subscriptions.
   * Called whenever local group membership may have changed.
   */
  #handleLocalListenersChanged(nowMs: number): void {
    this.#schedulePublish(nowMs);
    let question = this.#localListeners.pollQuery();
    for (; question !== null; question = this.#localListeners.pollQuery()) {
      this.#deps.dataPlane.sendMulticastQuery(question);
    }
    const isWanted = this.#localListeners.hasRouter;
    if (isWanted === this.#deliversReports) return;
    this.#deliversReports = isWanted;
    this.#deps.dataPlane.setReportDelivery(isWanted);
  }

  #publish(nowMs: number): void {
    this.#publishAtMs = null;
    // A host that has published nothing receives all groups, like a host that is starting.
    const published = this.#subscriptions.subscriptionOf(this.#localPeer) ?? 'starting';
    let needs = this.#localSubscription;
    if (nowMs < this.#backoffUntilMs) {
      this.#publishAtMs = this.#backoffUntilMs;
      return;
    }
    if (isSameSubscription(published, needs)) return;
    if (!this.#publishLimit.tryTake(nowMs)) {
      if (covers(published, needs)) {
        this.#publishAtMs = this.#publishLimit.nextTokenMs(nowMs);
        return;
      }
      needs = 'change-rate';
      this.#backoffUntilMs = nowMs + BACKOFF_MS;
      this.#publishAtMs = this.#backoffUntilMs;
    }
    this.#subscriptions.publish(this.#localPeer, needs);
  }
}

const NO_RECORD_REASON = 'the host has just started or is running Weave Net 2';

const isSameSubscription = (a: MulticastSubscription, b: MulticastSubscription): boolean =>
  typeof a === 'string' ? a === b : covers(a, b) && covers(b, a);

/** Returns true if the published groups include every group in `needs`. */
function covers(published: MulticastSubscription, needs: MulticastSubscription): boolean {
  if (typeof published === 'string') return true;
  return typeof needs !== 'string' && needs.isSubsetOf(published);
}
