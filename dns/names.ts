/**
 * The state machine of the name table: registers and removes our own names, merges those of other
 * peers, and expires what is gone. Messages, commands and time go in; changes go out through the
 * gossip channels (legacy/name-channel.ts). Source: docs/reference/weavedns.md 3 to 5.
 *
 *   register, remove ────────────> table ──> broadcast of what changed
 *   gossip ── known peer? ──yes──> table ──> pass on what was new
 *                └──no── kept aside until the topology knows the peer, or for 30 s
 *   peer gone ── 5 s of grace ───> its entries out of the table, and kept aside
 */
import type { Clock, Timeout } from '../core/clock.js';
import { canonical, isWithin } from '../core/domain-name.js';
import { RequestError } from '../core/errors.js';
import type { LogFields } from '../core/log.js';
import { formatPeerName, type PeerName } from '../core/peer-name.js';
import {
  identityOf,
  isLive,
  MAX_VERSION,
  type NameEntry,
  type NamesMessage,
} from './name-entry.js';
import { NameTable, TOMBSTONE_LIFETIME_S } from './name-table.js';
import type { RecordData } from './record-data.js';

/** Entries of peers whose clocks differ by more than this are refused. */
const MAX_CLOCK_SKEW_S = 900;
/** Names of an unreachable peer are kept this long, so that a flapping link removes none. */
export const PEER_GRACE_MS = 5_000;
/** How long entries wait for the topology to hear of their peer. */
export const ASIDE_LIFETIME_MS = 30_000;
/** Entries waiting like this; those of the peer that waits longest are dropped first. */
export const MAX_ASIDE_ENTRIES = 10_000;

/** Neighbours send again what they find missing here, at least this often. */
const SKEW_KNOWN_MS = 150_000;

const CHECK_INTERVAL_MS = 500;
const EXPIRE_INTERVAL_MS = 60_000;

export interface NamesOptions {
  readonly localPeer: PeerName;
  /** Canonical; only names within it can be registered here. */
  readonly domain: string;
}

export interface NamesModules {
  readonly clock: Clock;
  /** Whether the peer is in the topology. */
  readonly isKnownPeer: (name: PeerName) => boolean;
  /** Must limit the rate: other peers can cause these warnings. */
  readonly warn: (kind: string, text: string, fields: LogFields) => void;
}

/** Selects entries of our own. An absent field matches all; names are compared ignoring case. */
export interface NameFilter {
  readonly hostname?: string;
  readonly containerId?: string;
  readonly record?: RecordData;
}

interface Aside {
  readonly entries: Map<string, NameEntry>;
  readonly sinceMs: number;
}

export class Names {
  /** Our own entries have changed: broadcast them. */
  onBroadcast: (entries: readonly NameEntry[]) => void = () => {};
  /** Entries of a peer that the topology knows by now: relay them like gossip. */
  onNews: (entries: readonly NameEntry[]) => void = () => {};
  /** Whether the peer has pages for its names: nobody else is believed about them. */
  speaksForItself: (peer: PeerName) => boolean = () => false;
  /** Own names were registered or removed. */
  onOwnChanged: () => void = () => {};
  readonly table: NameTable;
  readonly #options: NamesOptions;
  readonly #modules: NamesModules;
  /** BOUNDED by MAX_ASIDE_ENTRIES over all peers. */
  readonly #aside = new Map<PeerName, Aside>();
  #asideCount = 0;
  /** When the entries of peers that left are dropped. BOUNDED by the peers in the table. */
  readonly #leaving = new Map<PeerName, number>();
  /** The last refusal because of clocks. */
  #skew: { readonly seconds: number; readonly atMs: number } | null = null;
  #checkedMs = Number.NEGATIVE_INFINITY;
  #expiredMs = Number.NEGATIVE_INFINITY;
  readonly #counters = {
    'names-clock-skew': 0,
    'names-unusable': 0,
    'names-refused': 0,
    'names-old-tombstones': 0,
    'names-other-domain': 0,
    'names-corrected': 0,
    'names-kept-aside': 0,
    'names-aside-dropped': 0,
  };

  constructor(options: NamesOptions, modules: NamesModules) {
    this.#options = options;
    this.#modules = modules;
    this.table = new NameTable(options.localPeer);
  }

  get counters(): Readonly<Record<string, number>> {
    return this.#counters;
  }

  get localPeer(): PeerName {
    return this.#options.localPeer;
  }

  get domain(): string {
    return this.#options.domain;
  }

  /** Live entries. */
  own(): readonly NameEntry[] {
    return [...this.table.entriesOf(this.#options.localPeer)].filter(isLive);
  }

  isLocal(hostname: string): boolean {
    return isWithin(canonical(hostname), this.#options.domain);
  }

  /**
   * Idempotent; spelling the name differently makes no second entry.
   * @param hostname valid (domain-name.ts) and within the domain.
   * @throws {RequestError} `names-full`
   */
  register(hostname: string, containerId: string, record: RecordData): NameEntry {
    const known = this.#ownEntry(hostname, containerId, record);
    const isDead = known !== undefined && !isLive(known);
    const next: NameEntry = {
      ...record,
      hostname: known?.hostname ?? hostname,
      origin: this.#options.localPeer,
      containerId,
      version: known === undefined ? 0 : known.version + (isDead ? 1 : 0),
      tombstone: 0,
    };
    const fresh = next.version > MAX_VERSION ? this.#respell(next) : next;
    const { refused, changed } = this.table.merge([fresh]);
    if (refused > 0) {
      throw new RequestError('names-full', 'too many names are registered on this host', 409);
    }
    if (changed.length > 0) this.onOwnChanged();
    // Also if nothing changed: whoever registers a name again may want peers to hear it again.
    this.onBroadcast([fresh]);
    return fresh;
  }

  /** @returns what was removed, as tombstones. */
  remove(filter: NameFilter): readonly NameEntry[] {
    const tombstone = this.#nowS();
    const { hostname, containerId, record } = filter;
    const name = hostname === undefined ? undefined : canonical(hostname);
    const dead = this.#ownNear(name, containerId)
      .filter(
        (entry) =>
          (name === undefined || canonical(entry.hostname) === name) &&
          (containerId === undefined || entry.containerId === containerId) &&
          (record === undefined || (entry.type === record.type && entry.data === record.data)),
      )
      .map((entry) => ({ ...entry, tombstone, version: entry.version + 1 }));
    this.table.merge(dead);
    if (dead.length > 0) {
      this.onOwnChanged();
      this.onBroadcast(dead);
    }
    return dead;
  }

  /**
   * @param message the entries of one payload; entries may repeat.
   * @returns the new entries, and the message to relay if it was a broadcast; null if the whole
   *   message is refused.
   */
  handleGossip(
    message: NamesMessage & { readonly unusable: number },
    nowMs: number,
  ): { readonly news: readonly NameEntry[]; readonly relayed: readonly NameEntry[] } | null {
    const nowS = this.#nowS();
    this.#counters['names-unusable'] += message.unusable;
    if (Math.abs(message.timestamp - nowS) > MAX_CLOCK_SKEW_S) {
      this.#counters['names-clock-skew']++;
      // Hosts that speak for themselves do it by another channel, whatever the time is there.
      const isNeeded = ({ origin }: NameEntry): boolean =>
        origin !== this.#options.localPeer && !this.speaksForItself(origin);
      if (!message.entries.some(isNeeded)) return null;
      const skewS = message.timestamp - nowS;
      this.#skew = { seconds: skewS, atMs: nowMs };
      const text = 'names refused: the clocks of a peer and this host differ too much';
      this.#modules.warn('clock-skew', text, { skewS, limitS: MAX_CLOCK_SKEW_S });
      return null;
    }
    const relayed: NameEntry[] = [];
    const believed: NameEntry[] = [];
    const corrected: NameEntry[] = [];
    for (const entry of message.entries) {
      if (entry.origin === this.#options.localPeer) {
        const correction = this.#correct(entry, nowS);
        const isOther = correction !== null && correction.hostname !== entry.hostname;
        const right = [
          ...(isOther || correction === null ? [entry] : []),
          ...(correction === null ? [] : [correction]),
        ];
        relayed.push(...right);
        believed.push(...right);
        if (correction !== null) corrected.push(correction);
      } else if (this.speaksForItself(entry.origin)) {
        relayed.push(entry);
      } else if (!this.isKnownPeer(entry.origin)) {
        this.#keepAside(entry, nowMs);
      } else {
        relayed.push(entry);
        believed.push(entry);
      }
    }
    this.#counters['names-corrected'] += corrected.length;
    const news = this.#merge(believed, nowS);
    if (corrected.length > 0) this.onBroadcast(corrected);
    return { news, relayed };
  }

  /** All that a host itself says of its names takes the place of what was known of them. */
  replace(origin: PeerName, entries: readonly NameEntry[]): void {
    const wanted = new Map(entries.map((entry) => [identityOf(entry), entry]));
    const changes = [...wanted.values()].filter((entry) => {
      const known = this.table.find(entry);
      return known === undefined || !isLive(known) || known.version !== entry.version;
    });
    const tombstone = this.#nowS();
    for (const known of this.table.entriesOf(origin)) {
      if (!isLive(known) || wanted.has(identityOf(known))) continue;
      changes.push({ ...known, version: known.version + 1, tombstone });
    }
    this.#put(changes, true);
  }

  /** Whether the peer is in the topology. */
  isKnownPeer(peer: PeerName): boolean {
    return this.#modules.isKnownPeer(peer);
  }

  /**
   * @returns by how many seconds the clock of another peer is ahead of ours, if names are refused
   *   for that reason now; else null.
   */
  clockSkewS(nowMs: number): number | null {
    const skew = this.#skew;
    return skew === null || nowMs - skew.atMs > SKEW_KNOWN_MS ? null : skew.seconds;
  }

  /** Contact with the peer is lost: the topology no longer has it. */
  handlePeerGone(name: PeerName, nowMs: number): void {
    // Pages go by themselves.
    if (!this.table.hasEntriesOf(name) || this.speaksForItself(name)) return;
    this.#leaving.set(name, nowMs + PEER_GRACE_MS);
  }

  handleTimeout(nowMs: number): void {
    if (nowMs - this.#checkedMs >= CHECK_INTERVAL_MS) {
      this.#checkedMs = nowMs;
      this.#checkAside(nowMs);
      this.#checkLeaving(nowMs);
    }
    if (nowMs - this.#expiredMs < EXPIRE_INTERVAL_MS) return;
    this.#expiredMs = nowMs;
    this.table.expire(this.#nowS());
  }

  /** Soon while entries wait for their peer or a peer is unreachable, else for old tombstones. */
  nextTimeout(): Timeout {
    if (this.#aside.size > 0 || this.#leaving.size > 0) {
      return { atMs: this.#checkedMs + CHECK_INTERVAL_MS, reason: 'peers come and go' };
    }
    return { atMs: this.#expiredMs + EXPIRE_INTERVAL_MS, reason: 'expiry of tombstones' };
  }

  /** Our live entries, without looking at all of them if a name or a container is known. */
  #ownNear(name: string | undefined, containerId: string | undefined): readonly NameEntry[] {
    const { table } = this;
    if (containerId !== undefined) return [...table.entriesOfContainer(containerId)];
    if (name === undefined) return this.own();
    return [...table.lookUp(name)].filter(({ origin }) => origin === this.#options.localPeer);
  }

  #nowS(): number {
    return Math.floor(this.#modules.clock.wallMs() / 1000);
  }

  #ownEntry(hostname: string, containerId: string, record: RecordData): NameEntry | undefined {
    const origin = this.#options.localPeer;
    const exact = this.table.find({ ...record, hostname, origin, containerId });
    if (exact !== undefined && isLive(exact)) return exact;
    const name = canonical(hostname);
    for (const entry of this.table.lookUp(name)) {
      const same = entry.origin === origin && entry.containerId === containerId;
      if (same && entry.type === record.type && entry.data === record.data) return entry;
    }
    return exact;
  }

  /**
   * Another peer has an entry with our name as its origin, most likely from before a restart.
   * @returns the correction to broadcast, or null if the entry is correct.
   */
  #correct(entry: NameEntry, nowS: number): NameEntry | null {
    const known = this.table.find(entry);
    if (known === undefined) {
      if (!isLive(entry)) return null;
      // Of equal versions the removal counts.
      return { ...entry, tombstone: nowS, version: Math.min(entry.version + 1, MAX_VERSION) };
    }
    const isBehind = known.version < entry.version;
    const differs = known.version === entry.version && known.tombstone !== entry.tombstone;
    if (!isBehind && !differs) return null;
    if (entry.version < MAX_VERSION) return { ...known, version: entry.version + 1 };
    if (isLive(known)) return isLive(entry) ? null : this.#respell(known);
    return isLive(entry) ? { ...known, version: MAX_VERSION } : null;
  }

  /**
   * After the last version an entry can't come to life again. Spelt in another way, the same name
   * has an entry of its own.
   */
  #respell(entry: NameEntry): NameEntry {
    const { hostname } = entry;
    for (let at = 0; at < hostname.length; at++) {
      const letter = hostname[at] as string;
      const other = letter === letter.toLowerCase() ? letter.toUpperCase() : letter.toLowerCase();
      const spelling = hostname.slice(0, at) + other + hostname.slice(at + 1);
      const respelt = { ...entry, hostname: spelling, version: 0, tombstone: 0 };
      if (other !== letter && this.table.find(respelt) === undefined) return respelt;
    }
    return entry;
  }

  /**
   * Ignores old tombstones: peers expire them at different times, so they would circulate. Those of
   * a time to come would never expire, so the name counts as removed now.
   */
  #merge(entries: readonly NameEntry[], nowS: number): readonly NameEntry[] {
    const wanted = entries.flatMap((entry) => {
      const ageS = nowS - entry.tombstone;
      if (isLive(entry) || Math.abs(ageS) <= TOMBSTONE_LIFETIME_S) return [entry];
      const known = this.table.find(entry);
      if (known !== undefined && isLive(known)) {
        return [ageS < 0 ? { ...entry, tombstone: nowS } : entry];
      }
      this.#counters['names-old-tombstones']++;
      return [];
    });
    return this.#put(wanted, false);
  }

  /** @param isFinal whatever versions are known */
  #put(entries: readonly NameEntry[], isFinal: boolean): readonly NameEntry[] {
    const { changed, refused } = this.table.merge(entries, isFinal);
    this.#noteOtherDomain(changed);
    if (refused > 0) {
      this.#counters['names-refused'] += refused;
      this.#modules.warn('names-full', 'names refused: a peer has too many entries', { refused });
    }
    return changed;
  }

  /**
   * A peer has another `--dns-domain`: its names are kept and listed, but our server does not
   * resolve them.
   */
  #noteOtherDomain(entries: readonly NameEntry[]): void {
    const foreign = entries.filter((entry) => isLive(entry) && !this.isLocal(entry.hostname));
    const [first] = foreign;
    if (first === undefined) return;
    this.#counters['names-other-domain'] += foreign.length;
    const text = 'a peer uses another DNS domain; its names are not served here';
    const { domain } = this.#options;
    const peer = formatPeerName(first.origin);
    this.#modules.warn('other-domain', text, { peer, hostname: first.hostname, domain });
  }

  /** On a new connection, names may arrive before the topology does. */
  #keepAside(entry: NameEntry, nowMs: number): void {
    let aside = this.#aside.get(entry.origin);
    if (aside === undefined) {
      aside = { entries: new Map(), sinceMs: nowMs };
      this.#aside.set(entry.origin, aside);
    }
    const key = `${entry.hostname}\0${entry.containerId}\0${entry.type}\0${entry.data}`;
    const before = aside.entries.get(key);
    if (before !== undefined && before.version > entry.version) return;
    aside.entries.set(key, entry);
    if (before === undefined) this.#asideCount++;
    this.#counters['names-kept-aside']++;
    while (this.#asideCount > MAX_ASIDE_ENTRIES) {
      const [oldest] = this.#aside.keys();
      this.#dropAside(oldest as PeerName);
    }
  }

  #dropAside(origin: PeerName): void {
    const count = this.#aside.get(origin)?.entries.size ?? 0;
    this.#asideCount -= count;
    this.#counters['names-aside-dropped'] += count;
    this.#aside.delete(origin);
  }

  #checkAside(nowMs: number): void {
    const news: NameEntry[] = [];
    for (const [origin, aside] of this.#aside) {
      if (this.speaksForItself(origin)) this.#dropAside(origin);
      else if (this.isKnownPeer(origin)) {
        this.#aside.delete(origin);
        this.#asideCount -= aside.entries.size;
        news.push(...this.#merge([...aside.entries.values()], this.#nowS()));
      } else if (nowMs - aside.sinceMs > ASIDE_LIFETIME_MS) {
        this.#dropAside(origin);
      }
    }
    if (news.length > 0) this.onNews(news);
  }

  #checkLeaving(nowMs: number): void {
    for (const [origin, atMs] of this.#leaving) {
      const isBack = this.isKnownPeer(origin);
      if (!isBack && nowMs < atMs) continue;
      this.#leaving.delete(origin);
      if (isBack) continue;
      // It may be back in a moment. Neighbours that compared their names with ours before would not
      // tell them again.
      for (const entry of this.table.entriesOf(origin)) this.#keepAside(entry, nowMs);
      this.table.dropPeer(origin);
    }
  }
}
