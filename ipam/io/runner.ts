/**
 * Drives the allocator: supplies timers, persists its state and performs its actions. Replies to
 * clients and messages to peers are held until the changes that they depend on are on disk. Changes
 * made during a write are batched into the next write.
 *
 *    input ─> state machine ─> actions ─┬─ persist ─> store ──┐
 *                                       └─ other actions ─────┴─> replies, gossip
 */

import { strict as assert } from 'node:assert';
import { setTimeout as delay } from 'node:timers/promises';
import { nextBackoffMs } from '../../core/backoff.js';
import type { Clock } from '../../core/clock.js';
import { errorCode, errorText, RequestError } from '../../core/errors.js';
import { assertAssignableAddress } from '../../core/host-cidr.js';
import { type Cidr, type Ip, isIpv6 } from '../../core/ip.js';
import { formatIpv4, fromNumericIpv4Cidr, toIpv4, toIpv4Cidr } from '../../core/ipv4.js';
import { Ipv4ToIpv6Mapping } from '../../core/ipv6-mapping.js';
import type { Logger } from '../../core/log.js';
import type { Mac } from '../../core/mac.js';
import { createFault, type Problem } from '../../core/problem.js';
import type { GossipChannel, GossipData, GossipSender } from '../../mesh/gossip-channel.js';
import type {
  AddressInPeerRangeStatus,
  AllocateAddressRequest,
  ClaimAddressRequest,
  ExistingAllocation,
  IpamAction,
  IpamRequestId,
  IpamResult,
  IpamSnapshot,
  IpamStateDelta,
  IpamStateMachine,
  IpamStatus,
  LocalConflictStatus,
  OwnedAddresses,
  PeerRemovalOptions,
} from '../interfaces.js';
import { mergeIpamChanges } from '../snapshot.js';
import { PersistedStateGossipChannel } from './durable-gossip.js';
import { type ClockReadings, detectStall } from './stall-detection.js';

/** Advice that follows the allocator's error message, whose wording is that of Weave Net 2. */
const UNREACHABLE_OWNER_ADVICE =
  "; that peer is unreachable and may be using the address, so reconnect it, choose another address, or run 'weave ipam check' to see how to reclaim its addresses";

/** Maximum duration of a single timer. Longer waits are split into several timers. */
const MAX_SLEEP_MS = 24 * 3600 * 1000;
/** Backoff between attempts to save state after a write error. */
const RETRY_BACKOFF = { firstMs: 500, maxMs: 5_000 };
/**
 * Failed disk writes are retried with exponential backoff. When the retry delay reaches this value,
 * all pending address requests are rejected. That happens on the third failure, 1.5 seconds after
 * the first.
 */
const REFUSE_FROM_MS = 4 * RETRY_BACKOFF.firstMs;

export interface IpamStore {
  /** Returns the stored snapshot, or null if there is no usable one. */
  load(): IpamSnapshot | null;
  /**
   * Persists a change, and resolves once it is durable. Calls never overlap. After a failure, the
   * same change is retried.
   */
  save(change: IpamStateDelta): Promise<void>;
  /** Renames a stored state file that cannot be used, so that it is not overwritten. */
  setAside(reason: 'other-peer' | 'other-range' | 'damaged'): void;
}

/** Probes the network to find out whether an address is already in use. */
interface AddressProber {
  /**
   * Returns the MAC address of the device that uses the address, or null if no device replies.
   * @param next Returns up to `count` addresses that are likely to be allocated next.
   */
  findOwner(address: Ip, next: (count: number) => readonly Ip[]): Promise<Mac | null>;
  /**
   * Checks that no device uses the address.
   * @throws {RequestError} `address-in-use` if a device replies.
   */
  expectUnused(cidr: Cidr): Promise<void>;
}

export interface IpamRunnerDeps {
  readonly machine: IpamStateMachine;
  readonly store: IpamStore;
  readonly clock: Clock;
  readonly readClocks: () => ClockReadings;
  readonly log: Logger;
  /** If omitted, addresses are allocated without probing the network first. */
  readonly prober?: AddressProber;
  /** Maps IPv4 addresses to derived IPv6 addresses. If omitted, only IPv4 is supported. */
  readonly ipv6Mapping?: Ipv4ToIpv6Mapping;
}

export interface IpamStoreStatus {
  readonly saves: number;
  readonly failures: number;
  /**
   * The error message from the last disk write, or null if that write succeeded. No address request
   * is granted until a write succeeds.
   */
  readonly error: string | null;
}

/**
 * Per-request options. Aborting `signal` cancels the request and releases any address that it
 * obtained.
 */
export interface IpamRequestOptions {
  readonly signal?: AbortSignal;
}

/** An `AllocateAddressRequest` whose subnet is in string form and may be IPv4 or IPv6. */
export type AddressAllocationRequest = Omit<AllocateAddressRequest, 'subnet'> & {
  readonly subnet: Cidr | null;
};
/**
 * The addresses allocated to one workload. This is the same as `OwnedAddresses`, except that the
 * addresses are strings rather than numbers.
 */
export type AllocatedAddresses = Omit<OwnedAddresses, 'cidrs'> & {
  readonly cidrs: readonly Cidr[];
};
export type AddressClaim = Omit<ClaimAddressRequest, 'cidr'> & { readonly cidr: Cidr };

/**
 * Runs the allocator and accepts both IPv4 and derived IPv6 addresses. The state machine itself
 * only sees the IPv4 addresses.
 */
export class IpamRunner {
  /**
   * Called when this host has connected to other peers and has finished checking for address
   * conflicts. `strays` lists the local addresses that must be replaced because other peers own
   * them.
   */
  onArrived: (strays: readonly AddressInPeerRangeStatus[]) => void = () => {};
  readonly #deps: IpamRunnerDeps;
  readonly #gossip: PersistedStateGossipChannel;
  readonly #ipv6Mapping: Ipv4ToIpv6Mapping;
  /**
   * The ARP probes in progress that check whether a newly allocated address is already in use.
   * Their number is capped by the allocator's limit on pending requests.
   */
  readonly #probing = new Map<Ip, Promise<boolean>>();
  /**
   * Completion callbacks of pending requests. Their number is capped by the allocator's limit on
   * pending requests.
   */
  readonly #waiting = new Map<IpamRequestId, (answer: Answer) => void>();
  /**
   * Callbacks waiting for all current changes to reach the disk. The size is limited by the number
   * of API calls in progress.
   */
  #flushed: (() => void)[] = [];
  /**
   * Allocator actions, such as replies and messages, that must wait until the pending disk write
   * has finished. The size is limited by the number of requests and messages that arrive during the
   * write.
   */
  #held: HeldAction[] = [];
  /**
   * Whether an `arrived` action is waiting for a disk write to finish. That action calls
   * `onArrived` with the local addresses that must be replaced.
   */
  #isArrivalPending = false;
  #unsaved: IpamStateDelta | null = null;
  /**
   * Callbacks that reject pending address requests if the disk fails. Their number is capped by the
   * allocator's limit on pending requests.
   */
  readonly #rejectors = new Set<(error: RequestError) => void>();
  #sender: GossipSender | null = null;
  #timer: NodeJS.Timeout | null = null;
  #saving: Promise<void> | null = null;
  #stopped = false;
  /**
   * The clock readings taken when the allocator last ran. They are compared with new readings to
   * detect that the process has stalled.
   */
  #clocks: ClockReadings;
  #stallCount = 0;
  readonly #stopSignal = new AbortController();
  #saves = 0;
  #failures = 0;
  #saveError: string | null = null;

  constructor(deps: IpamRunnerDeps) {
    this.#deps = deps;
    this.#ipv6Mapping = deps.ipv6Mapping ?? new Ipv4ToIpv6Mapping(null);
    this.#clocks = deps.readClocks();
    this.#gossip = new PersistedStateGossipChannel(deps.machine, (input) => this.#run(input));
  }

  /** The gossip channel to register with the mesh. Pass the resulting sender to `start`. */
  get channel(): GossipChannel {
    return this.#gossip;
  }

  /**
   * Starts the allocator. Call this before starting the mesh.
   * @param snapshot The result of `store.load`.
   * @param preClaims Addresses that are already in use on this host.
   */
  start(
    snapshot: IpamSnapshot | null,
    preClaims: readonly ExistingAllocation[],
    sender: GossipSender,
  ): void {
    const { machine, store, clock, readClocks } = this.#deps;
    this.#sender = sender;
    this.#clocks = readClocks();
    const outcome = machine.start(snapshot, preClaims, clock.nowMs());
    if (outcome !== 'restored' && outcome !== 'empty') store.setAside(outcome);
    this.#gossip.noteDurable(this.#gossip.encodeNow());
    this.#run(() => {});
  }

  /**
   * Allocates an address from the subnet, and returns it with the subnet's prefix length.
   * @throws {RequestError} If the request fails or is cancelled.
   */
  async allocate(
    spec: AddressAllocationRequest,
    options: IpamRequestOptions = {},
  ): Promise<GrantedAddress> {
    const subnet = spec.subnet && toIpv4Cidr(this.#ipv6Mapping.requireIpv4Cidr(spec.subnet));
    const request = { ...spec, subnet };
    const granted = await this.#whileStorable(options, (given) => this.#allocate(request, given));
    const wantsIpv6 = spec.subnet !== null && isIpv6(spec.subnet.address);
    return wantsIpv6
      ? { ...granted, cidr: this.#ipv6Mapping.toIpv6(granted.cidr) as Cidr }
      : granted;
  }

  async #allocate(
    request: AllocateAddressRequest,
    options: IpamRequestOptions,
  ): Promise<GrantedAddress> {
    for (;;) {
      const start = (nowMs: number): IpamRequestId => this.#machine.allocate(request, nowMs);
      const answer = await this.#request(start, options);
      const { result } = answer;
      assert(result.status === 'granted' && result.request === 'allocate');
      const { fresh } = result;
      const cidr = fromNumericIpv4Cidr(result.cidr);
      const probing = fresh ? this.#probe(request.ident, cidr) : this.#probing.get(cidr.address);
      if (probing !== undefined && !(await probing)) continue;
      if (fresh && this.#isOutdated(answer)) {
        this.rollBack(request.ident, cidr);
        continue;
      }
      // Release the new address if the client has disconnected in the meantime.
      if (fresh && options.signal?.aborted === true) this.rollBack(request.ident, cidr);
      return { cidr, fresh };
    }
  }

  /**
   * Records an address conflict: another device has answered an ARP probe for an address that is
   * allocated to a local workload.
   */
  recordUnmanaged({ address, mac }: { readonly address: Ip; readonly mac: Mac }): void {
    if (this.findOwner(address) === null || this.#probing.has(address)) return;
    const unmanaged = { address: toIpv4(address), mac };
    this.#run((nowMs) => this.#machine.recordUnmanaged(unmanaged, nowMs));
  }

  /**
   * Probes all known unmanaged addresses again, and forgets those that no longer answer.
   * @param findAllOwners Returns the MAC addresses that answer ARP probes for an address.
   */
  async reprobeUnmanaged(findAllOwners: (address: Ip) => Promise<readonly Mac[]>): Promise<void> {
    for (const unmanaged of this.#machine.unmanagedAddresses()) {
      const isThere = (await findAllOwners(formatIpv4(unmanaged.address))).includes(unmanaged.mac);
      this.#run((nowMs) => {
        if (isThere) this.#machine.recordUnmanaged(unmanaged, nowMs);
        else this.#machine.forgetUnmanaged(unmanaged.address, nowMs);
      });
    }
  }

  /**
   * Sends an ARP probe to check that no device already uses a newly allocated address. The promise
   * resolves to true if the address is usable. If it is not usable, the address is released and the
   * promise resolves to false. Returns undefined if probing is disabled.
   */
  #probe(ident: string, cidr: Cidr): Promise<boolean> | undefined {
    const { prober } = this.#deps;
    if (prober === undefined) return undefined;
    const address = toIpv4(cidr.address);
    const next = (count: number): readonly Ip[] =>
      this.#machine.nextFree(address, count).map(formatIpv4);
    const ask = async (): Promise<boolean> => {
      const mac = await prober.findOwner(cidr.address, next);
      this.#probing.delete(cidr.address);
      if (mac === null) return true;
      const isAccepted = this.#run((nowMs) =>
        this.#machine.recordUnmanaged({ address, mac }, nowMs),
      );
      if (isAccepted !== true) return true;
      this.rollBack(ident, cidr);
      return false;
    };
    const probing = ask();
    this.#probing.set(cidr.address, probing);
    return probing;
  }

  /**
   * Claims a specific address. Returns whether the address was newly allocated.
   * @param options.isUnused Whether to check a newly allocated address with an ARP probe. The claim
   *   is rolled back if any device answers, including the claiming workload.
   * @throws {RequestError} If the address is unavailable or the request is cancelled.
   */
  async claim(
    spec: AddressClaim,
    options: IpamRequestOptions & { readonly isUnused?: boolean } = {},
  ): Promise<boolean> {
    const request = { ...spec, cidr: this.#ipv6Mapping.requireIpv4Cidr(spec.cidr) };
    assertAssignableAddress(request.cidr);
    const fresh = await this.#whileStorable(options, (given) => this.#claim(request, given));
    if (!fresh || options.isUnused !== true) return fresh;
    try {
      await this.#deps.prober?.expectUnused(request.cidr);
    } catch (error) {
      this.rollBack(request.ident, request.cidr);
      throw error;
    }
    return fresh;
  }

  async #claim(request: AddressClaim, options: IpamRequestOptions): Promise<boolean> {
    const claim = { ...request, cidr: toIpv4Cidr(request.cidr) };
    for (;;) {
      const start = (nowMs: number): IpamRequestId => this.#machine.claim(claim, nowMs);
      const answer = await this.#request(start, options);
      const { result } = answer;
      assert(result.status === 'granted' && result.request === 'claim');
      if (!result.fresh) return false;
      const isOutdated = this.#isOutdated(answer);
      if (isOutdated || options.signal?.aborted === true) {
        this.rollBack(request.ident, request.cidr);
      }
      if (!isOutdated) return true;
    }
  }

  /** Records an address that was found in use on this host. */
  adopt(ident: string, cidr: Cidr): void {
    const found = { ident, cidr: toIpv4Cidr(cidr), watched: false };
    this.#run((nowMs) => this.#machine.adopt(found, nowMs));
  }

  /**
   * Resolves once the allocation range has been divided among peers.
   * @throws {RequestError} If the request is cancelled.
   */
  async prime(options: IpamRequestOptions = {}): Promise<void> {
    await this.#request((nowMs) => this.#machine.prime(nowMs), options);
  }

  /**
   * Takes over a dead peer's ranges, and returns the number of addresses gained.
   * @throws {RequestError} `ipam-take-over-refused` if a safety check fails or a peer objects.
   */
  async takeOver(peer: string, options: PeerRemovalOptions): Promise<number> {
    const start = (nowMs: number): IpamRequestId => this.#machine.takeOver(peer, options, nowMs);
    const { result } = await this.#request(start, {});
    assert(result.status === 'granted' && result.request === 'take-over');
    return result.addresses;
  }

  /**
   * Releases one address.
   * @throws {RequestError} `ipam-not-found` if the address is not allocated to the workload
   *   `ident`.
   */
  async free(ident: string, address: Ip): Promise<void> {
    const ipv4 = this.#ipv6Mapping.toIpv4(address) ?? address;
    this.#run((nowMs) => this.#machine.free(ident, toIpv4(ipv4), nowMs));
    await this.flush();
  }

  /**
   * Releases all addresses that are allocated to the workload `ident`.
   * @throws {RequestError} `ipam-not-found` if the workload has no addresses.
   */
  async freeAll(ident: string): Promise<void> {
    this.#run((nowMs) => this.#machine.freeAll(ident, nowMs));
    await this.flush();
  }

  /**
   * Releases all addresses of the workload `ident`. Unlike `freeAll`, it does not throw if the
   * workload has no addresses.
   */
  async release(ident: string): Promise<void> {
    try {
      await this.freeAll(ident);
    } catch (error) {
      if (errorCode(error) !== 'ipam-not-found') throw error;
    }
  }

  /**
   * Releases one address if it is still allocated to the workload `ident`. Pass the workload on
   * whose behalf the address is released. Passing the result of `findOwner` would defeat the check.
   */
  async freeIfOwnedBy(ident: string, address: Ip): Promise<void> {
    this.rollBack(ident, { address });
    await this.flush();
  }

  /** Rolls back a new allocation. Does nothing if the address no longer belongs to `ident`. */
  rollBack(ident: string, cidr: Pick<Cidr, 'address'>): void {
    const address = this.#ipv6Mapping.toIpv4(cidr.address);
    if (address === null) return;
    try {
      this.#run((nowMs) => this.#machine.free(ident, toIpv4(address), nowMs));
    } catch (error) {
      if (!(error instanceof RequestError)) throw error;
    }
  }

  /**
   * Returns the ID of the workload that the address is allocated to, or null if the address is not
   * allocated on this host.
   */
  findOwner(address: Ip): string | null {
    const ipv4 = this.#ipv6Mapping.toIpv4(address);
    return ipv4 && this.#machine.findOwner(toIpv4(ipv4));
  }

  /** Returns the IPv4 addresses within the subnet that are allocated to the workload `ident`. */
  lookup(ident: string, subnet: Cidr | null): readonly Cidr[] {
    const ipv4 = subnet && toIpv4Cidr(this.#ipv6Mapping.requireIpv4Cidr(subnet));
    return this.#machine.lookup(ident, ipv4).map(fromNumericIpv4Cidr);
  }

  list(): readonly AllocatedAddresses[] {
    return this.#machine
      .list()
      .map((owned) => ({ ...owned, cidrs: owned.cidrs.map(fromNumericIpv4Cidr) }));
  }

  /**
   * Whether the address conflict check is still running, during which the host must not send
   * traffic.
   */
  get isArriving(): boolean {
    return this.#machine.isArriving || this.#isArrivalPending;
  }

  /** Cancels the pending requests of a workload that has exited. */
  cancelRequestsFor(ident: string): void {
    this.#run((nowMs) => this.#machine.cancelRequestsFor(ident, nowMs));
  }

  /**
   * Releases the addresses of a workload that has been removed permanently. This only applies if
   * the addresses were requested with the `watched` option.
   */
  workloadGone(ident: string): void {
    this.#run((nowMs) => this.#machine.workloadGone(ident, nowMs));
  }

  /**
   * Transfers all of this peer's address ranges to another peer, and resolves once the change is on
   * disk.
   */
  async leave(): Promise<void> {
    this.#run((nowMs) => this.#machine.leave(nowMs));
    await this.flush();
  }

  handlePeersChanged(): void {
    this.#run((nowMs) => this.#machine.handlePeersChanged(nowMs));
  }

  status(): IpamStatus {
    return this.#machine.status(this.#deps.clock.nowMs());
  }

  localConflicts(): LocalConflictStatus {
    return this.#machine.localConflicts();
  }

  counters(): Readonly<Record<string, number>> {
    return this.#machine.counters;
  }

  storeStatus(): IpamStoreStatus {
    return { saves: this.#saves, failures: this.#failures, error: this.#saveError };
  }

  /** Returns the allocator's problems, including any disk write error. */
  explain(): readonly Problem[] {
    const problems = this.#machine.explain(this.#deps.clock.nowMs());
    if (this.#saveError === null) return problems;
    return [
      createFault('save-failed', 'addresses', formatIpamStoreError(this.#saveError)),
      ...problems,
    ];
  }

  /** Resolves when all changes so far are on disk. */
  async flush(): Promise<void> {
    if (this.#saving === null) return;
    await new Promise<void>((resolve) => this.#flushed.push(resolve));
  }

  /**
   * Stops the runner and waits for any write in progress. Unsaved changes are safe to drop, because
   * no client or peer has seen them.
   */
  async stop(): Promise<void> {
    this.#stopped = true;
    this.#stopSignal.abort();
    if (this.#timer !== null) clearTimeout(this.#timer);
    await this.#saving;
  }

  get #machine(): IpamStateMachine {
    return this.#deps.machine;
  }

  /**
   * Runs an address request, and rejects it if the allocator's state repeatedly cannot be written
   * to disk. An unsaved allocation would be forgotten on restart, and the address could then be
   * assigned twice. If a rejected request later obtains an address, that address is released.
   */
  #whileStorable<T>(
    { signal }: IpamRequestOptions,
    work: (options: IpamRequestOptions) => Promise<T>,
  ): Promise<T> {
    const cancel = new AbortController();
    const signals = signal === undefined ? [cancel.signal] : [cancel.signal, signal];
    return new Promise((resolve, reject) => {
      const refuse = (error: RequestError): void => {
        cancel.abort();
        reject(error);
      };
      this.#rejectors.add(refuse);
      const done = work({ signal: AbortSignal.any(signals) });
      done.then(resolve, reject).finally(() => this.#rejectors.delete(refuse));
    });
  }

  /**
   * Returns whether the process has stalled since the allocator produced this result. Another peer
   * may have taken over the address during a stall.
   */
  #isOutdated({ stallCount }: Answer): boolean {
    this.#run(() => {});
    return stallCount !== this.#stallCount;
  }

  async #request(
    start: (nowMs: number) => IpamRequestId,
    options: IpamRequestOptions,
  ): Promise<Answer> {
    const { signal } = options;
    const answer = await new Promise<Answer>((resolve) => {
      let id: IpamRequestId = 0;
      this.#run((nowMs) => {
        id = start(nowMs);
        this.#waiting.set(id, resolve);
      });
      const cancel = (): void => this.#run((nowMs) => this.#machine.cancel(id, nowMs));
      if (signal?.aborted === true) cancel();
      else signal?.addEventListener('abort', cancel, { once: true });
    });
    const { result } = answer;
    if (result.status !== 'failed') return answer;
    const advice = result.code === 'ipam-unreachable-owner' ? UNREACHABLE_OWNER_ADVICE : '';
    throw new RequestError(result.code, result.text + advice);
  }

  /**
   * Calls `input`, which passes one request, message or timer event to the allocator. It then
   * performs the actions that the allocator has queued. Exceptions thrown by `input` propagate to
   * the caller.
   */
  #run<T>(input: (nowMs: number) => T): T | undefined {
    if (this.#stopped) return undefined;
    try {
      const nowMs = this.#deps.clock.nowMs();
      this.#checkForStall(nowMs);
      return input(nowMs);
    } finally {
      this.#pump();
      this.#setTimer();
    }
  }

  /**
   * Checks whether the process has stalled or been suspended, and notifies the allocator if so. The
   * allocator normally runs every few seconds, so a long gap since it last ran indicates a stall.
   */
  #checkForStall(nowMs: number): void {
    const clocks = this.#deps.readClocks();
    const stall = detectStall(this.#clocks, clocks);
    this.#clocks = clocks;
    if (stall === 'none') return;
    this.#stallCount++;
    this.#deps.machine.handleStall(nowMs, stall === 'certain');
  }

  #pump(): void {
    for (let action = this.#machine.pollAction(); action !== null; ) {
      if (action.type === 'persist') this.#unsaved = mergeIpamChanges(this.#unsaved, action.change);
      else this.#held.push({ action, stallCount: this.#stallCount });
      if (action.type === 'arrived') this.#isArrivalPending = action.strays.length > 0;
      action = this.#machine.pollAction();
    }
    if (this.#saving !== null) return;
    if (this.#unsaved === null) this.#release(this.#held.splice(0));
    else this.#saving = this.#saveAll();
  }

  /**
   * Writes pending changes to disk in batches until none are left. After each write, it sends the
   * replies and messages that were waiting for that write.
   */
  async #saveAll(): Promise<void> {
    while (this.#unsaved !== null) {
      const change = this.#unsaved;
      const actions = this.#held.splice(0);
      const flushed = this.#flushed.splice(0);
      // `change.head` holds the IPAM ring, and is null if only individual allocations have changed.
      // Allocations are not gossiped, so the gossip payload then needs no new encoding.
      const encoded = change.head === null ? null : this.#gossip.encodeNow();
      this.#unsaved = null;
      this.#gossip.setAhead(true);
      // `#saveOne` only returns false on shutdown, in which case the queued actions are dropped.
      if (!(await this.#saveOne(change))) return;
      if (encoded !== null) this.#gossip.noteDurable(encoded);
      this.#release(actions);
      for (const resolve of flushed) resolve();
    }
    this.#saving = null;
    this.#gossip.setAhead(false);
    this.#release(this.#held.splice(0));
    for (const resolve of this.#flushed.splice(0)) resolve();
  }

  /**
   * Writes one change, retrying with backoff. Returns false if the router stopped before the write
   * succeeded.
   */
  async #saveOne(change: IpamStateDelta): Promise<boolean> {
    const { store, log } = this.#deps;
    for (let waitMs = RETRY_BACKOFF.firstMs; ; waitMs = nextBackoffMs(RETRY_BACKOFF, waitMs)) {
      try {
        await store.save(change);
        this.#saves += 1;
        if (this.#saveError !== null) log.info('saved IPAM state after earlier failures');
        this.#saveError = null;
        return true;
      } catch (error) {
        const text = errorText(error);
        if (text !== this.#saveError) {
          log.error('failed to save IPAM state; address allocation is paused', {
            code: errorCode(error),
            error: text,
          });
        }
        this.#saveError = text;
        this.#failures += 1;
        if (waitMs >= REFUSE_FROM_MS) {
          const error = new RequestError('ipam-unsaved', formatRejection(text), 503);
          for (const refuse of this.#rejectors) refuse(error);
          this.#rejectors.clear();
        }
      }
      if (this.#stopped) return false;
      await delay(waitMs, undefined, { signal: this.#stopSignal.signal }).catch(() => {});
    }
  }

  #release(actions: readonly HeldAction[]): void {
    for (const held of actions) this.#perform(held);
  }

  #perform({ action, stallCount }: HeldAction): void {
    const { log } = this.#deps;
    switch (action.type) {
      case 'unicast':
        this.#sender?.unicast(action.destination, action.payload);
        return;
      case 'broadcast':
        this.#sender?.broadcast(this.#gossip.wrap(action.data) as GossipData);
        return;
      case 'complete':
        this.#waiting.get(action.id)?.({ result: action.result, stallCount });
        this.#waiting.delete(action.id);
        return;
      case 'arrived':
        this.#isArrivalPending = false;
        this.onArrived(action.strays);
        return;
      case 'log':
        log[action.level](action.text, action.fields);
        return;
      case 'persist':
        throw new Error('internal error: an IPAM persist action was queued behind a disk write');
    }
  }

  #setTimer(): void {
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#timer = null;
    const next = this.#machine.nextTimeout();
    if (next === null || this.#stopped) return;
    const sleepMs = Math.min(Math.max(0, next.atMs - this.#deps.clock.nowMs()), MAX_SLEEP_MS);
    this.#timer = setTimeout(
      () => this.#run((nowMs) => this.#machine.handleTimeout(nowMs)),
      Math.ceil(sleepMs),
    );
  }
}

/**
 * An action that is waiting for a disk write. `stallCount` is the number of process stalls that had
 * been detected when the action was produced.
 */
interface HeldAction {
  readonly action: IpamAction;
  readonly stallCount: number;
}

interface Answer {
  readonly result: IpamResult;
  readonly stallCount: number;
}

/**
 * The result of a successful allocation. `fresh` is true if the address was newly allocated, and
 * false if the workload already had it.
 */
export interface GrantedAddress {
  readonly cidr: Cidr;
  readonly fresh: boolean;
}

const formatIpamStoreError = (errorMessage: string): string =>
  `cannot save address data (${errorMessage}), so allocation is paused; ${suggestSaveFix(errorMessage)}`;
const formatRejection = (errorMessage: string): string =>
  `cannot allocate an address because saving it to disk failed (${errorMessage}); ${suggestSaveFix(errorMessage)}`;
const suggestSaveFix = (errorMessage: string): string =>
  /ENOSPC|EDQUOT/.test(errorMessage)
    ? 'free disk space'
    : 'repair the disk, or choose another --db-prefix';
