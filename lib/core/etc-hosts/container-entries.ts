/**
 * Edits a container's /etc/hosts for `weave attach --rewrite-hosts` and `--add-host`. Added lines
 * go between two marker comments. The container engine has already written entries for the
 * container's own name, which would conflict with the added entries. The engine's entries are
 * therefore commented out, and are restored when the container's last overlay address is detached.
 * Source: spec/weave-net-2/cli.md 4 "attach options", spec/weave-net-2/docker.md 3; hosts(5).
 */
import { WeaveError } from '../errors.ts';
import { isLoopbackIp } from '../ip.ts';

const BEGIN = '# written by weave attach: begin';
const END = '# written by weave attach: end';
const DISABLED_PREFIX = '# instead of: ';

/** A handle to a container's /etc/hosts file. */
export interface ContainerHostsFile {
  /** The container's own host names, longest first. */
  readonly hostnames: readonly string[];
  /**
   * Replaces the file's content with the result of `edit`, and returns whether it differs.
   * @throws {HostsFileError} If the file cannot be updated.
   */
  editContent(edit: (text: string) => string): boolean;
}

/** Thrown when a container's /etc/hosts cannot be updated. */
export class HostsFileError extends WeaveError {
  constructor(message: string) {
    super('hosts-file', message);
  }
}

export interface HostsFileChange {
  /** The container's own host names, longest first. */
  readonly hostnames: readonly string[];
  /** The addresses to which `hostnames` should resolve. */
  readonly addresses: readonly string[];
  /** Additional lines for other host names. */
  readonly extraLines: readonly string[];
}

/**
 * Returns the file content with the given entries added. Entries from earlier calls are preserved.
 */
export function addHostsFileEntries(
  text: string,
  { hostnames, addresses, extraLines }: HostsFileChange,
): string {
  const { thirdPartyLines, managedLines: own, commentedOutLines } = split(text);
  const conflicts = (line: string): boolean => addresses.length > 0 && definesName(line, hostnames);
  const added = [
    ...addresses.map((address) => `${address}\t${hostnames.join(' ')}`),
    ...extraLines,
  ];
  return join({
    thirdPartyLines: thirdPartyLines.filter((line) => !conflicts(line)),
    managedLines: [...new Set([...own, ...added])],
    commentedOutLines: [...commentedOutLines, ...thirdPartyLines.filter(conflicts)],
  });
}

/** Returns the file content with the entries for the given addresses removed. */
export function removeHostsFileEntries(
  text: string,
  { hostnames, addresses }: Pick<HostsFileChange, 'hostnames' | 'addresses'>,
): string {
  const { thirdPartyLines, managedLines: own, commentedOutLines } = split(text);
  const remaining = own.filter((line) => !addresses.includes(line.split('\t')[0] ?? ''));
  const isNamed = remaining.some((line) => definesName(line, hostnames));
  return join({
    thirdPartyLines: isNamed ? thirdPartyLines : [...thirdPartyLines, ...commentedOutLines],
    managedLines: remaining,
    commentedOutLines: isNamed ? commentedOutLines : [],
  });
}

interface HostsSections {
  readonly thirdPartyLines: readonly string[];
  readonly managedLines: readonly string[];
  /** The entries that the container engine wrote and that Weave Net has commented out. */
  readonly commentedOutLines: readonly string[];
}

function split(text: string): HostsSections {
  const lines = text.split('\n');
  if (lines.at(-1) === '') lines.pop();
  const begin = lines.indexOf(BEGIN);
  const end = lines.indexOf(END);
  if (begin < 0 || end < begin)
    return { thirdPartyLines: lines, managedLines: [], commentedOutLines: [] };
  const managedLines = lines.slice(begin + 1, end);
  return {
    thirdPartyLines: [...lines.slice(0, begin), ...lines.slice(end + 1)],
    managedLines: managedLines.filter((line) => !line.startsWith(DISABLED_PREFIX)),
    commentedOutLines: managedLines.flatMap((line) =>
      line.startsWith(DISABLED_PREFIX) ? line.slice(DISABLED_PREFIX.length) : [],
    ),
  };
}

function join({ thirdPartyLines, managedLines: own, commentedOutLines }: HostsSections): string {
  const commentedOut = commentedOutLines.map((line) => `${DISABLED_PREFIX}${line}`);
  const managedLines =
    own.length + commentedOut.length === 0 ? [] : [BEGIN, ...own, ...commentedOut, END];
  return `${[...thirdPartyLines, ...managedLines].join('\n')}\n`;
}

/**
 * Returns whether a hosts file line maps one of the given names to an address. Returns false for
 * loopback addresses, so that those lines are never commented out. Programs in the container may
 * rely on them.
 */
function definesName(line: string, hostnames: readonly string[]): boolean {
  const [address = '', ...words] = line.replace(/#.*/, '').trim().split(/\s+/);
  if (isLoopbackIp(address)) return false;
  return words.some((word) => hostnames.includes(word));
}
