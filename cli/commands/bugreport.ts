/** `weave bugreport` collects diagnostic information in a single file, with secrets removed. */

import { WorkloadEndpoints } from '../../lib/api/workload-endpoints.ts';
import { formatProblem } from '../../lib/core/problem.ts';
import { sh } from '../../lib/core/shell.ts';
import { value } from '../argument-types.ts';
import {
  type CommandContext,
  defineCommand,
  printResult,
  toFailureOrRethrow,
} from '../command-interface.ts';
import { redactMessage } from '../redact-bugreport.ts';
import { runDoctor } from './doctor.ts';
import { REPORT_FIELD_BY_STATUS_VIEW } from './status.ts';

export const bugreport = defineCommand({
  command: 'bugreport',
  describe: 'collect status, logs and network settings in one file, with secrets removed',
  builder: (yargs) =>
    yargs.option(
      'file',
      value(
        'PATH: output file, or - for standard output (default: a new file in the current directory)',
      ),
    ),
  async handler({ context, file = null }) {
    const { host } = context;
    if (!host.isRoot)
      context.printNote(
        'Some information is only available to root. Run this command as root for a complete report.',
      );
    const all = [...(await collectRouterSections(context)), ...host.collectDiagnostics()];
    const text = all.map(([title, content]) => `===== ${title}\n${content.trimEnd()}\n\n`).join('');
    if (file === '-') context.stdout(text);
    else {
      const path = host.saveBugReport(text, file);
      const note =
        `Written to ${path}. ` +
        'It contains no passwords, tokens or keys, but it does include host and workload names and addresses. ' +
        'Review it before you share it.\n';
      printResult(context, note, { path });
    }
  },
});

type Section = readonly [title: string, content: string];

/**
 * Collects the output of the main diagnostic commands, one report section per command. This output
 * needs no redaction, because any local user can read it. If a command fails, its section contains
 * the error message.
 */
async function collectRouterSections(context: CommandContext): Promise<Section[]> {
  const { router } = context;
  // `weave doctor` prints the error that made the previous router process exit, and the errors in
  // the configuration file. Redact these messages, because they could contain secrets.
  const redact = (error: string | null): string | null => error && redactMessage(error);
  const inspector = {
    ...context.host.inspector,
    lastExitReason: () => redact(context.host.inspector.lastExitReason()),
    configErrors: async () => redact(await context.host.inspector.configErrors()),
  };
  const host = Object.create(context.host, { inspector: { value: inspector } });
  const part = async (title: string, work: () => Promise<string>): Promise<Section> => {
    try {
      return [title, await work()];
    } catch (error) {
      const failure = toFailureOrRethrow(error);
      return [title, `(none: ${failure.message})`];
    }
  };
  const sections = [
    await part('weave doctor', async () => {
      let text = '';
      const stdout = (more: string): void => {
        text += more;
      };
      await runDoctor(null, { ...context, host, isJsonOutput: false, stdout });
      return text;
    }),
    await part('weave status', () => router.statusView(null)),
  ];
  for (const view of REPORT_FIELD_BY_STATUS_VIEW.keys()) {
    sections.push(await part(sh`weave status ${view}`, () => router.statusView(view)));
  }
  return [
    ...sections,
    await part('weave ps', async () =>
      JSON.stringify((await router.call(WorkloadEndpoints.attachments, {})).attachments, null, 1),
    ),
    await part('weave ipam check', async () =>
      (await router.call(WorkloadEndpoints.ipamCheck, {})).problems.map(formatProblem).join('\n'),
    ),
    await part('weave status npc', () => router.policyStatus()),
    await part('weave report', () => router.reportText()),
  ];
}
