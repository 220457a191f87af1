/**
 * Derives the DNS name of a container from what its engine reports.
 * Source: docs/reference/weavedns.md 10.1, docs/reference/docker.md 3.
 */
import type { ContainerInfo } from '../../core/containers.js';
import { parseHostName } from '../../core/domain-name.js';
import { replaceAllGo } from './go-regexp.js';
import type { ContainerNaming } from './options.js';

/** HOST_NAME_MAX of Linux. */
const MAX_CHARS = 64;
/**
 * Unless a host name is given, engines use the first characters of the id: of another container, if
 * this one shares the network of that.
 */
const SHORT_ID = /^[0-9a-f]{12}$/;

/**
 * A fully qualified host name is used as it is. Otherwise the label, a host name that the user
 * chose or the container's name is rewritten and put into the domain.
 * @returns null if none of them is a valid name, or it would be too long for a host name.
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
