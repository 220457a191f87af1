/**
 * Tracks which kernel offloads are enabled. An offload is disabled if the user turns it off, the
 * kernel does not support it, or it fails the self-test. The status report includes the reason.
 */

export const OFFLOAD_NAMES = [
  /**
   * UDP GSO: sends equal-sized datagrams for one address as a single batch that the kernel
   * segments.
   */
  'udp-segment',
  /** UDP GRO: the kernel coalesces datagrams received from the same sender. */
  'udp-gro',
  /**
   * Checksum offload: the TAP device uses a vnet header and allows partial checksums in both
   * directions.
   */
  'tap-checksum',
  /** Segmentation offload: the TAP device delivers GSO frames, which the data plane segments. */
  'tap-segmentation',
  /**
   * Receive coalescing: the data plane merges segments into GSO frames before writing them to the
   * bridge.
   */
  'tap-join',
  /** Extends `tap-segmentation` and `tap-join` from TCP to UDP. */
  'tap-udp',
] as const;
export type OffloadName = (typeof OFFLOAD_NAMES)[number];

/** Values accepted by `--disable`: the offloads and two other data plane optimisations. */
export const DATA_PATH_FEATURES = [
  ...OFFLOAD_NAMES,
  /** Busy polling before the thread sleeps. See input-waiter.ts. */
  'busy-poll',
  /** Pausing between the batches of a rapid one-way stream. See input-waiter.ts. */
  'stream-batching',
  /** Copying the ECN field between the inner and outer IP headers. See packet/ecn.ts. */
  'ecn',
  /**
   * Sending an ARP request as unicast if the target's MAC address is already known. See
   * outbound/arp-unicast-converter.ts.
   */
  'directed-arp',
] as const;
export type DataPathFeature = (typeof DATA_PATH_FEATURES)[number];

/** The state of one offload. This is plain data so that it can be sent between threads. */
export interface OffloadState {
  readonly name: OffloadName;
  readonly enabled: boolean;
  /**
   * Status text. For a disabled offload, it gives the reason. For an enabled offload, it says
   * whether the offload was tested.
   */
  readonly reason: string;
  /** Whether the offload failed, as opposed to being turned off or unsupported. */
  readonly failed: boolean;
}

/**
 * Offloads that depend on `tap-checksum`, because GSO frames need a vnet header and a partial
 * checksum.
 */
const NEED_CHECKSUM: readonly OffloadName[] = ['tap-segmentation', 'tap-join', 'tap-udp'];

export class OffloadStateTracker {
  /** The current state of each offload. */
  readonly #states = new Map<OffloadName, OffloadState>();

  constructor(disabled: readonly DataPathFeature[] = []) {
    for (const name of OFFLOAD_NAMES) {
      this.#states.set(name, { name, enabled: true, reason: 'not tested', failed: false });
    }
    for (const name of OFFLOAD_NAMES)
      if (disabled.includes(name)) this.markUnavailable(name, '--disable');
  }

  isEnabled(name: OffloadName): boolean {
    return this.#states.get(name)?.enabled === true;
  }

  /** Updates the status text of an enabled offload. Does nothing if the offload is disabled. */
  setStatusText(name: OffloadName, reason: string): void {
    if (!this.isEnabled(name)) return;
    this.#states.set(name, { name, enabled: true, reason, failed: false });
  }

  /** Records that an offload passed the self-test. Does nothing if the offload is disabled. */
  markPassed(name: OffloadName): void {
    this.setStatusText(name, 'passed the self-test');
  }

  /** Disables an offload because it failed. Only the first reason is kept. */
  markFailed(name: OffloadName, reason: string): void {
    this.#disable(name, reason, true);
  }

  /** Disables an offload that the user turned off or that the kernel does not support. */
  markUnavailable(name: OffloadName, reason: string): void {
    this.#disable(name, reason, false);
  }

  /** Returns the state of each offload, in the order of OFFLOAD_NAMES. */
  status(): OffloadState[] {
    return [...this.#states.values()];
  }

  #disable(name: OffloadName, reason: string, failed: boolean): void {
    if (!this.isEnabled(name)) return;
    this.#states.set(name, { name, enabled: false, reason, failed });
    if (name !== 'tap-checksum') return;
    for (const other of NEED_CHECKSUM) this.#disable(other, `needs ${name}: ${reason}`, failed);
  }
}
