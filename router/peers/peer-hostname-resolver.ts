/**
 * Resolves connection targets that are given as hostnames. Failed lookups, which are common at
 * boot, are retried until they succeed or the target is removed. Resolved names are looked up again
 * every minute, and whenever they are redialled, in case their address changes.
 */

import { nextBackoffMs } from '../../lib/core/backoff.ts';
import { systemClock } from '../../lib/core/clock.ts';
import { errorCode, errorText } from '../../lib/core/errors.ts';
import { waitAtMost } from '../../lib/core/io/waiting.ts';
import type { Ip } from '../../lib/core/ip.ts';
import type { Logger } from '../../lib/core/log.ts';
import { parseTargetAddress } from '../../lib/core/peer-target-address.ts';
import type { ResolvedTarget } from '../../mesh/dial/configured-peers.ts';
import { type NameLookup, resolveTarget } from '../../mesh/io/resolve-target.ts';
import type { ConnectionStatus } from '../../mesh/status/mesh-status-types.ts';

const RETRY_BACKOFF = { firstMs: 5_000, maxMs: 60_000 };
/** How long `add` waits for slow lookups before it returns the targets resolved so far. */
const LOOKUP_WAIT_MS = 500;

export interface PeerHostnameResolverDeps {
  readonly log: Logger;
  /**
   * Called with a peer's IP addresses when a slow hostname lookup succeeds after `add` has already
   * returned. It is called again whenever those addresses change.
   */
  readonly onResolved: (item: ResolvedTarget) => void;
  /** Resolves a peer's `host[:port]` to IP addresses. By default, the system resolver is used. */
  readonly resolve?: (text: string) => Promise<ResolvedTarget>;
}

interface LookupFailure {
  readonly code: string;
  readonly text: string;
}

export class PeerHostnameResolver {
  readonly #deps: PeerHostnameResolverDeps;
  #preferredLookup: NameLookup | null = null;
  /**
   * The configured peers whose hostnames have not been resolved yet. Each value is the last lookup
   * error, or null before the first attempt.
   */
  readonly #unresolved = new Map<string, LookupFailure | null>();
  /**
   * Maps each configured peer whose hostname has been resolved to its current IP addresses,
   * separated by spaces.
   */
  readonly #resolvedAddresses = new Map<string, string>();
  /** The configured peers for which a DNS lookup is in progress. */
  readonly #lookupsInProgress = new Set<string>();
  #timer: NodeJS.Timeout | undefined;
  #lastResolvedAtMs = 0;
  #retryAtMs = 0;
  #retryDelayMs = RETRY_BACKOFF.firstMs;

  constructor(deps: PeerHostnameResolverDeps) {
    this.#deps = deps;
  }

  /** Resolves a peer's `host[:port]` once. Throws as `resolveTarget` does. */
  resolve(text: string): Promise<ResolvedTarget> {
    return this.#deps.resolve?.(text) ?? resolveTarget(text, this.#preferredLookup);
  }

  /**
   * Sets a lookup to try before the system's resolver during an outage, and looks up all hostnames
   * again. While it is set, lookups repeat with backoff, because a dynamic DNS record changes some
   * time after the outage begins.
   */
  setPreferredLookup(lookUp: NameLookup | null): void {
    this.#preferredLookup = lookUp;
    this.retryNow();
  }

  get texts(): readonly string[] {
    return [...this.#unresolved.keys()];
  }

  /**
   * Returns an entry for `weave status connections` for each peer whose hostname has not been
   * resolved yet.
   */
  unresolvedConnections(): readonly ConnectionStatus[] {
    return [...this.#unresolved].map(([text, lastError]) => ({
      state: lastError === null ? 'waiting' : 'failed',
      address: text,
      outbound: true,
      peer: null,
      encrypted: false,
      attributes: {},
      overlay: null,
      overlayReason: null,
      transportError: null,
      lastError,
      retryAt: this.#retryAtMs,
      protocolVersion: null,
      ipv6Range: null,
      isLegacy: false,
    }));
  }

  /**
   * Starts resolving the given peers (`host[:port]`), and returns those that resolve within
   * LOOKUP_WAIT_MS. The others are reported later through the `onResolved` callback.
   */
  async add(texts: readonly string[]): Promise<readonly ResolvedTarget[]> {
    for (const text of texts) this.#unresolved.set(text, null);
    const items = await this.#lookUpAll(texts);
    // Never postpone the next lookup, or frequent calls would prevent it.
    if (this.#timer === undefined || systemClock.wallMs() + this.#retryDelayMs < this.#retryAtMs)
      this.#scheduleLookup(this.#retryDelayMs);
    return items;
  }

  /**
   * Starts watching peers that the caller has already resolved. Their hostnames are looked up
   * periodically to detect address changes.
   */
  track(items: readonly ResolvedTarget[]): void {
    for (const item of items) {
      this.#unresolved.delete(item.text);
      this.#recordAddresses(item);
    }
    if (this.#timer === undefined) this.#scheduleLookup(this.#retryDelayMs);
  }

  /** Stops resolving the given targets, or all targets if `texts` is null. */
  forget(texts: readonly string[] | null): void {
    for (const list of [this.#unresolved, this.#resolvedAddresses]) {
      if (texts === null) list.clear();
      else for (const text of texts) list.delete(text);
    }
  }

  /** Resets the backoff and retries immediately. Call it when the host's network changes. */
  retryNow(): void {
    this.#retryDelayMs = RETRY_BACKOFF.firstMs;
    this.#scheduleLookup(0);
  }

  /** Looks up the hostnames behind a dialled address, because the peer may have moved from it. */
  async handleDial(ip: Ip, nowMs: number): Promise<void> {
    // A new address is dialled immediately, so a name with rotating addresses would cause a loop.
    if (nowMs < this.#lastResolvedAtMs + RETRY_BACKOFF.firstMs) return;
    const texts = [...this.#resolvedAddresses]
      .filter(([, ips]) => ips.split(' ').includes(ip))
      .map(([text]) => text);
    for (const item of await this.#lookUpAll(texts)) this.#deps.onResolved(item);
  }

  stop(): void {
    this.forget(null);
    clearTimeout(this.#timer);
  }

  /**
   * Looks up the given peers and returns those that resolve quickly. The lookups run concurrently,
   * because each one can take 30 s if the DNS server is down.
   */
  async #lookUpAll(texts: readonly string[]): Promise<readonly ResolvedTarget[]> {
    const items: ResolvedTarget[] = [];
    let isLate = false;
    const lookups = texts.map(async (text) => {
      const item = await this.#lookUp(text);
      if (item === null) return;
      if (isLate) this.#deps.onResolved(item);
      else items.push(item);
    });
    await waitAtMost(Promise.all(lookups), LOOKUP_WAIT_MS);
    isLate = true;
    return items;
  }

  /**
   * Looks up one peer's hostname. Returns the result only if it is new: either the first successful
   * lookup or a change of address. Returns null in all other cases, including failure.
   */
  async #lookUp(text: string): Promise<ResolvedTarget | null> {
    if (this.#lookupsInProgress.has(text)) return null;
    this.#lookupsInProgress.add(text);
    try {
      const item = await this.resolve(text);
      // Discard the result unless this is the peer's first successful lookup or its IP addresses
      // have changed. This also discards the result for a peer that was removed during the lookup.
      const isNew = this.#unresolved.delete(text) || this.#hasAddressChanged(item);
      if (!isNew) return null;
      this.#recordAddresses(item);
      return item;
    } catch (error) {
      this.#recordFailure(text, { code: errorCode(error), text: errorText(error) });
      return null;
    } finally {
      this.#lookupsInProgress.delete(text);
    }
  }

  #hasAddressChanged({ text, ips }: ResolvedTarget): boolean {
    const before = this.#resolvedAddresses.get(text);
    const now = ips.join(' ');
    if (before === undefined || before === now) return false;
    const fields = { target: text, before, now };
    this.#deps.log.info('a peer hostname now resolves to a different IP address', fields);
    return true;
  }

  #recordAddresses({ text, ips }: ResolvedTarget): void {
    this.#lastResolvedAtMs = systemClock.nowMs();
    if (parseTargetAddress(text).ip === null) this.#resolvedAddresses.set(text, ips.join(' '));
  }

  #recordFailure(text: string, failure: LookupFailure): void {
    const before = this.#unresolved.get(text);
    // If the hostname was resolved successfully before, ignore this failure and keep using the last
    // known IP addresses.
    if (before === undefined) return;
    this.#unresolved.set(text, failure);
    if (before?.text === failure.text) return;
    const fields = { target: text, error: failure.text };
    this.#deps.log.warn('failed to resolve a connection target; retrying', fields);
  }

  #scheduleLookup(delayMs: number): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    if (this.#unresolved.size + this.#resolvedAddresses.size === 0) return;
    this.#retryAtMs = systemClock.wallMs() + delayMs;
    this.#timer = setTimeout(async () => {
      this.#retryDelayMs = nextBackoffMs(RETRY_BACKOFF, this.#retryDelayMs);
      const texts = [...this.#unresolved.keys(), ...this.#resolvedAddresses.keys()];
      for (const item of await this.#lookUpAll(texts)) this.#deps.onResolved(item);
      const isUrgent = this.#unresolved.size > 0 || this.#preferredLookup !== null;
      this.#scheduleLookup(isUrgent ? this.#retryDelayMs : RETRY_BACKOFF.maxMs);
    }, delayMs);
    this.#timer.unref();
  }
}
