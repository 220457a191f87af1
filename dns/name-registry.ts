/**
 * The state machine for the name table. It registers and removes local names, merges names from
 * other peers and expires old entries. Its inputs are messages, commands and time, and its output
 * is gossip (legacy/nameserver-gossip-channel.ts). Source: spec/weave-net-2/weavedns.md 3 to 5.
 *
 *    register, remove ────────────> table ──> broadcast the changes
 *    gossip ── known peer? ──yes──> table ──> relay new entries
 *                 └──no── pending until the peer is in the topology, for up to 30 s
 *    peer lost ── 5 s grace ──────> its entries move from the table to pending
 */

import type { Clock } from '../lib/core/clock.ts';
import { canonicalizeDomainName, isWithinDomain } from '../lib/core/domain-name.ts';
import { RequestError } from '../lib/core/errors.ts';
import { announce, dependOn } from '../lib/core/facts.ts';
import type { LogFields } from '../lib/core/log.ts';
import { formatPeerName, type PeerName } from '../lib/core/peer-name.ts';
import type { HostNameGuard } from './host-name-guard.ts';
import {
  computeNameEntryKey,
  type DnsGossipMessage,
  type DnsNameEntry,
  isLiveNameEntry,
  isNewerNameEntry,
  MAX_CONTAINER_ID_CHARS,
  MAX_NAME_ENTRY_VERSION,
} from './name-entry.ts';
import {
  DnsNameTable,
  MAX_DNS_ENTRIES_PER_PEER,
  TOMBSTONE_LIFETIME_SECONDS,
} from './name-table.ts';
import type { DnsRecordData } from './record-data.ts';

/** Maximum clock skew. Gossip from a peer with a larger skew is rejected. */
const MAX_CLOCK_SKEW_S = 900;
/** How long an unreachable peer's names are kept, so that a flapping link does not remove them. */
export const UNREACHABLE_PEER_DNS_RETENTION_MS = 5_000;
/**
 * DNS entries from a peer that is not in the mesh topology are set aside as "pending". They are
 * discarded if the peer does not appear within this time.
 */
export const PENDING_ENTRY_LIFETIME_MS = 30_000;
/**
 * Maximum number of DNS entries to keep for peers that are not in the topology. When the limit is
 * exceeded, the entries of the peer that has been waiting longest are dropped.
 */
export const MAX_PENDING_DNS_ENTRIES = 10_000;

/**
 * How long the clock skew warning stays active after DNS entries were rejected. Neighbours resend
 * rejected entries within this time, which renews the warning until the clocks are corrected.
 */
const SKEW_WARNING_MS = 150_000;

const CHECK_INTERVAL_MS = 500;
const EXPIRE_INTERVAL_MS = 60_000;

export interface DnsNameRegistryOptions {
  readonly localPeer: PeerName;
  /**
   * The DNS domain of the overlay, in lower case and with a trailing dot. Only names within this
   * domain can be registered on this host.
   */
  readonly domain: string;
}

export interface DnsNameRegistryDeps {
  readonly clock: Clock;
  readonly guard?: HostNameGuard | null;
  /** Returns whether the peer is reachable. */
  readonly isKnownPeer: (name: PeerName) => boolean;
  /**
   * Logs a warning. The implementation must be rate-limited, because remote peers can trigger these
   * warnings.
   */
  readonly warn: (kind: string, text: string, fields: LogFields) => void;
}

/**
 * Selects local entries. An omitted field matches everything, and names are compared
 * case-insensitively.
 */
export interface DnsEntryFilter {
  readonly hostname?: string;
  readonly containerId?: string;
  readonly record?: DnsRecordData;
}

interface PendingEntries {
  readonly entries: Map<string, DnsNameEntry>;
  readonly sinceMs: number;
}

export class DnsNameRegistry {
  /** Called with changed local entries, which must be broadcast. */
  onBroadcast: (entries: readonly DnsNameEntry[]) => void = () => {};
  /**
   * Called when DNS entries that had been set aside are accepted, because the peer that registered
   * them has now appeared in the topology. The callback must gossip the entries to neighbours.
   */
  onPendingAccepted: (entries: readonly DnsNameEntry[]) => void = () => {};
  /**
   * Returns whether the peer publishes its DNS names as signed records. If so, unsigned gossip
   * about those names is not added to the name table.
   */
  publishesSignedNames: (peer: PeerName) => boolean = () => false;
  /** Called after local names are registered or removed. */
  onLocalEntriesChanged: () => void = () => {};
  readonly table: DnsNameTable;
  readonly #options: DnsNameRegistryOptions;
  readonly #deps: DnsNameRegistryDeps;
  /**
   * DNS entries that are set aside until the peer that registered them appears in the topology. At
   * most MAX_PENDING_DNS_ENTRIES entries are kept for all peers together.
   */
  readonly #pendingByOrigin = new Map<PeerName, PendingEntries>();
  #pendingCount = 0;
  #localChangeCount = 0;
  /**
   * Maps each peer that has left the topology to the time at which its DNS entries will be removed.
   * Only peers that have entries in the name table are included.
   */
  readonly #removalAtMsByPeer = new Map<PeerName, number>();
  /** The clock skew that last caused gossip to be rejected, and the time of that rejection. */
  #lastClockSkew: { readonly seconds: number; readonly atMs: number } | null = null;
  #peersCheckedAtMs = Number.NEGATIVE_INFINITY;
  #lastExpiryAtMs = Number.NEGATIVE_INFINITY;
  readonly #counters = {
    'names-clock-skew': 0,
    'names-unusable': 0,
    'names-refused': 0,
    'names-old-tombstones': 0,
    'names-other-domain': 0,
    'names-corrected': 0,
    'names-pending': 0,
    'names-pending-dropped': 0,
  };

  constructor(options: DnsNameRegistryOptions, deps: DnsNameRegistryDeps) {
    this.#options = options;
    this.#deps = deps;
    this.table = new DnsNameTable(options.localPeer, deps.guard);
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

  /** Returns the local peer's live entries. */
  listLocalEntries(): readonly DnsNameEntry[] {
    return [...this.table.entriesOf(this.#options.localPeer)].filter(isLiveNameEntry);
  }

  isInLocalDomain(hostname: string): boolean {
    return isWithinDomain(canonicalizeDomainName(hostname), this.#options.domain);
  }

  /**
   * Registers a local name. Repeating a registration does not create a second entry, even if the
   * name differs in letter case.
   * @param hostname A valid name within the local domain.
   * @param isDerived Whether the router chose the name. A name that the user has also registered
   *   does not become automatic.
   * @throws {RequestError} `names-full` if this host has too many names, or `ident-invalid` if
   *   other hosts would ignore the entry.
   */
  register(
    hostname: string,
    containerId: string,
    record: DnsRecordData,
    isDerived = false,
  ): DnsNameEntry {
    if (containerId.length > MAX_CONTAINER_ID_CHARS) {
      throw new RequestError(
        'ident-invalid',
        `cannot register ${hostname}: the workload's ID has more than ${MAX_CONTAINER_ID_CHARS} characters; use a shorter name or path`,
      );
    }
    const known = this.#ownEntry(hostname, containerId, record);
    const isDead = known !== undefined && !isLiveNameEntry(known);
    const wasAutomatic = known?.isAutomatic === true;
    const isAutomatic = isDerived && (known === undefined || isDead || wasAutomatic);
    const isChanged = isDead || isAutomatic !== wasAutomatic;
    const next: DnsNameEntry = {
      ...record,
      ...(isAutomatic && { isAutomatic }),
      hostname: known?.hostname ?? hostname,
      origin: this.#options.localPeer,
      containerId,
      version: known === undefined ? 0 : known.version + (isChanged ? 1 : 0),
      tombstone: 0,
    };
    const fresh = next.version > MAX_NAME_ENTRY_VERSION ? this.#flipLetterCase(next) : next;
    const { refusedCount, changedEntries } = this.table.merge([fresh]);
    if (refusedCount > 0) {
      const text = `too many names are registered on this host; the limit is ${MAX_DNS_ENTRIES_PER_PEER} records, one for each name and address`;
      throw new RequestError('names-full', text, 409);
    }
    if (changedEntries.length > 0) this.#handleLocalChange();
    // Broadcast even if nothing changed, so that registering a name again re-announces it.
    this.onBroadcast([fresh]);
    return fresh;
  }

  /** Removes the local entries that match the filter, and returns their tombstones. */
  remove(filter: DnsEntryFilter): readonly DnsNameEntry[] {
    const tombstone = this.#nowSeconds();
    const { hostname, containerId, record } = filter;
    const name = hostname === undefined ? undefined : canonicalizeDomainName(hostname);
    const dead = this.#localCandidates(name, containerId)
      .filter(
        (entry) =>
          (name === undefined || canonicalizeDomainName(entry.hostname) === name) &&
          (containerId === undefined || entry.containerId === containerId) &&
          (record === undefined || (entry.type === record.type && entry.data === record.data)),
      )
      .map((entry) => ({ ...entry, tombstone, version: entry.version + 1 }));
    this.table.merge(dead);
    if (dead.length > 0) {
      this.#handleLocalChange();
      this.onBroadcast(dead);
    }
    return dead;
  }

  /** Runs `work`, which must be synchronous, and returns whether it changed any local entry. */
  detectChange(work: () => void): boolean {
    const before = this.#localChangeCount;
    work();
    return this.#localChangeCount !== before;
  }

  #handleLocalChange(): void {
    this.#localChangeCount++;
    this.onLocalEntriesChanged();
  }

  /**
   * Merges one gossip message into the name table. Returns null if the message is rejected because
   * of clock skew. Otherwise, `news` lists the entries that changed the table, and `relayed` lists
   * the entries to pass on if the message was a broadcast.
   */
  handleGossip(
    message: DnsGossipMessage & { readonly unusable: number },
    nowMs: number,
  ): { readonly news: readonly DnsNameEntry[]; readonly relayed: readonly DnsNameEntry[] } | null {
    const nowS = this.#nowSeconds();
    this.#counters['names-unusable'] += message.unusable;
    if (Math.abs(message.timestamp - nowS) > MAX_CLOCK_SKEW_S) {
      this.#counters['names-clock-skew']++;
      // Only warn if rejecting the message actually loses names. Names of hosts that publish signed
      // records also arrive through the record store, which clock skew does not affect.
      const isNeeded = ({ origin }: DnsNameEntry): boolean =>
        origin !== this.#options.localPeer && !this.publishesSignedNames(origin);
      if (!message.entries.some(isNeeded)) return null;
      const skewS = message.timestamp - nowS;
      this.#lastClockSkew = { seconds: skewS, atMs: nowMs };
      const text = 'rejecting DNS names from a peer because of clock skew';
      this.#deps.warn('clock-skew', text, { skewS, limitS: MAX_CLOCK_SKEW_S });
      return null;
    }
    const relayed: DnsNameEntry[] = [];
    const accepted: DnsNameEntry[] = [];
    const corrected: DnsNameEntry[] = [];
    const ownNews: DnsNameEntry[] = [];
    for (const entry of message.entries) {
      if (entry.origin === this.#options.localPeer) {
        const correction = this.#correctOwnEntry(entry, nowS);
        const isRespelled = correction !== null && correction.hostname !== entry.hostname;
        const current = [
          ...(isRespelled || correction === null ? [entry] : []),
          ...(correction === null ? [] : [correction]),
        ];
        relayed.push(...current);
        // Merge now, so that a later entry of this message cannot undo the check.
        ownNews.push(...this.#merge(current, nowS));
        if (correction !== null) corrected.push(correction);
      } else if (this.publishesSignedNames(entry.origin)) {
        relayed.push(entry);
      } else if (!this.isKnownPeer(entry.origin)) {
        this.#addPending(entry, nowMs);
      } else {
        relayed.push(entry);
        accepted.push(entry);
      }
    }
    this.#counters['names-corrected'] += corrected.length;
    const news = [...ownNews, ...this.#merge(accepted, nowS)];
    if (corrected.length > 0) this.onBroadcast(corrected);
    return { news, relayed };
  }

  /**
   * Replaces a host's entries with the names from its signed records. Returns whether all of them
   * have found room.
   * @param hostnames Limits the replacement to these canonical names.
   */
  replaceEntriesOf(
    origin: PeerName,
    entries: readonly DnsNameEntry[],
    hostnames?: Iterable<string>,
  ): boolean {
    const wanted = new Map(entries.map((entry) => [computeNameEntryKey(entry), entry]));
    const changes = [...wanted.values()].filter((entry) => {
      const known = this.table.find(entry);
      return (
        known === undefined ||
        !isLiveNameEntry(known) ||
        known.version !== entry.version ||
        known.isAutomatic !== entry.isAutomatic
      );
    });
    const tombstone = this.#nowSeconds();
    const present = hostnames
      ? [...hostnames].flatMap((name) => [...this.table.lookUpWithHidden(name)])
      : [...this.table.entriesOf(origin)];
    const removals = present
      .filter(
        (known) =>
          known.origin === origin &&
          isLiveNameEntry(known) &&
          !wanted.has(computeNameEntryKey(known)),
      )
      .map((known) => ({ ...known, version: known.version + 1, tombstone }));
    // Apply the removals first, because they make room if the host is at its limit.
    const refusals = this.#counters['names-refused'];
    this.#storeEntries([...removals, ...changes], true);
    return this.#counters['names-refused'] === refusals;
  }

  /** Returns whether the peer is reachable. */
  isKnownPeer(peer: PeerName): boolean {
    return this.#deps.isKnownPeer(peer);
  }

  /**
   * Returns how many seconds a peer's clock is ahead of the local clock, or null if no names are
   * being rejected because of clock skew.
   */
  clockSkewSeconds(nowMs: number): number | null {
    const skew = this.#lastClockSkew;
    return skew === null || nowMs - skew.atMs > SKEW_WARNING_MS ? null : skew.seconds;
  }

  /** Schedules the removal of a peer's names after it has left the topology. */
  handlePeerGone(name: PeerName, nowMs: number): void {
    // Names from signed records are removed when the record store drops those records.
    if (!this.table.hasEntriesOf(name) || this.publishesSignedNames(name)) return;
    this.#removalAtMsByPeer.set(name, nowMs + UNREACHABLE_PEER_DNS_RETENTION_MS);
    announce(this);
  }

  handleTimeout(nowMs: number): void {
    if (nowMs - this.#peersCheckedAtMs >= CHECK_INTERVAL_MS) {
      this.#peersCheckedAtMs = nowMs;
      this.#checkPending(nowMs);
      this.#removeDepartedPeers(nowMs);
    }
    if (nowMs - this.#lastExpiryAtMs < EXPIRE_INTERVAL_MS) return;
    this.#lastExpiryAtMs = nowMs;
    this.table.expireTombstones(this.#nowSeconds());
  }

  /**
   * Returns the time at which `handleTimeout` must next be called. Frequent calls are needed only
   * while some entries belong to a peer that is missing from the topology. Otherwise, the next call
   * is due when old deletion markers (tombstones) must be purged.
   */
  nextTimeoutMs(): number {
    dependOn(this);
    if (this.#pendingByOrigin.size > 0 || this.#removalAtMsByPeer.size > 0)
      return this.#peersCheckedAtMs + CHECK_INTERVAL_MS;
    return this.#lastExpiryAtMs + EXPIRE_INTERVAL_MS;
  }

  /**
   * Returns the live local entries for `containerId` if it is given, or otherwise for `name`. If
   * neither is given, returns all live local entries.
   */
  #localCandidates(
    name: string | undefined,
    containerId: string | undefined,
  ): readonly DnsNameEntry[] {
    const { table } = this;
    if (containerId !== undefined) return [...table.entriesOfContainer(containerId)];
    if (name === undefined) return this.listLocalEntries();
    return [...table.lookUpWithHidden(name)].filter(
      ({ origin }) => origin === this.#options.localPeer,
    );
  }

  #nowSeconds(): number {
    return Math.floor(this.#deps.clock.wallMs() / 1000);
  }

  #ownEntry(
    hostname: string,
    containerId: string,
    record: DnsRecordData,
  ): DnsNameEntry | undefined {
    const origin = this.#options.localPeer;
    const exact = this.table.find({ ...record, hostname, origin, containerId });
    if (exact !== undefined && isLiveNameEntry(exact)) return exact;
    const name = canonicalizeDomainName(hostname);
    for (const entry of this.table.lookUpWithHidden(name)) {
      const same = entry.origin === origin && entry.containerId === containerId;
      if (same && entry.type === record.type && entry.data === record.data) return entry;
    }
    return exact;
  }

  /**
   * Checks a received DNS entry that lists this host as its origin. Such an entry may be out of
   * date, typically because it dates from before a restart. Returns a corrected entry to broadcast,
   * or null if no correction is needed.
   */
  #correctOwnEntry(entry: DnsNameEntry, nowS: number): DnsNameEntry | null {
    const known = this.table.find(entry);
    if (known === undefined) {
      if (!isLiveNameEntry(entry)) return null;
      // This host no longer has the name, so return a tombstone with a higher version. If the
      // version is already MAX_NAME_ENTRY_VERSION, it stays the same. The deletion still takes
      // effect, because a tombstone replaces a live entry of the same version.
      return {
        ...entry,
        tombstone: nowS,
        version: Math.min(entry.version + 1, MAX_NAME_ENTRY_VERSION),
      };
    }
    const isBehind = known.version < entry.version;
    const differs = known.version === entry.version && known.tombstone !== entry.tombstone;
    if (!isBehind && !differs) return null;
    if (entry.version < MAX_NAME_ENTRY_VERSION) return { ...known, version: entry.version + 1 };
    if (isLiveNameEntry(known)) return isLiveNameEntry(entry) ? null : this.#flipLetterCase(known);
    return isLiveNameEntry(entry) ? { ...known, version: MAX_NAME_ENTRY_VERSION } : null;
  }

  /**
   * Returns a copy of a DNS entry with the case of one letter in its name flipped, and with version
   * 0. This works around an entry that has reached MAX_NAME_ENTRY_VERSION and can no longer be
   * updated. The name table treats the new spelling as a separate entry, but DNS lookups ignore
   * case.
   */
  #flipLetterCase(entry: DnsNameEntry): DnsNameEntry {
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
   * Merges gossiped entries into the name table, and returns the entries that changed it.
   *
   * A tombstone (deletion marker) that has expired or is dated far in the future is accepted only
   * if it deletes a live entry. Without this rule, peers would keep exchanging old tombstones,
   * because each peer expires them at a different time. If such a tombstone is accepted, a future
   * timestamp is replaced with the current time.
   */
  #merge(entries: readonly DnsNameEntry[], nowS: number): readonly DnsNameEntry[] {
    const wanted = entries.flatMap((entry) => {
      const ageS = nowS - entry.tombstone;
      if (isLiveNameEntry(entry) || Math.abs(ageS) <= TOMBSTONE_LIFETIME_SECONDS) return [entry];
      const known = this.table.find(entry);
      if (known !== undefined && isLiveNameEntry(known)) {
        return [ageS < 0 ? { ...entry, tombstone: nowS } : entry];
      }
      this.#counters['names-old-tombstones']++;
      return [];
    });
    return this.#storeEntries(wanted, false);
  }

  /**
   * Writes entries to the name table, and logs a warning if any are rejected or are outside the
   * local domain. If `isAuthoritative` is true, the entries replace existing entries regardless of
   * version.
   */
  #storeEntries(
    entries: readonly DnsNameEntry[],
    isAuthoritative: boolean,
  ): readonly DnsNameEntry[] {
    const { changedEntries, refusedCount } = this.table.merge(entries, isAuthoritative);
    this.#noteOtherDomain(changedEntries);
    if (refusedCount > 0) {
      this.#counters['names-refused'] += refusedCount;
      this.#deps.warn('names-full', 'rejecting DNS names because a peer has too many entries', {
        refused: refusedCount,
      });
    }
    return changedEntries;
  }

  /**
   * Warns if a peer uses a different `--dns-domain`. Its names are stored and listed, but this
   * server does not resolve them.
   */
  #noteOtherDomain(entries: readonly DnsNameEntry[]): void {
    const foreign = entries.filter(
      (entry) => isLiveNameEntry(entry) && !this.isInLocalDomain(entry.hostname),
    );
    const [first] = foreign;
    if (first === undefined) return;
    this.#counters['names-other-domain'] += foreign.length;
    const text = 'a peer uses a different DNS domain; its names will not resolve on this host';
    const { domain } = this.#options;
    const peer = formatPeerName(first.origin);
    this.#deps.warn('other-domain', text, { peer, hostname: first.hostname, domain });
  }

  /**
   * Sets a DNS entry aside until the peer that registered it appears in the topology. On a new
   * connection, names may arrive before the topology does.
   */
  #addPending(entry: DnsNameEntry, nowMs: number): void {
    const pending = this.#pendingByOrigin.getOrInsertComputed(entry.origin, () => ({
      entries: new Map(),
      sinceMs: nowMs,
    }));
    const key = computeNameEntryKey(entry);
    const before = pending.entries.get(key);
    if (before !== undefined && !isNewerNameEntry(entry, before)) return;
    pending.entries.set(key, entry);
    announce(this);
    if (before === undefined) this.#pendingCount++;
    this.#counters['names-pending']++;
    while (this.#pendingCount > MAX_PENDING_DNS_ENTRIES) {
      const [oldest] = this.#pendingByOrigin.keys();
      this.#dropPending(oldest as PeerName);
    }
  }

  #dropPending(origin: PeerName): void {
    const count = this.#pendingByOrigin.get(origin)?.entries.size ?? 0;
    this.#pendingCount -= count;
    this.#counters['names-pending-dropped'] += count;
    this.#pendingByOrigin.delete(origin);
  }

  #checkPending(nowMs: number): void {
    const news: DnsNameEntry[] = [];
    for (const [origin, pending] of this.#pendingByOrigin) {
      if (this.publishesSignedNames(origin)) this.#dropPending(origin);
      else if (this.isKnownPeer(origin)) {
        this.#pendingByOrigin.delete(origin);
        this.#pendingCount -= pending.entries.size;
        news.push(...this.#merge([...pending.entries.values()], this.#nowSeconds()));
      } else if (nowMs - pending.sinceMs > PENDING_ENTRY_LIFETIME_MS) {
        this.#dropPending(origin);
      }
    }
    if (news.length > 0) this.onPendingAccepted(news);
  }

  #removeDepartedPeers(nowMs: number): void {
    for (const [origin, atMs] of this.#removalAtMsByPeer) {
      const isBack = this.isKnownPeer(origin);
      if (!isBack && nowMs < atMs) continue;
      this.#removalAtMsByPeer.delete(origin);
      if (isBack) continue;
      // Remove the departed peer's entries from the table, but set them aside in case the peer
      // returns soon. Neighbours that have already sent these entries to this host would not send
      // them again.
      for (const entry of this.table.entriesOf(origin)) this.#addPending(entry, nowMs);
      this.table.dropPeer(origin);
    }
  }
}
