/**
 * Maintains the event log shown by `weave events` and the dashboard. It records when hosts join,
 * leave, fail, recover, restart or change their name or address, when workloads stop or fail, and
 * when this host has a problem. States come from the same code as in the dashboard, so the two
 * always agree. Changes of members, rules and routes come from the features that manage them (see
 * lib/api/event-queue.ts).
 *
 * The log is short and may be read days later, so a flapping host must not fill it. A state change
 * is logged only after two consecutive polls have seen it.
 */

import type { HostState, HostStatusSummary, NetworkEvent } from '../api/network-overview.ts';
import { parseIpOrNull } from '../core/ip.ts';
import { MAX_PEERS } from '../core/limits.ts';
import { parseTargetHost } from '../core/peer-target-address.ts';
import { areaOf } from '../core/problem.ts';
import type { HostRun, NetworkSnapshot } from './build-overview.ts';
import { ABSENT_STATES, levelOf } from './host-health.ts';
import { WorkloadEventTracker } from './workload-event-tracker.ts';

const MAX_EVENTS = 50;
/** The share of MAX_EVENTS that workloads may use, so that they cannot displace the rest. */
const MAX_WORKLOAD_EVENTS = 20;
/** If one poll finds the same change more often than this, it is logged as a single event. */
const MAX_SIMILAR_EVENTS = 5;
/**
 * How long a host must be absent before it is logged as having left. The delay is long enough to
 * cover a router restart.
 */
const GONE_AFTER_MS = 2 * 60_000;
/** Number of consecutive polls that must see a problem, because every start causes brief ones. */
const PROBLEM_POLLS = 4;
/** A problem that recurs in the same area within this time is not logged again. */
const PROBLEM_DEDUP_MS = 10 * 60_000;

type LoggedState = HostState | 'healthy';

/** The event for each state that a host can enter. The default is for a usable connection. */
const STATE_TEXTS: Partial<Record<LoggedState, string>> = {
  healthy: 'has recovered',
  relayed: 'is relayed through other hosts',
  slow: 'became slow',
  lossy: 'started losing packets',
  undelivered: 'stopped exchanging frames',
  stopped: 'was stopped',
  absent: 'is absent',
  unreachable: 'became unreachable',
};

/** The part of the event log that is persisted across restarts. */
export interface StoredEventLog {
  /** The events, newest first. */
  readonly events: readonly NetworkEvent[];
  /** The nicknames of the known hosts, by peer name. */
  readonly hostNicknames: Readonly<Record<string, string>>;
  /**
   * The software version that the router had when the log was saved, or empty on first start. It is
   * used to log upgrades.
   */
  readonly routerVersion: string;
  /** This host as it was at the last poll. It is used to log renames and reboots. */
  readonly localHost?: HostIdentity | undefined;
}

interface HostIdentity {
  readonly nickname: string;
  readonly bootId: string | null;
}

interface KnownHost extends HostIdentity {
  /** The router's last known UID, or null if it is unknown. */
  readonly uid: string | null;
  readonly lastSeenMs: number;
  /** The host's last known underlay `ip:port`. */
  readonly underlayAddress: string | null;
  /** The host's state at the last poll, or null if there has been none. */
  readonly state: LoggedState | null;
  /** The state that was last written to the event log for this host. */
  readonly loggedState: LoggedState;
  /** The host's router version, or null if it is unknown. */
  readonly version: string | null;
}

type Add = (
  level: NetworkEvent['level'],
  host: string,
  text: string,
  kind?: NetworkEvent['kind'],
) => void;

export class NetworkEventLog {
  #events: readonly NetworkEvent[];
  /** The known hosts, by peer name. The map has one entry per host in the network. */
  readonly #hosts = new Map<string, KnownHost>();
  /**
   * The peers that have left the mesh topology since the last poll. The set is limited to MAX_PEERS
   * entries, because a malicious host could announce any number of short-lived peers.
   */
  readonly #departedPeers = new Set<string>();
  #previousVersion: string;
  #localHost: HostIdentity | undefined;
  /** The areas with a current problem, or with a logged one within PROBLEM_DEDUP_MS. */
  readonly #problemAreas = new Map<string, { polls: number; lastSeenMs: number }>();
  readonly #workloads = new WorkloadEventTracker();

  constructor({ events, hostNicknames, routerVersion, localHost }: StoredEventLog, nowMs: number) {
    this.#localHost = localHost;
    this.#events = events;
    this.#previousVersion = routerVersion;
    const unknown = { underlayAddress: null, state: null, version: null, uid: null, bootId: null };
    for (const [name, nickname] of Object.entries(hostNicknames)) {
      const [loggedState = 'healthy'] = events.flatMap(({ host, kind }) =>
        host !== nickname || kind === undefined || kind === 'restarted' ? [] : kind,
      );
      this.#hosts.set(name, { ...unknown, nickname, lastSeenMs: nowMs, loggedState });
    }
  }

  /** The events, newest first. */
  get list(): readonly NetworkEvent[] {
    return this.#events;
  }

  get snapshot(): StoredEventLog {
    const hosts = [...this.#hosts].map(([name, { nickname }]) => [name, nickname]);
    return {
      events: this.#events,
      hostNicknames: Object.fromEntries(hosts),
      routerVersion: this.#previousVersion,
      ...(this.#localHost && { localHost: this.#localHost }),
    };
  }

  /**
   * Notes that a host has disappeared from the mesh topology. Without this, a host that joins and
   * leaves between two polls would never appear in the event log.
   */
  noteDeparture(name: string): void {
    if (this.#departedPeers.size < MAX_PEERS) this.#departedPeers.add(name);
  }

  /**
   * Compares a snapshot with the previous one and returns the new events, oldest first. Call it
   * every few seconds.
   */
  update(now: NetworkSnapshot, nowMs: number, wallMs: number): readonly NetworkEvent[] {
    const changes: Omit<NetworkEvent, 'atSeconds'>[] = [];
    const add: Add = (level, host, text, kind) =>
      changes.push({ level, host, text, ...(kind && { kind }) });
    const [self, ...others] = now.hosts;
    const localNickname = self?.nickname ?? '';
    if (this.#previousVersion !== now.version) {
      if (this.#previousVersion !== '') add('ok', localNickname, `was updated to ${now.version}`);
      this.#previousVersion = now.version;
    }
    if (self !== undefined) {
      const bootId = now.runs.get(self.name)?.bootId ?? null;
      compareIdentity(this.#localHost, self, bootId, add);
      this.#localHost = { nickname: localNickname, bootId };
    }
    for (const host of others) {
      const { name, state } = host;
      if (name === null) continue;
      const hasJoined = !ABSENT_STATES.includes(state) || this.#departedPeers.has(name);
      if (!hasJoined && !this.#hosts.has(name)) continue;
      if (!this.#hosts.has(name)) add('ok', host.nickname, 'has joined');
      const nickname = (!hasNickname(host) && this.#hosts.get(name)?.nickname) || host.nickname;
      this.#hosts.set(name, this.#logHostChanges({ ...host, nickname }, now, nowMs, add));
    }
    this.#departedPeers.clear();
    for (const [name, { lastSeenMs, nickname }] of this.#hosts) {
      if (nowMs - lastSeenMs < GONE_AFTER_MS) continue;
      this.#hosts.delete(name);
      if (!now.removedPeers.has(name)) add('ok', nickname, 'has left');
    }
    changes.push(...this.#workloads.update(now));
    this.#logProblems(now, localNickname, nowMs, add);
    const atSeconds = Math.floor(wallMs / 1000);
    const found = mergeSimilarEvents(changes.map((change) => ({ atSeconds, ...change })));
    this.append(found);
    // A change can arrive before its author's nickname does.
    this.#fillInNicknames(new Map(now.hosts.filter(hasNickname).map((host) => [host.name, host])));
    return found;
  }

  /** Adds events, which must be ordered oldest first. */
  append(events: readonly NetworkEvent[]): void {
    let workloadEvents = 0;
    this.#events = [...events.toReversed(), ...this.#events]
      .filter(({ workload }) => workload === undefined || ++workloadEvents <= MAX_WORKLOAD_EVENTS)
      .slice(0, MAX_EVENTS);
    this.#fillInNicknames(this.#hosts);
  }

  /** Gives a nickname to the events that identify their host only by its peer name. */
  #fillInNicknames(hosts: ReadonlyMap<string | null, { readonly nickname: string }>): void {
    this.#events = this.#events.map((event) => {
      const nickname = hosts.get(event.host)?.nickname;
      return nickname === undefined ? event : { ...event, host: nickname };
    });
  }

  /** Logs a rename, a reboot or a restart of a remote host's router. */
  #logRenameOrRestart(known: KnownHost, host: HostStatusSummary, run: HostRun, add: Add): void {
    const hasRebooted = compareIdentity(known, host, run.bootId, add);
    const hasRestarted = known.uid !== null && run.uid !== known.uid;
    // An upgrade and an outage have their own events, and a crash loop is logged once.
    const isExplained =
      hasRebooted || host.version !== known.version || known.loggedState !== 'healthy';
    const last = this.#events.find((event) => event.host === host.nickname && !event.workload);
    if (hasRestarted && !isExplained && last?.kind !== 'restarted')
      add('ok', host.nickname, 'had its router restarted', 'restarted');
  }

  #logHostChanges(
    host: HostStatusSummary,
    snapshot: NetworkSnapshot,
    nowMs: number,
    add: Add,
  ): KnownHost {
    const known = this.#hosts.get(host.name ?? '');
    const hasDirectFailed = snapshot.relayedPeers.has(host.name);
    const run = snapshot.runs.get(host.name);
    if (known !== undefined && run !== undefined) this.#logRenameOrRestart(known, host, run, add);
    const { nickname, level, path } = host;
    const underlay = path?.underlay ?? null;
    const before = known?.underlayAddress ?? null;
    if (underlay !== null && before !== null && underlay !== before) {
      const [now, then] = [underlay, before].map(parseTargetHost);
      if (now !== then) add('ok', nickname, `changed its address from ${then} to ${now}`);
    }
    const version = host.version ?? known?.version ?? null;
    if (known?.version != null && version !== known.version) {
      add('ok', nickname, `was updated to ${version}`);
    }
    // In a large network, idle hosts have no direct connection, so it is normal for their traffic
    // to be relayed by other hosts. Log relaying only if a direct connection was attempted and
    // failed.
    const isRelayed =
      host.state === 'relayed' && (hasDirectFailed || known?.loggedState === 'relayed');
    const isHealthy = level === 'ok' && !ABSENT_STATES.includes(host.state) && !isRelayed;
    const state = isHealthy ? 'healthy' : host.state;
    let { loggedState = 'healthy' } = known ?? {};
    // Log a new state only once two consecutive polls have seen it. Never log "connecting", because
    // it is not a failure and every host is in that state after the router restarts.
    if (state !== loggedState && state === known?.state && state !== 'connecting') {
      add(level, nickname, describeStateChange(loggedState, state, level), state);
      loggedState = state;
    }
    return {
      nickname,
      lastSeenMs: nowMs,
      underlayAddress: underlay ?? before,
      state,
      loggedState,
      version,
      uid: run?.uid ?? known?.uid ?? null,
      bootId: run?.bootId ?? known?.bootId ?? null,
    };
  }

  /** Logs only the area of a problem. Its message and advice are in the router's own log. */
  #logProblems({ problems }: NetworkSnapshot, host: string, nowMs: number, add: Add): void {
    // The problems are sorted, so each area keeps its most severe one.
    const current = new Map(problems.toReversed().map((problem) => [areaOf(problem), problem]));
    for (const [area, problem] of current) {
      const polls = (this.#problemAreas.get(area)?.polls ?? 0) + 1;
      this.#problemAreas.set(area, { polls, lastSeenMs: nowMs });
      if (polls === PROBLEM_POLLS)
        add(levelOf({ problem }), host, `reported a problem with ${area}`);
    }
    for (const [area, { polls, lastSeenMs }] of this.#problemAreas) {
      const isRecent = polls >= PROBLEM_POLLS && nowMs - lastSeenMs <= PROBLEM_DEDUP_MS;
      if (!current.has(area) && !isRecent) this.#problemAreas.delete(area);
    }
  }
}

function describeStateChange(
  from: LoggedState,
  to: LoggedState,
  level: NetworkEvent['level'],
): string {
  if (to === 'healthy' && from === 'relayed') return 'is connected directly';
  if (to === 'healthy' && ABSENT_STATES.some((state) => state === from)) return 'is back';
  if (to === 'stopped' && level !== 'ok') return 'has no router running';
  return STATE_TEXTS[to] ?? 'has a degraded connection';
}

/** Replaces the events that are numerous and have the same text with the first of them. */
function mergeSimilarEvents(events: readonly NetworkEvent[]): NetworkEvent[] {
  const counts = new Map<string, number>();
  for (const { text } of events) counts.set(text, (counts.get(text) ?? 0) + 1);
  const merged = new Set<string>();
  return events.flatMap((event) => {
    const count = counts.get(event.text) as number;
    if (count <= MAX_SIMILAR_EVENTS) return event;
    if (merged.has(event.text)) return [];
    merged.add(event.text);
    return { ...event, others: count - 1 };
  });
}

/** Returns false if the host's nickname is unknown, so that it is shown by peer name or address. */
const hasNickname = ({ name, nickname }: HostStatusSummary): boolean =>
  nickname !== name && parseIpOrNull(nickname) === null;

/** Logs that a host was renamed or rebooted. Returns whether it was rebooted. */
function compareIdentity(
  before: HostIdentity | undefined,
  { name, nickname, fingerprint }: HostStatusSummary,
  bootId: string | null,
  add: Add,
): boolean {
  if (before === undefined) return false;
  // A member's name is in its certificate, whose changes have their own events.
  if (fingerprint === null && nickname !== before.nickname && before.nickname !== name) {
    add('ok', nickname, `was renamed from ${before.nickname}`);
  }
  const hasRebooted = bootId !== null && before.bootId !== null && bootId !== before.bootId;
  if (hasRebooted) add('ok', nickname, 'was rebooted');
  return hasRebooted;
}
