/**
 * Brings this host into the state that `weave join` asks for: a member of the token's network, in
 * the token's role, with a running router. Each step is skipped if its result already holds, so the
 * command can be repeated after a success or an interruption.
 */

import { DEFAULT_PASSWORD_PATH } from '../../lib/api/host-resource-names.ts';
import {
  JOIN_ENDPOINT,
  type JoinStanding,
  NETWORK_WIDE_OPTION_NAMES,
  type NetworkWideOptions,
  STATUS_BY_TRANSIENT_JOIN_ERROR,
} from '../../lib/api/join/join-endpoints.ts';
import {
  compareTokenWithMembership,
  findHandOverCaKey,
  isForUnencryptedNetwork,
  parseJoinToken,
} from '../../lib/api/join/token.ts';
import type { RequestedSettings } from '../../lib/api/settings-endpoint.ts';
import { ApiResponseError } from '../../lib/api/transport.ts';
import { DEFAULT_MESH_PORT } from '../../lib/core/mesh-ports.ts';
import {
  isPrivateTarget,
  parseTargetAddress,
  parseTargetHost,
  replaceTargetPort,
} from '../../lib/core/peer-target-address.ts';
import { sh } from '../../lib/core/shell.ts';
import { problemsOf } from '../../lib/health/problem-list.ts';
import { HOST_UNREACHABLE } from '../../lib/health/problems.ts';
import { waitForFirstPeerConnection } from '../after-launch.ts';
import {
  CliCommandError,
  type CommandContext,
  EXIT_CODES,
  IssuerUnreachableError,
  toCliCommandError,
  toFailureOrRethrow,
} from '../command-interface.ts';
import type { AcceptedJoin } from '../host-actions.ts';
import { formatPublicAddress } from '../request-join-invitation.ts';
import { findOptionValue, removeOptionFromArgs } from '../router-arguments.ts';
import {
  checkHostRequirements,
  fetchRunningSettings,
  launchRouter,
  parseLaunchRequest,
} from './launch.ts';

/** How long a new member waits for its first connection, which normally takes a second or two. */
const CONNECT_TIMEOUT_MS = 15_000;
/** How long an existing member waits for a connection before it asks the issuer. */
const RECONNECT_TIMEOUT_MS = 5_000;
const RETRY_DELAYS_MS = { first: 1_000, longest: 5_000 };
const LISTEN_MINUTES = 10;

export interface JoinPlan {
  /** The addresses of the token's issuer or of other members, each as `HOST[:PORT]`. */
  readonly addresses: readonly string[];
  readonly token: string;
  /** The router options that the user gave. */
  readonly options: readonly string[];
  /** How long to keep trying if the issuer does not answer, or null without `--wait`. */
  readonly waitMs: number | null;
}

/** What the command has done so far. */
export interface JoinProgress {
  /** The address at which the issuer admitted this host, or null if the token was not presented. */
  admittedAt: string | null;
  /** Whether the router was started, or given new settings. */
  hasLaunched: boolean;
}

/**
 * Joins the network. It returns once this host is a member and has had time to connect.
 * @throws {CliCommandError} If this host is not a member, or is a new one that cannot connect.
 */
export async function joinNetwork(plan: JoinPlan, context: CommandContext): Promise<JoinProgress> {
  const { host, printNote } = context;
  const progress: JoinProgress = { admittedAt: null, hasLaunched: false };
  const deadlineMs = host.nowMs() + (plan.waitMs ?? 0);
  const { first, longest } = RETRY_DELAYS_MS;
  for (let delayMs = first; ; delayMs = Math.min(2 * delayMs, longest)) {
    const isLast = host.nowMs() >= deadlineMs;
    try {
      await host.withLaunchLock(() => attemptJoin(plan, progress, isLast, context));
      return progress;
    } catch (error) {
      if (!(error instanceof IssuerUnreachableError)) throw error;
      if (isLast) {
        if (error.isOffline) throw error;
        const advice = plan.waitMs
          ? 'The time given with --wait has run out.'
          : 'If that host is still starting, add --wait 5m.';
        const natAdvice = adviseOnNat(plan, { isRunning: await context.router.isRunning() });
        const text = `${error.message}\n  -> ${HOST_UNREACHABLE.advice}\n${advice}\n${natAdvice}`;
        throw new CliCommandError(text, error.exitCode);
      }
      if (delayMs === first) printNote(`${error.message}\nWaiting for that host to answer.`);
      await host.sleep(Math.max(0, Math.min(delayMs, deadlineMs - host.nowMs())));
    }
  }
}

/** Says what keeps this host from waiting for an issuer behind NAT to dial it, if anything does. */
function adviseOnNat({ waitMs }: JoinPlan, { isRunning }: { readonly isRunning: boolean }): string {
  if (!isRunning && waitMs === null)
    return 'Check the address, or give the public address of any other member.';
  const stop = isRunning ? "run 'weave stop' here and " : '';
  const repeat = `repeat this command${waitMs === null ? '' : ' without --wait'}`;
  return `If that host is behind NAT, ${stop}${repeat}, so that it can dial this host.`;
}

async function attemptJoin(
  plan: JoinPlan,
  progress: JoinProgress,
  isLast: boolean,
  context: CommandContext,
): Promise<void> {
  if (await context.router.isRunning()) {
    const { standing } = await fetchRunningSettings(context);
    const isMember = isHeld(plan, standing) || (await isInUnencryptedNetwork(plan, context));
    if (!isMember) await redeemWhileRunning(plan, progress, context);
    // A router that restarts with a new key has to be back before it can take new options.
    await confirmMembership(plan, progress, isLast, context);
    await confirmEphemeral(plan, context);
    if (plan.options.length === 0) return;
    const local = describeLaunch(plan, context);
    await launch(buildRepeatedArgs(plan, local, { isRunning: true }), progress, context);
  } else {
    await joinWhileStopped(plan, progress, context);
    await confirmMembership(plan, progress, isLast, context);
    await confirmEphemeral(plan, context);
  }
}

/**
 * Fails if an ephemeral token has left this host permanent, as it does if the host keeps its key.
 * This cannot be checked earlier, because a clone or a host that was removed while it was offline
 * looks like a permanent worker until the issuer asks it for a new key.
 */
async function confirmEphemeral(plan: JoinPlan, context: CommandContext): Promise<void> {
  const token = parseJoinToken(plan.token);
  if (token === null) return;
  const { standing } = await fetchRunningSettings(context);
  if (compareTokenWithMembership(token, standing) !== 'permanent') return;
  const { localPeer } = await context.router.report();
  throw new CliCommandError(
    sh`this host is still a permanent worker, because a token cannot make an existing member ephemeral. To make it ephemeral, run 'weave remove --keep-token ${localPeer}' on an admin, which releases its addresses; then repeat this command. To keep it permanent, use a token without --ephemeral`,
  );
}

/**
 * Reports whether this host is a member of the token's encrypted network, in the token's role.
 * @throws {CliCommandError} If the token asks an admin to be a worker.
 */
function isHeld(plan: JoinPlan, standing: JoinStanding): boolean {
  const token = parseJoinToken(plan.token);
  const result = token && compareTokenWithMembership(token, standing);
  if (result !== 'demotion') return result === 'held' || result === 'permanent';
  throw new CliCommandError(
    "this host is an admin of the network, and a worker's token cannot take the password away from it. To make it a worker, run 'weave password rotate' on another admin. Nothing was changed",
  );
}

/** Without encryption there are no members, so a host is in the network of its peers. */
async function isInUnencryptedNetwork(
  plan: JoinPlan,
  { router }: CommandContext,
): Promise<boolean> {
  const token = parseJoinToken(plan.token);
  if (token === null || !isForUnencryptedNetwork(token)) return false;
  const { encryption, targets, connections } = await router.report();
  const established = connections.filter(({ state }) => state === 'established');
  const known = [...targets, ...established.map(({ address }) => address)].map(parseTargetHost);
  return !encryption && plan.addresses.some((address) => known.includes(parseTargetHost(address)));
}

/**
 * Waits for a connection. A host that was removed while it was offline still has its certificate,
 * so a member that cannot connect presents the token after all. That also finds an issuer that has
 * moved, and does not count as a use of the token if this host is still a member.
 */
async function confirmMembership(
  plan: JoinPlan,
  progress: JoinProgress,
  isLast: boolean,
  context: CommandContext,
): Promise<void> {
  if (progress.admittedAt === null) {
    const fault = await waitForFirstPeerConnection(context, RECONNECT_TIMEOUT_MS);
    const problems = problemsOf(await context.router.report());
    const isRejected = problems.some(({ code }) => code === 'not-a-member');
    if (fault === null && !isRejected) return;
    try {
      await redeemWhileRunning(plan, progress, context);
    } catch (error) {
      const mayRetry = error instanceof IssuerUnreachableError && !isLast;
      if (isRejected || mayRetry || toCliCommandError(error) === null) throw error;
      context.printNote(`Warning: the router is not connected to any peer.\n${fault}`);
      if (error instanceof IssuerUnreachableError)
        context.printNote(`${error.message}\n${adviseOnNat(plan, { isRunning: true })}`);
      return;
    }
  }
  const fault = await waitForFirstPeerConnection(context, CONNECT_TIMEOUT_MS);
  if (fault === null) return;
  const text = `the router is running, but not connected to ${progress.admittedAt} yet`;
  throw new CliCommandError(`${text}\n${fault}`, EXIT_CODES.timeout);
}

/** Lets the running router redeem the token, so that its workloads stay connected. */
async function redeemWhileRunning(
  plan: JoinPlan,
  progress: JoinProgress,
  context: CommandContext,
): Promise<void> {
  const { addresses, token } = plan;
  const { peer, isAdmin, newName } = await context.router
    .call(JOIN_ENDPOINT, { addresses, token })
    .catch((error: unknown) => {
      const statuses = STATUS_BY_TRANSIENT_JOIN_ERROR;
      if (error instanceof ApiResponseError && Object.values(statuses).includes(error.status))
        throw new IssuerUnreachableError(
          error.status === statuses['join-timeout'],
          error.message,
          error.status === statuses['join-issuer-offline'],
        );
      throw error;
    });
  progress.admittedAt = peer;
  describeJoin({ role: isAdmin ? 'admin' : 'worker', newName }, token, context);
}

async function joinWhileStopped(
  plan: JoinPlan,
  progress: JoinProgress,
  context: CommandContext,
): Promise<void> {
  // Check the host and the options first, so that a mistake does not use up the token.
  checkHostRequirements(context);
  // Leave out --password-file, because the file is only written after the join.
  const options = removeOptionFromArgs('password-file', plan.options);
  const local = describeLaunch({ ...plan, options }, context);
  const { standing, passwordCaKey } = local;
  const token = parseJoinToken(plan.token);
  const tokenId = token?.id.toHex() ?? null;
  // The issuer has nothing more to give once this host has rotated the password of a hand-over.
  const isSpent =
    token !== null && findHandOverCaKey(token, { caKeys: standing.caKeys.slice(1) }) !== null;
  const isSameToken = isSpent || standing.lastJoin?.tokenId === tokenId;
  const isMember =
    (isSpent || standing.unfinishedTokenId !== tokenId) &&
    (token !== null && isForUnencryptedNetwork(token)
      ? isSameToken && standing.caKeys.length === 0
      : isHeld(plan, standing) && [null, ...standing.caKeys].includes(passwordCaKey));
  // A member that has dialled its way in before starts its router instead of waiting to be dialled.
  const attempt = isMember && standing.lastJoin?.peer ? { ...plan, waitMs: 0 } : plan;
  // A member presents a new token, because only the issuer can tell that this host is a clone.
  const joined =
    isMember && isSameToken
      ? null
      : await dialOrListen(attempt, local, context).catch((error: unknown) => {
          if (isMember && error instanceof CliCommandError) return null;
          throw error;
        });
  if (joined === null) {
    return await launch(buildRepeatedArgs(plan, local, { isRunning: false }), progress, context);
  }
  const args = saveJoin(joined, plan, context);
  progress.admittedAt = joined.peer ?? 'the issuer';
  await launch(args, progress, context).catch((error: unknown) => {
    const failure = toFailureOrRethrow(error);
    const advice =
      'This host has joined the network. Fix the problem, then run the same command again, which does not need a new token.';
    throw new CliCommandError(`${failure.message}\n${advice}`, failure.exitCode);
  });
}

/**
 * Presents the token. If its issuer seems to be behind NAT or a firewall, this host then waits to
 * be dialled. It does not dial again, because providers lock servers that probe private addresses.
 */
async function dialOrListen(
  plan: JoinPlan,
  local: RequestedSettings,
  context: CommandContext,
): Promise<AcceptedJoin> {
  const { host, printNote } = context;
  try {
    return await host.askToJoin(plan.addresses, plan.token, local);
  } catch (error) {
    if (!(error instanceof IssuerUnreachableError) || error.isOffline) throw error;
    const isShielded =
      error.exitCode === EXIT_CODES.timeout || plan.addresses.some(isPrivateTarget);
    // Without a certificate or a peer to dial, the router would divide the address range alone.
    const token = parseJoinToken(plan.token);
    const isEncrypted = token !== null && !isForUnencryptedNetwork(token);
    if (!isShielded || !isEncrypted || plan.waitMs !== null) throw error;
    printNote(error.message);
  }
  const issuerPort = parseTargetAddress(plan.addresses[0] as string).port;
  const port = Number(findOptionValue('port', plan.options) ?? issuerPort ?? DEFAULT_MESH_PORT);
  printNote(
    `If the host that issued the token is behind NAT, run this on it, with the public address of this host, where TCP and UDP port ${port} must be open:\n\n    ${sh`weave connect ${formatPublicAddress(port, context)}`}\n\nOtherwise press Ctrl+C, check that a member is running with that port open, and join through its public address.\nWaiting for that connection for ${LISTEN_MINUTES} minutes.`,
  );
  const listener = { port, timeoutMs: LISTEN_MINUTES * 60_000, printNote };
  return await host.askToJoin(listener, plan.token, local).catch((error: unknown) => {
    // The advice for a failed dial does not apply.
    throw error instanceof IssuerUnreachableError
      ? new CliCommandError(error.message, error.exitCode)
      : error;
  });
}

const describeLaunch = ({ options }: JoinPlan, context: CommandContext): RequestedSettings =>
  context.host.describeLaunch(parseLaunchRequest(options, context));

async function launch(
  args: readonly string[],
  progress: JoinProgress,
  context: CommandContext,
): Promise<void> {
  const outcome = await launchRouter(args, context);
  if (outcome?.action !== 'none') progress.hasLaunched = true;
}

/** Saves the result of a join, and returns the arguments for `weave launch`. */
function saveJoin(joined: AcceptedJoin, plan: JoinPlan, context: CommandContext): string[] {
  const { peer, role, options } = joined;
  // The remote router sends options for this host to use. Accept only the options on the allowlist,
  // so that a malicious router cannot weaken this host's security.
  const foreign = Object.keys(options).find(
    (name) => !NETWORK_WIDE_OPTION_NAMES.some((shared) => shared === name),
  );
  if (foreign !== undefined) {
    throw new CliCommandError(
      `${peer ?? 'the issuer'} sent the option --${foreign}, which this version does not accept from other hosts; nothing was changed`,
    );
  }
  const args = [
    ...formatOptions(options, (name) => findOptionValue(name, plan.options) === null),
    ...plan.options,
    ...(peer === null ? [] : [formatPeer(peer, options, plan)]),
  ];
  const givenPath = findOptionValue('password-file', plan.options);
  const path = givenPath || DEFAULT_PASSWORD_PATH;
  joined.save(path);
  describeJoin(joined, plan.token, context);
  // A network without roles is unencrypted. Clear any password that is configured on this host, or
  // the other hosts would reject its connections.
  if (role === null) return ['--password=', ...args];
  if (role === 'admin')
    context.printNote(`Stored the network password in ${path}, which only root can read.`);
  // Pass the password file on a worker too. The file is empty there, and overrides any password
  // from an earlier network.
  return [...(givenPath === null ? [`--password-file=${path}`] : []), ...args];
}

/**
 * Returns the arguments for `weave launch` on a host that is already a member. The last join
 * supplies what the configuration lacks, as it does if the first launch failed.
 */
function buildRepeatedArgs(
  plan: JoinPlan,
  { standing: { lastJoin, caKeys }, givenOptions, peers }: RequestedSettings,
  { isRunning }: { readonly isRunning: boolean },
): string[] {
  const isEncrypted = caKeys.length > 0;
  const isCurrent = isEncrypted ? caKeys.includes(lastJoin?.caKey ?? '') : lastJoin?.caKey === null;
  const { options = {}, peer = plan.addresses[0] as string } = (isCurrent && lastJoin) || {};
  return [
    ...(isEncrypted ? [] : ['--password=']),
    ...formatOptions(options, (name) => !givenOptions.includes(name)),
    ...plan.options,
    ...(isRunning || peer === null || peers.length > 0 ? [] : [formatPeer(peer, options, plan)]),
  ];
}

const formatOptions = (
  options: NetworkWideOptions,
  isWanted: (name: string) => boolean,
): string[] =>
  Object.entries(options)
    .filter(([name]) => isWanted(name))
    .map(([name, value]) => `--${name}=${value}`);

/**
 * A router dials its peers on its own listening port by default. If the user chose a different
 * local port with --port, the issuer's address therefore needs an explicit port.
 */
function formatPeer(peer: string, { port }: NetworkWideOptions, plan: JoinPlan): string {
  const needsPort =
    findOptionValue('port', plan.options) !== null && parseTargetAddress(peer).port === null;
  return needsPort ? replaceTargetPort(peer, Number(port ?? DEFAULT_MESH_PORT)) : peer;
}

function describeJoin(
  { role, newName }: Pick<AcceptedJoin, 'role' | 'newName'>,
  token: string,
  { printNote }: CommandContext,
): void {
  if (newName !== null && parseJoinToken(token)?.replaces === undefined) {
    printNote(
      `Another member has this host's peer name, so this host takes the name ${newName}. If the two machines are clones of one image, you need to do nothing. If this host was reinstalled, 'weave status members' still lists its former entry. An ephemeral entry expires automatically. Remove a permanent one on an admin, with 'weave remove --keep-token HOST' for a worker or 'weave remove HOST' for an admin.`,
    );
  }
  if (role !== null)
    printNote(`Joined the network as ${role === 'admin' ? 'an admin' : 'a worker'}.`);
}
