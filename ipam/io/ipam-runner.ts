/**
 * Drives the allocator: supplies timers, persists its state and performs its actions. Replies to
 * clients and messages to peers are held until the changes that they depend on are on disk. Changes
 * made during a write are batched into the next write. Other code makes requests through
 * ipam-client.ts.
 *
 *    input ─> state machine ─> actions ─┬─ persist ─> store ──┐
 *                                       └─ other actions ─────┴─> replies, gossip
 */

import { setTimeout as delay } from 'node:timers/promises';
import { nextBackoffMs } from '../../lib/core/backoff.ts';
import type { Clock } from '../../lib/core/clock.ts';
import { errorCode, errorText, RequestError } from '../../lib/core/errors.ts';
import { announce } from '../../lib/core/facts.ts';
import type { Logger } from '../../lib/core/log.ts';
import type { Problem } from '../../lib/core/problem.ts';
import type { GossipChannel, GossipData, GossipSender } from '../../mesh/gossip/gossip-channel.ts';
import type { IpamStateMachine } from '../allocator.ts';
import type {
  AddressInPeerRangeStatus,
  ExistingAllocation,
  IpamAction,
  IpamRequestId,
  IpamResult,
  IpamSnapshot,
  IpamStateDelta,
} from '../allocator-types.ts';
import { ALLOCATION_UNSAVED } from '../problems.ts';
import { mergeIpamChanges } from '../snapshot.ts';
import { PersistedStateGossipChannel } from './persisted-state-gossip.ts';
import { type ClockReadings, detectStall } from './stall-detection.ts';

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

export interface IpamRunnerDeps {
  readonly allocator: IpamStateMachine;
  readonly store: IpamStore;
  readonly clock: Clock;
  readonly readClocks: () => ClockReadings;
  readonly log: Logger;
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

export class IpamRunner {
  /**
   * Called when this host has connected to other peers and has finished checking for address
   * conflicts. `strays` lists the local addresses that must be replaced because other peers own
   * them.
   */
  onConflictCheckDone: (strays: readonly AddressInPeerRangeStatus[]) => void = () => {};
  readonly #deps: IpamRunnerDeps;
  readonly #gossip: PersistedStateGossipChannel;
  /**
   * Completion callbacks of pending requests. Their number is capped by the allocator's limit on
   * pending requests.
   */
  readonly #requestCallbacks = new Map<IpamRequestId, (answer: IpamAnswer) => void>();
  /**
   * Callbacks waiting for all current changes to reach the disk. The size is limited by the number
   * of API calls in progress.
   */
  #flushCallbacks: (() => void)[] = [];
  /**
   * Allocator actions, such as replies and messages, that must wait until the pending disk write
   * has finished. The size is limited by the number of requests and messages that arrive during the
   * write.
   */
  #actionsAwaitingSave: HeldAction[] = [];
  /**
   * Whether an `arrived` action is waiting for a disk write to finish. That action calls
   * `onConflictCheckDone` with the local addresses that must be replaced.
   */
  #isConflictCheckResultPending = false;
  #unsavedDelta: IpamStateDelta | null = null;
  /**
   * Callbacks that reject pending address requests if the disk fails. Their number is capped by the
   * allocator's limit on pending requests.
   */
  readonly #diskFailureCallbacks = new Set<(error: RequestError) => void>();
  #sender: GossipSender | null = null;
  #timer: NodeJS.Timeout | undefined;
  #saveInProgress: Promise<void> | null = null;
  #isStopped = false;
  /**
   * The clock readings taken when the allocator last ran. They are compared with new readings to
   * detect that the process has stalled.
   */
  #lastClockReadings: ClockReadings;
  #stallCount = 0;
  readonly #stopSignal = new AbortController();
  #saveCount = 0;
  #saveFailureCount = 0;
  #saveError: string | null = null;

  constructor(deps: IpamRunnerDeps) {
    this.#deps = deps;
    this.#lastClockReadings = deps.readClocks();
    this.#gossip = new PersistedStateGossipChannel(deps.allocator, (input) => this.run(input));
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
    const { allocator, store, clock, readClocks } = this.#deps;
    this.#sender = sender;
    this.#lastClockReadings = readClocks();
    const outcome = allocator.start(snapshot, preClaims, clock.nowMs());
    if (outcome !== 'restored' && outcome !== 'empty') store.setAside(outcome);
    this.#gossip.notePersisted(this.#gossip.encodeCurrentState());
    this.run(() => {});
  }

  /**
   * Whether the address conflict check is still running, during which the host must not send
   * traffic.
   */
  get isCheckingConflicts(): boolean {
    return this.#allocator.isCheckingConflicts || this.#isConflictCheckResultPending;
  }

  handlePeersChanged(): void {
    this.run((nowMs) => this.#allocator.handlePeersChanged(nowMs));
  }

  storeStatus(): IpamStoreStatus {
    return { saves: this.#saveCount, failures: this.#saveFailureCount, error: this.#saveError };
  }

  /** Returns the disk write error, if there is one. */
  problems(): readonly Problem[] {
    if (this.#saveError === null) return [];
    const text = `cannot save address data (${this.#saveError}), so allocation is paused`;
    return [ALLOCATION_UNSAVED.create('addresses', text)];
  }

  /** Resolves when all changes so far are on disk. */
  async flush(): Promise<void> {
    if (this.#saveInProgress === null) return;
    await new Promise<void>((resolve) => this.#flushCallbacks.push(resolve));
  }

  /**
   * Stops the runner and waits for any write in progress. Unsaved changes are safe to drop, because
   * no client or peer has seen them.
   */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#stopSignal.abort();
    clearTimeout(this.#timer);
    await this.#saveInProgress;
  }

  get #allocator(): IpamStateMachine {
    return this.#deps.allocator;
  }

  /**
   * Runs an address request, and rejects it if the allocator's state repeatedly cannot be written
   * to disk. An unsaved allocation would be forgotten on restart, and the address could then be
   * assigned twice. If a rejected request later obtains an address, that address is released.
   */
  runUnlessDiskFails<T>(
    signal: AbortSignal | undefined,
    work: (signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    const cancel = new AbortController();
    const signals = signal === undefined ? [cancel.signal] : [cancel.signal, signal];
    return new Promise((resolve, reject) => {
      const refuse = (error: RequestError): void => {
        cancel.abort();
        reject(error);
      };
      this.#diskFailureCallbacks.add(refuse);
      const done = work(AbortSignal.any(signals));
      done.then(resolve, reject).finally(() => this.#diskFailureCallbacks.delete(refuse));
    });
  }

  /**
   * Returns whether the process has stalled since the allocator produced this result. Another peer
   * may have taken over the address during a stall.
   */
  isOutdated({ stallCount }: IpamAnswer): boolean {
    this.run(() => {});
    return stallCount !== this.#stallCount;
  }

  /** Submits a request, and resolves with its result once the state that it changed is on disk. */
  request(start: (nowMs: number) => IpamRequestId, signal?: AbortSignal): Promise<IpamAnswer> {
    return new Promise((resolve) => {
      let id: IpamRequestId = 0;
      this.run((nowMs) => {
        id = start(nowMs);
        this.#requestCallbacks.set(id, resolve);
      });
      const cancel = (): void => this.run((nowMs) => this.#allocator.cancel(id, nowMs));
      if (signal?.aborted === true) cancel();
      else signal?.addEventListener('abort', cancel, { once: true });
    });
  }

  /**
   * Calls `input`, which passes one request, message or timer event to the allocator. It then
   * performs the actions that the allocator has queued. Exceptions thrown by `input` propagate to
   * the caller.
   */
  run<T>(input: (nowMs: number) => T): T | undefined {
    if (this.#isStopped) return undefined;
    try {
      const nowMs = this.#deps.clock.nowMs();
      this.#checkForStall(nowMs);
      return input(nowMs);
    } finally {
      this.#drainActions();
      this.#setTimer();
      announce(this, 'input');
    }
  }

  /**
   * Checks whether the process has stalled or been suspended, and notifies the allocator if so. The
   * allocator normally runs every few seconds, so a long gap since it last ran indicates a stall.
   */
  #checkForStall(nowMs: number): void {
    const clocks = this.#deps.readClocks();
    const stall = detectStall(this.#lastClockReadings, clocks);
    this.#lastClockReadings = clocks;
    if (stall === 'none') return;
    this.#stallCount++;
    this.#deps.allocator.handleStall(nowMs, stall === 'certain');
  }

  #drainActions(): void {
    for (let action = this.#allocator.pollAction(); action !== null;) {
      if (action.type === 'persist')
        this.#unsavedDelta = mergeIpamChanges(this.#unsavedDelta, action.change);
      else this.#actionsAwaitingSave.push({ action, stallCount: this.#stallCount });
      if (action.type === 'persist' && action.change.stateWithoutAllocations !== null)
        announce(this, 'ring');
      if (action.type === 'persist') announce(this, 'allocations');
      if (action.type === 'arrived') this.#isConflictCheckResultPending = action.strays.length > 0;
      action = this.#allocator.pollAction();
    }
    if (this.#saveInProgress !== null) return;
    if (this.#unsavedDelta === null) this.#performHeldActions(this.#actionsAwaitingSave.splice(0));
    else this.#saveInProgress = this.#saveAll();
  }

  /**
   * Writes pending changes to disk in batches until none are left. After each write, it sends the
   * replies and messages that were waiting for that write.
   */
  async #saveAll(): Promise<void> {
    while (this.#unsavedDelta !== null) {
      const change = this.#unsavedDelta;
      const actions = this.#actionsAwaitingSave.splice(0);
      const flushed = this.#flushCallbacks.splice(0);
      // `change.stateWithoutAllocations` holds the IPAM ring, and is null if only individual allocations have changed.
      // Allocations are not gossiped, so the gossip payload then needs no new encoding.
      const encoded =
        change.stateWithoutAllocations === null ? null : this.#gossip.encodeCurrentState();
      this.#unsavedDelta = null;
      this.#gossip.setHasUnsavedChanges(true);
      // `#saveOne` only returns false on shutdown, in which case the queued actions are dropped.
      if (!(await this.#saveOne(change))) return;
      if (encoded !== null) this.#gossip.notePersisted(encoded);
      this.#performHeldActions(actions);
      for (const resolve of flushed) resolve();
    }
    this.#saveInProgress = null;
    this.#gossip.setHasUnsavedChanges(false);
    this.#performHeldActions(this.#actionsAwaitingSave.splice(0));
    for (const resolve of this.#flushCallbacks.splice(0)) resolve();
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
        this.#saveCount += 1;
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
        this.#saveFailureCount += 1;
        if (waitMs >= REFUSE_FROM_MS) {
          const message = `cannot allocate an address because saving it to disk failed (${text}); ${ALLOCATION_UNSAVED.advice}`;
          const error = new RequestError('ipam-unsaved', message, 503);
          for (const refuse of this.#diskFailureCallbacks) refuse(error);
          this.#diskFailureCallbacks.clear();
        }
      }
      if (this.#isStopped) return false;
      await delay(waitMs, undefined, { signal: this.#stopSignal.signal }).catch(() => {});
    }
  }

  #performHeldActions(actions: readonly HeldAction[]): void {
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
        this.#requestCallbacks.get(action.id)?.({ result: action.result, stallCount });
        this.#requestCallbacks.delete(action.id);
        return;
      case 'arrived':
        this.#isConflictCheckResultPending = false;
        this.onConflictCheckDone(action.strays);
        return;
      case 'log':
        log[action.level](action.text, action.fields);
        return;
      case 'persist':
        throw new Error('internal error: an IPAM persist action was queued behind a disk write');
    }
  }

  #setTimer(): void {
    clearTimeout(this.#timer);
    const atMs = this.#allocator.nextTimeoutMs();
    if (atMs === Infinity || this.#isStopped) return;
    const sleepMs = Math.min(Math.max(0, atMs - this.#deps.clock.nowMs()), MAX_SLEEP_MS);
    this.#timer = setTimeout(
      () => this.run((nowMs) => this.#allocator.handleTimeout(nowMs)),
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

export interface IpamAnswer {
  readonly result: IpamResult;
  readonly stallCount: number;
}
