/** Engines write `/etc/hosts` of a container anew at each start, without what users had added. */
import type { HostsWishes } from '../../api/workloads.js';
import { errorCode, errorText } from '../../core/errors.js';
import { addToHosts } from '../../core/etc-hosts-of-container.js';
import { containerHosts } from '../../core/io/edit-container-hosts.js';
import type { Logger } from '../../core/log.js';
import { engineCall } from './engine-api.js';

/** Never rejects: the container is attached in any case. @param cidrs `a.b.c.d/n` */
export async function restoreHosts(
  container: string,
  cidrs: readonly string[],
  { own, others }: HostsWishes,
  { engineSockets, log }: { readonly engineSockets: readonly string[]; readonly log: Logger },
): Promise<void> {
  try {
    const hosts = await containerHosts(container, engineSockets, (socket, path) =>
      engineCall(socket, { path }),
    );
    const addresses = own ? cidrs.map((cidr) => cidr.replace(/\/.*/, '')) : [];
    hosts?.change((text) => addToHosts(text, { names: hosts.names, addresses, others }));
  } catch (error) {
    log.warn('/etc/hosts of a restarted container lacks what it had', {
      container: container.slice(0, 12),
      code: errorCode(error),
      error: errorText(error),
    });
  }
}
