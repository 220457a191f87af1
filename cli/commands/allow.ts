/** `weave allow`: who may reach what. */

import { judgeHosts } from '../../api/host-health.js';
import type { Report } from '../../api/report.js';
import { RuleEndpoints, type RuleReply, refusedLine } from '../../api/rules.js';
import { type Command, type CommandContext, linesOf, printResult } from '../command-interface.js';
import { CommandFailure, EXIT, UsageFailure } from '../exit.js';
import { parseWords } from '../parse-words.js';

/** Other hosts hear of a change, and tell what they make of it. */
const ANSWERS_MS = 1200;
const NO_RULES = 'There are no rules: everybody reaches everybody.';
const indented = (lines: readonly string[]): string[] => lines.map((line) => `  ${line}`);
const listed = (title: string, items: readonly string[]): string[] =>
  items.length === 0 ? [] : [`${title}: ${items.join(', ')}`];

export const allow: Command = {
  name: 'allow',
  summary: 'restrict access to a workload or host, or list the rules',
  usage: ['allow', 'allow [--yes] FROM TO[:PORT]', 'allow [--yes] --remove FROM TO[:PORT]'],
  options: [
    ['FROM', "a name of workloads or of a host, an address, a network, 'any' or 'nobody'"],
    ['TO', 'a name, an address or a network; without a rule it accepts everything'],
    ['PORT', '5432, 53/udp or 8000-8010; default: all ports and protocols'],
    ['--remove', 'remove the rule'],
    ['--yes', "don't ask before a host is closed"],
  ],
  async run(words, context) {
    const { positionals, switches } = await parseWords(words, { switches: ['remove', 'yes'] });
    if (words.length === 0) return await listRules(context);
    const [from, to, ...others] = positionals;
    if (from === undefined || to === undefined || others.length > 0) {
      throw new UsageFailure('expected FROM TO[:PORT]');
    }
    const { router } = context;
    const isNew = !switches.has('remove');
    const request = { from, to, action: isNew ? 'add' : 'remove' } as const;
    if (!switches.has('yes')) {
      await askFirst(
        await router.call(RuleEndpoints.change, { ...request, isDryRun: true }),
        context,
      );
    }
    const reply = await router.call(RuleEndpoints.change, request);
    const { target, rules, unknown, cutOff } = reply;
    const report = await laterReport(context);
    const lines = [
      rules.length === 0 ? `${target} has no rules now.` : `${target} now accepts only this:`,
      ...indented(rules),
      ...listed('No workload or host has this name yet', isNew ? unknown : []),
      ...listed('Connected now, and refused from here on', cutOff),
      ...gapsIn(report),
    ];
    const unenforced = report.WeaveNet?.Rules?.Unenforced ?? [];
    printResult(context, linesOf(lines), { ...reply, unenforced });
    return EXIT.ok;
  },
};

export async function laterReport({ router, host }: CommandContext): Promise<Report> {
  const report = await router.report();
  if ((report.Router.Peers ?? []).length < 2) return report;
  await host.sleep(ANSWERS_MS);
  return await router.report();
}

function gapsIn(report: Report): string[] {
  const absent = judgeHosts(report).filter(({ state }) =>
    ['stopped', 'unreachable'].includes(state),
  );
  return [
    ...listed('Not enforced on', report.WeaveNet?.Rules?.Unenforced ?? []),
    ...listed(
      'Out of reach, and with the former rules until they return',
      absent.map(({ nickname }) => nickname),
    ),
  ];
}

/** Its administrator may be logged in over the overlay. */
async function askFirst(
  { closedHosts, cutOff }: RuleReply,
  context: CommandContext,
): Promise<void> {
  const risky = closedHosts.filter(({ isThisHost }) => !isThisHost || cutOff.length > 0);
  if (risky.length === 0) return;
  const names = risky.map(({ name }) => name).join(', ');
  context.note(
    `This closes ${names} to the overlay, except for what rules allow. Other sessions end.`,
  );
  for (const line of listed('Connected now', cutOff)) context.note(line);
  const answer = await context.host.confirm(`Close ${names}?`);
  if (answer === true) return;
  const how = answer === null ? ': add --yes to do it without a terminal' : '';
  throw new CommandFailure(EXIT.failed, `nothing was changed${how}`);
}

async function listRules(context: CommandContext): Promise<number> {
  const report = await context.router.report();
  const { Rules: rules = [], Refused: refused = [] } = report.WeaveNet?.Rules ?? {};
  const unenforced = report.WeaveNet?.Rules?.Unenforced ?? [];
  const hasRules = rules.length > 0 || unenforced.length > 0;
  const lines = [
    ...(hasRules ? [...rules, ...gapsIn(report)] : [NO_RULES]),
    ...(refused.length === 0 ? [] : ['Refused on this host in the last hour:']),
    ...indented(refused.map(refusedLine)),
  ];
  printResult(context, linesOf(lines), { rules, unenforced, refused });
  return EXIT.ok;
}
