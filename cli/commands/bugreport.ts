/** `weave bugreport`: one file with all that helps to find a fault, and without secrets. */

import { inOneLine } from '../../api/findings.js';
import { WorkloadEndpoints } from '../../api/workloads.js';
import { type Command, type CommandContext, printResult } from '../command-interface.js';
import { commandFailure, EXIT } from '../exit.js';
import { expectNoWords, parseWords } from '../parse-words.js';
import { plainWords } from '../redact-bugreport.js';
import { doctor } from './doctor.js';
import { STATUS_PAGES } from './status.js';

export const bugreport: Command = {
  name: 'bugreport',
  summary: 'collect status, log and network settings in one file, without secrets',
  usage: ['bugreport [--file PATH]'],
  options: [['--file PATH', 'where to write it; - is standard output (default: a new file here)']],
  async run(words, context) {
    const { positionals, values } = await parseWords(words, { values: ['file'] });
    expectNoWords(positionals);
    const { host } = context;
    if (!host.isRoot)
      context.note('Some parts need root: run this command as root for a complete report.');
    const all = [...(await ofRouter(context)), ...host.collect()];
    const text = all.map(([title, content]) => `===== ${title}\n${content.trimEnd()}\n\n`).join('');
    const file = values.get('file')?.at(-1) ?? null;
    if (file === '-') context.stdout(text);
    else {
      const path = host.saveReport(text, file);
      const note =
        `Written to ${path}. It contains no passwords, tokens or keys, but names and addresses of hosts ` +
        'and workloads: read it before you publish it.\n';
      printResult(context, note, { path });
    }
    return EXIT.ok;
  },
};

type Section = readonly [title: string, content: string];

/**
 * The commands that a helper would ask for first. Every user of this host may read what they print.
 * A part that fails says why.
 */
async function ofRouter(context: CommandContext): Promise<Section[]> {
  const { router } = context;
  // Only root can read why the last router ended.
  const lastFault = (): string | null => {
    const fault = context.host.examine.lastFault();
    return fault && plainWords(fault);
  };
  const examine = { ...context.host.examine, lastFault };
  const host = Object.create(context.host, { examine: { value: examine } });
  const part = async (title: string, work: () => Promise<string>): Promise<Section> => {
    try {
      return [title, await work()];
    } catch (error) {
      const failure = commandFailure(error);
      if (failure === null) throw error;
      return [title, `(none: ${failure.message})`];
    }
  };
  const sections = [
    await part('weave doctor', async () => {
      let text = '';
      const stdout = (more: string): void => {
        text += more;
      };
      await doctor.run([], { ...context, host, json: false, stdout });
      return text;
    }),
    await part('weave status', () => router.statusPage(null)),
  ];
  for (const page of STATUS_PAGES.keys()) {
    sections.push(await part(`weave status ${page}`, () => router.statusPage(page)));
  }
  return [
    ...sections,
    await part('weave ps', async () =>
      JSON.stringify((await router.call(WorkloadEndpoints.attachments, {})).attachments, null, 1),
    ),
    await part('weave ipam check', async () =>
      (await router.call(WorkloadEndpoints.ipamCheck, {})).findings.map(inOneLine).join('\n'),
    ),
    await part('weave status npc', () => router.policyStatus()),
    await part('weave report', () => router.reportText()),
  ];
}
