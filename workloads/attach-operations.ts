/**
 * The interface through which the HTTP API, the CNI service and other features attach workloads.
 */
import type {
  AddressesReply,
  EtcHostsSpec,
  ExposedAddressInfo,
  WorkloadAttachmentInfo,
} from '../lib/api/workload-endpoints.js';

export interface AttachOptions {
  readonly multicastRoute: boolean;
  /**
   * Whether to allow other workloads to use the same addresses. If true, an address that is already
   * in use is not treated as a conflict.
   */
  readonly anycast?: boolean;
  /**
   * The fully qualified DNS names to register for the workload. Names outside the overlay's DNS
   * domain are ignored. If this is null, the workload gets no DNS name at all, not even its
   * container name.
   */
  readonly names?: readonly string[] | null;
  /** The /etc/hosts entries to restore when the container restarts. See `AttachRequest`. */
  readonly hosts?: EtcHostsSpec | null;
}

export interface ExposeOptions {
  readonly masquerade: boolean;
  /**
   * Whether to allow other hosts or workloads to use the same addresses. If true, an address that
   * is already in use is not treated as a conflict.
   */
  readonly anycast?: boolean;
  /** Whether the address is being assigned automatically rather than by the user. */
  readonly automatic?: boolean;
  /**
   * Whether machines on the underlay may connect to the addresses' subnets through this host. Set
   * this only at the operator's request. If it is omitted, new addresses are closed.
   */
  readonly open?: boolean;
}

/**
 * Options for a call that can be cancelled. The API aborts `signal` when its client disconnects.
 */
export interface CancellableCallOptions {
  readonly signal?: AbortSignal;
}

export interface AttachOperations {
  /**
   * Attaches a workload, and returns the resulting addresses in CIDR notation. This may wait until
   * the allocator has free addresses.
   * @param addresses Address arguments, as in `AttachRequest`.
   */
  attach(
    target: string,
    addresses: readonly string[],
    options: AttachOptions & CancellableCallOptions,
  ): Promise<AddressesReply>;
  /**
   * Makes this host the workload's default gateway and DNS server. The reply has a warning if the
   * workload still cannot reach external networks.
   */
  configureGateway(
    target: string,
    options: CancellableCallOptions,
  ): Promise<Omit<AddressesReply, 'addresses'>>;
  /** Removes addresses from a workload, and returns the ones that were removed. Idempotent. */
  detach(target: string, addresses: readonly string[]): Promise<AddressesReply>;
  list(): Promise<readonly WorkloadAttachmentInfo[]>;

  /**
   * Adds overlay addresses to the host, and returns them in CIDR notation. Idempotent.
   * @param addresses Address arguments, as in `ExposeRequest`.
   */
  expose(
    addresses: readonly string[],
    options: ExposeOptions & CancellableCallOptions,
  ): Promise<AddressesReply>;
  /**
   * Removes overlay addresses from the host, and returns the ones that are no longer exposed.
   * Idempotent.
   */
  hide(addresses: readonly string[]): Promise<AddressesReply>;
  exposures(): Promise<readonly ExposedAddressInfo[]>;
}
