/**
 * Maintains entries for the network's hosts in this host's /etc/hosts, so that local programs can
 * resolve them regardless of the configured name servers.
 *
 * Only fully qualified names are written. /etc/hosts takes precedence over DNS, so a short name
 * such as `nas` would redirect a name on the LAN to whichever member chose that nickname.
 * Source: hosts(5).
 */

/** Path of the host's own hosts file. */
export const HOSTS_FILE = '/etc/hosts';

/**
 * A dummy host name that is appended to each /etc/hosts line that Weave Net writes, so that those
 * lines can be found again. A comment would not work as a marker, because tools that sort or
 * regenerate the file may drop comments.
 */
const MARKER = 'kept-by.weave-net';
/**
 * Returns whether Weave Net wrote a line of /etc/hosts. A cheap substring test runs before the line
 * is split, because the file may have a million lines.
 */
const isManagedLine = (line: string): boolean =>
  line.includes(MARKER) && line.split(/\s+/).includes(MARKER);

/** Returns the host names on one line of a hosts file. */
export const parseHostsLineNames = (line: string): string[] =>
  line.replace(/#.*/, '').trim().split(/\s+/).slice(1);

export const formatHostsLine = (address: string, name: string): string =>
  `${address}\t${name.replace(/\.$/, '')} ${MARKER}`;

/** Returns all lines managed by Weave Net, including duplicates. */
export const listManagedHostsLines = (text: string): string[] =>
  text.split('\n').filter(isManagedLine);

/**
 * Returns the file content with the lines that Weave Net manages replaced by `managedLines`. An
 * empty list removes all managed lines.
 */
export function replaceManagedHostsLines(text: string, managedLines: readonly string[]): string {
  const lines = text.split('\n');
  const first = lines.findIndex(isManagedLine);
  if (first < 0 && managedLines.length === 0) return text;
  // If the file has no managed lines yet, append them at the end.
  const at = first >= 0 ? first : lines.at(-1) === '' ? lines.length - 1 : lines.length;
  const after = lines.slice(at).filter((line) => !isManagedLine(line));
  const all = [...lines.slice(0, at), ...managedLines, ...after];
  return all.at(-1) === '' || first >= 0 ? all.join('\n') : `${all.join('\n')}\n`;
}
