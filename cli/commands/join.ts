/**
 * `weave join-token` and `weave join`: a new host joins with one line, which carries the address of
 * a router and a secret. See api/join-exchange.ts. The secret comes by standard input, as all users
 * of a host can see the arguments of commands.
 */

import { DEFAULT_PASSWORD_PATH } from '../../api/defaults.js';
import { MAX_TOKEN_SECONDS, SHARED_OPTIONS } from '../../api/join-token-request.js';
import { parseDuration } from '../../core/duration.js';
import { BASE_PORT } from '../../core/ports.js';
import { parseTargetAddress, portNumber, withPort } from '../../core/target-address.js';
import { excerpt, printable } from '../../core/text.js';
import { type Command, type CommandContext, printResult } from '../command-interface.js';
import { describeThisHost } from '../describe-this-host.js';
import { CommandFailure, commandFailure, EXIT, UsageFailure } from '../exit.js';
import { awaitConnection } from '../first-connection.js';
import { issueToken, joinLine } from '../issue-token.js';
import { optionValue, parseWords, withoutOption } from '../parse-words.js';
import { expectNoRouter, expectRequirements, launchRequest, launchRouter } from './launch.js';

const DEFAULT_TTL = '1h';
const DEFAULT_USES = '1';
/** A first connection takes a second or two. */
const CONNECT_TIMEOUT_MS = 15_000;

export const joinToken: Command = {
  name: 'join-token',
  summary: 'print the command that adds another host to this network',
  usage: ['join-token [--ttl TIME] [--uses N]'],
  options: [
    ['--ttl TIME', `how long it is valid, e.g. 30m or 7d (default: ${DEFAULT_TTL})`],
    ['--uses N', `number of hosts that can use it (default: ${DEFAULT_USES})`],
  ],
  async run(words, context) {
    const { positionals, values } = await parseWords(words, { values: ['ttl', 'uses'] });
    if (positionals.length > 0) throw new UsageFailure(`unexpected argument ${positionals[0]}`);
    const ttl = values.get('ttl')?.at(-1) ?? DEFAULT_TTL;
    const milliseconds = parseDuration(ttl);
    if (!(milliseconds >= 1000 && milliseconds <= 1000 * MAX_TOKEN_SECONDS)) {
      throw new UsageFailure(`--ttl: expected a time up to 365d, like 30m or 24h, got ${ttl}`);
    }
    const uses = values.get('uses')?.at(-1) ?? DEFAULT_USES;
    if (!/^[1-9]\d{0,5}$/.test(uses)) {
      throw new UsageFailure(`--uses: expected a number of hosts, got ${uses}`);
    }
    const seconds = Math.floor(milliseconds / 1000);
    const issued = await issueToken({ seconds, uses: Number(uses) }, context);
    printResult(context, `${joinLine(issued, context)}\n`, issued);
    if (!context.json) {
      const hosts = uses === '1' ? 'one host' : `${uses} hosts`;
      context.note(
        `Run this line as root on the other host. It is valid for ${ttl} and ${hosts}; ` +
          'anyone who has it can join the network.',
      );
    }
    return EXIT.ok;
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
      "as printed there by 'weave join-token'; for a moment, other users of this host can read it " +
        'among the arguments (default: from standard input, or asked for)',
    ],
    ['--token-file FILE', 'file that holds the token'],
    [
      '--password-file FILE',
      `where to store the password of the network (default: ${DEFAULT_PASSWORD_PATH})`,
    ],
    ['OPTION', "as for 'weave launch'"],
  ],
  async run([peer, ...words], context) {
    if (peer === undefined || peer.startsWith('-')) {
      throw new UsageFailure("expected PEER, as 'weave join-token' prints it there");
    }
    portNumber(parseTargetAddress(peer), BASE_PORT);
    if (!context.host.isRoot) {
      throw new CommandFailure(EXIT.failed, "weave must be run as 'root' when run locally");
    }
    await expectNoRouter(
      context,
      "Weave Net is already running on this host; run 'weave stop' first to join another network",
    );
    // The token works only once, so it must not be spent on a host that cannot run a router.
    expectRequirements(context);
    const hasToken = words[0]?.startsWith('-') === false;
    const given = withoutOption('token-file', hasToken ? words.slice(1) : words);
    const token = hasToken
      ? (words[0] as string)
      : await context.host.readToken(optionValue('token-file', words));
    const exitCode = await launchJoined(await learnNetwork(peer, token, given, context), context);
    const fault = exitCode === EXIT.ok ? await awaitConnection(context, CONNECT_TIMEOUT_MS) : null;
    if (fault === null) {
      const isSeen = context.host.isTerminal && !context.json;
      const thisHost = exitCode === EXIT.ok && isSeen ? await describeThisHost(context) : null;
      if (thisHost !== null) context.note(thisHost);
      return exitCode;
    }
    // A router that runs alone has not joined anything.
    const text = `the router is running, but not connected to ${peer} yet`;
    throw new CommandFailure(EXIT.timeout, `${text}\n${fault}`);
  },
};

/** If the router doesn't start, the token has been used all the same. */
async function launchJoined(words: readonly string[], context: CommandContext): Promise<number> {
  const hint =
    'The network has let this host in, so it needs no other token. Repair the fault, then run:\n\n' +
    `    weave launch ${words.join(' ')}\n`;
  try {
    const exitCode = await launchRouter(words, context);
    if (exitCode !== EXIT.ok) context.note(hint);
    return exitCode;
  } catch (error) {
    const failure = commandFailure(error);
    if (failure === null) throw error;
    throw new CommandFailure(failure.exitCode, `${failure.message}\n${hint}`);
  }
}

/** @returns the words for `launch` that make this host a part of the network. */
async function learnNetwork(
  peer: string,
  token: string,
  given: readonly string[],
  context: CommandContext,
): Promise<string[]> {
  const { host, note } = context;
  // The file is yet to be written.
  const known = [...withoutOption('password-file', given), peer];
  const request = launchRequest(known, { ...context, note: () => {} });
  const { password, options } = await host.askToJoin(peer, token, request);
  // Whoever else has the token could answer in the router's place, and open this host by an option.
  const foreign = Object.keys(options).find((name) => !SHARED_OPTIONS.some((one) => one === name));
  if (foreign !== undefined) {
    throw new CommandFailure(
      EXIT.failed,
      `${peer} tried to set --${excerpt(printable(foreign))} on this host, which this version doesn't ` +
        'accept from other hosts; nothing was changed',
    );
  }
  const words = Object.entries(options)
    .filter(([name]) => optionValue(name, given) === null)
    .map(([name, value]) => `--${name}=${value}`);
  // Routers call others on their own port unless told otherwise.
  const needsPort = optionValue('port', given) !== null && parseTargetAddress(peer).port === null;
  words.push(...given, needsPort ? withPort(peer, Number(options.port ?? BASE_PORT)) : peer);
  // Else this host would use the one that it has, and be refused.
  if (password === null) return ['--password=', ...words];
  const givenPath = optionValue('password-file', given);
  const path = givenPath ?? DEFAULT_PASSWORD_PATH;
  host.savePassword(password, path);
  note(`Stored the password of the network in ${path}, which only root can read.`);
  return [...(givenPath === null ? [`--password-file=${path}`] : []), ...words];
}
