/** Detects that this host is a clone: of a running VM, or of the disk of another host. */

import { readFileSync } from 'node:fs';
import type { BaseContext } from '../../lib/api/router-context.ts';
import type { Env } from '../../lib/core/env.ts';
import { errorFields } from '../../lib/core/errors.ts';
import type { Scope } from '../../lib/core/scope.ts';
import type { StoredState } from '../../lib/core/stored-state.ts';
import { watchClockSteps } from '../../lib/sys/clock-steps.ts';
import { KernelLog } from '../../lib/sys/kernel-log.ts';
import type { LocalIdentityProvenance } from '../../mesh/peer/decide-identity-reset.ts';
import type { PeersState } from '../state/peers-state.ts';

/**
 * The hardware clock (RTC) is read on every Nth poll, where N is this constant. It is not read on
 * every poll because a read takes up to a millisecond.
 */
const ROUNDS_PER_READING = 2;
/** The interval between polls. The hardware clock needs them, because its jumps have no event. */
const POLL_INTERVAL_MS = 1000;
/** The least time between two events of one source, and the interval if events are unavailable. */
const FAST_POLL_INTERVAL_MS = 500;
/**
 * The smallest clock jump that indicates a suspended or cloned VM. Routine NTP corrections are
 * smaller.
 */
const JUMP_MS = 5_000;
/**
 * The message that the kernel logs when the VM generation ID changes, which means that the VM was
 * cloned or restored. Source: drivers/char/random.c, `add_vmfork_randomness`.
 */
const VM_FORK_MESSAGE = 'random: crng reseeded due to virtual machine fork';
/** Maximum number of kernel log messages read per poll. */
const MAX_LOG_MESSAGES = 10_000;
const HARDWARE_CLOCK = '/sys/class/rtc/rtc0/since_epoch';
export const MACHINE_POLL_INTERVAL_MS = 30_000;
/** How long a host must be connected before its key stops counting as new. */
const NEW_KEY_MS = 60_000;
/**
 * How long a host must be connected before it adopts a changed machine as its own. A VM is usually
 * cloned while it is shut down, so the original needs time to start again.
 */
const ADOPTION_MS = 3_600_000;

type KernelLogSource = Pick<KernelLog, 'readNextMessage' | 'watch' | 'close'>;

interface CloneDetectionSources {
  /** Opens the kernel log. Throws if the process lacks permission. */
  readonly openKernelLog: () => KernelLogSource;
  readonly watchClockSteps: typeof watchClockSteps;
  /**
   * Returns the hardware clock in Unix milliseconds, with one-second resolution. Throws if there is
   * no RTC.
   */
  readonly readHardwareClockMs: () => number;
}

const machine: CloneDetectionSources = {
  openKernelLog: () => new KernelLog(),
  watchClockSteps,
  readHardwareClockMs: () => Number(readFileSync(HARDWARE_CLOCK, 'utf8')) * 1_000,
};

/** `fork` means a new VM generation ID. After a `pause`, the VM may only have been suspended. */
type CloneEvent = 'fork' | 'pause';

interface VmPauseDetector {
  readonly description: string;
  /**
   * Returns for how long the VM appears to have been paused since the previous call. The result is
   * 0 if there was no pause, and `Infinity` if the VM was paused for an unknown time. Throws if the
   * detector has failed permanently.
   */
  readonly readPauseMs: () => number;
  /**
   * The length of a VM pause that another detector has already reported, or 0 if there is none. If
   * this detector later sees a pause of the same length, it ignores that pause to avoid a duplicate
   * report.
   */
  alreadyReportedPauseMs: number;
}

/**
 * Detects that this VM was restored from a snapshot or cloned while running. Both copies would have
 * the same keys and counters, and the resulting nonce reuse would let an attacker decrypt and forge
 * frames. There are three detectors:
 *
 * - The kernel logs a change of the VM generation ID (Linux 5.18 and later).
 * - The hardware clock, which the hypervisor keeps running, jumps ahead of the monotonic clock.
 * - The system clock jumps ahead when a guest agent or NTP corrects it.
 *
 * The clock detectors also fire after any other long suspension, by which time the peers have
 * closed their connections anyway. Two kinds of forward jump are ignored: a jump that undoes an
 * earlier backward jump, and a jump of the hardware clock that makes it match the system clock.
 */
export class VmCloneDetector {
  readonly #env: Env;
  readonly #scope: Scope;
  readonly #sources: CloneDetectionSources;
  #detectors: VmPauseDetector[] = [];
  #kernelLog: KernelLogSource | null = null;

  constructor({ env, scope }: BaseContext, sources = machine) {
    this.#env = env;
    this.#scope = scope;
    this.#sources = sources;
    const { openKernelLog, readHardwareClockMs } = sources;
    const { clock } = env;
    let round = 0;
    this.#addDetector('VM generation ID changed', () => this.#watchKernelLog(openKernelLog()));
    this.#addDetector('hardware clock jumped forward', () => {
      // If the hardware clock jumps but then matches the system clock, ignore the jump. The kernel
      // or hwclock(8) has set the hardware clock, and the VM was not paused.
      const isSet = (ms: number): boolean => Math.abs(ms - clock.wallMs()) < JUMP_MS;
      const pauseMs = this.#watchHardwareClock(readHardwareClockMs, isSet);
      return () => (++round % ROUNDS_PER_READING === 0 ? pauseMs() : 0);
    });
    this.#addDetector('system clock jumped forward', () =>
      this.#watchHardwareClock(() => clock.wallMs()),
    );
  }

  /** Polls periodically, and immediately after a kernel message or a step of the system clock. */
  start(onDetected: (event: CloneEvent) => void): void {
    const check = (): void => {
      const event = this.poll();
      if (event !== null) onDetected(event);
    };
    const name = 'VM clone detection';
    const checkOnEvent = (): void => {
      try {
        check();
      } catch (error) {
        this.#env.log.warn('failed to handle a cloned or suspended VM', errorFields(error));
      }
    };
    let intervalMs = POLL_INTERVAL_MS;
    try {
      const log = this.#kernelLog;
      if (log !== null) this.#scope.add(name, log.watch(FAST_POLL_INTERVAL_MS, checkOnEvent));
      this.#scope.add(name, this.#sources.watchClockSteps(FAST_POLL_INTERVAL_MS, checkOnEvent));
    } catch (error) {
      this.#logUnavailable('events', error);
      intervalMs = FAST_POLL_INTERVAL_MS;
    }
    this.#env.scheduler.every(intervalMs, name, check);
  }

  /** Polls all detectors. Returns null if none has found anything new. */
  poll(): CloneEvent | null {
    const pauses = this.#detectors.map((sign) => ({ sign, pauseMs: this.#readPauseMs(sign) }));
    const first = pauses.find(
      ({ sign, pauseMs }) => pauseMs > 0 && !isAlreadyReported(sign, pauseMs),
    );
    for (const { sign, pauseMs } of pauses) {
      if (pauseMs > 0) sign.alreadyReportedPauseMs = 0;
      else if (first !== undefined) sign.alreadyReportedPauseMs = first.pauseMs;
    }
    if (first === undefined) return null;
    const text =
      'this machine was cloned or suspended; restarting encrypted connections with new keys';
    this.#env.log.warn(text, { sign: first.sign.description });
    return first.pauseMs === Number.POSITIVE_INFINITY ? 'fork' : 'pause';
  }

  #addDetector(description: string, watch: () => () => number): void {
    try {
      this.#detectors.push({ description, readPauseMs: watch(), alreadyReportedPauseMs: 0 });
    } catch (error) {
      this.#logUnavailable(description, error);
    }
  }

  #readPauseMs(sign: VmPauseDetector): number {
    try {
      return sign.readPauseMs();
    } catch (error) {
      this.#detectors = this.#detectors.filter((other) => other !== sign);
      this.#logUnavailable(sign.description, error);
      return 0;
    }
  }

  #logUnavailable(sign: string, error: unknown): void {
    const fields = { sign, ...errorFields(error) };
    this.#env.log.debug('a VM clone detection method is unavailable', fields);
  }

  #watchKernelLog(log: KernelLogSource): () => number {
    this.#kernelLog = log;
    this.#scope.add('VM clone detector', () => log.close());
    return () => {
      let sawFork = false;
      for (let count = 0; count < MAX_LOG_MESSAGES; count++) {
        const text = log.readNextMessage();
        if (text === null) break;
        sawFork ||= text === VM_FORK_MESSAGE;
      }
      return sawFork ? Number.POSITIVE_INFINITY : 0;
    };
  }

  /**
   * Starts watching a clock for forward jumps. The returned function reports how many milliseconds
   * the clock has gained on the monotonic clock since the previous call, or 0 if there was no
   * suspicious jump.
   * @param isSet Given a clock reading, returns true if the clock was merely set from another
   *   clock. Such a jump is ignored.
   */
  #watchHardwareClock(readMs: () => number, isSet = (_ms: number): boolean => false): () => number {
    const { clock } = this.#env;
    let beforeMs = readMs() - clock.nowMs();
    let furthestMs = beforeMs;
    return () => {
      const ms = readMs();
      const offsetMs = ms - clock.nowMs();
      const jumpMs = offsetMs - beforeMs;
      // Ignore a forward jump that only undoes an earlier backward jump. This happens when two time
      // daemons compete, or when a daemon corrects a clock that had stalled.
      const isReturn = Math.abs(offsetMs - furthestMs) < JUMP_MS;
      beforeMs = offsetMs;
      furthestMs = Math.max(furthestMs, offsetMs);
      return jumpMs < JUMP_MS || isReturn || isSet(ms) ? 0 : jumpMs;
    };
  }
}

/**
 * Returns whether another detector has already reported this VM pause. A change of the VM
 * generation ID (`pauseMs` is Infinity) never counts as already reported. Any keys generated before
 * the kernel noticed the change may be identical in both copies of the VM, because the kernel had
 * not yet reseeded its random number generator.
 */
const isAlreadyReported = ({ alreadyReportedPauseMs }: VmPauseDetector, pauseMs: number): boolean =>
  pauseMs < Number.POSITIVE_INFINITY &&
  (alreadyReportedPauseMs === Number.POSITIVE_INFINITY ||
    Math.abs(pauseMs - alreadyReportedPauseMs) < JUMP_MS);

type StoredBinding = NonNullable<PeersState['machineBinding']>;
export type MachineFingerprint = StoredBinding['machine'];

interface MachineBindingDeps {
  readonly store: Pick<StoredState<Pick<PeersState, 'machineBinding'>>, 'state' | 'update'>;
  readonly readFingerprint: () => MachineFingerprint;
}

/**
 * Records the machine on which the host key is used, so that a clone can recognise itself without
 * trusting a peer. A changed machine has no effect unless there is also a peer name conflict (see
 * mesh/peer/decide-identity-reset.ts), because a restored backup or a new NIC looks the same.
 */
export class MachineBinding implements LocalIdentityProvenance {
  readonly #deps: MachineBindingDeps;
  #binding: StoredBinding;

  constructor(keyId: string, deps: MachineBindingDeps) {
    this.#deps = deps;
    const stored = deps.store.state.machineBinding;
    this.#binding =
      stored?.keyId === keyId
        ? stored
        : { keyId, machine: deps.readFingerprint(), newForMs: NEW_KEY_MS, copiedForMs: 0 };
    this.poll(false);
  }

  get isCopied(): boolean {
    return this.#binding.copiedForMs > 0;
  }

  get isKeyNew(): boolean {
    return this.#binding.newForMs > 0;
  }

  /**
   * Checks whether the machine has changed. Call this every MACHINE_POLL_INTERVAL_MS.
   * @param isConnected Whether this host has a working link, so that the interval counts.
   */
  poll(isConnected: boolean): void {
    const { machine: before, newForMs, copiedForMs } = this.#binding;
    const now = this.#deps.readFingerprint();
    const elapsedMs = isConnected ? MACHINE_POLL_INTERVAL_MS : 0;
    this.#update({
      // Keep a value that is missing now, for example because a NIC's driver is not loaded yet.
      machine: {
        machineId: now.machineId || before.machineId,
        hardwareUuid: now.hardwareUuid || before.hardwareUuid,
        nics: now.nics.length > 0 ? now.nics : before.nics,
      },
      newForMs: Math.max(0, newForMs - elapsedMs),
      copiedForMs: isOtherMachine(before, now) ? ADOPTION_MS : Math.max(0, copiedForMs - elapsedMs),
    });
  }

  /** Records that the hypervisor has cloned this VM, or restored it, while it was running. */
  handleVmFork(): void {
    this.#update({ copiedForMs: ADOPTION_MS });
  }

  #update(changes: Partial<StoredBinding>): void {
    const { store } = this.#deps;
    this.#binding = { ...this.#binding, ...changes };
    if (JSON.stringify(this.#binding) === JSON.stringify(store.state.machineBinding)) return;
    store.update({ machineBinding: this.#binding });
  }
}

/** Returns whether an ID or all NICs have changed. A missing value is not a change. */
function isOtherMachine(before: MachineFingerprint, now: MachineFingerprint): boolean {
  const differs = (a: string, b: string): boolean => a !== '' && b !== '' && a !== b;
  const hasNics = before.nics.length > 0 && now.nics.length > 0;
  return (
    differs(before.machineId, now.machineId) ||
    differs(before.hardwareUuid, now.hardwareUuid) ||
    (hasNics && !now.nics.some((mac) => before.nics.includes(mac)))
  );
}
