/**
 * Makes a container's hostname resolve to its overlay address.
 *
 * Many applications advertise the address that their hostname resolves to (`hostname -i`, Java's
 * `getLocalHost`). Docker lists its own bridge address first in the container's /etc/hosts, and
 * other hosts cannot reach that address. The API proxy therefore sets an endpoint option, which the
 * engine passes to the network driver on every container start:
 *
 *   engine adds bridge entry ──> CreateEndpoint removes it ──> engine adds overlay entry ──> start
 *
 * Source: docs/reference/docker.md 3; libnetwork, sandbox_dns_unix.go.
 */
/**
 * The name of the Docker endpoint option that tells the network driver which /etc/hosts file to
 * edit. The value has the form `NAME PATH`. NAME is the container's fully qualified hostname, and
 * PATH is the location of the container's /etc/hosts file on the host.
 */
export const ETC_HOSTS_ENDPOINT_OPTION = 'works.weave.hosts';

const VALUE = /^(\S+) (\/.*\/containers\/[0-9a-f]{64}\/hosts)$/;

export interface ContainerHostsEntry {
  readonly name: string;
  readonly path: string;
}

export const formatEtcHostsOption = ({ name, path }: ContainerHostsEntry): string =>
  `${name} ${path}`;

/** Parses the value of `ETC_HOSTS_ENDPOINT_OPTION`. Returns null if it is missing or malformed. */
export function parseEtcHostsOption(value: unknown): ContainerHostsEntry | null {
  const [, name, path] = VALUE.exec(typeof value === 'string' ? value : '') ?? [];
  return name === undefined || path === undefined ? null : { name, path };
}

/**
 * Filters the contents of an /etc/hosts file, and returns the new contents. An entry for the
 * hostname `name` is removed unless its address is an overlay address or a loopback address.
 */
export function removeNonOverlayEtcHostsEntries(
  hostsFile: string,
  name: string,
  isOverlayAddress: (address: string) => boolean,
): string {
  const isKept = (line: string): boolean => {
    const [address = '', first] = line.split(/\s+/);
    return first !== name || /^(127\.|::1$)/.test(address) || isOverlayAddress(address);
  };
  return hostsFile.split('\n').filter(isKept).join('\n');
}
