/** `weave allow` adds, removes and lists access rules, and synchronises them with a file. */

import {
  type AllowRuleChangeEffect,
  AllowRuleEndpoints,
  formatDeniedTraffic,
  type RuleFileReply,
  type UnmatchedRule,
} from '../../lib/api/allow-and-route-endpoints.ts';
import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import { errorText } from '../../lib/core/errors.ts';
import { sh } from '../../lib/core/shell.ts';
import { assessHostHealth, listAbsentHosts } from '../../lib/health/host-health.ts';
import { formatProblemLines } from '../../lib/health/problem-list.ts';
import { findRulesAcrossSubnets } from '../../lib/health/shared-subnets.ts';
import { flag, optional, singleValue } from '../argument-types.ts';
import { checkLiveness } from '../check-peer-liveness.ts';
import {
  type ChangeOutcome,
  CliCommandError,
  type CommandContext,
  CommandUsageError,
  defineChangeCommand,
  EXIT_CODES,
  joinLines,
} from '../command-interface.ts';

const FLAT_COMMAND = 'weave allow any-worker any-admin';
const NO_EGRESS_RULES =
  'Rules restrict incoming traffic only. Do not rely on them to limit where a workload connects to.';
const indented = (lines: readonly string[]): string[] => lines.map((line) => `  ${line}`);
const listed = (title: string, items: readonly string[]): string[] =>
  items.length === 0 ? [] : [`${title}: ${items.join(', ')}`];

/** The fields that every form of `weave allow` prints with `--output json`. */
const RESULT_FIELDS = [
  'added',
  'removed',
  'rules',
  'origins',
  'unmatched',
  'unenforced',
  'refused',
  'closedAdmins',
  'deniedConnections',
  'file',
] as const;
type AllowOutcome = ChangeOutcome<(typeof RESULT_FIELDS)[number]>;

/** Returns the result fields for the current rules, as if no change had been requested. */
function describeRules(report: RouterStatusReport) {
  const section = report.rules;
  return {
    added: [],
    removed: [],
    rules: section?.rules ?? [],
    origins: section?.origins ?? {},
    unmatched: section?.unmatched ?? [],
    unenforced: section?.unenforced ?? [],
    refused: section?.denied ?? [],
    closedAdmins: report.closedAdmins ?? [],
    deniedConnections: [],
    file: null,
  };
}

export const allow = defineChangeCommand({
  command: 'allow [FROM] [TO]',
  describe: 'say who may connect to a workload or host, or list the rules',
  builder: (yargs) =>
    yargs
      .positional(
        'FROM',
        optional(
          "allowed source: a workload or host name, an address, a network, 'any' or 'nobody'",
        ),
      )
      .positional(
        'TO',
        optional(
          'destination name, address or network, optionally followed by a port or range, such as db:5432, dns:53/udp or web:8000-8010 (default: all ports and protocols); a destination with rules accepts only what they allow',
        ),
      )
      .option(
        'remove',
        flag("remove the rule; a destination stays closed until you remove 'nobody TO'"),
      )
      .option(
        'file',
        singleValue(
          '--file',
          "FILE: make the rules equal to a file with one 'FROM TO[:PORT]' per line; - is stdin",
        ),
      )
      .option(
        'check',
        flag('only print how the file differs from the rules, and exit with 1 if it does'),
      )
      .option('export', flag('print the current rules in the format of --file'))
      .option(
        'yes',
        flag(
          'do not ask before restricting another host, or before restricting this one if that cuts connections',
        ),
      )
      .conflicts('export', ['FROM', 'remove', 'file', 'check', 'yes'])
      .conflicts('file', ['FROM', 'remove']),
  resultFields: RESULT_FIELDS,
  async handler({
    context,
    setExitCode,
    FROM: from,
    TO: to,
    file,
    remove,
    check,
    yes = false,
    export: isExport,
  }) {
    if (isExport) {
      const { text } = await context.router.call(AllowRuleEndpoints.exportFile, {});
      const fields = { ...describeRules(await context.router.report()), file: text };
      return { changed: false, text, fields };
    }
    if (file !== undefined) {
      const text = await readRuleFile(file, context);
      return check
        ? await checkRuleFile(text, setExitCode, context)
        : await applyRuleFile(text, yes, context);
    }
    if (check) throw new CommandUsageError('--check requires --file');
    if (from === undefined && !remove && !yes) return await listRules(context);
    if (from === undefined || to === undefined)
      throw new CommandUsageError('expected FROM TO[:PORT]');
    const { router } = context;
    const isNew = !remove;
    const request = { from, to, action: isNew ? 'add' : 'remove' } as const;
    if (!yes) {
      await confirmRestriction(
        await router.call(AllowRuleEndpoints.change, { ...request, isDryRun: true }),
        context,
      );
    }
    const reply = await router.call(AllowRuleEndpoints.change, request);
    const { added, removed, target, rules, unmatched, deniedConnections } = reply;
    const changed = added.length + removed.length > 0;
    const report = await fetchReportAfterChange({ ...reply, changed }, context);
    const outside = unmatched.find(
      ({ cause, endpoint }) => cause === 'unseen' && endpoint.includes('/'),
    );
    const now = changed ? 'now' : 'already';
    const heading = outside
      ? `${outside.reason}, so these rules do not protect it:`
      : `${target} ${now} accepts only:`;
    const summary =
      sh`weave allow ${from} ${to}` === FLAT_COMMAND
        ? [`Admins are ${now} ${isNew ? 'open' : 'closed'} to workers, wherever no rule applies.`]
        : reply.openCommand !== null
          ? [
              `${target} stays closed to everyone. To open it as it was without rules, run '${reply.openCommand}'.`,
            ]
          : rules.length === 0
            ? [`${target} has no rules${changed ? ' now' : ''}.`]
            : [heading, ...indented(rules)];
    const lines = [
      ...summary,
      ...listed('Published ports that stay open to public clients', reply.published ?? []),
      ...(outside && rules.length > 0 ? [NO_EGRESS_RULES] : []),
      ...formatUnmatchedEnds(isNew ? unmatched.filter((end) => end !== outside) : []),
      ...listed(GRANTED, reply.granted),
      ...listed('Existing connections that are now denied', deniedConnections),
      ...enforcementGaps(report),
    ];
    const fields = { ...describeRules(report), added, removed, deniedConnections };
    return { changed, text: joinLines(lines), fields };
  },
});

async function readRuleFile(file: string, { host }: CommandContext): Promise<string> {
  const text = await host.readText(file === '-' ? null : file).catch((error: unknown) => {
    throw new CliCommandError(`cannot read ${file}: ${errorText(error)}`, EXIT_CODES.badInput);
  });
  // A command that fails at the start of a pipeline leaves stdin empty, which must not remove all
  // rules.
  if (file !== '-' || text.trim() !== '') return text;
  const message = 'stdin is empty; to close all targets, pass a file that contains only a comment';
  throw new CliCommandError(message, EXIT_CODES.badInput);
}

const countRules = (count: number): string => `${count} ${count === 1 ? 'rule' : 'rules'}`;

const formatDifference = ({ added, removed }: RuleFileReply): string[] => [
  ...removed.map((line) => `- ${line}`),
  ...added.map((line) => `+ ${line}`),
];

const formatClosed = ({ closed }: RuleFileReply): string[] =>
  listed(
    "Targets that are not in the file stay closed until you run 'weave allow --remove nobody TARGET'",
    closed,
  );

const GRANTED = 'Names granted to the workers that run them now';
const MATCH_NOTHING = 'Rules that currently match nothing:';
const UNMATCHED_HEADINGS: Readonly<Record<UnmatchedRule['cause'], string>> = {
  unseen: MATCH_NOTHING,
  untrusted: MATCH_NOTHING,
  stopped: 'Rules that refer to a stopped workload:',
  unreachable: 'Rules that refer to an unreachable host:',
};

const formatUnmatched = (unmatched: readonly UnmatchedRule[]): string[] =>
  [...new Set(Object.values(UNMATCHED_HEADINGS))].flatMap((heading) => {
    const rules = unmatched.filter(({ cause }) => UNMATCHED_HEADINGS[cause] === heading);
    const lines = rules.flatMap(({ rule, reason, fix }) => [
      `${rule} (${reason})`,
      ...(fix === undefined ? [] : [`  -> ${fix}`]),
    ]);
    return lines.length === 0 ? [] : [heading, ...indented(lines)];
  });

/** Describes the ends of a new rule that match nothing. */
function formatUnmatchedEnds(ends: readonly UnmatchedRule[]): string[] {
  const unseen = ends.filter(({ cause }) => cause === 'unseen');
  const names = new Set(unseen.map(({ endpoint }) => endpoint));
  return [
    ...ends.flatMap(({ cause, reason, fix }) => {
      if (cause === 'unseen') return [];
      return fix
        ? `Warning: these rules protect nothing, because ${reason}; ${fix}`
        : `Note: ${reason}.`;
    }),
    ...listed('Names that do not match any workload or host yet', [...names]),
    ...(unseen[0]?.fix ? [`  -> ${unseen[0].fix}`] : []),
  ];
}

async function checkRuleFile(
  text: string,
  setExitCode: (code: number) => void,
  context: CommandContext,
): Promise<AllowOutcome> {
  const reply = await context.router.call(AllowRuleEndpoints.applyFile, { text, mode: 'check' });
  const difference = formatDifference(reply);
  const isEqual = difference.length === 0;
  const lines = isEqual ? [`The rules match the file (${countRules(reply.count)}).`] : difference;
  const report = await context.router.report();
  if (!isEqual) setExitCode(EXIT_CODES.failed);
  return {
    changed: false,
    text: joinLines(lines),
    fields: { ...describeRules(report), ...reply },
    notes: [
      ...formatClosed(reply),
      ...formatUnmatched(reply.unmatched),
      ...enforcementGaps(report),
    ],
  };
}

async function applyRuleFile(
  text: string,
  isConfirmed: boolean,
  context: CommandContext,
): Promise<AllowOutcome> {
  const { router } = context;
  if (!isConfirmed) {
    const preview = await router.call(AllowRuleEndpoints.applyFile, { text, mode: 'preview' });
    if (preview.count === 0 && preview.removed.length > 0) {
      context.printNote('The file contains no rules, so every current target will be closed.');
      await requireConsent(`Remove ${countRules(preview.removed.length)}?`, context);
    }
    await confirmRestriction(preview, context);
  }
  const reply = await router.call(AllowRuleEndpoints.applyFile, { text, mode: 'apply' });
  const difference = formatDifference(reply);
  const changed = difference.length > 0;
  const report = await fetchReportAfterChange({ ...reply, changed }, context);
  const lines = [
    ...difference,
    `The rules ${changed ? 'now' : 'already'} match the file (${countRules(reply.count)}).`,
    ...formatClosed(reply),
    ...formatUnmatched(reply.unmatched),
    ...listed(GRANTED, reply.granted),
    ...listed('Existing connections that are now denied', reply.deniedConnections),
    ...enforcementGaps(report),
  ];
  const fields = { ...describeRules(report), ...reply };
  return { changed, text: joinLines(lines), fields };
}

/** Fetches the report once the other hosts are up to date. A repeated command waits too. */
export async function fetchReportAfterChange(
  { changed, isSigned }: { readonly changed: boolean; readonly isSigned: boolean },
  { router, printNote }: CommandContext,
): Promise<RouterStatusReport> {
  const { count, unconfirmed } = await router.call(AllowRuleEndpoints.confirmations, {});
  const report = await router.report();
  if (changed && isSigned && count === 0 && assessHostHealth(report).length >= 2) {
    printNote(
      "Warning: no other host has confirmed this change. It will spread when one connects, but is lost if this host's disk fails or the password is rotated elsewhere first.",
    );
  }
  if (unconfirmed.length > 0) {
    printNote(
      `Warning: these hosts have not reported the change as in force, so check 'weave status' there: ${unconfirmed.join(', ')}`,
    );
  }
  return report;
}

function enforcementGaps(report: RouterStatusReport): string[] {
  return [
    ...findRulesAcrossSubnets(report).flatMap((problem) => formatProblemLines(problem, 'Warning')),
    ...listed('Not enforced on', report.rules?.unenforced ?? []),
    ...listed(
      'These hosts are unreachable and will keep the previous rules until they reconnect',
      listAbsentHosts(report).map(({ nickname }) => nickname),
    ),
  ];
}

/**
 * Asks the user to confirm a rule that restricts access to a host. Such a rule could lock out an
 * administrator who is logged in to that host over the overlay network.
 */
async function confirmRestriction(
  { restrictedHosts, deniedConnections }: AllowRuleChangeEffect,
  context: CommandContext,
): Promise<void> {
  const risky = restrictedHosts.filter(
    ({ isThisHost }) => !isThisHost || deniedConnections.length > 0,
  );
  if (risky.length === 0) return;
  const names = risky.map(({ name }) => name).join(', ');
  context.printNote(
    `This will block all overlay traffic to ${names} that is not allowed by a rule, including existing connections.`,
  );
  for (const line of listed('Currently connected', deniedConnections)) context.printNote(line);
  await requireConsent(`Restrict access to ${names}?`, context);
}

async function requireConsent(question: string, { host }: CommandContext): Promise<void> {
  const answer = await host.confirm(question);
  if (answer === true) return;
  const hint = answer === null ? ': add --yes to confirm without a terminal' : '';
  throw new CliCommandError(`nothing was changed${hint}`);
}

async function listRules(context: CommandContext): Promise<AllowOutcome> {
  await checkLiveness(context);
  const report = await context.router.report();
  const fields = describeRules(report);
  const { rules, origins, unmatched, unenforced, refused } = fields;
  const withOrigin = (rule: string): string =>
    origins[rule] === undefined ? rule : `${rule} (${origins[rule]})`;
  const hasRules = rules.length > 0 || unenforced.length > 0;
  const lines = [
    ...(hasRules
      ? [...rules.map(withOrigin), ...enforcementGaps(report)]
      : [describeNoRules(report)]),
    ...describeClosedAdmins(report),
    ...(report.rules?.nameWarnings ?? []).map((text) => `Warning: ${text}`),
    ...formatUnmatched(unmatched),
    ...(refused.length === 0 ? [] : ['Denied on this host in the last hour:']),
    ...indented(refused.map(formatDeniedTraffic)),
  ];
  if (!report.encryption)
    context.printNote('Access rules need a network password, and this network has none.');
  return { changed: false, text: joinLines(lines), fields };
}

const describeNoRules = ({ closedAdmins = [] }: RouterStatusReport): string =>
  `There are no rules${closedAdmins.length === 0 ? ', so all traffic is allowed' : ''}.`;

const describeClosedAdmins = ({ closedAdmins = [] }: RouterStatusReport): string[] =>
  listed('Admins that are closed to workers, with their workloads', closedAdmins).flatMap(
    (line) => [
      line,
      `  -> open a port with 'weave allow FROM TO:PORT', or everything with '${FLAT_COMMAND}'`,
    ],
  );
