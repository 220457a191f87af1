/** Keeps guarded addresses to the hosts that may use them. */
import type { Cidr } from '../lib/core/ip.js';
import type { PeerName } from '../lib/core/peer-name.js';

/** A worker may use an address only if every group that contains the address lists that worker. */
export interface AddressGuardTable {
  /** The hosts that may use every address. So may a neighbour that runs Weave Net 2. */
  readonly admins: ReadonlySet<PeerName>;
  readonly groups: readonly {
    readonly cidrs: readonly Cidr[];
    readonly workers: readonly PeerName[];
  }[];
}
