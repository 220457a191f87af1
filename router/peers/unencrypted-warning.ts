/** Warns while the router runs without a password although the user has never asked for that. */
import { PASSWORD_OUTDATED } from '../../features/membership/index.ts';
import type { Problem } from '../../lib/core/problem.ts';
import type { LoadedConfig, StartupAction } from '../options/router-config.ts';

const TEXT =
  'this network has no password, so its traffic is not encrypted and any host that can reach this one can join';
const ADVICE =
  "to encrypt it, run 'weave stop' on all hosts, and launch each with --password-file and the same password; to keep it unencrypted, launch this host with --password=";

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
    return isUnconfirmed ? PASSWORD_OUTDATED.create('membership/no-password', TEXT, ADVICE) : null;
  };
}
