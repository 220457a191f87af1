/**
 * Derives a container's DNS name from its name, hostname and labels. In a Compose project, every
 * name by which Docker would resolve the container becomes NAME.PROJECT.DOMAIN, so that two
 * projects can each have a service `db`.
 * Source: spec/weave-net-2/weavedns.md 10.2, spec/weave-net-2/docker.md 3.
 */

import type { ComposeReplica } from '../../lib/core/compose-labels.ts';
import type { ContainerInfo } from '../../lib/core/containers.ts';
import { canonicalizeDomainName, parseHostName } from '../../lib/core/domain-name.ts';
import { parseOrNull } from '../../lib/core/untrusted-text.ts';
import { replaceAllGoStyle } from './go-regexp.ts';
import type { ContainerNamingRules } from './options.ts';

/** The maximum hostname length on Linux (HOST_NAME_MAX). */
const MAX_CHARS = 64;
/**
 * Matches the default hostname that a container engine assigns, which is a 12-digit container ID.
 * It is not necessarily the container's own ID, because containers that share a network namespace
 * also share a hostname.
 */
const SHORT_ID = /^[0-9a-f]{12}$/;

/**
 * Returns a container's fully qualified DNS name, or null if the name would be invalid or too long.
 *
 * The name comes from the first of these sources that is set: the configured container label, a
 * custom hostname, or the container name. A fully qualified hostname is used unchanged. Any other
 * name is rewritten with `--hostname-match` and gets the overlay's domain appended.
 */
export function deriveContainerFqdn(
  container: ContainerInfo,
  naming: ContainerNamingRules,
  domain: string,
): string | null {
  const { name, hostname, domainname, labels } = container;
  const label = naming.label === null ? undefined : labels[naming.label];
  if (usesQualifiedHostname(container, naming)) {
    return parseOrNull(parseHostName, domainname === '' ? hostname : `${hostname}.${domainname}`);
  }
  const base = label || (isCustom(hostname) ? hostname : name);
  const host = replaceAllGoStyle(base, naming.match, naming.replacement);
  if (host === '' || host.length + domain.length > MAX_CHARS) return null;
  return parseOrNull(parseHostName, `${host}.${domain}`);
}

/** Returns whether a container's DNS name is its own fully qualified hostname. */
export function usesQualifiedHostname(
  { hostname, domainname, labels }: ContainerInfo,
  naming: ContainerNamingRules,
): boolean {
  const hasLabel = naming.label !== null && Boolean(labels[naming.label]);
  return !hasLabel && isCustom(hostname) && (domainname !== '' || hostname.includes('.'));
}

const isCustom = (hostname: string): boolean => hostname !== '' && !SHORT_ID.test(hostname);

/**
 * Returns the fully qualified form of a name within a project, or null if that is not a valid name.
 * A name in the overlay's domain moves into the project: `db.DOMAIN` becomes `db.PROJECT.DOMAIN`.
 */
export function qualifyInProject(name: string, project: string, domain: string): string | null {
  const full = canonicalizeDomainName(name);
  const zone = `${project}.${domain}`;
  if (full.endsWith(`.${zone}`)) return parseOrNull(parseHostName, full);
  const relative = full.endsWith(`.${domain}`) ? full.slice(0, -domain.length) : full;
  return parseOrNull(parseHostName, `${relative}${zone}`);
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
    isGenerated ? parseOrNull(parseHostName, `${name}.${domain}`) : null,
  ].filter((fqdn) => fqdn !== null);
}
