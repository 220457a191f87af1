/**
 * `weave remove` and `weave password rotate` run on an admin and affect the whole network. Both
 * print a preview from the router, ask for confirmation, and then have the router apply it.
 * `weave rename` changes the name in a host's certificate.
 */
import { quoteNickname } from '../../api/host-labels.js';
import {
  CHANGE_MEMBERS_ENDPOINT,
  type ChangeMembersRequest,
  type MembersChangePreview,
  RENAME_HOST_ENDPOINT,
} from '../../api/members.js';
import type { RouterStatusReport } from '../../api/report.js';
import { parseDuration } from '../../core/duration.js';
import { type Command, type CommandContext, joinLines, printResult } from '../command-interface.js';
import { CliCommandError, CommandUsageError, EXIT_CODES } from '../exit.js';
import { formatChangePreview, formatChangeResult, listLabels } from '../member-change-text.js';
import { type ParsedCommandArgs, parseCommandArgs } from '../parse-args.js';

const OPTION_SPEC = { switches: ['yes', 'force'], values: ['since'] } as const;
const SHARED_OPTIONS = [
  [
    '--since TIME',
    "change the password, and drop the hosts, rules and routes that this host first saw after TIME, such as 2h, 3d or '2026-12-20 14:00'",
  ],
  ['--force', 'make this worker the only admin of a new password; all other hosts must join again'],
  ['--yes', 'do not ask for confirmation'],
] as const;

/** Matches a date with an optional time of day and an optional time zone. */
const TIMESTAMP = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?)(Z|[+-]\d\d:\d\d)?)?$/;

export const remove: Command = {
  name: 'remove',
  summary: 'permanently remove hosts from the network',
  usage: ['remove [--yes] [--since TIME] [--force] HOST...'],
  options: [
    [
      'HOST',
      "name, overlay address, peer name or fingerprint, as shown by 'weave status members'; removing an admin also changes the password",
    ],
    ...SHARED_OPTIONS,
  ],
  async run(args, context) {
    const parsed = await parseCommandArgs(args, OPTION_SPEC);
    if (parsed.positionals.length === 0) throw new CommandUsageError('expected a host');
    const options = readOptions(parsed);
    const report = await context.router.report();
    const peers = new Set(parsed.positionals.map((query) => findHost(query, report)));
    await changeMembers({ remove: [...peers], ...options }, parsed.switches.has('yes'), context);
    return EXIT_CODES.ok;
  },
};

export const rename: Command = {
  name: 'rename',
  summary: "change the name in a host's certificate",
  usage: ['rename [--force] HOST NAME'],
  options: [
    ['HOST', "name, peer name or fingerprint, as shown by 'weave status members'"],
    ['NAME', 'the new name for DNS, rules and commands'],
    ['--force', 'take the name even if it has DNS records, which then stop resolving'],
  ],
  async run(args, context) {
    const { positionals, switches } = await parseCommandArgs(args, { switches: ['force'] });
    const [host, name, ...rest] = positionals;
    if (host === undefined || name === undefined || rest.length > 0) {
      throw new CommandUsageError('expected a host and its new name');
    }
    const report = await context.router.report();
    // Without members, the router's error explains how to rename a host.
    const peer = report.WeaveNet?.Members ? findHost(host, report) : host;
    const force = switches.has('force');
    const reply = await context.router.call(RENAME_HOST_ENDPOINT, { peer, name, force });
    printResult(context, `${peer} is now named ${name}.\n`, reply);
    if (reply.formerNameInRules !== null) {
      context.note(
        `The rules for ${reply.formerNameInRules} still protect this host, but no longer let it reach others. Add rules for ${name} with 'weave allow', then remove the old ones.`,
      );
    }
    return EXIT_CODES.ok;
  },
};

export const password: Command = {
  name: 'password',
  summary: 'change the network password without downtime',
  usage: ['password rotate [--yes] [--since TIME] [--force]'],
  options: [
    [
      'rotate',
      'generate a new password; connections stay up, the other admins become workers, and join tokens are revoked',
    ],
    ...SHARED_OPTIONS,
  ],
  async run(args, context) {
    const parsed = await parseCommandArgs(args, OPTION_SPEC);
    if (parsed.positionals.join(' ') !== 'rotate') throw new CommandUsageError("expected 'rotate'");
    const request = { remove: [], ...readOptions(parsed) };
    await changeMembers(request, parsed.switches.has('yes'), context);
    return EXIT_CODES.ok;
  },
};

function readOptions({
  switches,
  values,
}: ParsedCommandArgs): Pick<ChangeMembersRequest, 'force' | 'since'> {
  const since = values.get('since')?.at(-1);
  return {
    force: switches.has('force'),
    since: since === undefined ? undefined : new Date(parseSinceMs(since)).toISOString(),
  };
}

/** Parses a duration before now, or a timestamp. Without a time zone, it is in local time. */
function parseSinceMs(text: string): number {
  const [, date, time = '00:00', zone = ''] = TIMESTAMP.exec(text) ?? [];
  const nowMs = Date.now();
  const sinceMs =
    date === undefined ? nowMs - parseDuration(text) : Date.parse(`${date}T${time}${zone}`);
  if (Number.isNaN(sinceMs)) {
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
  const { router, note } = context;
  let reply = await router.call(CHANGE_MEMBERS_ENDPOINT, { ...request, dryRun: true });
  // The router returns a second preview if a worker has become an admin since the first one.
  while (!reply.isApplied) {
    for (const line of formatChangePreview(reply)) note(line);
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
