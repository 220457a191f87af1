/**
 * Derives the DNS names of a container that belongs to a Compose project.
 * Every name by which Docker would resolve the container becomes NAME.PROJECT.DOMAIN, so that two
 * projects can each have a service `db`.
 */
import type { ComposeReplica } from '../../lib/core/compose-labels.js';
import type { ContainerInfo } from '../../lib/core/container-types.js';
import { canonicalizeDomainName } from '../../lib/core/domain-name.js';
import { deriveContainerFqdn, usesQualifiedHostname, validName } from './container-fqdn.js';
import type { ContainerNamingRules } from './options.js';

/**
 * Returns the fully qualified form of a name within a project, or null if that is not a valid name.
 * A name in the overlay's domain moves into the project: `db.DOMAIN` becomes `db.PROJECT.DOMAIN`.
 */
export function qualifyInProject(name: string, project: string, domain: string): string | null {
  const full = canonicalizeDomainName(name);
  const zone = `${project}.${domain}`;
  if (full.endsWith(`.${zone}`)) return validName(full);
  const relative = full.endsWith(`.${domain}`) ? full.slice(0, -domain.length) : full;
  return validName(`${relative}${zone}`);
}

/**
 * Returns the names that a Compose container has outside its project: a name that the user chose
 * with a fully qualified hostname or with `--hostname-from-label`, and the container name that
 * Compose generates, such as `shop-db-1`. Another project could have any of its other names too.
 */
export function deriveGlobalFqdns(
  container: ContainerInfo,
  { project, service }: ComposeReplica,
  naming: ContainerNamingRules,
  domain: string,
): string[] {
  const { name, labels } = container;
  const hasLabel = naming.label !== null && Boolean(labels[naming.label]);
  const isChosen = hasLabel || usesQualifiedHostname(container, naming);
  // With a dot, the name would be in another project.
  const isGenerated =
    !name.includes('.') && ['-', '_'].some((s) => name.startsWith(`${project}${s}${service}${s}`));
  return [
    isChosen ? deriveContainerFqdn(container, naming, domain) : null,
    isGenerated ? deriveContainerFqdn({ ...container, hostname: '' }, naming, domain) : null,
    isGenerated ? validName(`${name}.${domain}`) : null,
  ].filter((fqdn) => fqdn !== null);
}
