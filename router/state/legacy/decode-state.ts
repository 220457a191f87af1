/**
 * Decodes the state of a Weave Net 2 router from its database file.
 * Source: docs/reference/ipam.md 11.
 *
 *   bucket `top`:  version | peername | ring | ownedAddresses | directPeers | flag:…
 */
import { DecodeError } from '../../../core/errors.js';
import { formatPeerName, type PeerName } from '../../../core/peer-name.js';
import type { RingState } from '../../../ipam/interfaces.js';
import {
  decodeLegacyAllocations,
  decodeLegacyTargets,
  decodePeerName,
  decodeStoredRing,
  type LegacyAllocation,
} from '../../../ipam/legacy/persisted-state.js';
import { readBoltBucket } from './bolt.js';

const BUCKET = 'top';
/**
 * The supported major version of the Weave Net 2 database format. All minor versions are
 * compatible.
 */
const VERSION = 1;

export interface LegacyRouterState {
  readonly peer: PeerName;
  /** The IPAM ring, or null if IPAM was disabled. */
  readonly ring: RingState | null;
  readonly owned: readonly LegacyAllocation[];
  /** The connection targets. */
  readonly targets: readonly string[];
}

/**
 * Decodes a whole database file. Returns null if no router has stored its state in it.
 * @throws {DecodeError} `bolt-damaged`, `migration-version`, `migration-mixed` or a gob error code.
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
  const ring = decode('ring', decodeStoredRing);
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
    owned: decode('ownedAddresses', decodeLegacyAllocations) ?? [],
    targets: decode('directPeers', decodeLegacyTargets) ?? [],
  };
}
