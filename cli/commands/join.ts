/**
 * Implements the two commands that add a host to a network. On an existing host, `weave join-token`
 * prints a `weave join` command line with that host's addresses and a token. The user then runs
 * that line on the new host. The token is passed on stdin because command-line arguments are
 * visible to all local users. The protocol is in lib/api/join/exchange.ts.
 */

import { DEFAULT_PASSWORD_PATH } from '../../lib/api/host-resource-names.ts';
import {
  LIST_JOIN_TOKENS_ENDPOINT,
  MAX_ISSUER_ADDRESSES,
  MAX_JOIN_TOKEN_TTL_SECONDS,
  REMOVE_AFTER_SECONDS,
  REVOKE_JOIN_TOKEN_ENDPOINT,
} from '../../lib/api/join/join-endpoints.ts';
import { parseJoinToken, TOKEN_ID_PATTERN } from '../../lib/api/join/token.ts';
import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import { nameSuffixOf } from '../../lib/core/domain-name.ts';
import { parseDuration } from '../../lib/core/duration.ts';
import { DEFAULT_MESH_PORT } from '../../lib/core/mesh-ports.ts';
import { unwrapSecret } from '../../lib/core/pasted-text.ts';
import {
  getTargetPortOrDefault,
  isPrivateTarget,
  parseTargetAddress,
} from '../../lib/core/peer-target-address.ts';
import { sh } from '../../lib/core/shell.ts';
import { joinLabels } from '../../lib/core/untrusted-text.ts';
import { waitForOverlayAddress } from '../after-launch.ts';
import { flag, list, local, optional, repeatedValue, required, value } from '../argument-types.ts';
import {
  assertRoot,
  type CommandContext,
  CommandUsageError,
  defineChangeCommand,
  defineCommand,
  joinLines,
  printResult,
} from '../command-interface.ts';
import { waitAndDescribeOverlayAddress } from '../describe-overlay-address.ts';
import { formatTokenTable } from '../format-membership.ts';
import { type JoinInvitation, requestJoinInvitation } from '../request-join-invitation.ts';
import {
  findOptionValue,
  isSwitchOn,
  removeOptionFromArgs,
  withTwoDashes,
} from '../router-arguments.ts';
import { warnIfUnjoinable } from '../warn-if-unjoinable.ts';
import { completeHandOver } from './complete-hand-over.ts';
import { type JoinPlan, joinNetwork } from './join-network.ts';
import { findHost } from './members.ts';

/** Maximum number of hosts to name in one sentence. */
const MAX_NAMES = 20;
/** How much of an invalid argument to quote. The secret of a mistyped token starts after this. */
const MAX_QUOTED_LENGTH = 16;
const DEFAULT_TTL = '1h';
const DEFAULT_USES = '1';
const DEFAULT_REMOVE_AFTER = '30m';
const HAND_OVER_RIGHTS =
  'Anyone who has the token can become the only admin. That changes the password, which ends all other tokens and makes this host a worker.';

const listJoinTokens = defineCommand({
  command: 'list',
  describe: 'list the tokens that this host has issued, without their secrets',
  async handler({ context }) {
    const tokens = await context.router.call(LIST_JOIN_TOKENS_ENDPOINT, {});
    printResult(context, joinLines(formatTokenTable(tokens)), { tokens });
    if (context.isJsonOutput) return;
    context.printNote('Only the tokens that this host issued are listed. Each admin has its own.');
    if (tokens.some(({ state }) => state === 'rejoin-only')) {
      context.printNote(
        "A rejoin-only token admits no new hosts, but its ephemeral hosts can return with it until you run 'weave join-token revoke ID'.",
      );
    }
  },
});

const revokeJoinToken = defineChangeCommand({
  command: 'revoke <ID>',
  describe: "revoke one of this host's tokens, or any token with which a host has joined",
  builder: (yargs) =>
    yargs.positional('ID', required("the ID from 'weave join-token list', or the token itself")),
  resultFields: ['id', 'members', 'unreachableIssuer'],
  async handler({ context, ID: given }) {
    const token = parseJoinToken(unwrapSecret(given));
    const id = token === null ? given : token.id.toHex();
    if (!TOKEN_ID_PATTERN.test(id)) {
      const shown =
        given.length > MAX_QUOTED_LENGTH ? `${given.slice(0, MAX_QUOTED_LENGTH)}…` : given;
      throw new CommandUsageError(
        `expected a token, or an ID from 'weave join-token list', got "${shown}"`,
      );
    }
    const reply = await context.router.call(REVOKE_JOIN_TOKEN_ENDPOINT, { id });
    const { changed, members, unreachableIssuer } = reply;
    const lines = [
      changed ? `Revoked the join token ${id}.` : `The join token ${id} was already revoked.`,
    ];
    if (members.length > 0) {
      lines.push(`The hosts that joined with it stay members: ${joinLabels(members, MAX_NAMES)}.`);
    }
    const warning = `Warning: ${unreachableIssuer} issued the token and is unreachable. It may accept the token until it reconnects.`;
    const notes = unreachableIssuer === null ? [] : [warning];
    return { changed, text: joinLines(lines), fields: reply, notes };
  },
});

export const joinToken = defineChangeCommand({
  command: 'join-token',
  describe: 'print the command that adds another host to this network',
  resultFields: [
    'id',
    'token',
    'peer',
    'command',
    'expires',
    'role',
    'isPasswordGuessable',
    'inherits',
  ],
  subcommands: [listJoinTokens, revokeJoinToken],
  builder: (yargs) =>
    yargs
      .option(
        'admin',
        local(flag('add an admin, which receives the network password, instead of a worker')),
      )
      .option(
        'hand-over',
        local(flag('add a host that becomes the only admin, and makes this host a worker')),
      )
      .option(
        'ephemeral',
        local(
          flag('add workers that are removed automatically once they shut down or stay absent'),
        ),
      )
      .option(
        'remove-after',
        local(
          value(
            `TIME: how long an ephemeral host may be absent (default: ${DEFAULT_REMOVE_AFTER})`,
          ),
        ),
      )
      .option(
        'grant',
        local(repeatedValue("NAME: let the workers run this, as 'weave grant' does")),
      )
      .option(
        'replace',
        local(value('HOST: replace this stopped member, for example after reinstalling it')),
      )
      .option(
        'ttl',
        local(
          value(`TIME: how long the token is valid, such as 30m or 7d (default: ${DEFAULT_TTL})`),
        ),
      )
      .option(
        'uses',
        local(value(`N: number of hosts that can use the token (default: ${DEFAULT_USES})`)),
      ),
  async handler({
    context,
    admin = false,
    'hand-over': handsOver = false,
    ephemeral: isEphemeral = false,
    'remove-after': removeAfter,
    grant: grants = [],
    replace: replaced,
    ttl = DEFAULT_TTL,
    uses = DEFAULT_USES,
  }) {
    if (handsOver && (admin || isEphemeral || grants.length > 0 || replaced !== undefined)) {
      throw new CommandUsageError(
        '--hand-over: the new host becomes the only admin; omit --admin, --ephemeral, --grant and --replace',
      );
    }
    const isAdmin = admin || handsOver;
    const milliseconds = parseDuration(ttl);
    if (!(milliseconds >= 1000 && milliseconds <= 1000 * MAX_JOIN_TOKEN_TTL_SECONDS)) {
      throw new CommandUsageError(
        `--ttl: expected a duration of up to 365d, such as 30m or 24h, got ${ttl}`,
      );
    }
    if (!/^[1-9]\d{0,5}$/.test(uses)) {
      throw new CommandUsageError(`--uses: expected a number of hosts, got ${uses}`);
    }
    if (isAdmin && uses !== '1') {
      throw new CommandUsageError('--uses: an admin token can be used by only one host');
    }
    if (removeAfter !== undefined && !isEphemeral) {
      throw new CommandUsageError(
        '--remove-after: only ephemeral hosts are removed; add --ephemeral',
      );
    }
    const timeout = removeAfter ?? DEFAULT_REMOVE_AFTER;
    const removeAfterSeconds = isEphemeral ? parseRemoveAfter(timeout) : undefined;
    const replaces = replaced === undefined ? undefined : await findReplacedHost(replaced, context);
    const seconds = Math.floor(milliseconds / 1000);
    const issued = await requestJoinInvitation(
      {
        seconds,
        uses: Number(uses),
        isAdmin,
        handsOver: handsOver || undefined,
        replaces,
        removeAfterSeconds,
        grants: grants.length > 0 ? grants : undefined,
      },
      context,
    );
    const notes: string[] = [];
    const printNote = (text: string): void => void notes.push(text);
    if (!context.isJsonOutput) {
      const hosts = uses === '1' ? 'one host' : `${uses} hosts`;
      printNote(
        `Run this command as root on the other host. The token has the ID ${issued.id}, is valid for ${ttl} and can be used by ${hosts}. ${handsOver ? HAND_OVER_RIGHTS : describeTokenRights(issued)}`,
      );
      if (issued.peer.split(',').every(isPrivateTarget)) {
        printNote(
          'The command has only private addresses. If this is a cloud server and the other host is outside its network, replace them with its public address.',
        );
      }
    }
    if (isEphemeral && !context.isJsonOutput) {
      printNote(
        `The hosts are ephemeral: each one is removed when it is powered off or reset, or after it has been absent for ${timeout}.`,
      );
    }
    await warnIfUnjoinable((await context.router.report()).port, { ...context, printNote });
    const { inherits = [] } = issued;
    if (replaced !== undefined && !context.isJsonOutput)
      printNote(describeReplacement(replaced, inherits));
    if (issued.role === 'worker' && issued.isPasswordGuessable) {
      printNote(
        "Warning: the network password was not generated by Weave Net. If it is weak, a worker can guess it offline and become an admin. To replace it with a generated one, run 'weave password rotate'.",
      );
    }
    return { changed: true, text: `${issued.command}\n`, fields: { ...issued, inherits }, notes };
  },
});

function parseRemoveAfter(text: string): number {
  const seconds = Math.floor(parseDuration(text) / 1000);
  if (seconds >= REMOVE_AFTER_SECONDS.min && seconds <= REMOVE_AFTER_SECONDS.max) return seconds;
  throw new CommandUsageError(
    `--remove-after: expected a duration from 3s to 30d, such as 10m, got ${text}`,
  );
}

async function findReplacedHost(query: string, { router }: CommandContext): Promise<string> {
  const report = await router.report();
  if (report.members) {
    const advice =
      "to reuse its name, join without --replace, then use 'weave rename' if the new host gets a suffix";
    return findHost(query, report, advice);
  }
  throw new CommandUsageError(
    `cannot replace ${query}, because a network without a password has no members; omit --replace`,
  );
}

function describeReplacement(host: string, inherits: readonly string[]): string {
  const intro = `The host that uses the token takes over the name, the address ranges and the access of ${host}, whose key is then revoked.`;
  if (inherits.length === 0) return `${intro} It inherits nothing else.`;
  return [
    `${intro} It also inherits these, unless you remove them before it joins:`,
    ...inherits.map((description) => `  ${description}`),
  ].join('\n');
}

function describeTokenRights({ role }: JoinInvitation): string {
  if (role === null) return 'Anyone who has the token can join the network.';
  return role === 'admin'
    ? 'Anyone who has the token can join the network as an admin, and can then control it like this host.'
    : 'Anyone who has the token can join the network as a worker. To add an admin, use --admin.';
}

export const join = defineChangeCommand({
  command: 'join <PEER> [TOKEN] [OPTION..]',
  describe: 'join an existing network, or change the role of this host in it',
  resultFields: ['role', 'name', 'nickname', 'connected'],
  passesArgsOn: true,
  builder: (yargs) =>
    yargs
      .positional(
        'PEER',
        required('HOST[:PORT] of any member; separate several addresses with commas'),
      )
      .positional(
        'TOKEN',
        optional(
          "the token from 'weave join-token' (default: read from standard input); other local users can see a token on the command line",
        ),
      )
      .positional('OPTION', list("any option of 'weave launch'"))
      .option('token-file', { type: 'string', describe: 'FILE: read the token from this file' })
      .option('wait', {
        type: 'string',
        describe:
          'TIME: keep dialling PEER for this long, such as 5m, and never wait to be dialled',
      })
      .option('password-file', {
        type: 'string',
        describe: `FILE: where an admin stores the network password (default: ${DEFAULT_PASSWORD_PATH})`,
      }),
  async handler({ context, rawArgs }) {
    const plan = await parseJoinArguments(rawArgs, context);
    // The token provides the credentials, so ignore a password from an earlier network.
    const env = { ...context.env, WEAVE_PASSWORD: undefined };
    const { admittedAt, hasLaunched } = await joinNetwork(plan, { ...context, env });
    const handOver = await completeHandOver(plan.token, context);
    const changed = admittedAt !== null || hasLaunched || handOver !== null;
    const report = await context.router.report();
    const connected = report.connections.some(({ state }) => state === 'established');
    if (connected) await waitForOverlayAddress(context);
    const notes = changed ? [] : ['This host has already joined the network; nothing was changed.'];
    if (handOver !== null) notes.push(handOver);
    if (admittedAt !== null) {
      notes.push(...explainNameSuffix(report));
      const isInteractive = context.host.isTerminal && !context.isJsonOutput;
      const thisHost = isInteractive ? await waitAndDescribeOverlayAddress(context) : null;
      if (thisHost !== null) notes.push(thisHost);
    }
    const fields = {
      role: report.members?.role ?? null,
      name: report.localPeer,
      nickname: report.nickname,
      connected,
    };
    return { changed, text: '', fields, notes };
  },
});

async function parseJoinArguments(
  args: readonly string[],
  { host }: CommandContext,
): Promise<JoinPlan> {
  const [peer, ...rest] = removeOptionFromArgs('wait', removeOptionFromArgs('token-file', args));
  if (peer === undefined || peer.startsWith('-')) {
    throw new CommandUsageError("expected PEER, as printed by 'weave join-token'");
  }
  const addresses = [...new Set(peer.split(','))];
  if (addresses.length > MAX_ISSUER_ADDRESSES) {
    throw new CommandUsageError(`PEER: expected at most ${MAX_ISSUER_ADDRESSES} addresses`);
  }
  for (const address of addresses)
    getTargetPortOrDefault(parseTargetAddress(address), DEFAULT_MESH_PORT);
  const wait = findOptionValue('wait', args);
  const waitMs = wait === null ? null : parseDuration(wait);
  if (Number.isNaN(waitMs)) {
    throw new CommandUsageError(`--wait: expected a duration such as 30s or 5m, got "${wait}"`);
  }
  const hasToken = rest[0]?.startsWith('-') === false;
  const options = rest.slice(hasToken ? 1 : 0).map(withTwoDashes);
  if (findOptionValue('password', options) !== null) {
    throw new CommandUsageError("the token provides the network's credentials; omit --password");
  }
  if (isSwitchOn('check-config', options)) {
    throw new CommandUsageError(
      "a join cannot be checked in advance; use 'weave launch --check-config' for the options",
    );
  }
  assertRoot(host);
  const token = hasToken
    ? unwrapSecret(rest[0] as string)
    : await host.readJoinToken(findOptionValue('token-file', args));
  return { addresses, token, options, waitMs };
}

/** Tells the user if the admin added a suffix to this host's name, and how to remove it. */
function explainNameSuffix({
  localPeer,
  nickname: name,
  encryption,
}: RouterStatusReport): string[] {
  const suffix = `-${nameSuffixOf(localPeer)}`;
  if (!encryption || !name.endsWith(suffix)) return [];
  const requested = name.slice(0, -suffix.length);
  return [
    `This host is named ${name}, because the name ${requested} is in use or reserved. It does not get the access that rules grant to ${requested}. If it replaces a host of that name, make sure that the old host is removed, then run '${sh`weave rename ${name} ${requested}`}' on an admin.`,
  ];
}
