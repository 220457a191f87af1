/**
 * What has happened in the network, as this router saw it: hosts that join, leave, fail, recover or
 * move, and warnings. They are judged as on the status page, so the two can't contradict each other.
 *
 * Somebody reads these days later, so a host on the edge mustn't fill the list: a state counts when
 * two looks in a row have seen it.
 */
import type { HostState } from '../api/host-health.js';
import type { NetworkEvent, OverviewHost } from '../api/overview.js';
import { MAX_PEERS } from '../core/limits.js';
import { hostOf } from '../core/target-address.js';
import type { Glimpse } from './build-overview.js';

const MAX_EVENTS = 50;
/** A host that restarts is away for a shorter time. */
const GONE_AFTER_MS = 2 * 60_000;
/** A warning that comes and goes is one event. */
const WARNING_REST_MS = 10 * 60_000;
const STOPPED = 'was stopped';
const RELAYED = 'is relayed by other hosts';
/** In all other states data passes, however badly. */
const ABSENT: readonly HostState[] = ['connecting', 'stopped', 'unreachable'];

/** What outlives a restart. */
export interface EventRecord {
  /** Newest first. */
  readonly events: readonly NetworkEvent[];
  /** Nicknames of the hosts of this network, by peer name. */
  readonly hosts: Readonly<Record<string, string>>;
  /** Of this program; empty: it hasn't run before. */
  readonly version: string;
  /** See `Glimpse`. */
  readonly passwordId: string;
}

interface Known {
  readonly nickname: string;
  readonly seenMs: number;
  /** `ip:port` at which it was reached last. */
  readonly underlay: string | null;
  /** Of the last look; empty: well. */
  readonly state: string;
  /** Of the last event; null: from before this run. */
  readonly toldState: string | null;
  /** Of its router; null: not known. */
  readonly version: string | null;
}

type Add = (level: NetworkEvent['level'], host: string, text: string) => void;

export class Events {
  #list: readonly NetworkEvent[];
  /** By peer name. BOUNDED by the hosts of the network. */
  readonly #hosts = new Map<string, Known>();
  /** Peer names. BOUNDED by MAX_PEERS: a member can invent peers that come and go. */
  readonly #departed = new Set<string>();
  #formerVersion: string;
  #passwordId: string;
  /** null: before the first look. */
  #removed: readonly string[] | null = null;
  /** When each was seen last. BOUNDED by the different warnings of this program. */
  readonly #warnings = new Map<string, number>();

  constructor({ events, hosts, version, passwordId }: EventRecord, nowMs: number) {
    this.#list = events;
    this.#formerVersion = version;
    this.#passwordId = passwordId;
    const fresh = { seenMs: nowMs, underlay: null, state: '', toldState: null, version: null };
    for (const [name, nickname] of Object.entries(hosts)) {
      this.#hosts.set(name, { ...fresh, nickname });
    }
  }

  /** Newest first. */
  get list(): readonly NetworkEvent[] {
    return this.#list;
  }

  get record(): EventRecord {
    const hosts = [...this.#hosts].map(([name, { nickname }]) => [name, nickname]);
    return {
      events: this.#list,
      hosts: Object.fromEntries(hosts),
      version: this.#formerVersion,
      passwordId: this.#passwordId,
    };
  }

  /** A host left the topology. It may have joined since the last look. */
  noteDeparture(name: string): void {
    if (this.#departed.size < MAX_PEERS) this.#departed.add(name);
  }

  /** To be called every few seconds. @returns new events, the oldest first. */
  look(now: Glimpse, nowMs: number, wallMs: number): readonly NetworkEvent[] {
    const found: NetworkEvent[] = [];
    const add: Add = (level, host, text) =>
      found.push({ atSeconds: Math.floor(wallMs / 1000), level, host, text });
    const [self, ...others] = now.hosts;
    const own = self?.nickname ?? '';
    if (this.#formerVersion !== now.version) {
      if (this.#formerVersion !== '') add('ok', own, `was updated to ${now.version}`);
      this.#formerVersion = now.version;
    }
    this.#findRemoved(now, add);
    const isRotated = ![now.passwordId, ''].includes(this.#passwordId) && now.passwordId !== '';
    if (isRotated) add('ok', own, "has the network's new password");
    this.#passwordId = now.passwordId;
    for (const host of others) {
      const { name, state } = host;
      if (name === null) continue;
      const hasJoined = !ABSENT.includes(state) || this.#departed.has(name);
      if (!hasJoined && !this.#hosts.has(name)) continue;
      this.#hosts.set(name, this.#compare(host, now.detours.has(name), nowMs, add));
    }
    this.#departed.clear();
    for (const [name, { seenMs, nickname }] of this.#hosts) {
      if (nowMs - seenMs < GONE_AFTER_MS) continue;
      this.#hosts.delete(name);
      const isRemoved = now.removed.some((text) => text.startsWith(`${nickname} by `));
      if (!isRemoved) add('ok', nickname, 'has left');
    }
    this.#findWarnings(now, nowMs, (text) => add('warning', own, text));
    this.#list = [...found.toReversed(), ...this.#list].slice(0, MAX_EVENTS);
    return found;
  }

  #compare(host: OverviewHost, isDetour: boolean, nowMs: number, add: Add): Known {
    const known = this.#hosts.get(host.name ?? '');
    const { nickname, level, fault, path } = host;
    if (known === undefined) add('ok', nickname, 'has joined');
    const underlay = path?.underlay ?? null;
    const before = known?.underlay ?? null;
    if (underlay !== null && before !== null && underlay !== before) {
      const [now, then] = [underlay, before].map(hostOf);
      if (now !== then) add('ok', nickname, `is reached at ${now} now, no longer at ${then}`);
    }
    const version = host.version ?? known?.version ?? null;
    if (known?.version != null && version !== known.version) {
      add('ok', nickname, `was updated to ${version}`);
    }
    // Most hosts of a large network are relayed until they have something to send.
    const isRelayed = host.state === 'relayed' && (isDetour || known?.toldState === 'relayed');
    const isWell = level === 'ok' && host.state !== 'stopped' && !isRelayed;
    const state = isWell ? '' : host.state;
    let { toldState = '' } = known ?? {};
    // A first attempt is no fault yet, and after a start there is one for each host.
    if (state !== toldState && state === known?.state && state !== 'connecting') {
      const recovery = toldState === 'relayed' ? 'is connected directly' : 'has recovered';
      const text = isWell ? recovery : fault || (isRelayed ? RELAYED : STOPPED);
      if (toldState !== null || !this.#isKnown({ level, host: nickname, text })) {
        add(level, nickname, text);
      }
      toldState = state;
    }
    return { nickname, seenMs: nowMs, underlay: underlay ?? before, state, toldState, version };
  }

  /** After a restart: the last event about the host says the same. */
  #isKnown({ level, host, text }: Omit<NetworkEvent, 'atSeconds'>): boolean {
    const last = this.#list.find((event) => event.host === host);
    if (text === STOPPED || text === RELAYED) return last?.text === text;
    return (last?.level ?? 'ok') === level && last?.text !== STOPPED;
  }

  #findRemoved({ removed }: Glimpse, add: Add): void {
    const news = removed.filter((text) => this.#removed?.includes(text) === false);
    this.#removed = removed;
    for (const text of news) {
      const [host = '', remover = ''] = text.split(' by ');
      add('ok', host, `was removed by ${remover}`);
    }
  }

  /** Of this host. The figures in them change. */
  #findWarnings({ warnings }: Glimpse, nowMs: number, add: (text: string) => void): void {
    for (const text of warnings) {
      const key = text.replaceAll(/\d+/g, '#');
      if (!this.#warnings.has(key)) add(text);
      this.#warnings.set(key, nowMs);
    }
    for (const [key, seenMs] of this.#warnings) {
      if (nowMs - seenMs > WARNING_REST_MS) this.#warnings.delete(key);
    }
  }
}
