/**
 * Detects that Weave Net 2 has run on this host since the migration. Its database is imported only
 * once, so this router knows nothing of the addresses that were allocated during a rollback.
 */

import { createHash } from 'node:crypto';
import { createReadStream, statSync } from 'node:fs';
import { StateFileName } from '../../../lib/api/host-resource-names.ts';
import { errorText } from '../../../lib/core/errors.ts';
import { orWipeNode } from '../../../lib/core/pod-advice.ts';
import { createSkippedCheck, type Problem } from '../../../lib/core/problem.ts';
import { sh } from '../../../lib/core/shell.ts';
import { LEGACY_DATABASE_NEWER } from '../../problems.ts';
import type { StateStore } from '../state-store.ts';
import { findLegacyDatabase } from './import-database.ts';

/** The stored digest of a database that was already newer when this router first saw it. */
const NEVER_IMPORTED = 'never imported';

/**
 * Returns a warning if the Weave Net 2 database has changed since the import. The first call saves
 * the database's digest, because modification times mean nothing once the state is written again.
 * @param maySave Whether this process holds the state lock.
 */
export async function checkLegacyDatabase(
  dbPrefix: string,
  store: StateStore,
  maySave: boolean,
): Promise<Problem | null> {
  const path = findLegacyDatabase(dbPrefix);
  if (path === undefined) return null;
  const hash = createHash('sha256');
  try {
    for await (const chunk of createReadStream(path)) hash.update(chunk);
  } catch (error) {
    const message = `cannot check the Weave Net 2 database for changes: ${errorText(error)}`;
    return createSkippedCheck('migration', message);
  }
  const digest = hash.digest('hex');
  let imported = store.state.legacyDatabaseDigest;
  if (imported === null) {
    const stateMs = statSync(store.path, { throwIfNoEntry: false })?.mtimeMs ?? Infinity;
    imported = statSync(path).mtimeMs > stateMs ? NEVER_IMPORTED : digest;
    if (maySave) store.update({ legacyDatabaseDigest: imported });
    await store.flush();
  }
  if (imported === digest) return null;
  const files = [StateFileName.router, StateFileName.addresses, StateFileName.addressJournal];
  return LEGACY_DATABASE_NEWER.create(
    'migration',
    `Weave Net 2 has changed ${path} since this router's state was created, so the addresses and peers that it added are unknown here`,
    orWipeNode(
      sh`to import it again, which discards this host's routes and other saved state, run 'weave stop && rm -f ${files.map((name) => dbPrefix + name)} && weave launch'; to ignore it, run 'mv ${path} ${path}.old'`,
    ),
  );
}
