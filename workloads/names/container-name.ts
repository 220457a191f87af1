/**
 * Derives a container's DNS name from its name, hostname and labels.
 * Source: docs/reference/weavedns.md 10.1, docs/reference/docker.md 3.
 */
import type { ContainerInfo } from '../../core/containers.js';
import { parseHostName } from '../../core/domain-name.js';
import { replaceAllGo } from './go-regexp.js';
import type { ContainerNaming } from './options.js';

/** The maximum hostname length on Linux (HOST_NAME_MAX). */
const MAX_CHARS = 64;
/**
 * Matches an engine's default hostname, which is a short container ID. It may be the ID of another
 * container whose network namespace is shared.
 */
const SHORT_ID = /^[0-9a-f]{12}$/;

/**
 * Returns a container's fully qualified DNS name, or null if the result would be invalid or too
 * long. A fully qualified hostname is used unchanged. Otherwise the label, custom hostname or
 * container name is rewritten, and the domain is appended.
 */
export function containerFqdn(
  container: ContainerInfo,
  naming: ContainerNaming,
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
