/**
 * The hosts of the network in /etc/hosts, so that programs of this host find them by name, whatever
 * name servers it asks. Source: hosts(5).
 */

/** Belongs to this host and not to a container. */
export const HOSTS_FILE = '/etc/hosts';

/**
 * A further name on each line of ours. Whoever sorts the file or writes it anew without comments
 * keeps the names, so no line is left behind and leads to another host later.
 */
const MARK = 'kept-by.weave-net';
/** The file may have a million lines of others. */
const isOurs = (line: string): boolean => line.includes(MARK) && line.split(/\s+/).includes(MARK);
const HAS_SHORT_NAME = /\s[^\s.]+(\s|#|$)/;

/** Of a line of the file. */
export const namesIn = (line: string): string[] =>
  line.replace(/#.*/, '').trim().split(/\s+/).slice(1);

export const hostLine = (address: string, name: string): string =>
  `${address}\t${name.replace(/\.$/, '')} ${MARK}`;

/** @returns our lines, as often as they are there. */
export const meshHosts = (text: string): string[] => text.split('\n').filter(isOurs);

/**
 * `p2` beside `p2.weave.local`. A name that others have written leads where it did before.
 * @param others lines of others in the file.
 * @param hostName of this host, whose full name would change.
 */
function withShortNames(
  own: readonly string[],
  others: readonly string[],
  hostName: string,
): string[] {
  const taken = new Set(others.filter((line) => HAS_SHORT_NAME.test(line)).flatMap(namesIn));
  taken.add(hostName.toLowerCase().split('.')[0] ?? '');
  return own.map((line) => {
    const short = /\t([^.]+)\./.exec(line)?.[1] ?? '';
    return short === '' || taken.has(short) ? line : line.replace(' ', ` ${short} `);
  });
}

/**
 * @param own the lines that the file is to have; none: it is as if we had never been there.
 * @param hostName see `withShortNames`
 */
export function withMeshHosts(text: string, own: readonly string[], hostName = ''): string {
  const lines = text.split('\n');
  const first = lines.findIndex(isOurs);
  if (first < 0 && own.length === 0) return text;
  // Behind all others, if there are none yet.
  const at = first >= 0 ? first : lines.at(-1) === '' ? lines.length - 1 : lines.length;
  const [before, after] = [lines.slice(0, at), lines.slice(at)].map((part) =>
    part.filter((line) => !isOurs(line)),
  ) as [string[], string[]];
  const all = [...before, ...withShortNames(own, [...before, ...after], hostName), ...after];
  return all.at(-1) === '' || first >= 0 ? all.join('\n') : `${all.join('\n')}\n`;
}
