/**
 * `weave remove` and `weave password rotate` run on an admin and affect the whole network. Both
 * print a preview from the router, ask for confirmation, and then have the router apply it.
 * `weave rename` changes the name in a host's certificate.
 */

import type { Argv } from 'yargs';
import { quoteNickname, spellHostName } from '../../lib/api/host-labels.ts';
import {
  CHANGE_MEMBERS_ENDPOINT,
  type ChangeMembersRequest,
  type MembersChangePreview,
  RENAME_HOST_ENDPOINT,
} from '../../lib/api/membership-endpoints.ts';
import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import { parseDuration } from '../../lib/core/duration.ts';
import { flag, list, required, value } from '../argument-types.ts';
import {
  type ArgsOf,
  type ChangeOutcome,
  CliCommandError,
  type CommandContext,
  CommandUsageError,
  defineChangeCommand,
  defineCommand,
  type HandlerArgs,
  joinLines,
} from '../command-interface.ts';
import {
  formatChangePreview,
  formatChangeResult,
  isNothingToDo,
  listLabels,
} from '../format-membership.ts';

/** Declares the options that `remove` and `password rotate` share. */
const declareChangeOptions = (yargs: Argv<HandlerArgs>) =>
  yargs
    .option(
      'since',
      value(
        "TIME: change the password, and drop the hosts, rules and routes that this host first saw after TIME, such as 2h, 3d or '2026-12-20 14:00'",
      ),
    )
    .option(
      'force',
      flag('make this worker the only admin of a new password; all other hosts must join again'),
    )
    .option('yes', flag('do not ask for confirmation'));

type ChangeArgs = ArgsOf<typeof declareChangeOptions>;

/** Matches a date with an optional time of day and an optional time zone. */
const TIMESTAMP = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?)(Z|[+-]\d\d:\d\d)?)?$/;

const RESULT_FIELDS = [
  'removed',
  'departed',
  'sameToken',
  'revokedTokens',
  'unreachable',
  'addresses',
  'members',
  'confirmations',
  'rotation',
  'passwordFile',
  'password',
  'aftermath',
  'faults',
] as const;

export const remove = defineChangeCommand({
  command: 'remove <HOST..>',
  describe: 'permanently remove hosts from the network',
  builder: (yargs) =>
    declareChangeOptions(yargs)
      .positional(
        'HOST',
        list(
          "name, overlay address, peer name or fingerprint, as shown by 'weave status members'; removing an admin also changes the password",
        ),
      )
      .option(
        'keep-token',
        flag(
          'do not revoke the token with which the worker joined; anyone who has its disk can then join again',
        ),
      ),
  resultFields: RESULT_FIELDS,
  async handler(args) {
    const { context, HOST: hosts, yes = false, 'keep-token': keepToken } = args;
    const options = readOptions(args);
    const report = await context.router.report();
    const peers = new Set(hosts.flatMap((query) => findHostsToRemove(query, report)));
    return await changeMembers({ remove: [...peers], keepToken, ...options }, yes, context);
  },
});

export const rename = defineChangeCommand({
  command: 'rename <HOST> <NAME>',
  describe: "change the name in a host's certificate",
  builder: (yargs) =>
    yargs
      .positional(
        'HOST',
        required("name, peer name or fingerprint, as shown by 'weave status members'"),
      )
      .positional('NAME', required('the new name for DNS, rules and commands'))
      .option('force', flag('take the name even if it has DNS records, which then stop resolving')),
  resultFields: ['peer', 'formerNameInRules'],
  async handler({ context, HOST: host, NAME: name, force = false }) {
    const report = await context.router.report();
    const members = report.members;
    const renamed = members?.hosts.find(({ nickname }) => nickname === name)?.peer;
    // If the command is repeated, no host has the former name any more. In a network without
    // members, the router's error explains how to rename a host.
    const target =
      renamed !== undefined && matchHost(host, report).peer === null
        ? { peer: renamed, formerName: host }
        : { peer: members ? findHost(host, report) : host };
    const reply = await context.router.call(RENAME_HOST_ENDPOINT, { ...target, name, force });
    const { changed, formerNameInRules } = reply;
    const note = `The rules for ${formerNameInRules} still protect this host, but no longer let it reach others. Add rules for ${name} with 'weave allow', then remove the old ones.`;
    return {
      changed,
      text: `${target.peer} is ${changed ? 'now' : 'already'} named ${name}.\n`,
      fields: { peer: target.peer, formerNameInRules },
      notes: formerNameInRules === null ? [] : [note],
    };
  },
});

const rotate = defineChangeCommand({
  command: 'rotate',
  describe:
    'generate a new password; connections stay up, the other admins become workers, and join tokens are revoked',
  builder: declareChangeOptions,
  resultFields: RESULT_FIELDS,
  handler: (args) =>
    changeMembers({ remove: [], ...readOptions(args) }, args.yes ?? false, args.context),
});

export const password = defineCommand({
  command: 'password',
  describe: 'change the network password without downtime',
  subcommands: [rotate],
  // Keep `password --yes rotate` from reading the subcommand as the option's value.
  builder: (yargs) => yargs.nargs({ yes: 0, force: 0 }).demandCommand(1, "expected 'rotate'"),
  handler: () => {},
});

function readOptions({
  force = false,
  since,
}: ChangeArgs): Pick<ChangeMembersRequest, 'force' | 'since'> {
  return {
    force,
    since: since === undefined ? undefined : new Date(parseSinceMs(since)).toISOString(),
  };
}

/** Parses a duration before now, or a timestamp. Without a time zone, it is in local time. */
function parseSinceMs(text: string): number {
  const [, date, time = '00:00', zone = ''] = TIMESTAMP.exec(text) ?? [];
  const nowMs = Date.now();
  const sinceMs =
    date === undefined ? nowMs - parseDuration(text) : Date.parse(`${date}T${time}${zone}`);
  // `Date.parse` would turn 31 November into 1 December.
  const isRealDate = date === undefined || new Date(date).getUTCDate() === Number(date.slice(-2));
  if (Number.isNaN(sinceMs) || !isRealDate) {
    throw new CommandUsageError(
      `--since: expected a duration such as 2h or 3d, or a time such as '2026-12-20 14:00', got "${text}"`,
    );
  }
  if (sinceMs > nowMs) {
    throw new CommandUsageError(`--since: ${text} is in the future, so nothing would be dropped`);
  }
  return Math.max(sinceMs, 0);
}

/**
 * Returns the peer name of the one host that matches `query`.
 * @param removedAdvice The advice to print if that host has already been removed.
 */
export function findHost(
  query: string,
  report: RouterStatusReport,
  removedAdvice = "'weave status members' lists the current hosts",
): string {
  const { peer, revoked } = matchHost(query, report);
  if (peer !== null) return peer;
  const shown = quoteNickname(query);
  throw new CliCommandError(
    revoked.length > 0
      ? `${shown} has already been removed; ${removedAdvice}`
      : `no host ${shown} in this network; 'weave status members' lists them`,
  );
}

/**
 * Like `findHost`, but also returns hosts whose keys are all revoked. Only the router can tell
 * whether their removal is complete, because a stolen admin can revoke its own key and keep the
 * password.
 */
function findHostsToRemove(query: string, report: RouterStatusReport): string[] {
  const { peer, revoked } = matchHost(query, report);
  const gone = revoked.filter(({ hasReturned }) => !hasReturned).map((host) => host.peer);
  if (peer === null && gone.length > 0) return gone;
  const hasExpiries = report.members?.removed.some(({ reason }) => reason === 'expired');
  if (peer === null && revoked.length === 0 && hasExpiries) {
    throw new CliCommandError(
      `no host ${quoteNickname(query)} in this network; 'weave status members' lists them. If it is an ephemeral host that expired a while ago, its token still works: find the token with 'weave join-token list', and run 'weave join-token revoke ID'`,
    );
  }
  return [findHost(query, report)];
}

/** Returns the current host that matches `query`, if any, and the revoked keys that match it. */
function matchHost(query: string, report: RouterStatusReport) {
  const members = report.members ?? null;
  if (members === null) {
    throw new CliCommandError(
      'hosts cannot be removed from this network because it has no password; to set a password, restart all hosts together',
    );
  }
  const hosts = [
    ...members.hosts,
    ...members.legacyPeers.map((host) => ({ ...host, fingerprint: null })),
  ];
  // A name or an address must never hide another host's peer name or fingerprint, even if that
  // host has already been removed.
  const isIdentified = ({ peer, fingerprint }: { peer: string; fingerprint: string | null }) =>
    peer === query || fingerprint === query;
  const addressed = new Set(
    (report.hosts ?? [])
      .filter(({ address, hostname }) => [address, hostname.replace(/\.$/, '')].includes(query))
      .map(({ peer }) => peer),
  );
  const name = spellHostName(query, [...hosts, ...members.removed]);
  const matches = [...hosts, ...members.removed].some(isIdentified)
    ? hosts.filter(isIdentified)
    : hosts.filter(({ peer, nickname }) => nickname === name || addressed.has(peer));
  const revoked = members.removed
    .filter((host) => isIdentified(host) || host.nickname === name)
    .map(({ peer }) => ({ peer, hasReturned: hosts.some((host) => host.peer === peer) }));
  const peer = matches[0]?.peer ?? null;
  if (matches.every((match) => match.peer === peer)) return { peer, revoked };
  const choices = matches.map(({ peer, fingerprint }) => `${peer} (${fingerprint ?? 'no key'})`);
  throw new CliCommandError(
    `several hosts are named ${quoteNickname(query)}; choose one by peer name or fingerprint, which 'weave status' shows on each host: ${choices.join(', ')}`,
  );
}

async function changeMembers(
  request: ChangeMembersRequest,
  isConfirmed: boolean,
  context: CommandContext,
): Promise<ChangeOutcome<(typeof RESULT_FIELDS)[number]>> {
  const { router, printNote } = context;
  let reply = await router.call(CHANGE_MEMBERS_ENDPOINT, { ...request, dryRun: true });
  // The router returns a second preview if a worker has become an admin since the first one.
  while (!reply.isApplied) {
    if (!isNothingToDo(reply)) {
      for (const line of formatChangePreview(reply, request.keepToken)) printNote(line);
      if (!isConfirmed) await confirm(reply, context);
    }
    reply = await router.call(CHANGE_MEMBERS_ENDPOINT, { ...request, previewId: reply.previewId });
  }
  return { changed: reply.changed, text: joinLines(formatChangeResult(reply)), fields: reply };
}

async function confirm(
  { removed, rotation }: MembersChangePreview,
  { host }: CommandContext,
): Promise<void> {
  const otherwise = rotation === null ? 'Revoke the join token?' : 'Change the password?';
  const question = removed.length === 0 ? otherwise : `Remove ${listLabels(removed)}?`;
  const answer = await host.confirm(question);
  if (answer === true) return;
  const hint = answer === null ? '; add --yes to confirm without a terminal' : '';
  throw new CliCommandError(`nothing was changed${hint}`);
}
