/** Locks and loads the state files that the router keeps across restarts. */
import { removeStateFiles } from '../lib/api/io/state-files.js';
import type { RouterInstanceContext } from './instance-context.js';
import { adoptJoinedPeerName } from './peers/change-identity.js';
import { assertNoPeerNameConflict } from './peers/peer-name-conflict.js';
import { findDamagedStateFiles, recordDeletedState } from './state/check-state-files.js';
import { formatResetCommand } from './state/format-reset-command.js';
import { checkLegacyDatabase } from './state/legacy/check-database-after-import.js';
import { findLegacyDatabase, importLegacyDatabase } from './state/legacy/import-database.js';
import type { RouterTakeOver } from './upgrade/take-over.js';

const RETRY_MS = 5_000;

/**
 * Locks and loads the stored state, and arranges for it to be saved on shutdown. On the first
 * start, any Weave Net 2 database is imported.
 *
 * With `--take-over`, the old router process still holds the lock and may change the state. The
 * caller must then load the state again after `takeOver.finish()`.
 * @param isReset Returns whether `weave reset` has run. If so, the state files are deleted on
 *   shutdown.
 */
export async function lockAndLoadState(
  { config, env, store, members, shutdown, linger }: RouterInstanceContext,
  takeOver: RouterTakeOver,
  isReset: () => boolean,
): Promise<void> {
  const { dbPrefix, name, ipam } = config;
  // Shutdown steps run in reverse order, so the lock is released after all state has been written.
  // The next router process therefore sees complete files.
  shutdown.add('state lock', async () => {
    // A lingering process outlives its lock, so make sure that no late callback writes the state.
    if (linger.isEnabled) await Promise.all([store.close(), members.close()]);
    await linger.run(() => takeOver.releaseLock());
  });
  shutdown.add('state removal after reset', () => {
    // Failures are ignored here, because the `weave reset` command checks for remaining files after
    // the router has exited.
    if (isReset()) removeStateFiles(dbPrefix);
  });
  shutdown.add('stored state', () => store.flush());
  shutdown.add('stored members', () => members.flush());
  await takeOver.begin();
  await importLegacyDatabase(
    { dbPrefix, name, universe: ipam?.universe ?? null },
    { store, random: env.random, log: env.log },
  );
  recordDeletedState(dbPrefix, env.log);
  store.load();
  const checkDatabase = () => checkLegacyDatabase(dbPrefix, store, !takeOver.isPending);
  let legacyProblem = await checkDatabase();
  env.scheduler.every(RETRY_MS, 'the Weave Net 2 database', async () => {
    if (legacyProblem?.severity === 'unknown') legacyProblem = await checkDatabase();
  });
  env.health.watch(() => (legacyProblem && findLegacyDatabase(dbPrefix) ? legacyProblem : null));
  env.health.watch(() => findDamagedStateFiles(dbPrefix));
  if (!takeOver.isPending) await adoptJoinedPeerName(dbPrefix, store);
  assertNoPeerNameConflict(name, store.state.nameConflict, formatResetCommand(dbPrefix));
}
