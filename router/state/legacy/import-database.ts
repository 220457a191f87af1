/**
 * Imports the Weave Net 2 database on first start: the peer name, the IPAM ring, the allocated
 * addresses and the list of peers. The database is never modified, so that users can roll back.
 *
 * The database is PREFIXdata.db or PREFIX-netdata.db, where PREFIX is the value of `--db-prefix`.
 * The import writes PREFIXipam.json first and PREFIXstate.json last. If the import is interrupted,
 * state.json is missing, so the next start repeats the import.
 */

import { closeSync, existsSync, fstatSync, openSync, readFileSync } from 'node:fs';
import { legacyStateToSnapshot } from '../../../ipam/legacy/persisted-state.ts';
import {
  cidrToRange,
  formatRange,
  formatRangeAsCidr,
  isSameRange,
} from '../../../ipam/space/address-range.ts';
import { LEGACY_DATABASE_FILES } from '../../../lib/api/host-resource-names.ts';
import { errorCode, errorText, WeaveError } from '../../../lib/core/errors.ts';
import { type Cidr, formatCidr } from '../../../lib/core/ip.ts';
import type { Logger } from '../../../lib/core/log.ts';
import { toIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import type { Random } from '../../../lib/core/random.ts';
import { tryLock } from '../../../lib/sys/file-lock.ts';
import { IpamFileStore } from '../../../workloads/index.ts';
import { StateStore } from '../state-store.ts';
import { type LegacyRouterState, readLegacyRouterState } from './decode-state.ts';

/** The maximum database size. Real databases are a few hundred kilobytes. */
const MAX_FILE_BYTES = 256 * 2 ** 20;

interface LegacyImportOptions {
  readonly dbPrefix: string;
  /**
   * The peer name given with `--name`, or null if the option is not set. If the name is set, the
   * database is only imported if it contains the same name.
   */
  readonly name: PeerName | null;
  /** The value of `--ipalloc-range`, or null if IPAM is disabled. */
  readonly universe: Cidr | null;
}

export const findLegacyDatabase = (dbPrefix: string): string | undefined =>
  LEGACY_DATABASE_FILES.map((suffix) => dbPrefix + suffix).find((file) => existsSync(file));

/**
 * Returns the allocation range of this host's previous router, of either version, or null if it has
 * stored none. Nothing is modified.
 */
export function readStoredRange(...args: ConstructorParameters<typeof StateStore>): string | null {
  const { range } = new StateStore(...args).readFromDisk();
  if (range !== null) return range.cidr;
  const path = findLegacyDatabase(args[0].dbPrefix);
  const ring = path === undefined ? null : readState(path)?.ring;
  return ring ? formatRangeAsCidr(ring) : null;
}

/**
 * Imports the Weave Net 2 database. Does nothing if there is no such database, or if this router
 * already has a state file.
 * @throws {WeaveError} If the database is corrupt, if a Weave Net 2 router is still using it, or if
 *   the imported state cannot be written.
 */
export async function importLegacyDatabase(
  options: LegacyImportOptions,
  deps: { readonly store: StateStore; readonly random: Random; readonly log: Logger },
): Promise<void> {
  const { store, random, log } = deps;
  const { dbPrefix, name, universe } = options;
  if (existsSync(store.path)) return;
  const path = findLegacyDatabase(dbPrefix);
  const state = path === undefined ? null : readState(path);
  if (state === null) return;
  const peer = formatPeerName(state.peer);
  if (name !== null && name !== state.peer) {
    const fields = { file: path, peer, name: formatPeerName(name) };
    log.warn('not importing the Weave Net 2 database because it belongs to another peer', fields);
    return;
  }
  const addresses = await importAddresses(state, { dbPrefix, universe }, { random, log });
  // Leave `configuredTargets` empty, so that the router connects to the imported peers unless the
  // user configures different ones.
  //
  // Set `exposures` to an empty list, so that the router does not automatically give this host an
  // overlay IP address. This matches the behaviour of Weave Net 2. Addresses that are already on
  // the bridge are kept (see host/routes/exposed-address-manager.ts).
  store.update({
    peerName: peer,
    targets: [...state.targets],
    configuredTargets: [],
    exposures: [],
  });
  await store.commit().catch((error: unknown) => {
    throw new WeaveError('state-unwritable', `cannot import ${path}: ${errorText(error)}`);
  });
  const fields = { file: path, peer, addresses, targets: state.targets.length };
  log.info('imported the Weave Net 2 database', fields);
}

/**
 * Imports the IPAM ring (which peer owns which address range) and this host's allocated addresses.
 * Returns the number of allocated addresses that were imported.
 */
async function importAddresses(
  { peer, ring, allocations }: LegacyRouterState,
  { dbPrefix, universe }: Pick<LegacyImportOptions, 'dbPrefix' | 'universe'>,
  { random, log }: { readonly random: Random; readonly log: Logger },
): Promise<number> {
  if (ring === null || universe === null) return 0;
  const range = cidrToRange(toIpv4Cidr(universe));
  if (!isSameRange(ring, range)) {
    log.warn('not importing Weave Net 2 addresses because the allocation range differs', {
      stored: formatRange(ring),
      range: formatCidr(universe),
    });
    return 0;
  }
  const snapshot = legacyStateToSnapshot(peer, ring, allocations, random.uint64() || 1n);
  if (snapshot === null) return 0;
  const change = {
    stateWithoutAllocations: null,
    changedAllocations: new Map(),
    snapshot: () => snapshot,
  };
  const store = new IpamFileStore({ dbPrefix }, { log });
  await store.save(change);
  await store.close();
  return allocations.reduce((sum, { cidrs }) => sum + cidrs.length, 0);
}

function readState(path: string): LegacyRouterState | null {
  using stack = new DisposableStack();
  const file = stack.adopt(openSync(path, 'r'), closeSync);
  try {
    // A running Weave Net 2 router holds this lock and may change the file at any time.
    if (!tryLock(file)) {
      const text = `${path} is in use; stop the Weave Net 2 router first`;
      throw new WeaveError('migration-in-use', text);
    }
    if (fstatSync(file).size > MAX_FILE_BYTES)
      throw new Error(`the file is larger than ${MAX_FILE_BYTES} bytes`);
    return readLegacyRouterState(readFileSync(file));
  } catch (error) {
    if (errorCode(error) === 'migration-in-use') throw error;
    throw new WeaveError(
      'migration-damaged',
      `cannot import the Weave Net 2 database ${path}: ${errorText(error)}; restore it from a backup, or move it aside to start without its addresses`,
    );
  }
}
