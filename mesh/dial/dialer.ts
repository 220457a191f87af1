/**
 * Decides which addresses to dial and when to retry. Targets come from three sources: peers that
 * the user configured (all addresses of a name form one target), the endpoints of the peers in
 * the topology, and former neighbours that have left it. Former neighbours are included because a
 * host that has lost all its connections no longer learns any addresses.
 *
 * An ordinary target is an address that has worked for some host. If a peer has further endpoints,
 * they form one _speculative_ target. They may lead to other machines, so the status omits them.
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
import {
  type Endpoint,
  formatEndpoint,
  type Ip,
  isPrivateAddress,
  parseEndpoint,
  parseEndpointIp,
} from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { normalizeTargetAddress } from '../../lib/core/peer-target-address.ts';
import type { Random } from '../../lib/core/random.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import {
  CLOSE_CODE_CONNECTED_TO_SELF,
  CLOSE_CODE_LEGACY_PEER_OVER_IPV6,
} from '../peer/close-reasons.ts';
import type { PeerPresence } from '../records/peer-presence-tracker.ts';
import { isValidRemote, toDiallableAddress } from '../topology/link-address.ts';
import type { LinkSelection } from '../topology/link-selector.ts';
import type { PeerLink } from '../topology/peer-entry.ts';
import {
  type ConfiguredPeer,
  ConfiguredPeers,
  LAN_TARGET_PREFIX,
  type ResolvedTarget,
} from './configured-peers.ts';
import {
  BACKOFF_RESET_AFTER_MS,
  DIAL_BACKOFF_PER_TARGET_MS,
  type DialError,
  DialTarget,
  type DialTargetState,
  INITIAL_DIAL_BACKOFF_MS,
  MAX_DIAL_BACKOFF_MS,
  MAX_UNREACHABLE_BACKOFF_MS,
  OUTAGE_CODES,
  OUTAGE_REDIAL,
  SELF_DIAL_BACKOFF_MS,
} from './dial-target.ts';
import { KnownNeighbours, type KnownPeer } from './known-neighbours.ts';
import { TargetOwners } from './target-owners.ts';

type Endpoints = readonly (Endpoint & { readonly isObserved: boolean })[];

/**
 * If more than this many peers are configured, the first connection attempts are spread out over
 * time. Dialling them all at once is unnecessary, because the first few connections usually provide
 * a route to the rest. Only in a list this long can gossip make an attempt unnecessary, because all
 * nodes of a large cluster would otherwise dial each other.
 */
const MANY_DIRECT_PEERS = 50;
/**
 * In a network of up to this many peers, every newly discovered peer is dialled immediately. In a
 * larger network, dialling is delayed to give the topology time to converge, unless local workloads
 * are exchanging traffic with the peer. The delay is CHOSEN_WAIT_MS for peers that this router
 * needs as neighbours, and REST_WAIT_MS for all other peers.
 */
const FEW_PEERS = 10;
const CHOSEN_WAIT_MS = 2_000;
const REST_WAIT_MS = 3_000;
/**
 * When two peers discover each other, the one with the higher peer name waits this much longer
 * before dialling. This stops them from dialling each other at the same time.
 */
const HIGHER_NAME_DELAY_MS = 2_500;
/** Head start for a peer's ordinary target over its speculative one. */
const SPECULATIVE_WAIT_MS = 1_000;
/** Maximum backoff of a speculative target, most of which never answer. */
const MAX_SPECULATIVE_BACKOFF_MS = 30_000;
/** The key of a speculative target is this prefix, followed by its addresses with commas. */
const SPECULATIVE_PREFIX = 'any of ';
const isSpeculative = (key: string): boolean => key.startsWith(SPECULATIVE_PREFIX);
/**
 * Maximum number of dial targets learnt from gossip. It limits how many fake addresses a hostile
 * peer can make this router dial. A mesh needs about one target per host.
 */
export const MAX_DISCOVERED_TARGETS = 4_096;

/**
 * Maximum number of concurrent attempts to addresses learnt from gossip. Configured peers are
 * exempt.
 */
export const MAX_CONCURRENT_DISCOVERY_DIALS = 64;
/**
 * The rate limit on dialled addresses. It is above the ten attempts per second at which unreachable
 * targets are retried, and the burst lets a host join a full mesh without waiting.
 */
const DIAL_RATE = { capacity: 128, refillMs: 70 };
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

export interface DialerOptions {
  readonly ownPort: number;
  /** Whether to dial addresses learnt from the topology. */
  readonly discovery: boolean;
  /** Maximum number of inbound and outbound connections, or 0 for no limit. */
  readonly connLimit: number;
  readonly isOverlayAddress?: ((ip: Ip) => boolean) | undefined;
}

/** The mesh state that the dialer depends on. */
export interface DialerMeshState {
  /** This router's admitted connections, inbound and outbound. */
  readonly connections: Iterable<{ readonly remoteAddr: string; readonly outbound: boolean }>;
  /** All sessions, including those whose handshake is in progress. */
  readonly sessions?: Iterable<{ readonly remoteAddr: string }>;
  readonly endpoints?: {
    of(peer: PeerName): Endpoints;
    usable(peer: PeerName, candidates?: Endpoints): Endpoints;
    isPrivatelyLinked(peer: PeerName): boolean;
  };
  /** Returns whether `weave forget` was run at either end of the connection to a neighbour. */
  readonly isForgotten?: (peer: PeerName) => boolean;
  /** All peers in the topology, possibly including this router. */
  readonly peers: ReadonlyMap<
    PeerName,
    {
      readonly name: PeerName;
      readonly nickname: string;
      /** The peer's UID, which is 0 until the peer's own topology entry has arrived. */
      readonly uid?: bigint;
      readonly connections: ReadonlyMap<PeerName, PeerLink>;
    }
  >;
  readonly localPeer: PeerName;
  readonly connectedPeers: ReadonlySet<PeerName>;
  /** Number of connections, inbound and outbound, to compare with the limit. */
  readonly connectionCount: number;
  /** The peers that this router wants connections to. */
  readonly linkSelection: LinkSelection;
  /** Returns the ID of a peer's key, or null if the peer has no certificate. */
  readonly keyIdOf: (peer: PeerName) => string | null;
  /** Returns whether a peer is in the topology and, if not, why it is absent. */
  readonly peerState: (peer: PeerName) => PeerPresence;
}

export interface DialerDeps {
  readonly random: Random;
  readonly meshState: () => DialerMeshState;
}

/**
 * Asks the caller to try these addresses until a TCP connection succeeds. The caller reports the
 * result to `Mesh.handleDialed` or `Mesh.handleDialFailed`.
 */
export interface DialAction {
  readonly type: 'dial';
  /** The target key, which must be passed back with the result. */
  readonly target: string;
  /** The host's `ip:port` addresses in dialling order. Never empty. */
  readonly addresses: readonly string[];
  /**
   * Whether the user configured this target, in which case the peer need not be in the topology
   * yet.
   */
  readonly direct: boolean;
  /** The connect timeout, if it differs from the default. */
  readonly timeoutMs?: number;
}

export interface DialTargetStatus {
  /** The target's address. If there are several, this is the one that `lastError` refers to. */
  readonly address: string;
  /** The peer that last answered at this address or is advertised there, or null if unknown. */
  readonly peer: PeerName | null;
  /** The peer's nickname from when it was last a neighbour, or an empty string if unknown. */
  readonly nickname: string;
  readonly state: DialTargetState;
  readonly direct: boolean;
  /** Whether other peers report links to this address in the topology. */
  readonly isInMesh: boolean;
  /** Whether this is a configured peer that has left the network. */
  readonly hasLeft: boolean;
  /**
   * The time at which the next attempt is due, or null unless the target is waiting or suspended.
   */
  readonly tryAtMs: number | null;
  /**
   * The error with which the last attempt or session ended. It is null if there has been no error,
   * or if the target is connected.
   */
  readonly lastError: DialError | null;
}

export class Dialer {
  readonly #options: DialerOptions;
  readonly #random: Random;
  readonly #meshState: () => DialerMeshState;
  readonly #configuredPeers: ConfiguredPeers;
  readonly #rateLimit = new TokenBucket(DIAL_RATE, 0);
  readonly #knownNeighbours = new KnownNeighbours();
  /**
   * The configured peers that have left the network, by target key. They are still dialled, because
   * a new router may start there, but their silence is no fault.
   */
  readonly #departedPeers = new Map<string, PeerName>();
  /**
   * The configured peers that have since connected at another address, by target key. An entry says
   * whose silence a failure is, but stops no dialling, because another host may take the address.
   */
  readonly #movedPeers = new Map<string, PeerName>();
  readonly #targetOwners = new TargetOwners();
  /**
   * The configured peers whose replacement is reached only through other hosts, by target key. It
   * may have the same address without knowing it, so such a peer is dropped only if a dial fails.
   */
  readonly #replacedPeers = new Map<string, ConfiguredPeer>();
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
  /**
   * The addresses that should be dialled, according to the last topology scan. Each value is the
   * delay in milliseconds before the first attempt.
   */
  #dialDelayMsByAddress = new Map<string, number>();
  /**
   * Peers that this router should connect to but is not connected to yet, keyed by the address
   * found in the last topology scan.
   */
  #discoveredPeerByAddress: ReadonlyMap<string, PeerName> = new Map();
  /**
   * The discovered addresses that come only from unsigned links, and not from a peer's signed list,
   * an earlier session or the user. One member can invent thousands, so they delay no other target.
   */
  #unverifiedAddresses = new Set<string>();
  /**
   * Whether this router was at its connection limit when it last scanned the topology for peers to
   * dial.
   */
  #isAtConnectionLimit = false;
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
    this.#configuredPeers = new ConfiguredPeers(options.ownPort);
  }

  /**
   * Adds configured peers, or replaces the whole list. Any of the given peers that are waiting for
   * a retry are dialled immediately. Adding a peer again after it has left means that a router is
   * expected at its address, so its silence becomes a fault.
   */
  connect(items: readonly ResolvedTarget[], replace: boolean, nowMs: number): void {
    if (replace) {
      this.#configuredPeers.clear();
      this.#knownNeighbours.clear();
      this.#departedPeers.clear();
      this.#movedPeers.clear();
      this.#targetOwners.clear();
    }
    const given = new Set(items.map(({ text }) => text));
    const before = this.#configuredPeers.targets();
    const isInLongList = items.length > MANY_DIRECT_PEERS;
    for (const item of items) this.#configuredPeers.set({ ...item, isInLongList });
    this.#pruneDepartedPeers(before);
    const { connections, connectedPeers, peerState } = this.#meshState();
    const connectedIps = new Set(
      [...connections].map(({ remoteAddr }) => parseEndpointIp(remoteAddr)),
    );
    for (const { text, ips, target: key } of this.#configuredPeers.all()) {
      const target = given.has(text) ? this.#targets.get(key) : undefined;
      if (target === undefined) continue;
      if (before.has(key) && this.#departedPeers.delete(key)) target.peer = null;
      if (before.has(key)) this.#movedPeers.delete(key);
      if (before.has(key)) this.#targetOwners.renew(key);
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
    const absent: PeerName[] = [];
    for (const text of texts.map(normalizeTargetAddress)) {
      // The end of a neighbour's LAN announcements does not mean that it has left the network.
      if (!keepsNeighbours && !text.startsWith(LAN_TARGET_PREFIX))
        absent.push(...this.#knownNeighbours.forgetByAddress(this.matchTarget(text).matches));
      for (const peer of this.#configuredPeers.find(text)) this.#deleteConfiguredPeer(peer.text);
    }
    this.#scanTopology(nowMs);
    return absent;
  }

  /**
   * Returns a test for the `ip:port` addresses of a target, and the peers that are known to answer
   * there. A string that matches no configured peer is treated as the address of a discovered
   * neighbour.
   */
  matchTarget(given: string): { matches: (address: string) => boolean; peers: PeerName[] } {
    const text = normalizeTargetAddress(given);
    const configured = this.#configuredPeers;
    const texts = configured.find(text).map((peer) => peer.text);
    const named = configured.all().filter((peer) => texts.includes(peer.text));
    const ips: readonly string[] =
      named.length > 0 ? named.flatMap((peer) => peer.ips) : [parseEndpointIp(text) ?? text];
    // Ports are ignored, because an inbound connection can come from any port. However, hosts
    // behind one NAT may be configured with the same IP address and different ports.
    const isOtherTarget = (key: string): boolean =>
      named.length > 0 &&
      configured.targets().has(key) &&
      !named.some(({ target }) => target === key);
    return {
      matches: (address) =>
        ips.includes(parseEndpointIp(address) ?? address) &&
        !isOtherTarget(configured.targetOf(address)),
      peers: named.flatMap(({ target }) => this.#peerAt(target) ?? []),
    };
  }

  /** Removes a peer from the list of current and former neighbours. */
  forgetNeighbour(peer: PeerName): void {
    this.#knownNeighbours.delete(peer);
  }

  /** Restores the list of neighbours that was saved before the router restarted. */
  restoreNeighbours(peers: readonly KnownPeer[]): void {
    this.#knownNeighbours.restore(peers.filter(({ hasLeft, hasMoved }) => !hasLeft && !hasMoved));
    for (const { name, address, hasLeft, hasMoved, keyId = null } of peers) {
      this.#targetOwners.set(address, name, keyId);
      if (hasMoved) this.#movedPeers.set(address, name);
      if (hasLeft) this.#departedPeers.set(address, name);
    }
  }

  /** Applies OUTAGE_REDIAL to the saved neighbours, because a host boots faster than its modem. */
  start(nowMs: number): void {
    for (const { name } of this.#knownNeighbours.list())
      this.#outageUntilMs.set(name, nowMs + OUTAGE_REDIAL.durationMs);
  }

  /**
   * Returns true if the peer is a current or former neighbour. Such a peer is accepted even if it
   * is not in the topology.
   */
  isKnownNeighbour(name: PeerName): boolean {
    return this.#knownNeighbours.has(name);
  }

  /**
   * Returns the current and former neighbours, so that they can be saved and redialled after a
   * restart, and the configured peers that have left the network or moved.
   */
  knownPeers(): KnownPeer[] {
    const departed = [...this.#departedPeers].map(([address, name]) => ({
      name,
      address,
      hasLeft: true,
    }));
    const moved = [...this.#movedPeers].map(([address, name]) => ({
      name,
      address,
      hasMoved: true,
    }));
    return [...departed, ...moved, ...this.#knownNeighbours.list()].map((peer) => {
      const keyId = this.#targetOwners.keyIdAt(peer.address, peer.name);
      return keyId === null ? peer : { ...peer, keyId };
    });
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
      const ignored = this.#unverifiedAddresses.has(key) ? 0 : this.#unverifiedAddresses.size;
      const spreadMs = (this.#targets.size - ignored) * DIAL_BACKOFF_PER_TARGET_MS;
      const usualMs = isSpeculative(key) ? MAX_SPECULATIVE_BACKOFF_MS : MAX_UNREACHABLE_BACKOFF_MS;
      const longestMs = Math.max(
        this.#isInOutage(key, target) ? OUTAGE_REDIAL.backoffMs : usualMs,
        spreadMs,
      );
      target.retryLater(reason, this.#random.float(), nowMs, longestMs);
    }
    const replaced = this.#replacedPeers.get(key);
    if (replaced !== undefined) {
      this.#dropDeadAddress(replaced);
      this.#scanTopology(nowMs);
      return;
    }
    // A failed dial changes neither the topology nor the connections, so the full topology scan in
    // `refreshTargets` can usually be skipped. However, that scan also removes neighbours that have
    // been absent for too long, so run it if one of them has expired.
    if (nowMs > this.#knownNeighbours.forgetAtMs) this.refreshTargets(nowMs);
    else this.#reconcileTargets(nowMs);
  }

  /** Marks the target as connected after its session has been admitted. */
  handleConnected(key: string, peer: PeerName, nowMs: number): void {
    const target = this.#targets.get(key);
    if (target === undefined) return;
    target.state = 'connected';
    target.peer = peer;
    target.lastError = null;
    this.#dialDelayMsByAddress.delete(key);
    this.refreshTargets(nowMs);
  }

  /** Remembers the UDP endpoint of a hole-punched session. */
  handlePunched({ name, nickname }: { name: PeerName; nickname: string }, address: string): void {
    const usable = this.#meshState().endpoints?.usable(name).map(formatEndpoint) ?? [];
    const known = usable.length > 0 ? usable : this.#knownNeighbours.addressesOf(name);
    const others = known.filter((other) => other !== address);
    this.#knownNeighbours.recordConnected(name, address, others, nickname, true);
  }

  /** Returns the endpoints of the peers whose last session was hole-punched, best first. */
  punchedEndpoints(): Map<PeerName, Endpoint[]> {
    const punched = this.#knownNeighbours.list().filter(({ isPunched }) => isPunched);
    const endpointsOf = (name: PeerName): Endpoint[] =>
      this.#knownNeighbours.addressesOf(name).flatMap((address) => parseEndpoint(address) ?? []);
    return new Map(punched.map(({ name }) => [name, endpointsOf(name)]));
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
      // A socket error, such as a NAT's reset, does not show that the peer refuses this host.
      const isBroken = target.state === 'connected' && reason.code.startsWith('socket-');
      const resetAfterMs = isBroken ? OUTAGE_REDIAL.timeoutMs : BACKOFF_RESET_AFTER_MS;
      const isUseless =
        target.state === 'attempting' &&
        (peer === null || isSpeculative(key) || reason.code === CLOSE_CODE_LEGACY_PEER_OVER_IPV6);
      if (isUseless) target.unusableAddresses.add(address);
      if (isUseless && this.#usableAddresses(key, target).length > 0) {
        // Try the next address at once, but keep the backoff for when all addresses have failed.
        target.state = 'waiting';
        target.nextAttemptAtMs = nowMs;
      } else if (isOutage || nowMs > target.nextAttemptAtMs + resetAfterMs) {
        target.lastError = { code: reason.code, text: reason.text };
        target.tryNow(nowMs);
      } else {
        // A host that is joining is about to start its router.
        if (reason.code === 'join-client') target.backoffMs = INITIAL_DIAL_BACKOFF_MS;
        // This router has connected to itself. Do not give up on the address, because an attacker
        // on the path may have reflected the connection. Retry slowly instead.
        if (reason.code === CLOSE_CODE_CONNECTED_TO_SELF) {
          target.backoffMs = Math.max(target.backoffMs, SELF_DIAL_BACKOFF_MS);
        }
        target.retryLater(reason, this.#random.float(), nowMs, MAX_DIAL_BACKOFF_MS);
      }
      const { linkSelection, connectedPeers, isForgotten } = this.#meshState();
      const isNeeded =
        target.peer === null ||
        (!connectedPeers.has(target.peer) &&
          !isForgotten?.(target.peer) &&
          (linkSelection.isFullMesh || linkSelection.selectedPeers.has(target.peer)));
      // Assume for now that this address should be redialled. If the connection is no longer
      // needed, the next topology scan removes the address.
      if (isNeeded) this.#dialDelayMsByAddress.set(key, 0);
    }
    this.refreshTargets(nowMs);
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

  /**
   * The gate that every outgoing TCP connection of the mesh passes. Returns those of a host's
   * `ip:port` addresses that may be dialled, or null if the rate limit has been reached.
   *
   * Other hosts choose most addresses, so one member could otherwise make all routers probe their
   * local services or flood third parties. Only addresses that the user configured are exempt.
   *
   * UDP probes get the same address check in `selectEndpoints`. Hole punching has its own rate
   * limit, because both hosts must start at the same moment, so it cannot wait in a queue.
   */
  admit(addresses: readonly string[], nowMs: number): string[] | null {
    const { isOverlayAddress = () => false } = this.#options;
    let cost = 0;
    const allowed = addresses.filter((address) => {
      if (this.#configuredPeers.isUserAddress(address)) return true;
      const endpoint = parseEndpoint(address);
      if (endpoint === null || !isValidRemote(endpoint, isOverlayAddress)) return false;
      cost++;
      return true;
    });
    return this.#rateLimit.tryTake(nowMs, cost) ? allowed : null;
  }

  /** Returns the status of all targets, sorted by address. */
  targets(): DialTargetStatus[] {
    const isDirect = this.#configuredPeers.targets();
    const known = new Map(
      this.#knownNeighbours
        .list()
        .map(({ name, address }) => [this.#configuredPeers.targetOf(address), name]),
    );
    // A discovered target outlives its peer until its last attempt ends, whose failure is no fault.
    const ordinary = [...this.#targets].filter(
      ([key, { state }]) =>
        !isSpeculative(key) &&
        (state !== 'attempting' || isDirect.has(key) || this.#dialDelayMsByAddress.has(key)),
    );
    const statuses = ordinary.map(([key, target]): DialTargetStatus => {
      const { lastError, lastAddress: address } = target;
      const state = isDirect.has(key) && target.isProbablyRedundant ? 'suspended' : target.state;
      const tryAtMs = target.isBusy ? null : target.nextAttemptAtMs;
      const peer =
        this.#peerAt(key) ??
        known.get(key) ??
        this.#discoveredPeerByAddress.get(key) ??
        this.#movedPeers.get(key) ??
        target.claimedPeer;
      const nickname = peer === null ? '' : this.#knownNeighbours.nicknameOf(peer);
      const isInMesh = this.#discoveredPeerByAddress.has(key);
      const shown = { address, peer, nickname, state, direct: isDirect.has(key) };
      return { ...shown, isInMesh, hasLeft: this.#departedPeers.has(key), tryAtMs, lastError };
    });
    return statuses.sort((a, b) => (a.address < b.address ? -1 : 1));
  }

  /** Returns the configured peers as the user entered them, for persistence. */
  configuredTargets(): string[] {
    return this.#configuredPeers.targetsAsEntered;
  }

  /** Returns the number of configured peers, excluding any that turned out to be this host. */
  remoteTargetCount(): number {
    return this.#remoteTargetCount.value;
  }

  #countRemoteTargets(): number {
    const isSelf = (key: string): boolean =>
      this.#targets.get(key)?.lastError?.code === CLOSE_CODE_CONNECTED_TO_SELF;
    return [...this.#configuredPeers.targets().keys()].filter((key) => !isSelf(key)).length;
  }

  /** Scans the topology for the addresses that need a connection. */
  #scanTopology(nowMs: number): void {
    const view = this.#meshState();
    const present = new Set<PeerName>();
    this.#peerCount = view.peers.size;
    let links = 0;
    for (const { name, connections } of view.peers.values()) {
      links += connections.size;
      present.add(name);
      if (name === view.localPeer) this.#noteNeighbours(connections, present, view);
    }
    this.#forgetDepartedPeers(present, view, nowMs);
    this.#dropRemoved(present, view);
    this.#dropReplaced(view);
    this.#noteDepartures(view);
    this.#earliestScanMs = nowMs + Math.floor(links / LINKS_PER_PAUSE_MS);
    this.#scanAtMs = Number.POSITIVE_INFINITY;
    this.#dialDelayMsByAddress = this.#wantedAddresses(view, present);
    this.#reconcileTargets(nowMs);
  }

  /**
   * Adds and removes dial targets to match the last topology scan. Then starts the connection
   * attempts that are due, and schedules the next wake-up.
   */
  #reconcileTargets(nowMs: number): void {
    const direct = this.#configuredPeers.targets();
    const wanted = this.#dialDelayMsByAddress;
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
    const rank = (address: string) => Number(this.#unverifiedAddresses.has(address));
    const idle = [...this.#targets].filter(([, target]) => !target.isBusy);
    idle.sort(([x, a], [y, b]) => rank(x) - rank(y) || a.nextAttemptAtMs - b.nextAttemptAtMs);
    let isRateLimited = false;
    for (const [address, target] of idle) {
      const isDirect = direct.has(address);
      if (!wanted.has(address)) {
        // At the connection limit, suspend the target instead of deleting it, so that it keeps its
        // backoff. Without the backoff, this router could alternate in a tight loop between two
        // peers that both refuse it.
        if (isDirect || this.#isAtConnectionLimit) target.state = 'suspended';
        else this.#targets.delete(address);
        continue;
      }
      if (nowMs >= target.nextAttemptAtMs && this.#wouldDuplicateSession(address, target))
        target.nextAttemptAtMs = nowMs + SPECULATIVE_WAIT_MS;
      if (nowMs >= target.nextAttemptAtMs) {
        // A target that is skipped because too many attempts are in progress needs no timer,
        // because this method runs again whenever an attempt ends.
        if (!isDirect && discoveredAttempts >= MAX_CONCURRENT_DISCOVERY_DIALS) continue;
        if (isRateLimited && !this.#configuredPeers.isUserAddress(address)) continue;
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
      this.#dialDelayMsByAddress.delete(key);
      return true;
    }
    this.counters['dial-attempts'] += 1;
    target.state = 'attempting';
    const timeout = this.#isInOutage(key, target) && { timeoutMs: OUTAGE_REDIAL.timeoutMs };
    this.#actions.push({ type: 'dial', target: key, addresses, direct, ...timeout });
    return true;
  }

  #isInOutage(key: string, target: DialTarget): boolean {
    const peer = target.peer ?? this.#knownNeighbours.nameAt(key);
    return peer !== null && target.nextAttemptAtMs < (this.#outageUntilMs.get(peer) ?? 0);
  }

  #usableAddresses(key: string, { unusableAddresses }: DialTarget): readonly string[] {
    const addresses =
      this.#configuredPeers.targets().get(key) ?? key.replace(SPECULATIVE_PREFIX, '').split(',');
    return addresses.filter((address) => !unusableAddresses.has(address));
  }

  /** Returns whether a speculative target must wait for a handshake at one of its addresses. */
  #wouldDuplicateSession(key: string, target: DialTarget): boolean {
    if (!isSpeculative(key)) return false;
    const addresses = this.#usableAddresses(key, target);
    const { sessions = [] } = this.#meshState();
    return [...sessions].some(({ remoteAddr }) => addresses.includes(remoteAddr));
  }

  #noteNeighbours(
    localLinks: ReadonlyMap<PeerName, PeerLink>,
    present: Set<PeerName>,
    { peers, endpoints, keyIdOf }: DialerMeshState,
  ): void {
    for (const link of localLinks.values()) {
      const { remotePeer } = link;
      const address = toDiallableAddress(link, this.#options.ownPort);
      if (address === null) continue;
      present.add(remotePeer);
      // A new host has taken over the address of a configured peer that left.
      const key = this.#configuredPeers.targetOf(address);
      const target = this.#departedPeers.delete(key) ? this.#targets.get(key) : undefined;
      if (target !== undefined) target.peer = remotePeer;
      const [previous = address, ...saved] = this.#knownNeighbours.addressesOf(remotePeer);
      const previousKey = this.#configuredPeers.targetOf(previous);
      if (this.#configuredPeers.targets().has(previousKey))
        this.#movedPeers.set(previousKey, remotePeer);
      this.#movedPeers.delete(key);
      if (this.#configuredPeers.targets().has(key))
        this.#targetOwners.set(key, remotePeer, keyIdOf(remotePeer));
      const others = endpoints?.of(remotePeer).length
        ? endpoints.usable(remotePeer).map(formatEndpoint)
        : saved;
      this.#knownNeighbours.recordConnected(
        remotePeer,
        address,
        others.filter((other) => other !== address),
        peers.get(remotePeer)?.nickname ?? '',
      );
    }
  }

  #forgetDepartedPeers(present: ReadonlySet<PeerName>, view: DialerMeshState, nowMs: number): void {
    // An isolated host cannot tell which peers are really gone, so it does not expire any.
    const mayExpire = (peer: PeerName): boolean =>
      view.connectionCount > 0 && view.keyIdOf(peer) === null;
    for (const { name, address } of this.#knownNeighbours.updatePresence(
      present,
      mayExpire,
      view.peerState,
      nowMs,
    )) {
      const key = this.#configuredPeers.targetOf(address);
      const target = this.#targets.get(key);
      // Hosts behind one NAT share an address, and the others must still be missed.
      const peer = this.#knownNeighbours.nameAt(address) ?? name;
      if (target !== undefined) target.peer = peer;
      // At startup, there is no target yet that could tell `#dropRemoved` whose address this is.
      else if (view.peerState(peer) === 'removed' && this.#configuredPeers.targets().has(key))
        this.#departedPeers.set(key, peer);
    }
  }

  /** Drops configured peers that have been removed from the network with `weave rmpeer`. */
  #dropRemoved(present: ReadonlySet<PeerName>, { peerState }: DialerMeshState): void {
    for (const { text, target } of this.#configuredPeers.all()) {
      const peer = this.#peerAt(target) ?? this.#movedPeers.get(target) ?? null;
      if (peer === null || present.has(peer) || peerState(peer) !== 'removed') continue;
      this.#deleteConfiguredPeer(text);
    }
  }

  /** Drops the configured addresses of hosts whose replacements have connected at other ones. */
  #dropReplaced({ peers, localPeer, connectedPeers, endpoints, keyIdOf }: DialerMeshState): void {
    const ipsOf = (peer: PeerName): Ip[] | null => {
      if (!peers.has(peer)) return null;
      const link = peers.get(localPeer)?.connections.get(peer);
      const linked = link && parseEndpointIp(toDiallableAddress(link, this.#options.ownPort) ?? '');
      return [...(linked ? [linked] : []), ...(endpoints?.of(peer) ?? []).map(({ ip }) => ip)];
    };
    this.#replacedPeers.clear();
    for (const configured of this.#configuredPeers.all()) {
      const peer = this.#targetOwners.findReplacedOwner(configured, { keyIdOf, ipsOf });
      if (peer === null) continue;
      if (connectedPeers.has(peer)) this.#dropDeadAddress(configured);
      else this.#replacedPeers.set(configured.target, configured);
    }
  }

  #dropDeadAddress({ text, target }: ConfiguredPeer): void {
    this.#knownNeighbours.forgetByAddress((address) => address === target);
    this.#deleteConfiguredPeer(text);
  }

  #deleteConfiguredPeer(text: string): void {
    const before = this.#configuredPeers.targets();
    this.#configuredPeers.delete(text);
    this.#pruneDepartedPeers(before);
  }

  /** Forgets the departed and moved peers whose targets from `before` are no longer configured. */
  #pruneDepartedPeers(before: ReadonlyMap<string, unknown>): void {
    for (const key of before.keys()) {
      if (this.#configuredPeers.targets().has(key)) continue;
      this.#departedPeers.delete(key);
      this.#movedPeers.delete(key);
      this.#targetOwners.delete(key);
    }
  }

  /** Updates which configured peers have left the network. */
  #noteDepartures({ peerState }: DialerMeshState): void {
    for (const key of this.#configuredPeers.targets().keys()) {
      const peer = this.#peerAt(key) ?? this.#movedPeers.get(key) ?? null;
      if (peer === null) continue;
      const state = peerState(peer);
      // No router may remember the peer's announcement any more, so `missing` changes nothing.
      if (state === 'left') this.#departedPeers.set(key, peer);
      else if (state !== 'missing' || this.#departedPeers.get(key) !== peer)
        this.#departedPeers.delete(key);
    }
  }

  /**
   * Returns the addresses to dial, each with the delay before its first attempt.
   * @param present The peers that are in the mesh.
   */
  #wantedAddresses(view: DialerMeshState, present: Set<PeerName>): Map<string, number> {
    const connected = new Set<string>();
    const inboundIps = new Set<string | null>();
    for (const { remoteAddr, outbound } of view.connections) {
      connected.add(this.#configuredPeers.targetOf(remoteAddr));
      if (!outbound) inboundIps.add(parseEndpointIp(remoteAddr));
    }
    const wanted = new Map<string, number>();
    const { linkSelection } = view;
    const discovered = this.#discoveredAddresses(view, present);
    const unverified = new Set(discovered.keys());
    this.#unverifiedAddresses = unverified;
    // Two homes may use the same addresses, so a peer's endpoint can be a neighbour's too.
    const isTaken = (address: string): boolean => {
      const ip = parseEndpointIp(address);
      return (
        connected.has(this.#configuredPeers.targetOf(address)) ||
        (ip !== null && inboundIps.has(ip) && isPrivateAddress(ip))
      );
    };
    const addSpeculativeTarget = (peer: PeerName, waitMs: number): void => {
      const known = view.endpoints?.of(peer).length
        ? view.endpoints.usable(peer).map(formatEndpoint)
        : this.#knownNeighbours.addressesOf(peer);
      for (const address of known) unverified.delete(address);
      // Ordinary targets stay in the list, so that a worse path cannot win by being retried first.
      const addresses = known.filter((address) => !isTaken(address));
      const isOrdinary = (address: string) => wanted.has(this.#configuredPeers.targetOf(address));
      if (addresses.every(isOrdinary) || wanted.size - unverified.size >= MAX_DISCOVERED_TARGETS)
        return;
      wanted.set(
        SPECULATIVE_PREFIX + addresses.join(),
        waitMs + (addresses.some(isOrdinary) ? SPECULATIVE_WAIT_MS : 0),
      );
    };
    this.#discoveredPeerByAddress = discovered;
    const { connLimit, discovery } = this.#options;
    const isFull = connLimit > 0 && view.connectionCount >= connLimit;
    this.#isAtConnectionLimit = isFull;
    const directPeers = this.#configuredPeers.all();
    const count = directPeers.length;
    const spreadMs = count > MANY_DIRECT_PEERS ? count * DIAL_BACKOFF_PER_TARGET_MS : 0;
    const isRedundant = (peer: PeerName | null): boolean => {
      if (peer === null) return false;
      const isWanted = linkSelection.isFullMesh || linkSelection.selectedPeers.has(peer);
      // A second connection would either replace the first or be refused. A peer that is reachable
      // through relays is skipped if this router is at its limit or needs no direct connection.
      return view.connectedPeers.has(peer) || (present.has(peer) && (isFull || !isWanted));
    };
    for (const { target: address, ips, port, isInLongList } of directPeers) {
      unverified.delete(address);
      // Check by peer name rather than by address, because the peer may already be connected at a
      // different address.
      const peer = this.#peerAt(address);
      const target = this.#targets.get(address);
      if (target) target.isProbablyRedundant = peer === null && isRedundant(target.claimedPeer);
      const trustsGossip = isInLongList || !this.#configuredPeers.isUserAddress(address);
      if (isRedundant(peer) || (trustsGossip && target?.isProbablyRedundant)) continue;
      // If the user did not specify a TCP port, an inbound connection from that host is sufficient.
      if (connected.has(address) || (port === null && ips.some((ip) => inboundIps.has(ip))))
        continue;
      wanted.set(address, spreadMs === 0 ? 0 : spreadMs * this.#random.float());
      const owner = peer ?? this.#knownNeighbours.nameAt(address);
      if (!discovery && owner !== null && !view.connectedPeers.has(owner))
        addSpeculativeTarget(owner, 0);
    }
    if (!discovery) return wanted;
    const isTopologyPending = mayBeLargeNetwork(view);
    const mayDial = (peer: PeerName): boolean =>
      !(isTopologyPending && view.peers.get(peer)?.uid === 0n) &&
      (!isFull || linkSelection.hashRingNeighbours.has(peer));
    for (const [address, peer] of discovered) {
      if (!connected.has(address) && !wanted.has(address) && mayDial(peer))
        wanted.set(address, firstWaitMs(peer, view));
    }
    for (const peer of listMissingPeers(view).filter(mayDial))
      addSpeculativeTarget(peer, firstWaitMs(peer, view));
    for (const { name, address, isPunched } of isFull ? [] : this.#knownNeighbours.listAbsent()) {
      const key = this.#configuredPeers.targetOf(address);
      if (!connected.has(key) && !isPunched) wanted.set(key, 0);
      addSpeculativeTarget(name, 0);
    }
    return wanted;
  }

  /**
   * Finds the peers that this router should be connected to but is not, and returns their ordinary
   * targets. Link addresses are used only for peers without a list of endpoints. As a side effect,
   * this method records which peer gossip places at each configured address.
   */
  #discoveredAddresses(view: DialerMeshState, present: Set<PeerName>): Map<string, PeerName> {
    const found = new Map<string, PeerName>();
    const { linkSelection, localPeer, connectedPeers, endpoints } = view;
    for (const peer of listMissingPeers(view)) {
      if (found.size >= MAX_DISCOVERED_TARGETS) break;
      const [best] = endpoints?.usable(peer) ?? [];
      if (best?.isObserved && (endpoints?.isPrivatelyLinked(peer) || !isPrivateAddress(best.ip)))
        found.set(this.#configuredPeers.targetOf(formatEndpoint(best)), peer);
    }
    const unidentified = new Set(
      [...this.#configuredPeers.targets().keys()].filter(
        (key) => !(this.#peerAt(key) ?? this.#targets.get(key)?.claimedPeer),
      ),
    );
    for (const { name, connections } of view.peers.values()) {
      if (name === localPeer) continue;
      for (const link of connections.values()) {
        const { remotePeer } = link;
        const isWanted =
          (linkSelection.isFullMesh || linkSelection.selectedPeers.has(remotePeer)) &&
          !connectedPeers.has(remotePeer) &&
          !endpoints?.of(remotePeer).length;
        if (remotePeer === localPeer || !(isWanted || unidentified.size > 0)) continue;
        const address = toDiallableAddress(link, this.#options.ownPort);
        const key = address && this.#configuredPeers.targetOf(address);
        if (key !== null && unidentified.delete(key)) {
          const target = this.#targets.get(key) ?? new DialTarget(key, 0);
          target.claimedPeer = remotePeer;
          this.#targets.set(key, target);
          present.add(remotePeer);
        }
        if (!isWanted || (address !== null && isAtOtherSite(address, name, view))) continue;
        if (key === null || found.size >= MAX_DISCOVERED_TARGETS) {
          this.counters['dial-addresses-refused'] += 1;
        } else found.set(key, remotePeer);
      }
    }
    return found;
  }

  /** Returns the peer that a handshake has shown to be at this address, or null if unknown. */
  #peerAt(address: string): PeerName | null {
    return this.#targets.get(address)?.peer ?? this.#departedPeers.get(address) ?? null;
  }
}

/**
 * Returns whether the topology may be small only because most of it has yet to arrive. A new host
 * first learns its neighbour's links. In a large network, it needs no connection to those peers.
 */
function mayBeLargeNetwork({ peers }: DialerMeshState): boolean {
  if (peers.size > FEW_PEERS) return false;
  return [...peers.values()].filter(({ uid }) => uid === 0n).length > FEW_PEERS / 2;
}

/** Returns the peers to which this router wants a connection but has none. */
function listMissingPeers({
  peers,
  linkSelection,
  localPeer,
  connectedPeers,
}: DialerMeshState): PeerName[] {
  const wanted = linkSelection.isFullMesh ? peers.keys() : linkSelection.selectedPeers;
  return [...wanted].filter((peer) => peer !== localPeer && !connectedPeers.has(peer));
}

/** Returns whether a link of `peer` has a private address that this host must not try. */
function isAtOtherSite(address: string, peer: PeerName, { endpoints }: DialerMeshState): boolean {
  const endpoint = endpoints?.isPrivatelyLinked(peer) ? null : parseEndpoint(address);
  if (endpoint === null || !isPrivateAddress(endpoint.ip)) return false;
  return endpoints?.usable(peer, [{ ...endpoint, isObserved: true }]).length === 0;
}

function firstWaitMs(peer: PeerName, view: DialerMeshState): number {
  if (view.peers.size <= FEW_PEERS) return 0;
  const { selectedPeers, peersWithTraffic } = view.linkSelection;
  const waitMs = peersWithTraffic.has(peer)
    ? 0
    : selectedPeers.has(peer)
      ? CHOSEN_WAIT_MS
      : REST_WAIT_MS;
  return view.localPeer < peer ? waitMs : waitMs + HIGHER_NAME_DELAY_MS;
}
