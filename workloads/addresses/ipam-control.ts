/** The interface through which the API uses the address allocator. */
import type { Cidr } from '../../core/ip.js';
import type { IpamRunner } from '../../ipam/io/runner.js';

/** Calls reject with `RequestError` for errors that the client can correct. */
export interface IpamControl {
  readonly defaultSubnet: Cidr;
  /** Traffic from outside to workloads of this host keeps its source address. */
  readonly keepsSources: boolean;
  readonly runner: Pick<
    IpamRunner,
    'allocate' | 'claim' | 'explain' | 'free' | 'freeAll' | 'list' | 'lookup' | 'prime'
  >;
  /**
   * The identifier is that of a workload, whose addresses are released when it has ended.
   * @throws {RequestError} `ipam-cancelled` if it does not run
   */
  expectRunning(ident: string): Promise<void>;
}
