/** Warns while the router runs without a password although the user has never asked for that. */
import type { Problem } from '../../lib/core/problem.js';
import { NO_PASSWORD } from '../problems.js';
import type { LoadedConfig, StartupAction } from './router-config.js';

/**
 * Returns a source for `HealthTracker.watch`. It reads the configuration again while it warns,
 * because `weave launch --password=` saves that choice without restarting the router.
 */
export function watchForMissingPassword(
  started: LoadedConfig,
  readConfig: () => StartupAction,
): () => Problem | null {
  let isUnconfirmed = started.isUnencryptedByAccident;
  return () => {
    if (!isUnconfirmed) return null;
    const action = readConfig();
    if (action.kind === 'run') {
      const { password, passwordFile, isUnencryptedByAccident } = action.loaded;
      isUnconfirmed = isUnencryptedByAccident || password !== null || passwordFile !== null;
    }
    const text =
      'this network has no password, so its traffic is not encrypted and any host that can reach this one can join';
    return isUnconfirmed ? NO_PASSWORD.create('security', text) : null;
  };
}
