/**
 * Decodes the state of a Weave Net 2 router from its BoltDB file. All values are in the bucket
 * `top`. The keys that are read are `version`, `peername`, `ring`, `ownedAddresses` and
 * `directPeers`.
 * Source: spec/weave-net-2/ipam.md 11.
 */

import type { RingState } from '../../../ipam/allocator-types.ts';
import {
  decodeLegacyAllocations,
  decodeLegacyPeerAddresses,
  decodePeerName,
  type LegacyAllocation,
} from '../../../ipam/legacy/persisted-state.ts';
import { decodeRing } from '../../../ipam/peers/message-codec.ts';
import { DecodeError } from '../../../lib/core/errors.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import { readBoltBucket } from './boltdb-reader.ts';

const BUCKET = 'top';
/**
 * The supported major version of the Weave Net 2 database format. All minor versions are
 * compatible.
 */
const VERSION = 1;

export interface LegacyRouterState {
  readonly peer: PeerName;
  /**
   * The IPAM ring, which records the peer that owns each IP address range. Null if IPAM was
   * disabled.
   */
  readonly ring: RingState | null;
  readonly allocations: readonly LegacyAllocation[];
  /** The peers that the Weave Net 2 router was told to connect to, as `host[:port]`. */
  readonly targets: readonly string[];
}

/**
 * Decodes the contents of a Weave Net 2 database file. Returns null if the database contains no
 * router state.
 * @throws {DecodeError} If the file is corrupt, has an unsupported version, or contains data from
 *   two different peers.
 */
export function readLegacyRouterState(file: Uint8Array): LegacyRouterState | null {
  const values = readBoltBucket(file, BUCKET);
  const major = values.get('version')?.[0];
  if (major === undefined) return null;
  if (major !== VERSION) {
    throw new DecodeError('migration-version', `database version ${major} is not supported`);
  }
  const decode = <T>(key: string, read: (bytes: Uint8Array) => T): T | null => {
    const bytes = values.get(key);
    return bytes === undefined ? null : read(bytes);
  };
  const peer = decode('peername', decodePeerName);
  if (peer === null) return null;
  const ring = decode('ring', decodeRing);
  if (ring !== null && ring.peer !== peer) {
    const names = `${formatPeerName(ring.peer)} and ${formatPeerName(peer)}`;
    throw new DecodeError(
      'migration-mixed',
      `the database contains data from two different peers, ${names}`,
    );
  }
  return {
    peer,
    ring,
    allocations: decode('ownedAddresses', decodeLegacyAllocations) ?? [],
    targets: decode('directPeers', decodeLegacyPeerAddresses) ?? [],
  };
}
