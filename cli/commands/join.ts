/**
 * Implements the two commands that add a host to a network. On an existing host, `weave join-token`
 * prints a `weave join` command line with that host's address and a token. The user then runs that
 * line on the new host. The token is passed on stdin because command-line arguments are visible to
 * all local users. The protocol is in api/join/exchange.ts.
 */

import { DEFAULT_PASSWORD_PATH } from '../../api/default-addresses-and-paths.js';
import {
  JOIN_ENDPOINT,
  MAX_JOIN_TOKEN_TTL_SECONDS,
  NETWORK_WIDE_OPTION_NAMES,
  REMOVE_AFTER_SECONDS,
} from '../../api/join/join-endpoints.js';
import { parseJoinToken } from '../../api/join/token.js';
import { nameSuffixOf } from '../../core/domain-name.js';
import { parseDuration } from '../../core/duration.js';
import { DEFAULT_MESH_PORT } from '../../core/mesh-ports.js';
import {
  getTargetPortOrDefault,
  parseTargetAddress,
  replaceTargetPort,
} from '../../core/peer-target-address.js';
import { flag, list, local, optional, required, value } from '../argument-types.js';
import { type CommandContext, defineCommand, printResult } from '../command-interface.js';
import { waitAndDescribeOverlayAddress } from '../describe-overlay-address.js';
import {
  CliCommandError,
  CommandUsageError,
  EXIT_CODES,
  toCliCommandError,
} from '../exit-codes-and-errors.js';
import type { AcceptedJoin } from '../host-actions.js';
import {
  formatJoinCommand,
  type JoinInvitation,
  requestJoinInvitation,
} from '../request-join-invitation.js';
import { findOptionValue, removeOptionFromArgs } from '../router-arguments.js';
import { shellQuote } from '../shell-quote.js';
import { waitForFirstPeerConnection } from '../wait-for-first-peer.js';
import { warnIfUnjoinable } from '../warn-if-firewall-blocks-joins.js';
import { checkHostRequirements, launchRouter, parseLaunchRequest } from './launch.js';
import { listJoinTokens, revokeJoinToken } from './manage-join-tokens.js';
import { findHost } from './members.js';

const DEFAULT_TTL = '1h';
const DEFAULT_USES = '1';
const DEFAULT_REMOVE_AFTER = '30m';
/** How long to wait for the first connection, which normally takes a second or two. */
const CONNECT_TIMEOUT_MS = 15_000;

export const joinToken = defineCommand({
  command: 'join-token',
  describe: 'print the command that adds another host to this network',
  builder: (yargs) =>
    yargs
      .command(listJoinTokens)
      .command(revokeJoinToken)
      .option(
        'admin',
        local(flag('add an admin, which receives the network password, instead of a worker')),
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
    admin: isAdmin = false,
    ephemeral: isEphemeral = false,
    'remove-after': removeAfter,
    replace: replaced,
    ttl = DEFAULT_TTL,
    uses = DEFAULT_USES,
  }) {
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
      { seconds, uses: Number(uses), isAdmin, replaces, removeAfterSeconds },
      context,
    );
    printResult(context, `${formatJoinCommand(issued, context)}\n`, issued);
    if (!context.isJsonOutput) {
      const hosts = uses === '1' ? 'one host' : `${uses} hosts`;
      context.printNote(
        `Run this command as root on the other host. The token has the ID ${issued.id}, is valid for ${ttl} and can be used by ${hosts}. ${describeTokenRights(issued)}`,
      );
    }
    if (isEphemeral && !context.isJsonOutput) {
      context.printNote(
        `The hosts are ephemeral: each one is removed when it is powered off or reset, or after it has been absent for ${timeout}.`,
      );
    }
    await warnIfUnjoinable((await context.router.report()).Router.Port, context);
    if (replaces !== undefined && !context.isJsonOutput) {
      context.printNote(
        `The host that uses the token takes over the name, the address ranges and the access of ${replaces}, whose key is then revoked.`,
      );
    }
    if (issued.role === 'worker' && issued.isPasswordGuessable) {
      context.printNote(
        "Warning: the network password was not generated by Weave Net. If it is weak, a worker can guess it offline and become an admin. To replace it with a generated one, run 'weave password rotate'.",
      );
    }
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
  if (report.WeaveNet?.Members) {
    const advice =
      "to reuse its name, join without --replace, then use 'weave rename' if the new host gets a suffix";
    return findHost(query, report, advice);
  }
  throw new CommandUsageError(
    `cannot replace ${query}, because a network without a password has no members; omit --replace`,
  );
}

function describeTokenRights({ role }: JoinInvitation): string {
  if (role === null) return 'Anyone who has the token can join the network.';
  return role === 'admin'
    ? 'Anyone who has the token can join the network as an admin, and can then control it like this host.'
    : 'Anyone who has the token can join the network as a worker. To add an admin, use --admin.';
}

export const join = defineCommand({
  command: 'join <PEER> [TOKEN] [OPTION..]',
  describe: 'join an existing network, or change the role of this host in it',
  builder: (yargs) =>
    yargs
      .strict(false)
      .positional('PEER', required('HOST[:PORT] of the router that issued the token'))
      .positional(
        'TOKEN',
        optional(
          "the token from 'weave join-token' (default: read from standard input); a token on the command line is briefly visible to other local users",
        ),
      )
      .positional('OPTION', list("any option of 'weave launch', if the router is not running yet"))
      .option('token-file', { type: 'string', describe: 'FILE: read the token from this file' })
      .option('password-file', {
        type: 'string',
        describe: `FILE: where an admin stores the network password (default: ${DEFAULT_PASSWORD_PATH})`,
      }),
  async handler({ context, setExitCode, rawArgs: [peer, ...args] }) {
    if (peer === undefined || peer.startsWith('-')) {
      throw new CommandUsageError("expected PEER, as printed by 'weave join-token'");
    }
    getTargetPortOrDefault(parseTargetAddress(peer), DEFAULT_MESH_PORT);
    if (!context.host.isRoot) {
      throw new CliCommandError(EXIT_CODES.failed, "weave must be run as 'root' when run locally");
    }
    const isRunning = await context.router.isRunning();
    // Check that this host can run a router before using the join token, so that a single-use token
    // is not wasted.
    if (!isRunning) checkHostRequirements(context);
    const hasToken = args[0]?.startsWith('-') === false;
    const given = removeOptionFromArgs('token-file', hasToken ? args.slice(1) : args);
    const token = hasToken
      ? (args[0] as string)
      : await context.host.readJoinToken(findOptionValue('token-file', args));
    const exitCode = isRunning
      ? await joinWhileRunning(peer, token, given, context)
      : await launchJoined(await redeemToken(peer, token, given, context), context);
    const fault =
      exitCode === EXIT_CODES.ok
        ? await waitForFirstPeerConnection(context, CONNECT_TIMEOUT_MS)
        : null;
    if (fault === null) {
      if (exitCode === EXIT_CODES.ok) await explainNameSuffix(context);
      const isInteractive = context.host.isTerminal && !context.isJsonOutput;
      const thisHost =
        exitCode === EXIT_CODES.ok && isInteractive
          ? await waitAndDescribeOverlayAddress(context)
          : null;
      if (thisHost !== null) context.printNote(thisHost);
      return setExitCode(exitCode);
    }
    // The router has started but did not connect to any peer in time, so report the join as failed.
    const text = `the router is running, but not connected to ${peer} yet`;
    throw new CliCommandError(EXIT_CODES.timeout, `${text}\n${fault}`);
  },
});

/** Tells the user if the admin added a suffix to this host's name, and how to remove it. */
async function explainNameSuffix({ router, printNote }: CommandContext): Promise<void> {
  const { Name: peer, NickName: name, Encryption: hasPassword } = (await router.report()).Router;
  const suffix = `-${nameSuffixOf(peer)}`;
  if (!hasPassword || !name.endsWith(suffix)) return;
  const requested = name.slice(0, -suffix.length);
  printNote(
    `This host is named ${name}, because the name ${requested} is in use or reserved. It does not get the access that rules grant to ${requested}. If it replaces a host of that name, make sure that the old host is removed, then run 'weave rename ${name} ${requested}' on an admin.`,
  );
}

/** Lets the running router redeem the token, so that its workloads stay connected. */
async function joinWhileRunning(
  peer: string,
  token: string,
  given: readonly string[],
  context: CommandContext,
): Promise<number> {
  if (given.length > 0) {
    throw new CommandUsageError(
      "the options of a running router cannot be changed; omit them, or run 'weave stop' first",
    );
  }
  const reply = await context.router.call(JOIN_ENDPOINT, { peer, token });
  describeJoin(
    { role: reply.isAdmin ? 'admin' : 'worker', newName: reply.newName },
    token,
    context,
  );
  printResult(context, '', reply);
  return EXIT_CODES.ok;
}

function describeJoin(
  { role, newName }: Pick<AcceptedJoin, 'role' | 'newName'>,
  token: string,
  { printNote }: CommandContext,
): void {
  if (newName !== null && parseJoinToken(token)?.replaces === undefined) {
    printNote(
      `Another member has this host's peer name, so this host takes the name ${newName}. If this host was reinstalled, remove its former entry in 'weave status members' with 'weave remove' on an admin.`,
    );
  }
  if (role !== null)
    printNote(`Joined the network as ${role === 'admin' ? 'an admin' : 'a worker'}.`);
}

/**
 * Starts the router after this host has been admitted to the network. The join token has already
 * been used at this point. If the start fails, the error message therefore explains how to retry
 * without a token.
 */
async function launchJoined(args: readonly string[], context: CommandContext): Promise<number> {
  const hint =
    'This host has joined the network and does not need another token. Fix the problem, then run:\n\n' +
    `    weave launch ${args.map(shellQuote).join(' ')}\n`;
  try {
    const exitCode = await launchRouter(args, context);
    if (exitCode !== EXIT_CODES.ok) context.printNote(hint);
    return exitCode;
  } catch (error) {
    const failure = toCliCommandError(error);
    if (failure === null) throw error;
    throw new CliCommandError(failure.exitCode, `${failure.message}\n${hint}`);
  }
}

/** Redeems the token, saves the result, and returns the arguments for `weave launch`. */
async function redeemToken(
  peer: string,
  token: string,
  given: readonly string[],
  context: CommandContext,
): Promise<string[]> {
  const { host, printNote } = context;
  if (findOptionValue('password', given) !== null) {
    throw new CommandUsageError("the token provides the network's credentials; omit --password");
  }
  // Leave out --password-file for now, because the file may not exist yet. It is written after the
  // join, whereas the options are validated before the join.
  const known = [...removeOptionFromArgs('password-file', given), peer];
  const request = parseLaunchRequest(known, { ...context, printNote: () => {} });
  const joined = await host.askToJoin(peer, token, request);
  const { role, options } = joined;
  // The remote router sends options for this host to use. Accept only the options on the allowlist,
  // so that a malicious router cannot weaken this host's security.
  const foreign = Object.keys(options).find(
    (name) => !NETWORK_WIDE_OPTION_NAMES.some((shared) => shared === name),
  );
  if (foreign !== undefined) {
    throw new CliCommandError(
      EXIT_CODES.failed,
      `${peer} sent the option --${foreign}, which this version does not accept from other hosts; nothing was changed`,
    );
  }
  const args = Object.entries(options)
    .filter(([name]) => findOptionValue(name, given) === null)
    .map(([name, value]) => `--${name}=${value}`);
  // By default, a router dials its peers on its own listening port. If the user chose a different
  // local port with --port, that default would be wrong, so add an explicit port to the peer's
  // address.
  const needsPort =
    findOptionValue('port', given) !== null && parseTargetAddress(peer).port === null;
  args.push(
    ...given,
    needsPort ? replaceTargetPort(peer, Number(options.port ?? DEFAULT_MESH_PORT)) : peer,
  );
  const givenPath = findOptionValue('password-file', given);
  const path = givenPath || DEFAULT_PASSWORD_PATH;
  joined.save(path);
  describeJoin(joined, token, context);
  // A network without roles is unencrypted. Clear any password that is configured on this host, or
  // the other hosts would reject its connections.
  if (role === null) return ['--password=', ...args];
  if (role === 'admin')
    printNote(`Stored the network password in ${path}, which only root can read.`);
  // Pass the password file on a worker too. The file is empty there, and overrides any password
  // from an earlier network.
  return [...(givenPath === null ? [`--password-file=${path}`] : []), ...args];
}
