/** `weave allow` adds, removes and lists access rules. */

import { assessHostHealth } from '../../api/host-health.js';
import type { RouterStatusReport } from '../../api/report.js';
import {
  type AllowRuleChangeReply,
  AllowRuleEndpoints,
  formatDeniedTraffic,
} from '../../api/rules.js';
import { type Command, type CommandContext, joinLines, printResult } from '../command-interface.js';
import { CliCommandError, CommandUsageError, EXIT_CODES } from '../exit.js';
import { parseCommandArgs } from '../parse-args.js';

/**
 * How long to wait after a rule or route is changed, so that the other hosts can receive the change
 * and report whether they applied it.
 */
const PROPAGATION_DELAY_MS = 1200;
const NO_RULES = 'There are no rules, so all traffic is allowed.';
const indented = (lines: readonly string[]): string[] => lines.map((line) => `  ${line}`);
const listed = (title: string, items: readonly string[]): string[] =>
  items.length === 0 ? [] : [`${title}: ${items.join(', ')}`];

export const allow: Command = {
  name: 'allow',
  summary: 'restrict access to a workload or host, or list the rules',
  usage: ['allow', 'allow [--yes] FROM TO[:PORT]', 'allow [--yes] --remove FROM TO[:PORT]'],
  options: [
    ['FROM', "allowed source: a workload or host name, an address, a network, 'any' or 'nobody'"],
    ['TO', 'destination name, address or network; a destination without rules accepts all traffic'],
    [
      'PORT',
      'a port or range, such as 5432, 53/udp or 8000-8010 (default: all ports and protocols)',
    ],
    ['--remove', 'remove the rule'],
    ['--yes', 'do not ask for confirmation before restricting access to a host'],
  ],
  async run(args, context) {
    const { positionals, switches } = await parseCommandArgs(args, { switches: ['remove', 'yes'] });
    if (args.length === 0) return await listRules(context);
    const [from, to, ...others] = positionals;
    if (from === undefined || to === undefined || others.length > 0) {
      throw new CommandUsageError('expected FROM TO[:PORT]');
    }
    const { router } = context;
    const isNew = !switches.has('remove');
    const request = { from, to, action: isNew ? 'add' : 'remove' } as const;
    if (!switches.has('yes')) {
      await confirmRestriction(
        await router.call(AllowRuleEndpoints.change, { ...request, isDryRun: true }),
        context,
      );
    }
    const reply = await router.call(AllowRuleEndpoints.change, request);
    const { target, rules, unknown, deniedConnections } = reply;
    const report = await waitForGossipAndFetchReport(context);
    if (reply.isSigned) await warnIfUnconfirmed(report, context);
    const lines = [
      rules.length === 0 ? `${target} has no rules now.` : `${target} now accepts only:`,
      ...indented(rules),
      ...listed('Names that do not match any workload or host yet', isNew ? unknown : []),
      ...listed('Existing connections that are now denied', deniedConnections),
      ...enforcementGaps(report),
    ];
    const unenforced = report.WeaveNet?.Rules?.Unenforced ?? [];
    printResult(context, joinLines(lines), { ...reply, unenforced });
    return EXIT_CODES.ok;
  },
};

export async function waitForGossipAndFetchReport({
  router,
  host,
}: CommandContext): Promise<RouterStatusReport> {
  const report = await router.report();
  if ((report.Router.Peers ?? []).length < 2) return report;
  await host.sleep(PROPAGATION_DELAY_MS);
  return await router.report();
}

/** Warns if a signed change exists only on this host, although the network has other members. */
export async function warnIfUnconfirmed(
  report: RouterStatusReport,
  context: CommandContext,
): Promise<void> {
  if (assessHostHealth(report).length < 2) return;
  const { count } = await context.router.call(AllowRuleEndpoints.confirmations, {});
  if (count > 0) return;
  context.note(
    "Warning: no other host has confirmed this change. It will spread when one connects, but is lost if this host's disk fails or the password is rotated elsewhere first.",
  );
}

function enforcementGaps(report: RouterStatusReport): string[] {
  const absent = assessHostHealth(report).filter(({ state }) =>
    ['stopped', 'unreachable'].includes(state),
  );
  return [
    ...listed('Not enforced on', report.WeaveNet?.Rules?.Unenforced ?? []),
    ...listed(
      'These hosts are unreachable and will keep the previous rules until they reconnect',
      absent.map(({ nickname }) => nickname),
    ),
  ];
}

/**
 * Asks the user to confirm a rule that restricts access to a host. Such a rule could lock out an
 * administrator who is logged in to that host over the overlay network.
 */
async function confirmRestriction(
  { restrictedHosts, deniedConnections }: AllowRuleChangeReply,
  context: CommandContext,
): Promise<void> {
  const risky = restrictedHosts.filter(
    ({ isThisHost }) => !isThisHost || deniedConnections.length > 0,
  );
  if (risky.length === 0) return;
  const names = risky.map(({ name }) => name).join(', ');
  context.note(
    `This will block all overlay traffic to ${names} that is not allowed by a rule, including existing connections.`,
  );
  for (const line of listed('Currently connected', deniedConnections)) context.note(line);
  const answer = await context.host.confirm(`Restrict access to ${names}?`);
  if (answer === true) return;
  const hint = answer === null ? ': add --yes to confirm without a terminal' : '';
  throw new CliCommandError(EXIT_CODES.failed, `nothing was changed${hint}`);
}

async function listRules(context: CommandContext): Promise<number> {
  const report = await context.router.report();
  const {
    Rules: rules = [],
    Origins: origins,
    Denied: refused = [],
  } = report.WeaveNet?.Rules ?? {};
  const withOrigin = (rule: string): string =>
    origins?.[rule] === undefined ? rule : `${rule} (${origins[rule]})`;
  const unenforced = report.WeaveNet?.Rules?.Unenforced ?? [];
  const hasRules = rules.length > 0 || unenforced.length > 0;
  const lines = [
    ...(hasRules ? [...rules.map(withOrigin), ...enforcementGaps(report)] : [NO_RULES]),
    ...(report.WeaveNet?.Rules?.NameWarnings ?? []).map((text) => `Warning: ${text}`),
    ...(refused.length === 0 ? [] : ['Denied on this host in the last hour:']),
    ...indented(refused.map(formatDeniedTraffic)),
  ];
  printResult(context, joinLines(lines), { rules, origins, unenforced, refused });
  return EXIT_CODES.ok;
}
