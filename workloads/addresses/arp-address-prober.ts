/**
 * Sends ARP probes before an address is allocated, to check that nothing on the overlay is using
 * it. The allocator does not know about addresses that were configured manually or that a peer has
 * forgotten. An address counts as free if there is no reply within a short timeout. The next
 * candidates are probed in advance, so most allocations do not have to wait.
 */

import { setTimeout as delay, setImmediate as nextRound } from 'node:timers/promises';
import type { HostContext } from '../../host/context.ts';
import { RequestError } from '../../lib/core/errors.ts';
import type { WatchedOperation } from '../../lib/core/health-tracker.ts';
import { type Cidr, formatCidr, type Ip } from '../../lib/core/ip.ts';
import { formatMac, type Mac } from '../../lib/core/mac.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import { ArpProbeSocket, type ArpReply } from '../../lib/sys/ethernet/arp-probe.ts';

/**
 * The default time to wait for a reply to an ARP probe. A host at the same site replies within one
 * or two milliseconds.
 */
const WAIT_MS = 20;
/**
 * The ARP probe timeout for a user-specified address. It is longer than the default, because the
 * probe may be the only check for a conflict.
 */
const FIXED_WAIT_MS = 100;
const POLL_MS = 2;
/**
 * How long to keep retrying the ARP probe for an address that appears to be in use. The network
 * namespace of an exited container may keep replying briefly.
 */
const RETRY_PERIOD_MS = 3_000;
const PAUSE_MS = 200;
/**
 * How long the result of an ARP probe is cached. This is long enough for a burst of container
 * starts.
 */
const VALID_MS = 2_000;
const PING_WAIT_MS = 1_000;
const PING_SPIN_MS = 3;
/**
 * The minimum and maximum number of free addresses to check with ARP probes in advance, before any
 * workload requests them. Each probe is a broadcast, so the number starts at the minimum and only
 * grows during bursts of allocations.
 */
const MIN_AHEAD = 4;
const MAX_AHEAD = 128;
const MAX_PROBED = 4096;
/** Maximum number of MAC addresses recorded for one IP address. */
const MAX_OWNERS = 16;
const LATE_REPLY_INTERVAL_MS = 5_000;

export interface ArpProbeTransport {
  probe(address: Ip): void;
  receive(): ArpReply[];
  close(): void;
}

/**
 * The state of the check of whether an address is free.
 *
 *    pending ── timeout ──> assumed-free ── a probe that its new owner may answer ──> (forgotten)
 *       │                        │ late reply, which is reported as a conflict
 *       └─────── reply ──────> in-use
 */
type AddressCheck =
  | { readonly kind: 'pending' | 'assumed-free'; readonly sentAtMs: number }
  | { readonly kind: 'in-use'; readonly sentAtMs: number; readonly mac: Mac };

export class ArpAddressProber {
  readonly #context: HostContext;
  readonly #openTransport: () => ArpProbeTransport;
  /** Waits, or only yields to the event loop if `ms` is 0. */
  readonly #sleep: (ms: number) => Promise<void>;
  #socket: ArpProbeTransport | null = null;
  readonly #socketUse: WatchedOperation;
  #stopPolling: (() => void) | null = null;
  /** The latest check of each address, oldest first. Holds at most MAX_PROBED entries. */
  readonly #checks = new Map<Ip, AddressCheck>();
  /**
   * The calls that are waiting for replies. Each collects its own, so that overlapping calls cannot
   * affect each other. The size is limited by the number of concurrent calls.
   */
  readonly #waiters = new Set<{ readonly address: Ip; readonly macs: Set<Mac> }>();
  #lookaheadCount = MIN_AHEAD;
  /** The number of lookups that were answered from the cache since the last ARP probe was sent. */
  #cacheHits = 0;
  /** The size is limited by the number of services in the router. */
  readonly #lateReplyListeners: ((reply: ArpReply) => void)[] = [];

  /** Only tests pass `openTransport` and `sleep`. */
  constructor(
    context: HostContext,
    openTransport = (): ArpProbeTransport => new ArpProbeSocket(context.config.bridge),
    sleep = (ms: number): Promise<void> => (ms === 0 ? nextRound() : delay(ms)),
  ) {
    this.#context = context;
    this.#openTransport = openTransport;
    this.#sleep = sleep;
    context.scope.add('address probes', () => {
      this.#stopPolling?.();
      this.#closeSocket();
    });
    this.#socketUse = context.env.health.watchOperation((reason) =>
      OPERATION_FAILED.create(
        'addresses/ARP probes',
        `cannot send ARP probes, so addresses are allocated without checking for conflicts: ${reason}`,
      ),
    );
  }

  /** Subscribes to replies for addresses that were assumed free, and may be allocated by now. */
  onLateReply(listener: (reply: ArpReply) => void): void {
    this.#lateReplyListeners.push(listener);
  }

  /**
   * Returns the MAC address that is using the IP address, or null if there is no reply.
   * @param next Returns up to `count` addresses that are likely to be allocated next, so that they
   *   can be probed in advance.
   */
  async findOwner(
    address: Ip,
    next: (count: number) => readonly Ip[] = () => [],
    waitMs = WAIT_MS,
  ): Promise<Mac | null> {
    this.collectReplies();
    const { clock } = this.#context.env;
    if (!this.#isKnown(address)) {
      const last = [...this.#checks.keys()].at(-1);
      if (last === undefined || !this.#isKnown(last)) this.#lookaheadCount = MIN_AHEAD;
      this.#startChecks([address, ...next(this.#lookaheadCount)]);
    } else if (++this.#cacheHits >= this.#lookaheadCount / 4) {
      // Probe more candidates before the cached results run out, so that later allocations do not
      // wait.
      this.#startChecks(
        next(this.#lookaheadCount).filter((candidate) => !this.#isKnown(candidate)),
      );
    }
    const check = this.#checks.get(address);
    if (check === undefined) return null;
    const untilMs = check.sentAtMs + waitMs;
    if (clock.nowMs() < untilMs)
      this.#lookaheadCount = Math.min(2 * this.#lookaheadCount, MAX_AHEAD);
    if (check.kind === 'in-use') return check.mac;
    const [mac = null] = await this.#waitForReplies(address, untilMs, 1);
    const latest = this.#checks.get(address);
    if (mac === null && latest?.kind === 'pending')
      this.#checks.set(address, { ...latest, kind: 'assumed-free' });
    return latest?.kind === 'in-use' ? latest.mac : mac;
  }

  /** Probes an address, and returns every MAC address that replies. */
  async findAllOwners(address: Ip): Promise<readonly Mac[]> {
    const sentAtMs = this.#probeOwner(address);
    return await this.#waitForReplies(address, sentAtMs + WAIT_MS, MAX_OWNERS);
  }

  /**
   * Like `findOwner`, but retries for a few seconds while the address is in use, because a
   * container that has just exited may still reply.
   */
  async findOwnerWithRetry(address: Ip): Promise<Mac | null> {
    const untilMs = this.#context.env.clock.nowMs() + RETRY_PERIOD_MS;
    for (;;) {
      this.#checks.delete(address);
      const mac = await this.findOwner(address, () => [], FIXED_WAIT_MS);
      if (mac === null || this.#context.env.clock.nowMs() >= untilMs) return mac;
      await this.#sleep(PAUSE_MS);
    }
  }

  /**
   * Verifies that a user-specified address is not in use. This works even if IPAM is disabled.
   * @throws {RequestError} `address-in-use` if a host or workload already has the address.
   */
  async expectUnused(cidr: Cidr): Promise<void> {
    const owner = this.#context.host.routes.describeUnderlayOwner(cidr.address);
    if (owner !== null) {
      const text = `cannot use ${formatCidr(cidr)}: it is the address of ${owner}`;
      throw new RequestError('address-in-use', text, 409);
    }
    const mac = await this.findOwnerWithRetry(cidr.address);
    if (mac === null) return;
    const text = `${formatCidr(cidr)} is already in use by an interface with MAC ${formatMac(mac)}; detach that interface first, or use the anycast option to share the address`;
    throw new RequestError('address-in-use', text, 409);
  }

  /**
   * Sends one ARP probe and measures the RTT. Returns null if there is no reply within a second.
   */
  async ping(address: Ip): Promise<{ readonly mac: Mac; readonly milliseconds: number } | null> {
    const { clock } = this.#context.env;
    const sentAtMs = this.#probeOwner(address);
    // Busy-poll at first. Most replies arrive within a millisecond, so waiting on a timer would
    // inflate the measured RTT.
    const pause = () => this.#sleep(clock.nowMs() - sentAtMs < PING_SPIN_MS ? 0 : 1);
    const [mac] = await this.#waitForReplies(address, sentAtMs + PING_WAIT_MS, 1, pause);
    return mac === undefined ? null : { mac, milliseconds: clock.nowMs() - sentAtMs };
  }

  /** Reads and records all pending ARP replies. */
  collectReplies(): void {
    for (const reply of this.#withSocket((socket) => socket.receive()) ?? []) {
      const { address, mac } = reply;
      for (const waiter of this.#waiters)
        if (waiter.address === address && waiter.macs.size < MAX_OWNERS) waiter.macs.add(mac);
      const check = this.#checks.get(address);
      if (check === undefined || check.kind === 'in-use') continue;
      this.#checks.set(address, { ...check, kind: 'in-use', mac });
      if (check.kind === 'assumed-free')
        for (const listener of this.#lateReplyListeners) listener(reply);
    }
  }

  /** Returns the MAC addresses that reply until there are `count` of them, or the time is up. */
  async #waitForReplies(
    address: Ip,
    untilMs: number,
    count: number,
    pause = () => this.#sleep(POLL_MS),
  ): Promise<Mac[]> {
    const waiter = { address, macs: new Set<Mac>() };
    this.#waiters.add(waiter);
    try {
      this.collectReplies();
      while (waiter.macs.size < count && this.#context.env.clock.nowMs() < untilMs) {
        await pause();
        this.collectReplies();
      }
      return [...waiter.macs];
    } finally {
      this.#waiters.delete(waiter);
    }
  }

  /** Sends a probe that the address's rightful owner may answer, and returns the time. */
  #probeOwner(address: Ip): number {
    this.collectReplies();
    // From now on, a reply no longer shows that the address was in use before it was allocated.
    if (this.#checks.get(address)?.kind !== 'pending') this.#checks.delete(address);
    const sentAtMs = this.#context.env.clock.nowMs();
    this.#withSocket((socket) => socket.probe(address));
    return sentAtMs;
  }

  #closeSocket(): void {
    this.#socket?.close();
    this.#socket = null;
  }

  #isKnown(address: Ip): boolean {
    const probedMs = this.#checks.get(address)?.sentAtMs;
    return probedMs !== undefined && this.#context.env.clock.nowMs() - probedMs < VALID_MS;
  }

  #startChecks(addresses: readonly Ip[]): void {
    const nowMs = this.#context.env.clock.nowMs();
    this.#cacheHits = 0;
    for (const address of addresses) {
      this.#checks.delete(address);
      const isSent = this.#withSocket((socket) => {
        socket.probe(address);
        return true;
      });
      if (!isSent) return;
      this.#checks.set(address, { kind: 'pending', sentAtMs: nowMs });
    }
    for (const address of this.#checks.keys()) {
      if (this.#checks.size <= MAX_PROBED) break;
      this.#checks.delete(address);
    }
  }

  /**
   * Calls `use` with the probe socket, reopening it once on failure in case the bridge was
   * recreated. Returns undefined if both attempts fail.
   */
  #withSocket<T>(use: (socket: ArpProbeTransport) => T): T | undefined {
    // Polling finds late replies, and notices when a failed socket works again.
    this.#stopPolling ??= this.#context.env.scheduler.every(
      LATE_REPLY_INTERVAL_MS,
      'ARP replies',
      () => this.collectReplies(),
    );
    return this.#socketUse.attempt(() => {
      for (let attempt = 1; ; attempt++) {
        try {
          this.#socket ??= this.#openTransport();
          return use(this.#socket);
        } catch (error) {
          this.#closeSocket();
          if (attempt > 1) throw error;
        }
      }
    });
  }
}
