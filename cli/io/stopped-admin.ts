/** Inspects the membership of a router that is not running. */
import { existsSync } from 'node:fs';
import { StateFileName } from '../../lib/api/host-resource-names.ts';
import type { RequestedSettings } from '../../lib/api/settings-endpoint.ts';
import { listDbPrefixes } from './clean-up-host.ts';

/**
 * Implements `HostActions.hasStateOfOnlyAdmin`. The host's settings are not used, because a mistake
 * in them may be why the router is down. A Kubernetes node's state does not count, because its
 * cluster keeps the password.
 * @param describe Runs `weaver --print-identity` with these options and no environment variables.
 */
export const hasStateOfOnlyAdmin = (describe: (options: string[]) => RequestedSettings): boolean =>
  listDbPrefixes()
    .filter((prefix) => existsSync(prefix + StateFileName.members))
    .filter((prefix) => !existsSync(prefix + StateFileName.cluster))
    .some(
      (prefix) =>
        describe(['--config=/dev/null', '--password=', `--db-prefix=${prefix}`]).isOnlyAdmin,
    );
