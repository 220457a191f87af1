/** The interface through which the API uses the address allocator. */

import type { IpamClient } from '../../ipam/io/ipam-client.js';
import type { Cidr } from '../../lib/core/ip.js';

/**
 * The allocator operations used by the API. Errors that the client can correct are reported as
 * `RequestError`.
 */
export interface IpamOperations {
  readonly defaultSubnet: Cidr;
  /**
   * Whether connections from outside the overlay to local workloads keep their original source IP
   * address, instead of being masqueraded.
   */
  readonly keepsSources: boolean;
  readonly client: Pick<
    IpamClient,
    'allocate' | 'claim' | 'listProblems' | 'free' | 'freeAll' | 'list' | 'lookup' | 'prime'
  >;
  /**
   * Starts tracking `ident` as a workload, so that its addresses are released when it exits.
   * @throws {RequestError} `ipam-cancelled` if the workload is not running.
   */
  expectRunning(ident: string): Promise<void>;
}
