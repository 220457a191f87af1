/**
 * Restores the entries that were added to a container's /etc/hosts, which the engine regenerates on
 * every start.
 */

import type { BaseContext } from '../../lib/api/router-context.js';
import type { EtcHostsSpec } from '../../lib/api/workload-endpoints.js';
import { errorCode, errorText } from '../../lib/core/errors.js';
import { addHostsFileEntries } from '../../lib/core/etc-hosts/container-entries.js';
import { findContainerHostsFile } from '../../lib/core/etc-hosts/io/container-hosts-file.js';
import { stripPrefixLength } from '../../lib/core/ip.js';
import { sendContainerEngineRequest } from './container-engine-api.js';

/**
 * Adds the stored entries back to a container's /etc/hosts. Errors are only logged, because the
 * container is already attached.
 */
export async function restoreContainerEtcHosts(
  container: string,
  cidrs: readonly string[],
  { own, others }: EtcHostsSpec,
  { config, env }: BaseContext,
): Promise<void> {
  try {
    const hosts = await findContainerHostsFile(container, config.engineSockets, (socket, path) =>
      sendContainerEngineRequest(socket, { path }),
    );
    const addresses = own ? cidrs.map(stripPrefixLength) : [];
    hosts?.editContent((text) =>
      addHostsFileEntries(text, { hostnames: hosts.hostnames, addresses, extraLines: others }),
    );
  } catch (error) {
    env.log.warn('failed to restore /etc/hosts entries in a restarted container', {
      container: container.slice(0, 12),
      code: errorCode(error),
      error: errorText(error),
    });
  }
}
