/**
 * Programs announce themselves by the address that their host's name leads to: `hostname -i`,
 * Java's `getLocalHost`. Docker writes the addresses of all networks into a container's /etc/hosts,
 * that of its bridge first, which exists on every host. So the API proxy gives endpoints an option,
 * with which the engine comes back at every start:
 *
 *   engine: line for the bridge ──> CreateEndpoint: line removed ──> engine: our line ──> program
 *
 * Source: docs/reference/docker.md 3; libnetwork, sandbox_dns_unix.go.
 */
/** `NAME PATH`: the full name of the container, and its /etc/hosts as a file of this host. */
export const HOSTS_OPTION = 'works.weave.hosts';

const VALUE = /^(\S+) (\/.*\/containers\/[0-9a-f]{64}\/hosts)$/;

export interface OwnName {
  readonly name: string;
  readonly path: string;
}

export const formatHostsOption = ({ name, path }: OwnName): string => `${name} ${path}`;

/** @returns null if the option is missing or of another form. */
export function parseHostsOption(value: unknown): OwnName | null {
  const [, name, path] = VALUE.exec(typeof value === 'string' ? value : '') ?? [];
  return name === undefined || path === undefined ? null : { name, path };
}

/**
 * @param text of /etc/hosts.
 * @param isOurs whether an address is one of the overlay.
 * @returns the file without other addresses of this name.
 */
export function withoutOthers(
  text: string,
  name: string,
  isOurs: (address: string) => boolean,
): string {
  const isKept = (line: string): boolean => {
    const [address = '', first] = line.split(/\s+/);
    return first !== name || /^(127\.|::1$)/.test(address) || isOurs(address);
  };
  return text.split('\n').filter(isKept).join('\n');
}
