/** Implements `weave stop` and `weave reset`. Source: spec/weave-net-2/cli.md 4 "stop, reset". */

import { DEFAULT_PASSWORD_PATH } from '../../lib/api/host-resource-names.ts';
import { LIST_JOIN_TOKENS_ENDPOINT } from '../../lib/api/join/join-endpoints.ts';
import { errorText } from '../../lib/core/errors.ts';
import { sh } from '../../lib/core/shell.ts';
import { isRevokedStatus } from '../../lib/health/connection-problems.ts';
import { getMembershipState } from '../../lib/health/host-health.ts';
import { flag } from '../argument-types.ts';
import {
  assertRoot,
  CliCommandError,
  type CommandContext,
  defineChangeCommand,
} from '../command-interface.ts';
import type { RetiredPasswordFile } from '../host-actions.ts';
import { confirmAdminLoss } from './confirm-admin-loss.ts';
import { findRunningRouter, type RunningRouter } from './launch.ts';

const STOP_TIMEOUT_MS = 10_000;
const POLL_MS = 50;
/**
 * How long `weave reset` waits after the router has handed its IP address ranges to another peer.
 * The delay gives the router time to announce the transfer before its connections close.
 */
const LEAVE_DELAY_MS = 500;
const LEFT_SILENTLY =
  "Note: no router was running to announce that this host has left. If its network has other hosts, free its addresses by running 'weave rmpeer HOST' on an admin, five minutes after this host was last seen.";
const SERVES_PODS =
  "A reset would disconnect this Kubernetes node's pods, so it needs --force. To uninstall, see docs/kubernetes.md.";

export const stop = defineChangeCommand({
  command: 'stop',
  describe: 'stop the router; workloads keep their interfaces',
  resultFields: [],
  async handler({ context }) {
    const find = () => findRunningRouter(context);
    // A router that is starting or taking over does not respond yet, so wait for its launch.
    const router = (await find()) ?? (await context.host.withLaunchLock(find));
    if (router === null) {
      context.printNote('Weave is not running (ignore on Kubernetes).');
    } else {
      await warnAboutContainers(context);
      await stopRouter(router, context);
    }
    return { changed: router !== null, text: '', fields: {} };
  },
});

export const reset = defineChangeCommand({
  command: 'reset',
  describe: 'stop the router and remove everything it created on this host',
  builder: (yargs) =>
    yargs
      .option('force', flag('clean up even if no router is running, or on Kubernetes'))
      .option('yes', flag("do not ask before deleting the state of a network's only admin")),
  resultFields: [],
  async handler({ context, force, yes }) {
    const router = await findRunningRouter(context);
    const problems: string[] = [];
    let changed = router !== null;
    if (router !== null) {
      if (!force && (await context.router.report()).podNetwork)
        throw new CliCommandError(SERVES_PODS);
      if (!yes) await confirmAdminLoss(true, context);
      await warnAboutJoinTokens(context);
      // Transfer this host's IP address ranges to another peer first, while the connections are
      // still open.
      await context.router.leaveRing();
      await context.host.sleep(LEAVE_DELAY_MS);
      const report = await context.router.report();
      const keepsRanges =
        getMembershipState(report) === 'cut off' && !isRevokedStatus(report.members?.status);
      const { dbPrefix, problems: routerProblems } = await context.router.reset();
      problems.push(...routerProblems);
      await stopRouter(router, context);
      // The router deletes its state files just before it exits, and at that point it cannot report
      // errors. Repeat the deletion here, so that the user sees any failure.
      problems.push(...context.host.removeStateFiles(dbPrefix));
      if (keepsRanges) {
        context.printNote(
          'Warning: no other host could be notified that this host has left. ' +
            sh`Unless it was already removed, free its addresses by running 'weave rmpeer ${router.name}' on an admin, five minutes after this host was last seen.`,
        );
      }
    } else {
      assertRoot(context.host);
      // No router is running. If the host is already clean, succeed without --force, because
      // scripts often run `weave reset` on such a host.
      changed = hasLeftovers(context);
      if (!force && changed) {
        throw new CliCommandError(
          'ERROR: weave is not running; unable to remove from cluster.\n' +
            "Use 'weave reset --force' to clean up this host anyway.",
        );
      }
      if (!yes) await confirmAdminLoss(false, context);
      problems.push(...context.host.removeLeftovers());
    }
    try {
      // This comes first, because the settings may name the file.
      for (const file of context.host.retirePasswordFiles()) {
        context.printNote(describeRetiredPassword(file));
        changed ||= file.movedTo !== null;
      }
      // Keep the settings after a failure, because the next attempt needs their `db-prefix`.
      if (problems.length === 0 && context.host.removeLaunchSettings()) changed = true;
    } catch (error) {
      problems.push(errorText(error));
    }
    for (const problem of problems) context.printNote(`Warning: ${problem}`);
    if (problems.length > 0) {
      const text = "Cleanup is incomplete. Fix the errors above, then run 'weave reset --force'.";
      throw new CliCommandError(text);
    }
    const notes = router === null && changed && !context.isJsonOutput ? [LEFT_SILENTLY] : [];
    return { changed, text: '', fields: {}, notes };
  },
});

const describeRetiredPassword = ({ path, movedTo }: RetiredPasswordFile): string =>
  movedTo === null
    ? `The network password file ${path} was kept for the next 'weave launch'. ${path === DEFAULT_PASSWORD_PATH ? 'Empty it' : 'Replace the password'} before you create a new network, which would otherwise admit the hosts that were removed from this one.`
    : `The network password was moved to ${movedTo}, so that a new network gets a new one. To return to the former network, restore a backup or join it with a token. Failing both, move that file back to ${path} and run 'weave launch PEER', which adds this host as a new one, without its name and publications. Otherwise delete the file, because it still gives control of that network.`;

/** Warns if a reset ends reusable tokens, on which a script or a launch template may depend. */
async function warnAboutJoinTokens({ router, printNote }: CommandContext): Promise<void> {
  // A worker refuses the request, and no failure here may prevent the reset.
  const tokens = await router.call(LIST_JOIN_TOKENS_ENDPOINT, {}).catch(() => []);
  for (const { id, state, maxUses } of tokens) {
    if (state !== 'valid' || maxUses === 1) continue;
    printNote(
      `Warning: the join token ${id} stops working, because this host issued it. To replace it, run 'weave join-token' on an admin.`,
    );
  }
}

/** A failed search counts as a find, so that `--force` still removes what it can. */
function hasLeftovers({ host }: CommandContext): boolean {
  try {
    return host.findLeftovers().length > 0;
  } catch (error) {
    if (error instanceof CliCommandError) return true;
    throw error;
  }
}

/**
 * Warns if any containers are attached through the Docker network plugin. Docker needs the router
 * in order to start or stop those containers.
 */
async function warnAboutContainers(context: CommandContext): Promise<void> {
  const containers = (await context.router.report()).docker?.containers ?? [];
  if (containers.length === 0) return;
  const are = containers.length === 1 ? 'is' : 'are';
  context.printNote(
    `Warning: ${containers.join(', ')} ${are} attached to a Weave Net Docker network. ` +
      'Until the router is running again, containers on Weave Net networks cannot start and will be slow to stop.',
  );
}

/**
 * Asks the router to stop, and kills it if it does not exit in time. Before killing the process,
 * this verifies that the PID belongs to a router, because any local user could listen on the API
 * port and report a false PID.
 */
async function stopRouter(router: RunningRouter, context: CommandContext): Promise<void> {
  const { router: client, host } = context;
  await client.stop();
  if (!host.isRouterProcess(router.pid)) {
    if (host.isProcessAlive(router.pid)) {
      context.printNote(
        `Warning: process ${router.pid} is not a Weave router, so it was not stopped`,
      );
    }
    return;
  }
  const deadlineMs = host.nowMs() + STOP_TIMEOUT_MS;
  while (host.isProcessAlive(router.pid)) {
    if (host.nowMs() > deadlineMs) {
      context.printNote(
        `Warning: the router (process ${router.pid}) did not stop in time and was killed`,
      );
      host.killProcess(router.pid);
      return;
    }
    await host.sleep(POLL_MS);
  }
}
