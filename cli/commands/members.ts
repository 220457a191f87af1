/**
 * `weave remove` and `weave password rotate` run on an admin and affect the whole network. Both
 * print a preview from the router, ask for confirmation, and then have the router apply it.
 * `weave rename` changes the name in a host's certificate.
 */

import type { Argv } from 'yargs';
import { quoteNickname } from '../../api/host-labels.js';
import {
  CHANGE_MEMBERS_ENDPOINT,
  type ChangeMembersRequest,
  type MembersChangePreview,
  RENAME_HOST_ENDPOINT,
} from '../../api/membership-endpoints.js';
import type { RouterStatusReport } from '../../api/status-report.js';
import { parseDuration } from '../../core/duration.js';
import { flag, list, required, value } from '../argument-types.js';
import {
  type ArgsOf,
  type CommandContext,
  defineCommand,
  type HandlerArgs,
  joinLines,
  printResult,
} from '../command-interface.js';
import { CliCommandError, CommandUsageError, EXIT_CODES } from '../exit-codes-and-errors.js';
import {
  formatChangePreview,
  formatChangeResult,
  listLabels,
} from '../format-membership-change.js';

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

export const remove = defineCommand({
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
  async handler(args) {
    const { context, HOST: hosts, yes = false, 'keep-token': keepToken } = args;
    const options = readOptions(args);
    const report = await context.router.report();
    const peers = new Set(hosts.map((query) => findHost(query, report)));
    await changeMembers({ remove: [...peers], keepToken, ...options }, yes, context);
  },
});

export const rename = defineCommand({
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
  async handler({ context, HOST: host, NAME: name, force = false }) {
    const report = await context.router.report();
    // Without members, the router's error explains how to rename a host.
    const peer = report.WeaveNet?.Members ? findHost(host, report) : host;
    const reply = await context.router.call(RENAME_HOST_ENDPOINT, { peer, name, force });
    printResult(context, `${peer} is now named ${name}.\n`, reply);
    if (reply.formerNameInRules !== null) {
      context.printNote(
        `The rules for ${reply.formerNameInRules} still protect this host, but no longer let it reach others. Add rules for ${name} with 'weave allow', then remove the old ones.`,
      );
    }
  },
});

const rotate = defineCommand({
  command: 'rotate',
  describe:
    'generate a new password; connections stay up, the other admins become workers, and join tokens are revoked',
  builder: declareChangeOptions,
  handler: (args) =>
    changeMembers({ remove: [], ...readOptions(args) }, args.yes ?? false, args.context),
});

export const password = defineCommand({
  command: 'password',
  describe: 'change the network password without downtime',
  // Keep `password --yes rotate` from reading the subcommand as the option's value.
  builder: (yargs) =>
    yargs.nargs({ yes: 0, force: 0 }).command(rotate).demandCommand(1, "expected 'rotate'"),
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
  { WeaveNet: extras }: RouterStatusReport,
  removedAdvice = "if it was an admin and the password has not changed since, run 'weave password rotate', because an admin can revoke its own key and keep the password",
): string {
  const fail = (text: string) => new CliCommandError(EXIT_CODES.failed, text);
  const members = extras?.Members ?? null;
  if (members === null) {
    throw fail(
      'hosts cannot be removed from this network because it has no password; to set a password, restart all hosts together',
    );
  }
  const hosts = [
    ...members.Hosts,
    ...members.LegacyPeers.map((host) => ({ ...host, Fingerprint: null })),
  ];
  // A name or an address must never hide another host's peer name or fingerprint, even if that
  // host has already been removed.
  const isIdentified = ({ Peer, Fingerprint }: { Peer: string; Fingerprint: string | null }) =>
    Peer === query || Fingerprint === query;
  const addressed = new Set(
    (extras?.Hosts ?? [])
      .filter(({ Address, Hostname }) => [Address, Hostname.replace(/\.$/, '')].includes(query))
      .map(({ Peer }) => Peer),
  );
  const matches = [...hosts, ...members.Removed].some(isIdentified)
    ? hosts.filter(isIdentified)
    : hosts.filter(({ Peer, NickName }) => NickName === query || addressed.has(Peer));
  const [first] = matches;
  const shown = quoteNickname(query);
  if (first === undefined) {
    const revoked = members.Removed.filter((host) => isIdentified(host) || host.NickName === query);
    // A stolen admin can revoke its own key with the reason `replaced`. It still knows the
    // password, so it must remain possible to remove that host.
    const peer = revoked[0]?.Peer;
    const isOnlyReplaced = revoked.every(
      (host) => host.Peer === peer && host.Reason === 'replaced',
    );
    const isKeyless = hosts.every(({ Peer }) => Peer !== peer);
    if (peer !== undefined && isOnlyReplaced && isKeyless) return peer;
    throw fail(
      revoked.length > 0
        ? `${shown} has already been removed; ${removedAdvice}`
        : `no host ${shown} in this network; 'weave status members' lists them`,
    );
  }
  if (matches.every(({ Peer }) => Peer === first.Peer)) return first.Peer;
  const choices = matches.map(({ Peer, Fingerprint }) => `${Peer} (${Fingerprint ?? 'no key'})`);
  throw fail(
    `several hosts are named ${shown}; choose one by peer name or fingerprint, which 'weave status' shows on each host: ${choices.join(', ')}`,
  );
}

async function changeMembers(
  request: ChangeMembersRequest,
  isConfirmed: boolean,
  context: CommandContext,
): Promise<void> {
  const { router, printNote } = context;
  let reply = await router.call(CHANGE_MEMBERS_ENDPOINT, { ...request, dryRun: true });
  // The router returns a second preview if a worker has become an admin since the first one.
  while (!reply.isApplied) {
    for (const line of formatChangePreview(reply)) printNote(line);
    if (!isConfirmed) await confirm(reply, context);
    reply = await router.call(CHANGE_MEMBERS_ENDPOINT, { ...request, previewId: reply.previewId });
  }
  printResult(context, joinLines(formatChangeResult(reply)), reply);
}

async function confirm({ removed }: MembersChangePreview, { host }: CommandContext): Promise<void> {
  const question = removed.length === 0 ? 'Change the password?' : `Remove ${listLabels(removed)}?`;
  const answer = await host.confirm(question);
  if (answer === true) return;
  const hint = answer === null ? '; add --yes to confirm without a terminal' : '';
  throw new CliCommandError(EXIT_CODES.failed, `nothing was changed${hint}`);
}
