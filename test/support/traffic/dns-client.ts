/** Sends DNS queries from inside a network namespace using `dig`. */
import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import type { Lab } from '../lab/lab.ts';
import { secondsUnderLoad } from '../wait.ts';

export interface DigAnswer {
  readonly status: string;
  /** Header flags, such as `qr`, `aa`, `rd` and `ra`. */
  readonly flags: readonly string[];
  /** Records in the answer section, with fields separated by single spaces. */
  readonly answers: readonly string[];
  readonly authorities: readonly string[];
}

/** The dig command and the options common to all queries. */
const DIG = ['dig', '+tries=1', '+noedns', '+nocookie'];

/**
 * Runs dig with the given name, type and options, and parses the response. Throws if there is no
 * response.
 */
export async function dig(
  lab: Lab,
  netns: string,
  server: string,
  ...words: readonly string[]
): Promise<DigAnswer> {
  const argv = [...DIG, `+time=${secondsUnderLoad(2)}`, `@${server}`, ...words];
  const { code, stdout } = await lab.exec(netns, argv);
  if (code !== 0) throw new Error(`dig @${server} ${words.join(' ')}: ${code} ${stdout}`);
  return {
    status: /status: (\w+)/.exec(stdout)?.[1] ?? '',
    flags: /flags: ([\w ]*);/.exec(stdout)?.[1]?.split(' ') ?? [],
    answers: section(stdout, 'ANSWER'),
    authorities: section(stdout, 'AUTHORITY'),
  };
}

function section(text: string, name: string): string[] {
  const body = new RegExp(`;; ${name} SECTION:\n([^]*?)(?:\n\n|$)`).exec(text)?.[1];
  return body === undefined ? [] : body.split('\n').map((line) => line.replaceAll(/\s+/g, ' '));
}

/** Returns the sorted record data from the answer section, like `dig +short`. */
export async function digShort(
  lab: Lab,
  netns: string,
  server: string,
  ...words: readonly string[]
): Promise<string[]> {
  const { answers } = await dig(lab, netns, server, ...words);
  return answers.map((answer) => answer.split(' ').slice(4).join(' ')).sort();
}

/** Sets /etc/resolv.conf for processes in the namespace until the lab closes. */
export function setResolvConf(lab: Lab, netns: string, text: string): void {
  const folder = `/etc/netns/${netns}`;
  mkdirSync(folder, { recursive: true });
  writeFileSync(`${folder}/resolv.conf`, text);
  lab.onClose(() => rmSync(folder, { recursive: true, force: true }));
}
