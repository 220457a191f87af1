/**
 * Derives a container's DNS name from its name, hostname and labels.
 * Source: docs/weave-net-2/weavedns.md 10.1, docs/weave-net-2/docker.md 3.
 */
import type { ContainerInfo } from '../../lib/core/container-types.js';
import { parseHostName } from '../../lib/core/domain-name.js';
import { replaceAllGoStyle } from './go-regexp.js';
import type { ContainerNamingRules } from './options.js';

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
    return validName(domainname === '' ? hostname : `${hostname}.${domainname}`);
  }
  const base = label || (isCustom(hostname) ? hostname : name);
  const host = replaceAllGoStyle(base, naming.match, naming.replacement);
  if (host === '' || host.length + domain.length > MAX_CHARS) return null;
  return validName(`${host}.${domain}`);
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

/** Returns a name with a final dot, or null if it is invalid. */
export function validName(text: string): string | null {
  try {
    return parseHostName(text);
  } catch {
    return null;
  }
}
