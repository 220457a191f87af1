/**
 * Maintains entries for the network's hosts in this host's /etc/hosts, so that local programs can
 * resolve them regardless of the configured name servers. Source: hosts(5).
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
const HAS_SHORT_NAME = /\s[^\s.]+(\s|#|$)/;

/** Returns the host names on one line of a hosts file. */
export const parseHostsLineNames = (line: string): string[] =>
  line.replace(/#.*/, '').trim().split(/\s+/).slice(1);

export const formatHostsLine = (address: string, name: string): string =>
  `${address}\t${name.replace(/\.$/, '')} ${MARKER}`;

/** Returns all lines managed by Weave Net, including duplicates. */
export const listManagedHostsLines = (text: string): string[] =>
  text.split('\n').filter(isManagedLine);

/**
 * Adds a short alias to each /etc/hosts line that Weave Net manages, such as `p2` for
 * `p2.weave.local`. An alias is skipped if another line of the file already defines that name.
 * @param others The lines of the file that Weave Net does not manage.
 * @param hostName This host's name. It is never added as an alias, because that would change the
 *   result of `hostname --fqdn`.
 */
function withShortNames(
  managedLines: readonly string[],
  others: readonly string[],
  hostName: string,
): string[] {
  const taken = new Set(
    others.filter((line) => HAS_SHORT_NAME.test(line)).flatMap(parseHostsLineNames),
  );
  taken.add(hostName.toLowerCase().split('.')[0] ?? '');
  return managedLines.map((line) => {
    const short = /\t([^.]+)\./.exec(line)?.[1] ?? '';
    return short === '' || taken.has(short) ? line : line.replace(' ', ` ${short} `);
  });
}

/**
 * Returns the file content with the lines that Weave Net manages replaced by `managedLines`. An
 * empty list removes all managed lines.
 * @param hostName This host's name; see `withShortNames`.
 */
export function replaceManagedHostsLines(
  text: string,
  managedLines: readonly string[],
  hostName = '',
): string {
  const lines = text.split('\n');
  const first = lines.findIndex(isManagedLine);
  if (first < 0 && managedLines.length === 0) return text;
  // If the file has no managed lines yet, append them at the end.
  const at = first >= 0 ? first : lines.at(-1) === '' ? lines.length - 1 : lines.length;
  const [before, after] = [lines.slice(0, at), lines.slice(at)].map((part) =>
    part.filter((line) => !isManagedLine(line)),
  ) as [string[], string[]];
  const all = [
    ...before,
    ...withShortNames(managedLines, [...before, ...after], hostName),
    ...after,
  ];
  return all.at(-1) === '' || first >= 0 ? all.join('\n') : `${all.join('\n')}\n`;
}
