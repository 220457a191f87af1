/**
 * Dials the addresses that choose-addresses.ts has chosen, and retries them with backoff.
 *
 * The dialer does no I/O. The owner dials the addresses from `pollAction` and reports the results.
 * Source: spec/weave-net-2/wire-protocol.md 8.
 *
 *            +----------- wanted and due ------------+
 *            |                                       v
 *   new -> waiting <---- failed, or ended ------ attempting -> connected
 *            |  ^                                               |
 *  unwanted  v  | wanted again                                  |
 *         suspended (configured peers, or any     <-- ended ----+ (through waiting)
 *         target at the connection limit), or dropped
 */

import { LRUCache } from 'lru-cache';
import { OwnedFact } from '../../lib/core/facts.ts';
import { parseEndpointIp } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import {
  CLOSE_CODE_CONNECTED_TO_SELF,
  CLOSE_CODE_LEGACY_PEER_OVER_IPV6,
  type DialError,
} from '../peer/close-reasons.ts';
import {
  type ChosenAddresses,
  chooseAddresses,
  chooseNothing,
  isSpeculative,
  listAddressesInKey,
  MANY_DIRECT_PEERS,
  needsConnection,
  SPECULATIVE_WAIT_MS,
} from './choose-addresses.ts';
import type { ResolvedTarget } from './configured-peers.ts';
import { DIAL_RATE, DialGate } from './dial-gate.ts';
import {
  DIAL_BACKOFF_PER_TARGET_MS,
  DialTarget,
  decideRetry,
  MAX_DIAL_BACKOFF_MS,
  MAX_UNREACHABLE_BACKOFF_MS,
  OUTAGE_CODES,
  OUTAGE_REDIAL,
  type Retry,
} from './dial-target.ts';
import type {
  DialAction,
  DialerDeps,
  DialerMeshState,
  DialerOptions,
  DialTargetStatus,
} from './dial-types.ts';
import { PeerLocations } from './peer-locations.ts';

/** Maximum backoff of a speculative target, most of which never answer. */
const MAX_SPECULATIVE_BACKOFF_MS = 30_000;
/**
 * Maximum number of concurrent attempts to addresses learnt from gossip. Configured peers are
 * exempt.
 */
export const MAX_CONCURRENT_DISCOVERY_DIALS = 64;
/**
 * Limits the CPU time spent on scanning the topology for addresses to dial. The minimum pause
 * between two scans, in milliseconds, is the number of links in the topology divided by this
 * constant. A scan takes up to one microsecond per link.
 */
const LINKS_PER_PAUSE_MS = 250;

/**
 * Debounce delay for topology updates, which arrive in bursts and are expensive to scan in a large
 * mesh.
 */
const REFRESH_DELAY_MS = 100;
/**
 * Scales the debounce delay for topology updates with the size of the network. The delay is the
 * number of peers times this constant, limited to between REFRESH_DELAY_MS and
 * MAX_REFRESH_DELAY_MS.
 */
const REFRESH_MS_PER_PEER = 1;
const MAX_REFRESH_DELAY_MS = 1_000;

export class Dialer {
  readonly locations: PeerLocations;
  readonly #options: DialerOptions;
  readonly #random: Random;
  readonly #meshState: () => DialerMeshState;
  readonly #gate: DialGate;
  /**
   * Dial targets, keyed by address. The map holds the configured peers, at most twice
   * MAX_DISCOVERED_TARGETS discovered targets, and any former targets that are still connected.
   */
  readonly #targets = new Map<string, DialTarget>();
  /**
   * Dial actions that are waiting to be returned by `pollAction`. The queue holds at most one
   * action for each dial target.
   */
  readonly #actions: DialAction[] = [];
  /** The peers that an outage may have cut off, and the time until which OUTAGE_REDIAL applies. */
  readonly #outageUntilMs = new LRUCache<PeerName, number>({ max: OUTAGE_REDIAL.maxPeers });
  readonly #remoteTargetCount = new OwnedFact(0);
  #wakeAtMs: number | null = null;
  /** The result of the last topology scan. Sessions that start or end then correct its delays. */
  #chosen: ChosenAddresses = chooseNothing();
  /** The earliest time at which the topology may be scanned again. */
  #earliestScanMs = Number.NEGATIVE_INFINITY;
  /** The time at which the next topology scan is due, or Infinity if nothing has changed. */
  #scanAtMs = Number.POSITIVE_INFINITY;
  /** The number of peers in the topology when it was last scanned for peers to dial. */
  #peerCount = 0;
  readonly counters = {
    'dial-attempts': 0,
    'dial-failures': 0,
    'dial-addresses-refused': 0,
  };

  constructor(options: DialerOptions, deps: DialerDeps) {
    this.#options = options;
    this.#random = deps.random;
    this.#meshState = deps.meshState;
    this.locations = new PeerLocations(options.ownPort, this.#targets);
    this.#gate = new DialGate(this.locations.configured, options.isOverlayAddress);
  }

  /**
   * Adds configured peers, or replaces the whole list. Any of the given peers that are waiting for
   * a retry are dialled immediately.
   */
  connect(items: readonly ResolvedTarget[], replace: boolean, nowMs: number): void {
    const given = new Set(items.map(({ text }) => text));
    const isInLongList = items.length > MANY_DIRECT_PEERS;
    this.locations.add(
      items.map((item) => ({ ...item, isInLongList })),
      replace,
    );
    const { connections, connectedPeers, peerState } = this.#meshState();
    const connectedIps = new Set(
      [...connections].map(({ remoteAddr }) => parseEndpointIp(remoteAddr)),
    );
    for (const { text, ips, target: key } of this.locations.configured.all()) {
      const target = given.has(text) ? this.#targets.get(key) : undefined;
      if (target === undefined) continue;
      target.claimedPeer = null;
      if (target.isBusy) continue;
      target.tryNow(nowMs);
      target.unusableAddresses.clear();
      const isElsewhere = target.peer !== null && connectedPeers.has(target.peer);
      const isRemoved = target.peer !== null && peerState(target.peer) === 'removed';
      // Forget which peer was at this address if that peer was removed or is now connected at a
      // different address. Another host may have taken over the address.
      if ((isElsewhere && !ips.some((ip) => connectedIps.has(ip))) || isRemoved) target.peer = null;
    }
    this.#scanTopology(nowMs);
  }

  /**
   * Removes configured peers by name or address, and leaves existing connections open. Returns the
   * former neighbours at those addresses that are no longer in the topology.
   */
  forget(texts: readonly string[], nowMs: number, keepsNeighbours = false): PeerName[] {
    const absent = this.locations.forget(texts, keepsNeighbours);
    this.#scanTopology(nowMs);
    return absent;
  }

  /** Applies OUTAGE_REDIAL to the saved neighbours, because a host boots faster than its modem. */
  start(nowMs: number): void {
    for (const { name } of this.locations.neighbours.list())
      this.#outageUntilMs.set(name, nowMs + OUTAGE_REDIAL.durationMs);
  }

  /**
   * Retries all idle targets immediately, after the host's addresses, routes or links have changed.
   */
  retryNow(nowMs: number): void {
    for (const target of this.#targets.values()) if (!target.isBusy) target.tryNow(nowMs);
    this.#scanTopology(nowMs);
  }

  /** Updates the targets after a change to the topology or the local connections. */
  refreshTargets(nowMs: number): void {
    this.#scheduleScan(nowMs);
    if (nowMs >= this.#scanAtMs) this.#scanTopology(nowMs);
    else this.#reconcileTargets(nowMs);
  }

  /**
   * Schedules a refresh after a topology update, which may contain new addresses. A burst of
   * updates causes only one refresh.
   */
  scheduleTargetRefresh(nowMs: number): void {
    const delayMs = Math.max(REFRESH_DELAY_MS, this.#peerCount * REFRESH_MS_PER_PEER);
    this.#scheduleScan(nowMs + Math.min(delayMs, MAX_REFRESH_DELAY_MS));
  }

  #scheduleScan(atMs: number): void {
    this.#scanAtMs = Math.min(this.#scanAtMs, Math.max(atMs, this.#earliestScanMs));
  }

  /**
   * Handles a failure to open a TCP connection to the target.
   * @param address The address with the most informative error, if the target has several.
   */
  handleAttemptFailed(key: string, reason: DialError, nowMs: number, address = key): void {
    const target = this.#targets.get(key);
    if (target !== undefined) {
      target.lastAddress = address;
      this.counters['dial-failures'] += 1;
      const ignored = this.#chosen.unverified.has(key) ? 0 : this.#chosen.unverified.size;
      const spreadMs = (this.#targets.size - ignored) * DIAL_BACKOFF_PER_TARGET_MS;
      const usualMs = isSpeculative(key) ? MAX_SPECULATIVE_BACKOFF_MS : MAX_UNREACHABLE_BACKOFF_MS;
      const longestMs = Math.max(
        this.#isInOutage(key, target) ? OUTAGE_REDIAL.backoffMs : usualMs,
        spreadMs,
      );
      target.retryLater(reason, this.#random.float(), nowMs, longestMs);
    }
    if (this.locations.dropIfReplaced(key)) {
      this.#scanTopology(nowMs);
      return;
    }
    // A failed dial changes neither the topology nor the connections, so the full topology scan in
    // `refreshTargets` can usually be skipped. However, that scan also removes neighbours that have
    // been absent for too long, so run it if one of them has expired.
    if (nowMs > this.locations.neighbours.forgetAtMs) this.refreshTargets(nowMs);
    else this.#reconcileTargets(nowMs);
  }

  /** Marks the target as connected after its session has been admitted. */
  handleConnected(key: string, peer: PeerName, nowMs: number): void {
    const target = this.#targets.get(key);
    if (target === undefined) return;
    target.state = 'connected';
    target.peer = peer;
    target.lastError = null;
    this.#chosen.delaysMs.delete(key);
    this.refreshTargets(nowMs);
  }

  /**
   * Handles an outbound session that either end has closed or refused.
   * @param peer The remote peer, or null if it did not identify itself.
   * @param address The address that answered, if the target has several.
   */
  handleEnded(
    key: string,
    reason: DialError,
    peer: PeerName | null,
    nowMs: number,
    address = key,
  ): void {
    const isOutage = peer !== null && OUTAGE_CODES.includes(reason.code);
    if (isOutage) this.#outageUntilMs.set(peer, nowMs + OUTAGE_REDIAL.durationMs);
    const target = this.#targets.get(key);
    if (target !== undefined) {
      target.peer = peer ?? target.peer;
      target.lastAddress = address;
      const isUseless =
        target.state === 'attempting' &&
        (peer === null || isSpeculative(key) || reason.code === CLOSE_CODE_LEGACY_PEER_OVER_IPV6);
      if (isUseless) target.unusableAddresses.add(address);
      const hasNextAddress = isUseless && this.#usableAddresses(key, target).length > 0;
      const retry = decideRetry(target, { code: reason.code, isOutage, hasNextAddress }, nowMs);
      this.#scheduleRetry(target, retry, reason, nowMs);
      // Assume for now that this address should be redialled. If the connection is no longer
      // needed, the next topology scan removes the address.
      if (needsConnection(target.peer, this.#meshState())) this.#chosen.delaysMs.set(key, 0);
    }
    this.refreshTargets(nowMs);
  }

  #scheduleRetry(target: DialTarget, retry: Retry, reason: DialError, nowMs: number): void {
    if (retry.kind === 'next-address') {
      // Keep the backoff for when all addresses have failed.
      target.state = 'waiting';
      target.nextAttemptAtMs = nowMs;
    } else if (retry.kind === 'now') {
      target.lastError = { code: reason.code, text: reason.text };
      target.tryNow(nowMs);
    } else {
      target.backoffMs = retry.backoffMs;
      target.retryLater(reason, this.#random.float(), nowMs, MAX_DIAL_BACKOFF_MS);
    }
  }

  handleTimeout(nowMs: number): void {
    if (nowMs >= this.#scanAtMs) this.#scanTopology(nowMs);
    else if (this.#wakeAtMs !== null && nowMs >= this.#wakeAtMs) this.#reconcileTargets(nowMs);
  }

  nextTimeoutMs(): number {
    return Math.min(this.#wakeAtMs ?? Infinity, this.#scanAtMs);
  }

  pollAction(): DialAction | null {
    return this.#actions.shift() ?? null;
  }

  /** See `DialGate.admit`. */
  admit(addresses: readonly string[], nowMs: number): string[] | null {
    return this.#gate.admit(addresses, nowMs);
  }

  /** Returns the status of all targets, sorted by address. */
  targets(): DialTargetStatus[] {
    const isDirect = this.locations.configured.targets();
    const known = new Map(
      this.locations.neighbours
        .list()
        .map(({ name, address }) => [this.locations.configured.targetOf(address), name]),
    );
    // A discovered target outlives its peer until its last attempt ends, whose failure is no fault.
    const ordinary = [...this.#targets].filter(
      ([key, { state }]) =>
        !isSpeculative(key) &&
        (state !== 'attempting' || isDirect.has(key) || this.#chosen.delaysMs.has(key)),
    );
    const statuses = ordinary.map(([key, target]): DialTargetStatus => {
      const { lastError, lastAddress: address } = target;
      const state = isDirect.has(key) && target.isProbablyRedundant ? 'suspended' : target.state;
      const tryAtMs = target.isBusy ? null : target.nextAttemptAtMs;
      const peer =
        this.locations.peerAt(key) ??
        known.get(key) ??
        this.#chosen.discovered.get(key) ??
        this.locations.formerPeerAt(key) ??
        target.claimedPeer;
      const nickname = peer === null ? '' : this.locations.neighbours.nicknameOf(peer);
      const isInMesh = this.#chosen.discovered.has(key);
      const shown = { address, peer, nickname, state, direct: isDirect.has(key) };
      return { ...shown, isInMesh, hasLeft: this.locations.hasLeft(key), tryAtMs, lastError };
    });
    return statuses.sort((a, b) => (a.address < b.address ? -1 : 1));
  }

  /** Returns the number of configured peers, excluding any that turned out to be this host. */
  remoteTargetCount(): number {
    return this.#remoteTargetCount.value;
  }

  #countRemoteTargets(): number {
    const isSelf = (key: string): boolean =>
      this.#targets.get(key)?.lastError?.code === CLOSE_CODE_CONNECTED_TO_SELF;
    return [...this.locations.configured.targets().keys()].filter((key) => !isSelf(key)).length;
  }

  /** Scans the topology for the addresses that need a connection. */
  #scanTopology(nowMs: number): void {
    const view = this.#meshState();
    const present = this.locations.update(view, nowMs);
    const { locations } = this;
    const known = { ...this.#options, locations, targets: this.#targets, present };
    const chosen = chooseAddresses(view, known, this.#random);
    this.#chosen = chosen;
    this.counters['dial-addresses-refused'] += chosen.refusedCount;
    for (const [key, peer] of chosen.claims)
      this.#targets.getOrInsertComputed(key, () => new DialTarget(key, 0)).claimedPeer = peer;
    for (const key of locations.configured.targets().keys()) {
      const target = this.#targets.get(key);
      if (target !== undefined) target.isProbablyRedundant = chosen.probablyRedundant.has(key);
    }
    const links = view.peers.values().reduce((sum, { connections }) => sum + connections.size, 0);
    this.#peerCount = view.peers.size;
    this.#earliestScanMs = nowMs + Math.floor(links / LINKS_PER_PAUSE_MS);
    this.#scanAtMs = Number.POSITIVE_INFINITY;
    this.#reconcileTargets(nowMs);
  }

  /**
   * Adds and removes dial targets to match the last topology scan. Then starts the connection
   * attempts that are due, and schedules the next wake-up.
   */
  #reconcileTargets(nowMs: number): void {
    const direct = this.locations.configured.targets();
    const wanted = this.#chosen.delaysMs;
    for (const [address, waitMs] of wanted) {
      const target = this.#targets.get(address);
      if (target === undefined) {
        this.#targets.set(address, new DialTarget(address, nowMs + waitMs));
      } else if (target.state === 'suspended') {
        target.state = 'waiting';
        // An error whose backoff ended during the suspension does not explain a new outage.
        if (nowMs > target.nextAttemptAtMs) target.lastError = null;
      }
    }
    let discoveredAttempts = 0;
    for (const [address, { state }] of this.#targets) {
      if (state === 'attempting' && !direct.has(address)) discoveredAttempts++;
    }
    this.#wakeAtMs = null;
    // Targets pass the limits in the order in which they became due, but unverified ones come last.
    const rank = (address: string) => Number(this.#chosen.unverified.has(address));
    const idle = [...this.#targets].filter(([, target]) => !target.isBusy);
    idle.sort(([x, a], [y, b]) => rank(x) - rank(y) || a.nextAttemptAtMs - b.nextAttemptAtMs);
    let isRateLimited = false;
    for (const [address, target] of idle) {
      const isDirect = direct.has(address);
      if (!wanted.has(address)) {
        // At the connection limit, suspend the target instead of deleting it, so that it keeps its
        // backoff. Without the backoff, this router could alternate in a tight loop between two
        // peers that both refuse it.
        if (isDirect || this.#chosen.isAtConnectionLimit) target.state = 'suspended';
        else this.#targets.delete(address);
        continue;
      }
      if (nowMs >= target.nextAttemptAtMs && this.#wouldDuplicateSession(address, target))
        target.nextAttemptAtMs = nowMs + SPECULATIVE_WAIT_MS;
      if (nowMs >= target.nextAttemptAtMs) {
        // A target that is skipped because too many attempts are in progress needs no timer,
        // because this method runs again whenever an attempt ends.
        if (!isDirect && discoveredAttempts >= MAX_CONCURRENT_DISCOVERY_DIALS) continue;
        if (isRateLimited && !this.locations.configured.isUserAddress(address)) continue;
        if (!this.#tryAttempt(address, target, isDirect, nowMs)) isRateLimited = true;
        if (target.isBusy && !isDirect) discoveredAttempts++;
      } else this.#wakeAtMs = Math.min(this.#wakeAtMs ?? Infinity, target.nextAttemptAtMs);
    }
    if (isRateLimited) this.#wakeAtMs = nowMs + DIAL_RATE.refillMs;
    this.#remoteTargetCount.value = this.#countRemoteTargets();
  }

  /**
   * Dials a target, or drops it if `admit` allows none of its addresses. Returns false if the
   * target must wait for the rate limit.
   */
  #tryAttempt(key: string, target: DialTarget, direct: boolean, nowMs: number): boolean {
    if (this.#usableAddresses(key, target).length === 0) target.unusableAddresses.clear();
    const addresses = this.admit(this.#usableAddresses(key, target), nowMs);
    if (addresses === null) return false;
    if (addresses.length === 0) {
      this.counters['dial-addresses-refused'] += 1;
      this.#targets.delete(key);
      this.#chosen.delaysMs.delete(key);
      return true;
    }
    this.counters['dial-attempts'] += 1;
    target.state = 'attempting';
    const timeout = this.#isInOutage(key, target) && { timeoutMs: OUTAGE_REDIAL.timeoutMs };
    this.#actions.push({ type: 'dial', target: key, addresses, direct, ...timeout });
    return true;
  }

  #isInOutage(key: string, target: DialTarget): boolean {
    const peer = target.peer ?? this.locations.neighbours.nameAt(key);
    return peer !== null && target.nextAttemptAtMs < (this.#outageUntilMs.get(peer) ?? 0);
  }

  #usableAddresses(key: string, { unusableAddresses }: DialTarget): readonly string[] {
    const addresses = this.locations.configured.targets().get(key) ?? listAddressesInKey(key);
    return addresses.filter((address) => !unusableAddresses.has(address));
  }

  /** Returns whether a speculative target must wait for a handshake at one of its addresses. */
  #wouldDuplicateSession(key: string, target: DialTarget): boolean {
    if (!isSpeculative(key)) return false;
    const addresses = this.#usableAddresses(key, target);
    const { sessions = [] } = this.#meshState();
    return [...sessions].some(({ remoteAddr }) => addresses.includes(remoteAddr));
  }
}
