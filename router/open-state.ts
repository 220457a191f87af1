/** Locks and loads the state that previous runs have stored. */
import { removeStateFiles } from '../api/io/stored-files.js';
import { assertNoPeerNameConflict } from './peers/name-taken.js';
import type { RouterHandover } from './process/take-over.js';
import type { RouterInstanceContext } from './run-context.js';
import { importLegacyDatabase } from './state/legacy/import-database.js';

/**
 * Loads the stored state and registers the shutdown steps that save it. On the first start, the
 * Weave Net 2 database is imported. With `--take-over`, the old router still holds the lock and may
 * change the state, so the caller must reload the state after `takeOver.finish()`.
 * @param isReset Returns whether `weave reset` has run. If so, the state files are deleted on
 *   shutdown.
 */
export async function lockAndLoadState(
  { config, env, store, members, shutdown }: RouterInstanceContext,
  takeOver: RouterHandover,
  isReset: () => boolean,
): Promise<void> {
  const { dbPrefix, name, ipam } = config;
  // The lock is released last, so that the next router sees the fully written state.
  shutdown.add('state lock', () => takeOver.release());
  shutdown.add('state removal after reset', () => {
    // Errors need no handling here, because `weave reset` checks for remaining files afterwards.
    if (isReset()) removeStateFiles(dbPrefix);
  });
  shutdown.add('stored state', () => store.flush());
  shutdown.add('stored members', () => members.flush());
  await takeOver.begin();
  await importLegacyDatabase(
    { dbPrefix, name, universe: ipam?.universe ?? null },
    { store, random: env.random, log: env.log },
  );
  store.load();
  assertNoPeerNameConflict(name, store.state.nameConflict);
}
