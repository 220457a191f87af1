/**
 * Implements the two commands that add a host to a network. On an existing host, `weave join-token`
 * prints a `weave join` command line with that host's address and a token. The user then runs that
 * line on the new host. The token is passed on stdin because command-line arguments are visible to
 * all local users. The protocol is in api/join-exchange.ts.
 */

import { DEFAULT_PASSWORD_PATH } from '../../api/defaults.js';
import {
  MAX_JOIN_TOKEN_TTL_SECONDS,
  NETWORK_WIDE_OPTION_NAMES,
} from '../../api/join-token-request.js';
import { parseDuration } from '../../core/duration.js';
import { DEFAULT_MESH_PORT } from '../../core/ports.js';
import {
  getTargetPortOrDefault,
  parseTargetAddress,
  replaceTargetPort,
} from '../../core/target-address.js';
import { escapeUnprintable, truncateForErrorMessage } from '../../core/text.js';
import { type Command, type CommandContext, printResult } from '../command-interface.js';
import { waitAndDescribeOverlayAddress } from '../describe-this-host.js';
import { CliCommandError, CommandUsageError, EXIT_CODES, toCliCommandError } from '../exit.js';
import { waitForFirstPeerConnection } from '../first-connection.js';
import { formatJoinCommand, requestJoinInvitation } from '../issue-token.js';
import { findOptionValue, parseCommandArgs, removeOptionFromArgs } from '../parse-args.js';
import {
  assertRouterNotRunning,
  checkHostRequirements,
  launchRouter,
  parseLaunchRequest,
} from './launch.js';

const DEFAULT_TTL = '1h';
const DEFAULT_USES = '1';
/** How long to wait for the first connection, which normally takes a second or two. */
const CONNECT_TIMEOUT_MS = 15_000;

export const joinToken: Command = {
  name: 'join-token',
  summary: 'print the command that adds another host to this network',
  usage: ['join-token [--ttl TIME] [--uses N]'],
  options: [
    ['--ttl TIME', `how long the token is valid, such as 30m or 7d (default: ${DEFAULT_TTL})`],
    ['--uses N', `number of hosts that can use the token (default: ${DEFAULT_USES})`],
  ],
  async run(args, context) {
    const { positionals, values } = await parseCommandArgs(args, { values: ['ttl', 'uses'] });
    if (positionals.length > 0)
      throw new CommandUsageError(`unexpected argument ${positionals[0]}`);
    const ttl = values.get('ttl')?.at(-1) ?? DEFAULT_TTL;
    const milliseconds = parseDuration(ttl);
    if (!(milliseconds >= 1000 && milliseconds <= 1000 * MAX_JOIN_TOKEN_TTL_SECONDS)) {
      throw new CommandUsageError(
        `--ttl: expected a duration of up to 365d, such as 30m or 24h, got ${ttl}`,
      );
    }
    const uses = values.get('uses')?.at(-1) ?? DEFAULT_USES;
    if (!/^[1-9]\d{0,5}$/.test(uses)) {
      throw new CommandUsageError(`--uses: expected a number of hosts, got ${uses}`);
    }
    const seconds = Math.floor(milliseconds / 1000);
    const issued = await requestJoinInvitation({ seconds, uses: Number(uses) }, context);
    printResult(context, `${formatJoinCommand(issued, context)}\n`, issued);
    if (!context.json) {
      const hosts = uses === '1' ? 'one host' : `${uses} hosts`;
      context.note(
        `Run this command as root on the other host. The token is valid for ${ttl} and can be used by ${hosts}. Anyone who has the token can join the network.`,
      );
    }
    return EXIT_CODES.ok;
  },
};

export const join: Command = {
  name: 'join',
  summary: 'start the router and join an existing network',
  usage: ['join PEER [TOKEN] [OPTION...]'],
  options: [
    ['PEER', 'HOST[:PORT] of the router that issued the token'],
    [
      'TOKEN',
      "the token from 'weave join-token' (default: read from standard input); a token on the command line is briefly visible to other local users",
    ],
    ['--token-file FILE', 'read the token from this file'],
    [
      '--password-file FILE',
      `where to store the network password (default: ${DEFAULT_PASSWORD_PATH})`,
    ],
    ['OPTION', "any option of 'weave launch'"],
  ],
  async run([peer, ...args], context) {
    if (peer === undefined || peer.startsWith('-')) {
      throw new CommandUsageError("expected PEER, as printed by 'weave join-token'");
    }
    getTargetPortOrDefault(parseTargetAddress(peer), DEFAULT_MESH_PORT);
    if (!context.host.isRoot) {
      throw new CliCommandError(EXIT_CODES.failed, "weave must be run as 'root' when run locally");
    }
    await assertRouterNotRunning(
      context,
      "Weave Net is already running on this host; run 'weave stop' first to join another network",
    );
    // Check that this host can run a router before using the join token, so that a single-use token
    // is not wasted.
    checkHostRequirements(context);
    const hasToken = args[0]?.startsWith('-') === false;
    const given = removeOptionFromArgs('token-file', hasToken ? args.slice(1) : args);
    const token = hasToken
      ? (args[0] as string)
      : await context.host.readToken(findOptionValue('token-file', args));
    const exitCode = await launchJoined(await redeemToken(peer, token, given, context), context);
    const fault =
      exitCode === EXIT_CODES.ok
        ? await waitForFirstPeerConnection(context, CONNECT_TIMEOUT_MS)
        : null;
    if (fault === null) {
      const isInteractive = context.host.isTerminal && !context.json;
      const thisHost =
        exitCode === EXIT_CODES.ok && isInteractive
          ? await waitAndDescribeOverlayAddress(context)
          : null;
      if (thisHost !== null) context.note(thisHost);
      return exitCode;
    }
    // The router has started but did not connect to any peer in time, so report the join as failed.
    const text = `the router is running, but not connected to ${peer} yet`;
    throw new CliCommandError(EXIT_CODES.timeout, `${text}\n${fault}`);
  },
};

/**
 * Starts the router after this host has been admitted to the network. The join token has already
 * been used at this point. If the start fails, the error message therefore explains how to retry
 * without a token.
 */
async function launchJoined(args: readonly string[], context: CommandContext): Promise<number> {
  const hint =
    'This host has joined the network and does not need another token. Fix the problem, then run:\n\n' +
    `    weave launch ${args.join(' ')}\n`;
  try {
    const exitCode = await launchRouter(args, context);
    if (exitCode !== EXIT_CODES.ok) context.note(hint);
    return exitCode;
  } catch (error) {
    const failure = toCliCommandError(error);
    if (failure === null) throw error;
    throw new CliCommandError(failure.exitCode, `${failure.message}\n${hint}`);
  }
}

/** Redeems the token, stores the network password, and returns the arguments for `weave launch`. */
async function redeemToken(
  peer: string,
  token: string,
  given: readonly string[],
  context: CommandContext,
): Promise<string[]> {
  const { host, note } = context;
  // Leave out --password-file for now, because the file may not exist yet. It is written after the
  // join, whereas the options are validated before the join.
  const known = [...removeOptionFromArgs('password-file', given), peer];
  const request = parseLaunchRequest(known, { ...context, note: () => {} });
  const { password, options } = await host.askToJoin(peer, token, request);
  // The remote router sends options for this host to use. Accept only the options on the allowlist,
  // so that a malicious router cannot weaken this host's security.
  const foreign = Object.keys(options).find(
    (name) => !NETWORK_WIDE_OPTION_NAMES.some((one) => one === name),
  );
  if (foreign !== undefined) {
    throw new CliCommandError(
      EXIT_CODES.failed,
      `${peer} sent the option --${truncateForErrorMessage(escapeUnprintable(foreign))}, which this version does not accept from other hosts; nothing was changed`,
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
  // A null password means that the network is unencrypted. Clear any password that is configured on
  // this host, or the other hosts would reject its connections.
  if (password === null) return ['--password=', ...args];
  const givenPath = findOptionValue('password-file', given);
  const path = givenPath ?? DEFAULT_PASSWORD_PATH;
  host.savePassword(password, path);
  note(`Stored the network password in ${path}, which only root can read.`);
  return [...(givenPath === null ? [`--password-file=${path}`] : []), ...args];
}
