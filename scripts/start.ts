/**
 * `npm start`: installs the service, launches an encrypted router or joins a network, and prints
 * this host's address, the join command and the dashboard URL. Unlike `weave launch`, it prints the
 * same summary whether or not stdout is a terminal.
 */

import { hostname } from 'node:os';
import { waitForFirstPeerConnection } from '../cli/after-launch.ts';
import { CliCommandError, EXIT_CODES } from '../cli/command-interface.ts';
import { dispatchCommand } from '../cli/command-line-parser.ts';
import { COMMANDS } from '../cli/command-list.ts';
import { launchRouter } from '../cli/commands/launch.ts';
import { waitAndDescribeOverlayAddress } from '../cli/describe-overlay-address.ts';
import { readConfiguredDbPrefix } from '../cli/io/configured-db-prefix.ts';
import { explainAddingHosts, inviteFirstHost } from '../cli/request-join-invitation.ts';
import { findOptionValue, isSwitchOn, removeOptionFromArgs } from '../cli/router-arguments.ts';
import { installService } from '../deploy/package/source-installation.ts';
import { readKnownPasswords } from '../lib/api/join/io/join-files.ts';
import { joinHostPort } from '../lib/core/ip.ts';
import { formatProblem } from '../lib/core/problem.ts';
import { readEarlierNetwork } from '../router/options/earlier-network.ts';
import { readLocalFile } from '../router/options/read-local-file.ts';
import { parseStartupAction } from '../router/options/router-config.ts';
import { createSourceCheckoutContext, runMain } from './source-checkout-context.ts';

const CONNECT_TIMEOUT_MS = 5_000;

const given = process.argv.slice(2);
const args = removeOptionFromArgs('socket', given);
const checkout = createSourceCheckoutContext(findOptionValue('socket', given));
/**
 * The CLI context for `npm start`. Setting `isPackaged` to false makes the printed join command
 * use `npm start` rather than `weave`, even if the Weave Net package is also installed on this
 * host.
 */
const context = { ...checkout, host: { ...checkout.host, isPackaged: false } };

const createConfigInput = (argv: readonly string[]) => ({
  argv,
  env: process.env,
  readFile: readLocalFile,
  readEarlierNetwork,
  readKnownPasswords,
  hostName: hostname(),
  version: context.host.version,
});

/**
 * Returns the dashboard URL, which is derived from the router's arguments and configuration file.
 */
function dashboardUrl(routerArgs: readonly string[]): string | null {
  const argv = ['status-addr', 'config'].flatMap((name) => {
    const value = findOptionValue(name, routerArgs);
    return value === null ? [] : `--${name}=${value}`;
  });
  const request = parseStartupAction(createConfigInput(argv));
  const address = request.kind === 'run' ? request.loaded.config.status : null;
  if (address?.kind !== 'tcp') return null;
  const host = [null, '0.0.0.0', '::'].includes(address.host) ? '127.0.0.1' : `${address.host}`;
  return `http://${joinHostPort(host, address.port)}`;
}

/** Returns the dashboard URL, or the reason why there is no dashboard. */
async function describeDashboard(routerArgs: readonly string[]): Promise<string> {
  const failure = (await context.router.report()).problems?.find(
    ({ code, subject }) => code === 'listener-failed' && subject === 'router/status-addr',
  );
  if (failure !== undefined) return formatProblem(failure);
  return dashboardUrl(routerArgs) ?? 'disabled by --status-addr';
}

/**
 * Prints this host's address, how to add a host, and the dashboard URL.
 * @param routerArgs The arguments of the router as the user gave them.
 */
async function printSummary(
  headline: string,
  routerArgs: readonly string[],
  isFounder = false,
): Promise<number> {
  const address =
    (await waitAndDescribeOverlayAddress(context)) ?? 'This host has no overlay address.';
  const nextHost = isFounder
    ? await inviteFirstHost(context)
    : explainAddingHosts(await context.router.report());
  const lines = [
    `\n${headline} ${address}\n`,
    `${nextHost.trimEnd()}\n`,
    `Dashboard:  ${await describeDashboard(routerArgs)}`,
    'Status:     weave status',
    'Stop:       npm stop    (npm stop -- --purge removes everything)',
  ];
  context.stdout(`${lines.join('\n')}\n`);
  return EXIT_CODES.ok;
}

async function reportConnection(): Promise<void> {
  const { targets } = await context.router.report();
  if (targets === null || targets.length === 0) return;
  const problem = await waitForFirstPeerConnection(context, CONNECT_TIMEOUT_MS);
  if (problem !== null)
    context.printNote(`The router has not connected to any peer yet.\n${problem}`);
}

/**
 * Rethrows a launch error. If the failed router left resources on this host, advice on removing
 * them is added to the message.
 */
function addPurgeAdvice(error: unknown): never {
  if (!(error instanceof CliCommandError) || context.host.findLeftovers().length === 0) throw error;
  const advice = "Fix the cause and try again, or remove everything with 'npm stop -- --purge'.";
  throw new CliCommandError(`${error.message}\n${advice}`, error.exitCode);
}

async function start(): Promise<number> {
  const [command, ...commandArgs] = args;
  if (command === 'join-token') return await dispatchCommand(COMMANDS, args, () => context);
  const isNew = !isSwitchOn('check-config', args) && (await installService(context.host));
  if (command === 'join') {
    const code = await dispatchCommand(COMMANDS, args, () => context);
    return code === EXIT_CODES.ok ? await printSummary('Weave Net is running.', commandArgs) : code;
  }
  const isRunning = await context.router.isRunning();
  // A purge would also delete the database of a host that is being migrated.
  const mayPurge = !isRunning && readEarlierNetwork(readConfiguredDbPrefix()) !== 'weave-net-2';
  const outcome = await context.host
    .withLaunchLock(() => launchRouter(args, context))
    .catch((error) => (mayPurge ? addPurgeAdvice(error) : Promise.reject(error)));
  if (outcome === null) return EXIT_CODES.ok;
  await reportConnection();
  const state = outcome.action === 'none' && !isNew ? 'already running' : 'running';
  return await printSummary(`Weave Net is ${state}.`, args, outcome.isFounder);
}

await runMain(start);
