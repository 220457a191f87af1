/**
 * The file /etc/hosts of a container, as `weave attach --rewrite-hosts` and `--add-host` change it.
 * Our lines are between two comments. The engine's lines with the container's own name would answer
 * beside ours, so they wait there as comments until its last address is detached.
 * Source: docs/reference/cli.md 4 "attach options", docs/reference/docker.md 3; hosts(5).
 */
import { WeaveError } from './errors.js';

const BEGIN = '# written by weave attach: begin';
const END = '# written by weave attach: end';
const WAITING = '# instead of: ';

/** The file that a container sees as /etc/hosts. */
export interface ContainerHosts {
  /** The container's own names, the longest first. */
  readonly names: readonly string[];
  /** @throws {HostsFileError} */
  change(edit: (text: string) => string): void;
}

/** It cannot be changed. */
export class HostsFileError extends WeaveError {
  constructor(message: string) {
    super('hosts-file', message);
  }
}

export interface HostsChange {
  /** The container's own names, the longest first. */
  readonly names: readonly string[];
  /** Its addresses for these names. */
  readonly addresses: readonly string[];
  /** Lines for other names. */
  readonly others: readonly string[];
}

/** @returns the file with these lines besides the ones that earlier calls added. */
export function addToHosts(text: string, { names, addresses, others }: HostsChange): string {
  const { foreign, own, waiting } = split(text);
  const hides = addresses.length > 0;
  const hidden = hides ? foreign.filter((line) => isNameOf(line, names)) : [];
  const added = [...addresses.map((address) => `${address}\t${names.join(' ')}`), ...others];
  return join({
    foreign: foreign.filter((line) => !hidden.includes(line)),
    own: [...new Set([...own, ...added])],
    waiting: [...waiting, ...hidden],
  });
}

/** @returns the file without these addresses. */
export function removeFromHosts(
  text: string,
  { names, addresses }: Pick<HostsChange, 'names' | 'addresses'>,
): string {
  const { foreign, own, waiting } = split(text);
  const left = own.filter((line) => !addresses.includes(line.split('\t')[0] ?? ''));
  const isNamed = left.some((line) => isNameOf(line, names));
  return join({
    foreign: isNamed ? foreign : [...foreign, ...waiting],
    own: left,
    waiting: isNamed ? waiting : [],
  });
}

interface Parts {
  readonly foreign: readonly string[];
  readonly own: readonly string[];
  /** The engine's, without effect for now. */
  readonly waiting: readonly string[];
}

function split(text: string): Parts {
  const lines = text.split('\n');
  if (lines.at(-1) === '') lines.pop();
  const [begin, end] = [lines.indexOf(BEGIN), lines.indexOf(END)];
  if (begin < 0 || end < begin) return { foreign: lines, own: [], waiting: [] };
  const ours = lines.slice(begin + 1, end);
  return {
    foreign: [...lines.slice(0, begin), ...lines.slice(end + 1)],
    own: ours.filter((line) => !line.startsWith(WAITING)),
    waiting: ours.flatMap((line) => (line.startsWith(WAITING) ? line.slice(WAITING.length) : [])),
  };
}

function join({ foreign, own, waiting }: Parts): string {
  const hidden = waiting.map((line) => `${WAITING}${line}`);
  const ours = own.length + hidden.length === 0 ? [] : [BEGIN, ...own, ...hidden, END];
  return `${[...foreign, ...ours].join('\n')}\n`;
}

/** Loopback stays: programs may expect it. */
function isNameOf(line: string, names: readonly string[]): boolean {
  const [address = '', ...words] = line.replace(/#.*/, '').trim().split(/\s+/);
  if (address.startsWith('127.') || address === '::1') return false;
  return words.some((word) => names.includes(word));
}
