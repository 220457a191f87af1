/**
 * Which hosts need which multicast groups: the listeners on this host's bridge, what this host
 * tells the others, and what they tell. The owner passes on messages, time and gossip, and carries
 * out the actions.
 *
 *   workloads ── IGMP, MLD ──> local-listeners.ts ── their groups ──> host-needs.ts <──> book
 *       <────── questions ──────────┘                                     │
 *   data plane <─────── what other hosts need ────────────────────────────┘
 */
import { earliest, type Timeout } from '../core/clock.js';
import type { Mac } from '../core/mac.js';
import {
  formatGroup,
  type Group,
  type GroupMessage,
  type GroupQuestion,
  groupMac,
} from '../core/multicast-group.js';
import type { PeerName } from '../core/peer-name.js';
import { TokenBucket } from '../core/rate-limit.js';
import { HostNeeds, type HostNeedsDeps, type Needs } from './host-needs.js';
import { LocalListeners } from './local-listeners.js';

/** A program that starts joins several groups: they are told together. */
const COLLECT_MS = 10;
/** Pages written: so many at once, then one a second. */
const TELL_STOCK = { capacity: 20, refillMs: 1_000 };
/** A host that needs more says that it wants everything, for so long. */
const REST_MS = 60_000;

export type MulticastAction =
  | { readonly type: 'ask'; readonly question: GroupQuestion }
  /** Addresses of the groups that another host needs; null: everything. */
  | { readonly type: 'needs'; readonly host: PeerName; readonly macs: readonly Mac[] | null }
  /** Whether a workload here wants to hear the reports of all others. */
  | { readonly type: 'hear-reports'; readonly isWanted: boolean };

export interface MulticastStatus {
  /** Sorted by address. */
  readonly groups: readonly GroupStatus[];
  /** Hosts that get every group, and why, as the end of a sentence. */
  readonly everything: readonly { readonly host: PeerName; readonly reason: string }[];
}

export interface GroupStatus {
  /** IP address. */
  readonly group: string;
  readonly listeners: readonly {
    readonly host: PeerName;
    /** Only of this host. */
    readonly workloads: readonly Mac[];
  }[];
}

export interface MulticastTableDeps extends HostNeedsDeps {
  /** All in the topology, this host included. */
  readonly hosts: () => Iterable<PeerName>;
}

export class MulticastTable {
  /** Set by the owner before the first call. Actions come while a call is being processed. */
  onAction: (action: MulticastAction) => void = () => {};
  readonly #localPeer: PeerName;
  readonly #deps: MulticastTableDeps;
  readonly #local: LocalListeners;
  readonly #needs: HostNeeds;
  /** Why this host needs everything. BOUNDED by the parts of the router that know reasons. */
  readonly #reasons = new Map<string, string>();
  readonly #budget: TokenBucket;
  #restUntilMs = Number.NEGATIVE_INFINITY;
  /** When to see whether this host needs something else than it has told. */
  #tellAtMs: number | null = null;
  /** As the data plane begins. */
  #hearsReports = true;

  constructor(localPeer: PeerName, deps: MulticastTableDeps, nowMs: number) {
    this.#localPeer = localPeer;
    this.#deps = deps;
    this.#local = new LocalListeners(nowMs);
    this.#budget = new TokenBucket(TELL_STOCK, nowMs);
    this.#needs = new HostNeeds(deps);
    this.#needs.onNeeds = (host, needs) => {
      const macs = needs === null || typeof needs === 'string' ? null : [...needs].map(groupMac);
      this.onAction({ type: 'needs', host, macs });
    };
  }

  /** From a workload on this host's bridge. */
  handleMessage(message: GroupMessage, nowMs: number): void {
    this.#local.handle(message, nowMs);
    this.#handleLocal(nowMs);
  }

  /** Hosts have come or left, or begun another run. */
  handlePeersChanged(): void {
    this.#needs.handlePeersChanged();
  }

  /** @param reason why this host needs every group; null: `part` knows of none any more */
  needEverything(part: string, reason: string | null, nowMs: number): void {
    if (reason === null) this.#reasons.delete(part);
    else this.#reasons.set(part, reason);
    this.#tellSoon(nowMs);
  }

  handleTimeout(nowMs: number): void {
    if (this.#local.nextTimeout().atMs <= nowMs) {
      this.#local.handleTimeout(nowMs);
      this.#handleLocal(nowMs);
    }
    if (this.#tellAtMs !== null && this.#tellAtMs <= nowMs) this.#tell(nowMs);
  }

  nextTimeout(): Timeout {
    const tell = this.#tellAtMs === null ? null : { atMs: this.#tellAtMs, reason: 'own groups' };
    return earliest(this.#local.nextTimeout(), tell) as Timeout;
  }

  status(): MulticastStatus {
    const groups = new Map<Group, { host: PeerName; workloads: readonly Mac[] }[]>();
    const everything: { host: PeerName; reason: string }[] = [];
    for (const host of this.#deps.hosts()) {
      const isHere = host === this.#localPeer;
      const needs = isHere ? this.#ownNeeds : this.#needs.of(host);
      if (needs === null) everything.push({ host, reason: SILENT });
      else if (typeof needs === 'string') everything.push({ host, reason: needs });
      const listed = isHere ? this.#local.groups : typeof needs === 'string' ? [] : (needs ?? []);
      for (const group of listed) {
        const listeners = groups.get(group) ?? [];
        listeners.push({ host, workloads: isHere ? this.#local.listenersOf(group) : [] });
        groups.set(group, listeners);
      }
    }
    const sorted = [...groups].sort(([a], [b]) => a.length - b.length || (a < b ? -1 : 1));
    return {
      groups: sorted.map(([group, listeners]) => ({ group: formatGroup(group), listeners })),
      everything,
    };
  }

  get #ownNeeds(): Needs {
    const [reason = this.#local.gap] = this.#reasons.values();
    return reason ?? new Set(this.#local.groups);
  }

  #tellSoon(nowMs: number): void {
    this.#tellAtMs = Math.min(this.#tellAtMs ?? Number.POSITIVE_INFINITY, nowMs + COLLECT_MS);
  }

  /** Something may have changed among the listeners here. */
  #handleLocal(nowMs: number): void {
    this.#tellSoon(nowMs);
    let question = this.#local.pollQuestion();
    for (; question !== null; question = this.#local.pollQuestion()) {
      this.onAction({ type: 'ask', question });
    }
    const isWanted = this.#local.hasRouter;
    if (isWanted === this.#hearsReports) return;
    this.#hearsReports = isWanted;
    this.onAction({ type: 'hear-reports', isWanted });
  }

  #tell(nowMs: number): void {
    this.#tellAtMs = null;
    const told = this.#needs.of(this.#localPeer);
    let needs = this.#ownNeeds;
    if (nowMs < this.#restUntilMs) {
      this.#tellAtMs = this.#restUntilMs;
      return;
    }
    // Without a page of ours, others send everything anyway.
    if (covers(told ?? '', needs) && covers(needs, told ?? '')) return;
    if (!this.#budget.tryTake(nowMs)) {
      if (covers(told ?? '', needs)) {
        this.#tellAtMs = this.#budget.nextTokenMs(nowMs);
        return;
      }
      needs = 'its groups change too often';
      this.#restUntilMs = nowMs + REST_MS;
      this.#tellAtMs = this.#restUntilMs;
    }
    this.#needs.write(this.#localPeer, needs);
  }
}

const SILENT = 'it has just started, or runs Weave Net 2';

/** Whether a host that gets what `told` says gets all that it needs. */
function covers(told: Needs, needs: Needs): boolean {
  if (typeof told === 'string') return true;
  return typeof needs !== 'string' && [...needs].every((group) => told.has(group));
}
