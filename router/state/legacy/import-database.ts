/**
 * Imports the Weave Net 2 database on first start: the peer name, the IPAM ring, the allocations
 * and the connection targets. The database is never modified, so that users can roll back.
 *
 *   PREFIXdata.db | PREFIX-netdata.db ──> PREFIXipam.json, then PREFIXstate.json
 *
 * Writing state.json marks the import as complete. An interrupted import is repeated on the next
 * start.
 */

import { closeSync, existsSync, fstatSync, openSync, readFileSync } from 'node:fs';
import { LEGACY_DATABASE_FILES } from '../../../api/host-resources.js';
import { errorCode, errorText, WeaveError } from '../../../core/errors.js';
import { type Cidr, formatCidr } from '../../../core/ip.js';
import { toIpv4Cidr } from '../../../core/ipv4.js';
import type { Logger } from '../../../core/log.js';
import { formatPeerName, type PeerName } from '../../../core/peer-name.js';
import type { Random } from '../../../core/random.js';
import { legacyStateToSnapshot } from '../../../ipam/legacy/persisted-state.js';
import { cidrToRange, formatRange } from '../../../ipam/space/range.js';
import { tryLock } from '../../../sys/file-lock.js';
import { IpamFileStore } from '../../../workloads/index.js';
import type { StateStore } from '../state-store.js';
import { type LegacyRouterState, readLegacyRouterState } from './decode-state.js';

/** The maximum database size. Real databases are a few hundred kilobytes. */
const MAX_FILE_BYTES = 256 * 2 ** 20;

export interface LegacyImportOptions {
  readonly dbPrefix: string;
  /** The value of `--name`. A database that belongs to another peer is not imported. */
  readonly name: PeerName | null;
  /** The value of `--ipalloc-range`, or null if IPAM is disabled. */
  readonly universe: Cidr | null;
}

/**
 * Imports the database, unless there is none or this router already has stored state.
 * @throws {WeaveError} `migration-damaged`, `migration-in-use` or `state-unwritable`.
 */
export async function importLegacyDatabase(
  options: LegacyImportOptions,
  deps: { readonly store: StateStore; readonly random: Random; readonly log: Logger },
): Promise<void> {
  const { store, random, log } = deps;
  const { dbPrefix, name, universe } = options;
  if (existsSync(store.path)) return;
  const path = LEGACY_DATABASE_FILES.map((suffix) => dbPrefix + suffix).find((file) =>
    existsSync(file),
  );
  const state = path === undefined ? null : readState(path);
  if (state === null) return;
  const peer = formatPeerName(state.peer);
  if (name !== null && name !== state.peer) {
    const fields = { file: path, peer, name: formatPeerName(name) };
    log.warn('not importing the Weave Net 2 database because it belongs to another peer', fields);
    return;
  }
  const addresses = await importAddresses(state, { dbPrefix, universe }, { random, log });
  // The router dials the imported targets unless other peers are configured. Storing an empty
  // `exposures` list prevents the host from getting an automatic overlay address, as in Weave Net
  // 2. Addresses on an existing bridge are still adopted (host/routes/exposures.ts).
  store.update({
    peerName: peer,
    targets: [...state.targets],
    configuredTargets: [],
    exposures: [],
  });
  await store.flush();
  if (store.fault !== null) {
    throw new WeaveError('state-unwritable', `cannot import ${path}: ${store.fault}`);
  }
  const fields = { file: path, peer, addresses, targets: state.targets.length };
  log.info('imported the Weave Net 2 database', fields);
}

/** Imports the ring and the allocations, and returns the number of imported addresses. */
async function importAddresses(
  { peer, ring, owned }: LegacyRouterState,
  { dbPrefix, universe }: Pick<LegacyImportOptions, 'dbPrefix' | 'universe'>,
  { random, log }: { readonly random: Random; readonly log: Logger },
): Promise<number> {
  if (ring === null || universe === null) return 0;
  const range = cidrToRange(toIpv4Cidr(universe));
  if (ring.start !== range.start || ring.end !== range.end) {
    log.warn('not importing Weave Net 2 addresses because the allocation range differs', {
      stored: formatRange({ start: ring.start, end: ring.end }),
      range: formatCidr(universe),
    });
    return 0;
  }
  const snapshot = legacyStateToSnapshot(peer, ring, owned, random.uint64() || 1n);
  if (snapshot === null) return 0;
  const change = { head: null, holders: new Map(), snapshot: () => snapshot };
  const store = new IpamFileStore({ dbPrefix }, { log });
  await store.save(change);
  await store.close();
  return owned.reduce((sum, { cidrs }) => sum + cidrs.length, 0);
}

function readState(path: string): LegacyRouterState | null {
  const file = openSync(path, 'r');
  try {
    // A running Weave Net 2 router holds this lock and may change the file at any time.
    if (!tryLock(file)) {
      const text = `${path} is in use; stop the Weave Net 2 router first`;
      throw new WeaveError('migration-in-use', text);
    }
    if (fstatSync(file).size > MAX_FILE_BYTES) throw new Error('the file is too large');
    return readLegacyRouterState(readFileSync(file));
  } catch (error) {
    if (errorCode(error) === 'migration-in-use') throw error;
    throw new WeaveError(
      'migration-damaged',
      `cannot import the Weave Net 2 database ${path}: ${errorText(error)}; restore it from a backup, or move it aside to start without its addresses`,
    );
  } finally {
    closeSync(file);
  }
}
