/**
 * Imports the database of the original at the first start: peer name, owners of ranges, holders of
 * addresses, and targets. The database is only read, so that users can go back to the original.
 *
 *   PREFIXdata.db | PREFIX-netdata.db ──> PREFIXipam.json, then PREFIXstate.json
 *
 * The second file marks the import as complete. If it is interrupted before, it is repeated.
 */

import { closeSync, existsSync, fstatSync, openSync, readFileSync } from 'node:fs';
import { ORIGINAL_DATABASES } from '../../../api/host-resources.js';
import { errorCode, errorText, WeaveError } from '../../../core/errors.js';
import { type Cidr, formatCidr } from '../../../core/ip.js';
import { toIpv4Cidr } from '../../../core/ipv4.js';
import type { Logger } from '../../../core/log.js';
import { formatPeerName, type PeerName } from '../../../core/peer-name.js';
import type { Random } from '../../../core/random.js';
import { toSnapshot } from '../../../ipam/legacy/persisted-state.js';
import { formatRange, rangeOf } from '../../../ipam/space/range.js';
import { tryLock } from '../../../sys/file-lock.js';
import { IpamFileStore } from '../../../workloads/index.js';
import type { StateStore } from '../state-store.js';
import { type OriginalState, readOriginalState } from './decode-state.js';

/** Real files have some hundred kilobytes. */
const MAX_FILE_BYTES = 256 * 2 ** 20;

export interface ImportOptions {
  readonly dbPrefix: string;
  /** `--name`, which takes precedence. */
  readonly name: PeerName | null;
  /** `--ipalloc-range`; null: the allocator is off. */
  readonly universe: Cidr | null;
}

/**
 * Does nothing if this router has stored state already, or if there is no database.
 * @throws {WeaveError} `migration-damaged`, `migration-in-use`, `state-unwritable`, each with a
 *   text for the user
 */
export async function importOriginal(
  options: ImportOptions,
  deps: { readonly store: StateStore; readonly random: Random; readonly log: Logger },
): Promise<void> {
  const { store, random, log } = deps;
  const { dbPrefix, name, universe } = options;
  if (existsSync(store.path)) return;
  const path = ORIGINAL_DATABASES.map((suffix) => dbPrefix + suffix).find((file) =>
    existsSync(file),
  );
  const state = path === undefined ? null : readState(path);
  if (state === null) return;
  const peer = formatPeerName(state.peer);
  if (name !== null && name !== state.peer) {
    const fields = { file: path, peer, name: formatPeerName(name) };
    log.warn('not importing the database of Weave Net 2: it belongs to another peer', fields);
    return;
  }
  const addresses = await importAddresses(state, { dbPrefix, universe }, { random, log });
  // Unless peers are given, this start continues with the targets of the original.
  // The host goes on without an address of its own until a user gives it one, also after a reboot;
  // those on a bridge that is still there are adopted (host/routes/exposures.ts).
  store.update({ peerName: peer, targets: [...state.targets], givenTargets: [], exposures: [] });
  await store.flush();
  if (store.fault !== null) {
    throw new WeaveError('state-unwritable', `cannot import ${path}: ${store.fault}`);
  }
  const fields = { file: path, peer, addresses, targets: state.targets.length };
  log.info('imported the state of Weave Net 2', fields);
}

/** @returns the number of imported addresses. */
async function importAddresses(
  { peer, ring, owned }: OriginalState,
  { dbPrefix, universe }: Pick<ImportOptions, 'dbPrefix' | 'universe'>,
  { random, log }: { readonly random: Random; readonly log: Logger },
): Promise<number> {
  if (ring === null || universe === null) return 0;
  const range = rangeOf(toIpv4Cidr(universe));
  if (ring.start !== range.start || ring.end !== range.end) {
    log.warn('not importing addresses of Weave Net 2: its allocation range differs', {
      stored: formatRange({ start: ring.start, end: ring.end }),
      range: formatCidr(universe),
    });
    return 0;
  }
  const snapshot = toSnapshot(peer, ring, owned, random.uint64() || 1n);
  if (snapshot === null) return 0;
  const change = { head: null, holders: new Map(), snapshot: () => snapshot };
  const store = new IpamFileStore({ dbPrefix }, { log });
  await store.save(change);
  await store.close();
  return owned.reduce((sum, { cidrs }) => sum + cidrs.length, 0);
}

function readState(path: string): OriginalState | null {
  const file = openSync(path, 'r');
  try {
    // The original holds this lock while it runs and may change the file at any time.
    if (!tryLock(file)) {
      const text = `${path} is in use; stop the router of Weave Net 2 first`;
      throw new WeaveError('migration-in-use', text);
    }
    if (fstatSync(file).size > MAX_FILE_BYTES) throw new Error('the file is too large');
    return readOriginalState(readFileSync(file));
  } catch (error) {
    if (errorCode(error) === 'migration-in-use') throw error;
    throw new WeaveError(
      'migration-damaged',
      `cannot import ${path}, the database of Weave Net 2: ${errorText(error)}; ` +
        'restore it, or move it away to start without its addresses',
    );
  } finally {
    closeSync(file);
  }
}
