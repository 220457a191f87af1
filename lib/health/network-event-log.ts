/**
 * Maintains the event log shown by `weave events` and the dashboard. It records when hosts join,
 * leave, fail, recover, restart or change their name or address, and when this host raises a
 * warning. Host states come from the same code as in the dashboard, so the two always agree.
 * Changes of members, rules and routes come from the features that manage them (see
 * `RouterFeature.takeEvents`).
 *
 * The log is short and may be read days later, so a flapping host must not fill it. A state change
 * is logged only after two consecutive polls have seen it.
 */

import type { HostStatusSummary, NetworkEvent } from '../api/network-overview.js';
import { parseIpOrNull } from '../core/ip.js';
import { MAX_PEERS } from '../core/limits.js';
import { parseTargetHost } from '../core/peer-target-address.js';
import { formatProblem, identifyProblem, type Problem } from '../core/problem.js';
import type { HostRun, NetworkSnapshot } from './build-overview.js';
import { ABSENT_STATES, levelOf } from './host-health.js';

const MAX_EVENTS = 50;
/** If one poll finds more new hosts than this, they are reported in a single summary event. */
const MAX_JOIN_EVENTS = 10;
/**
 * How long a host must be absent before it is logged as having left. The delay is long enough to
 * cover a router restart.
 */
const GONE_AFTER_MS = 2 * 60_000;
/** A problem that recurs within this time is not logged again. */
const PROBLEM_DEDUP_MS = 10 * 60_000;
/** The problems that every start of a router causes briefly. They are not logged. */
const TRANSIENT_CODES = new Set(['not-ready', 'allocation-delayed', 'no-owners', 'route-blocked']);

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
  /** The host's state at the last poll, or empty if it was healthy. */
  readonly state: string;
  /**
   * The state that was last written to the event log for this host. Null if the host was loaded
   * from disk at startup and no event has been logged for it since then.
   */
  readonly loggedState: string | null;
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
  /** The time at which each problem was last seen. Entries expire after PROBLEM_DEDUP_MS. */
  readonly #problemSeenMs = new Map<string, number>();

  constructor({ events, hostNicknames, routerVersion, localHost }: StoredEventLog, nowMs: number) {
    this.#localHost = localHost;
    this.#events = events;
    this.#previousVersion = routerVersion;
    const fresh = {
      lastSeenMs: nowMs,
      underlayAddress: null,
      state: '',
      loggedState: null,
      version: null,
    };
    for (const [name, nickname] of Object.entries(hostNicknames)) {
      this.#hosts.set(name, { ...fresh, nickname, uid: null, bootId: null });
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
    const found: NetworkEvent[] = [];
    const add: Add = (level, host, text, kind) =>
      found.push({
        atSeconds: Math.floor(wallMs / 1000),
        level,
        host,
        text,
        ...(kind && { kind }),
      });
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
    const newcomers: string[] = [];
    for (const host of others) {
      const { name, state } = host;
      if (name === null) continue;
      const hasJoined = !ABSENT_STATES.includes(state) || this.#departedPeers.has(name);
      if (!hasJoined && !this.#hosts.has(name)) continue;
      if (!this.#hosts.has(name)) newcomers.push(host.nickname);
      const nickname = (!hasNickname(host) && this.#hosts.get(name)?.nickname) || host.nickname;
      this.#hosts.set(name, this.#logHostChanges({ ...host, nickname }, now, nowMs, add));
    }
    if (newcomers.length > MAX_JOIN_EVENTS) {
      add('ok', localNickname, `discovered ${newcomers.length} hosts`);
    } else for (const nickname of newcomers) add('ok', nickname, 'has joined');
    this.#departedPeers.clear();
    for (const [name, { lastSeenMs, nickname }] of this.#hosts) {
      if (nowMs - lastSeenMs < GONE_AFTER_MS) continue;
      this.#hosts.delete(name);
      if (!now.removedPeers.has(name)) add('ok', nickname, 'has left');
    }
    for (const problem of this.#findNewProblems(now, nowMs))
      add(levelOf({ problem }), localNickname, formatProblem(problem));
    this.append(found);
    // A change can arrive before its author's nickname does.
    this.#fillInNicknames(new Map(now.hosts.filter(hasNickname).map((host) => [host.name, host])));
    return found;
  }

  /** Adds events, which must be ordered oldest first. */
  append(events: readonly NetworkEvent[]): void {
    this.#events = [...events.toReversed(), ...this.#events].slice(0, MAX_EVENTS);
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
    const isExplained = hasRebooted || host.version !== known.version || Boolean(known.loggedState);
    const isRepeated =
      this.#events.find((event) => event.host === host.nickname)?.kind === 'restarted';
    if (hasRestarted && !isExplained && !isRepeated)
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
    const { nickname, level, problem, path } = host;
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
    const state = isHealthy ? '' : host.state;
    let { loggedState = '' } = known ?? {};
    // Log a new state only once two consecutive polls have seen it. Never log "connecting", because
    // it is not a failure and every host is in that state after the router restarts.
    if (state !== loggedState && state === known?.state && state !== 'connecting') {
      const recovery = loggedState === 'relayed' ? 'is connected directly' : 'has recovered';
      const kind = isHealthy || problem ? undefined : isRelayed ? 'relayed' : 'stopped';
      const absence = state === 'absent' ? 'is absent' : 'was stopped';
      const outage = isRelayed ? 'is relayed through other hosts' : absence;
      const text = isHealthy ? recovery : problem || outage;
      if (loggedState !== null || !this.#isAlreadyLogged({ level, host: nickname, kind })) {
        add(level, nickname, text, kind);
      }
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

  /**
   * Returns whether the most recent event for this host already describes the given state. This
   * check stops the router from logging the same event again after it restarts.
   */
  #isAlreadyLogged({ level, host, kind }: Omit<NetworkEvent, 'atSeconds' | 'text'>): boolean {
    const last = this.#events.find((event) => event.host === host);
    if (kind !== undefined) return last?.kind === kind;
    return (last?.level ?? 'ok') === level && last?.kind !== 'stopped';
  }

  #findNewProblems({ problems }: NetworkSnapshot, nowMs: number): Problem[] {
    const fresh = problems.filter(
      (problem) =>
        !TRANSIENT_CODES.has(problem.code) && !this.#problemSeenMs.has(identifyProblem(problem)),
    );
    for (const problem of problems) this.#problemSeenMs.set(identifyProblem(problem), nowMs);
    for (const [id, seenMs] of this.#problemSeenMs) {
      if (nowMs - seenMs > PROBLEM_DEDUP_MS) this.#problemSeenMs.delete(id);
    }
    return fresh;
  }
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
