/** `weave doctor` checks this host and its connections, and suggests a fix for each problem. */

import { DEFAULT_MESH_PORT } from '../../lib/core/mesh-ports.ts';
import { getTargetPortOrDefault, parseTargetAddress } from '../../lib/core/peer-target-address.ts';
import { compareSeverities, type Problem } from '../../lib/core/problem.ts';
import { formatProblemLines } from '../../lib/health/problem-list.ts';
import { optional } from '../argument-types.ts';
import {
  type CommandContext,
  defineCommand,
  EXIT_CODES,
  printResult,
} from '../command-interface.ts';
import { runDoctorChecks } from '../doctor/checks.ts';
import { createDoctorDataSources } from '../doctor/data-sources.ts';

const LABELS = { ok: 'ok     ', warning: 'warning', fault: 'FAULT  ', unknown: 'UNKNOWN' } as const;

export const doctor = defineCommand({
  command: 'doctor [HOST]',
  describe: 'check this host and its connections, and suggest fixes',
  builder: (yargs) =>
    yargs.positional('HOST', optional('also check whether a router responds on this remote host')),
  async handler({ context, setExitCode, HOST: name = null }) {
    setExitCode(await runDoctor(name, context));
  },
});

/** Runs the checks, prints the results, and returns the exit code. */
export async function runDoctor(name: string | null, context: CommandContext): Promise<number> {
  if (name !== null) getTargetPortOrDefault(parseTargetAddress(name), DEFAULT_MESH_PORT);
  const results = await runDoctorChecks(
    createDoctorDataSources(context),
    name,
    context.host.isRoot,
  );
  const problems = results
    .filter(({ severity }) => severity !== 'ok')
    .sort((a, b) => compareSeverities(a.severity, b.severity));
  const passed = results.filter(({ severity }) => severity === 'ok');
  const verdict = summarise(problems);
  printResult(
    context,
    `${results.map(formatResult).join('')}\n${verdict ?? summariseWarnings(problems.length)}\n`,
    { problems, passed },
  );
  return verdict === null ? EXIT_CODES.ok : EXIT_CODES.failed;
}

/**
 * Builds the last line of the `weave doctor` output, which says how many faults were found and how
 * many checks could not be run. Returns null if both counts are zero.
 */
function summarise(problems: readonly Problem[]): string | null {
  const parts = [
    ['fault', 'fault', 'faults'],
    ['unknown', 'check could not be run', 'checks could not be run'],
  ].flatMap(([severity, singular, plural]) => {
    const count = problems.filter((problem) => problem.severity === severity).length;
    return count === 0 ? [] : [`${count} ${count === 1 ? singular : plural}`];
  });
  return parts.length === 0 ? null : `${parts.join(', ')}.`;
}

/** Builds the last line of the output if every check ran and none found a fault. */
function summariseWarnings(count: number): string {
  if (count === 0) return 'No faults found.';
  return `No faults found, but see the ${count === 1 ? 'warning' : `${count} warnings`} above.`;
}

function formatResult(result: Problem): string {
  const [first, fix] = formatProblemLines(result);
  return `${LABELS[result.severity]}  ${first}\n${fix === undefined ? '' : `       ${fix}\n`}`;
}
