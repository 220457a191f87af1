/** `weave doctor`: what is wrong with this host and its connections, and what repairs it. */
import type { Finding } from '../../api/findings.js';
import { BASE_PORT } from '../../core/ports.js';
import { parseTargetAddress, portNumber } from '../../core/target-address.js';
import { type Command, printResult } from '../command-interface.js';
import { diagnose } from '../doctor/checks.js';
import { sourcesOf } from '../doctor/sources.js';
import { EXIT, UsageFailure } from '../exit.js';
import { parseWords } from '../parse-words.js';

const MARKS = { ok: 'ok     ', warning: 'warning', fault: 'FAULT  ', unknown: 'UNKNOWN' } as const;

export const doctor: Command = {
  name: 'doctor',
  summary: 'check this host and its connections, with a remedy for each fault',
  usage: ['doctor [HOST]'],
  options: [['HOST', 'another host: also check whether a router responds there']],
  async run(words, context) {
    const { positionals } = await parseWords(words);
    const [name = null, ...others] = positionals;
    if (others.length > 0)
      throw new UsageFailure(`expected one host, got ${positionals.join(' ')}`);
    if (name !== null) portNumber(parseTargetAddress(name), BASE_PORT);
    const findings = await diagnose(sourcesOf(context), name, context.host.isRoot);
    const verdict = verdictOf(findings);
    printResult(context, `${findings.map(line).join('')}\n${verdict ?? 'No faults found.'}\n`, {
      findings,
    });
    return verdict === null ? EXIT.ok : EXIT.failed;
  },
};

/** @returns null: all was looked at, and is well. */
function verdictOf(findings: readonly Finding[]): string | null {
  const parts = [
    ['fault', 'fault', 'faults'],
    ['unknown', "check couldn't look", "checks couldn't look"],
  ].flatMap(([state, one, several]) => {
    const count = findings.filter((finding) => finding.state === state).length;
    return count === 0 ? [] : [`${count} ${count === 1 ? one : several}`];
  });
  return parts.length === 0 ? null : `${parts.join(', ')}.`;
}

function line({ about, state, text, fix }: Finding): string {
  const first = `${MARKS[state]}  ${about}: ${text}\n`;
  return fix === null ? first : `${first}         -> ${fix}\n`;
}
