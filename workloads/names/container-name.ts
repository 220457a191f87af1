/**
 * Derives a container's DNS name from its name, hostname and labels.
 * Source: docs/reference/weavedns.md 10.1, docs/reference/docker.md 3.
 */
import type { ContainerInfo } from '../../core/containers.js';
import { parseHostName } from '../../core/domain-name.js';
import { replaceAllGo } from './go-regexp.js';
import type { ContainerNamingRules } from './options.js';

/** The maximum hostname length on Linux (HOST_NAME_MAX). */
const MAX_CHARS = 64;
/**
 * Matches the default hostname that a container engine assigns, which is a short container ID. If
 * the container shares another container's network namespace, the ID may be that of the other
 * container.
 */
const SHORT_ID = /^[0-9a-f]{12}$/;

/**
 * Returns a container's fully qualified DNS name, or null if the name would be invalid or too long.
 * A fully qualified hostname is used unchanged. Otherwise, the name is based on the configured
 * label, the custom hostname or the container name, in that order. `--hostname-match` is applied to
 * it, and the domain is appended.
 */
export function deriveContainerFqdn(
  container: ContainerInfo,
  naming: ContainerNamingRules,
  domain: string,
): string | null {
  const { name, hostname, domainname, labels } = container;
  const isChosen = hostname !== '' && !SHORT_ID.test(hostname);
  const label = naming.label === null ? undefined : labels[naming.label];
  if (label === undefined && isChosen && (domainname !== '' || hostname.includes('.'))) {
    return validName(domainname === '' ? hostname : `${hostname}.${domainname}`);
  }
  const base = label ?? (isChosen ? hostname : name);
  const host = replaceAllGo(base, naming.match, naming.replacement);
  if (host === '' || host.length + domain.length > MAX_CHARS) return null;
  return validName(`${host}.${domain}`);
}

function validName(text: string): string | null {
  try {
    return parseHostName(text);
  } catch {
    return null;
  }
}
