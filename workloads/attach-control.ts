/** The interface through which the API, the CNI and other features attach workloads. */
import type {
  AddressesReply,
  AttachmentView,
  ExposureView,
  HostsWishes,
} from '../api/workloads.js';

export interface AttachOptions {
  readonly multicastRoute: boolean;
  /** Exact addresses may be in use elsewhere. */
  readonly anycast?: boolean;
  /**
   * Valid and fully qualified. Names outside our domain are ignored. null: not even a container's
   * own name.
   */
  readonly names?: readonly string[] | null;
  /** Remembered for when the container starts anew; see `AttachRequest`. */
  readonly hosts?: HostsWishes | null;
}

export interface ExposeOptions {
  readonly masquerade: boolean;
  /** As in `AttachOptions`. */
  readonly anycast?: boolean;
  /** See `ExposureRecord`. */
  readonly automatic?: boolean;
}

/** Cancels a pending call when the client disconnects. */
export interface CallOptions {
  readonly signal?: AbortSignal;
}

export interface AttachControl {
  /**
   * May wait until the allocator has free addresses.
   * @param addresses as in `AttachRequest`.
   * @returns `a.b.c.d/n` each, now present on the workload.
   */
  attach(
    target: string,
    addresses: readonly string[],
    options: AttachOptions & CallOptions,
  ): Promise<readonly string[]>;
  /** See `gateway` of `AttachRequest`. @returns why the workload reaches nobody; null: it does. */
  leadOut(target: string, options: CallOptions): Promise<string | null>;
  /** @returns the addresses that were removed. */
  detach(target: string, addresses: readonly string[]): Promise<readonly string[]>;
  list(): Promise<readonly AttachmentView[]>;

  /** Idempotent. @param addresses as in `ExposeRequest`. @returns `a.b.c.d/n` each. */
  expose(
    addresses: readonly string[],
    options: ExposeOptions & CallOptions,
  ): Promise<readonly string[]>;
  /** Idempotent. @returns the addresses that are no longer exposed. */
  hide(addresses: readonly string[]): Promise<AddressesReply>;
  exposures(): Promise<readonly ExposureView[]>;
}
