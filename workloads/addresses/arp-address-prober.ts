/**
 * Sends ARP probes before an address is allocated, to check that nothing on the overlay is using
 * it. The allocator does not know about addresses that were configured manually or that a peer has
 * forgotten. An address counts as free if there is no reply within a short timeout. The next
 * candidates are probed in advance, so most allocations do not have to wait.
 */

import { setTimeout as delay, setImmediate as nextRound } from 'node:timers/promises';
import type { HostRouteManager } from '../../host/routes/host-route-manager.js';
import type { Env } from '../../lib/core/env.js';
import { RequestError } from '../../lib/core/errors.js';
import type { WatchedOperation } from '../../lib/core/health-tracker.js';
import { type Cidr, formatCidr, type Ip } from '../../lib/core/ip.js';
import { formatMac, type Mac } from '../../lib/core/mac.js';
import { OPERATION_FAILED } from '../../lib/core/problems.js';
import { ArpProbeSocket, type ArpReply } from '../../lib/sys/ethernet/arp-probe.js';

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

export interface ArpAddressProberDeps {
  readonly env: Env;
  readonly host: { readonly routes: Pick<HostRouteManager, 'describeUnderlayOwner'> };
  /** Overrides the probe socket in tests. */
  readonly openTransport?: () => ArpProbeTransport;
  readonly sleep?: (ms: number) => Promise<void>;
}

export class ArpAddressProber {
  readonly #deps: ArpAddressProberDeps;
  readonly #openTransport: () => ArpProbeTransport;
  readonly #sleep: (ms: number) => Promise<void>;
  /** Yields to the event loop. */
  readonly #yield: () => Promise<void>;
  #socket: ArpProbeTransport | null = null;
  readonly #socketUse: WatchedOperation;
  #stopPolling: (() => void) | null = null;
  /**
   * The time at which each address was last probed, oldest first. Holds at most MAX_PROBED entries.
   */
  readonly #probedAtMs = new Map<Ip, number>();
  /** The MAC addresses that replied for each probed address. */
  readonly #replies = new Map<Ip, Set<Mac>>();
  /**
   * The addresses for which a caller is awaiting a reply. The size is limited by the number of
   * concurrent calls.
   */
  readonly #awaitedAddresses = new Set<Ip>();
  #lookaheadCount = MIN_AHEAD;
  /** The number of lookups that were answered from the cache since the last ARP probe was sent. */
  #cacheHits = 0;
  /**
   * Called when an ARP reply arrives after the probe has timed out. The address may already have
   * been allocated by then.
   */
  onLateReply: (reply: ArpReply) => void = () => {};

  constructor(bridge: string, deps: ArpAddressProberDeps) {
    this.#deps = deps;
    this.#openTransport = deps.openTransport ?? (() => new ArpProbeSocket(bridge));
    this.#sleep = deps.sleep ?? ((ms) => delay(ms));
    this.#yield = deps.sleep ? () => this.#sleep(1) : () => nextRound();
    this.#socketUse = deps.env.health.watchOperation((reason) =>
      OPERATION_FAILED.create(
        'addresses/ARP probes',
        `cannot send ARP probes, so addresses are allocated without checking for conflicts: ${reason}`,
      ),
    );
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
    const { clock } = this.#deps.env;
    if (!this.#isKnown(address)) {
      const last = [...this.#probedAtMs.keys()].at(-1);
      if (last === undefined || !this.#isKnown(last)) this.#lookaheadCount = MIN_AHEAD;
      this.#probe([address, ...next(this.#lookaheadCount)]);
    } else if (++this.#cacheHits >= this.#lookaheadCount / 4) {
      // Probe more candidates before the cached results run out, so that later allocations do not
      // wait.
      this.#probe(next(this.#lookaheadCount).filter((candidate) => !this.#isKnown(candidate)));
    }
    const untilMs = (this.#probedAtMs.get(address) ?? Number.NEGATIVE_INFINITY) + waitMs;
    if (clock.nowMs() < untilMs)
      this.#lookaheadCount = Math.min(2 * this.#lookaheadCount, MAX_AHEAD);
    this.#awaitedAddresses.add(address);
    while (!this.#replies.has(address) && clock.nowMs() < untilMs) {
      await this.#sleep(POLL_MS);
      this.collectReplies();
    }
    this.#awaitedAddresses.delete(address);
    const [user] = this.#replies.get(address) ?? [];
    return user ?? null;
  }

  /** Probes an address, and returns every MAC address that replies. */
  async findAllOwners(address: Ip): Promise<readonly Mac[]> {
    this.#awaitedAddresses.add(address);
    this.#probe([address]);
    await this.#sleep(WAIT_MS);
    this.collectReplies();
    this.#awaitedAddresses.delete(address);
    const users = this.#replies.get(address) ?? [];
    this.forget(address);
    return [...users];
  }

  /**
   * Like `findOwner`, but retries for a few seconds while the address is in use, because a
   * container that has just exited may still reply.
   */
  async findOwnerWithRetry(address: Ip): Promise<Mac | null> {
    const untilMs = this.#deps.env.clock.nowMs() + RETRY_PERIOD_MS;
    for (;;) {
      this.forget(address);
      const mac = await this.findOwner(address, () => [], FIXED_WAIT_MS);
      if (mac === null || this.#deps.env.clock.nowMs() >= untilMs) return mac;
      await this.#sleep(PAUSE_MS);
    }
  }

  /**
   * Verifies that a user-specified address is not in use. This works even if IPAM is disabled.
   * @throws {RequestError} `address-in-use` if a host or workload already has the address.
   */
  async expectUnused(cidr: Cidr): Promise<void> {
    const owner = this.#deps.host.routes.describeUnderlayOwner(cidr.address);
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
    const { clock } = this.#deps.env;
    const startMs = clock.nowMs();
    this.#awaitedAddresses.add(address);
    this.#probe([address]);
    let nowMs = startMs;
    for (; nowMs - startMs < PING_WAIT_MS; nowMs = clock.nowMs()) {
      this.collectReplies();
      const [mac] = this.#replies.get(address) ?? [];
      if (mac !== undefined) {
        this.#awaitedAddresses.delete(address);
        return { mac, milliseconds: clock.nowMs() - startMs };
      }
      // Busy-poll at first. Most replies arrive within a millisecond, so waiting on a timer would
      // inflate the measured RTT.
      await (nowMs - startMs < PING_SPIN_MS ? this.#yield() : this.#sleep(1));
    }
    this.#awaitedAddresses.delete(address);
    return null;
  }

  /** Discards the cached probe result for an address. */
  forget(address: Ip): void {
    this.#probedAtMs.delete(address);
    this.#replies.delete(address);
  }

  /** Reads and records all pending ARP replies. */
  collectReplies(): void {
    const replies = this.#withSocket((socket) => socket.receive()) ?? [];
    for (const reply of replies) {
      if (!this.#probedAtMs.has(reply.address)) continue;
      const users = this.#replies.get(reply.address) ?? new Set();
      if (users.size < MAX_OWNERS) this.#replies.set(reply.address, users.add(reply.mac));
      if (!this.#awaitedAddresses.has(reply.address)) this.onLateReply(reply);
    }
  }

  close(): void {
    this.#stopPolling?.();
    this.#closeSocket();
  }

  #closeSocket(): void {
    this.#socket?.close();
    this.#socket = null;
  }

  #isKnown(address: Ip): boolean {
    const probedMs = this.#probedAtMs.get(address);
    return probedMs !== undefined && this.#deps.env.clock.nowMs() - probedMs < VALID_MS;
  }

  #probe(addresses: readonly Ip[]): void {
    const nowMs = this.#deps.env.clock.nowMs();
    this.#cacheHits = 0;
    for (const address of addresses) {
      this.forget(address);
      const isSent = this.#withSocket((socket) => {
        socket.probe(address);
        return true;
      });
      if (!isSent) return;
      this.#probedAtMs.set(address, nowMs);
    }
    for (const address of this.#probedAtMs.keys()) {
      if (this.#probedAtMs.size <= MAX_PROBED) break;
      this.forget(address);
    }
  }

  /**
   * Calls `use` with the probe socket, reopening it once on failure in case the bridge was
   * recreated. Returns undefined if both attempts fail.
   */
  #withSocket<T>(use: (socket: ArpProbeTransport) => T): T | undefined {
    // Polling finds late replies, and notices when a failed socket works again.
    this.#stopPolling ??= this.#deps.env.scheduler.every(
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
