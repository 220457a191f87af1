/** `weave stop` and `weave reset`. Source: docs/reference/cli.md 4 "stop, reset". */
import { standingOf } from '../../api/host-health.js';
import { errorText } from '../../core/errors.js';
import { type Command, type CommandContext, printResult } from '../command-interface.js';
import { CommandFailure, EXIT } from '../exit.js';
import { expectNoWords, parseWords } from '../parse-words.js';
import { findOwnRouter, type RunningRouter } from './launch.js';

const STOP_TIMEOUT_MS = 10_000;
const POLL_MS = 50;
/** Gives the router time to tell its neighbours who owns its addresses now. */
const LEAVE_DELAY_MS = 500;

export const stop: Command = {
  name: 'stop',
  summary: 'stop the router; workloads keep their interfaces',
  usage: ['stop'],
  async run(words, context) {
    expectNoWords(words);
    const router = await findOwnRouter(context);
    if (router === null) {
      context.note('Weave is not running (ignore on Kubernetes).');
    } else {
      await warnOfContainers(context);
      await stopRouter(router, context);
    }
    printResult(context, '', { stopped: router !== null });
    return EXIT.ok;
  },
};

export const reset: Command = {
  name: 'reset',
  summary: 'stop the router and remove everything it created on this host',
  usage: ['reset [--force]'],
  options: [['--force', 'clean up even if no router is running']],
  async run(words, context) {
    const { positionals, switches } = await parseWords(words, { switches: ['force'] });
    expectNoWords(positionals);
    const router = await findOwnRouter(context);
    const problems: string[] = [];
    if (router !== null) {
      // Needs the connections that the reset closes.
      await context.router.leaveRing();
      await context.host.sleep(LEAVE_DELAY_MS);
      const isCutOff = standingOf(await context.router.report()) === 'cut off';
      const dbPrefix = await context.router.reset();
      await stopRouter(router, context);
      // It deletes them at its very end, when it can't tell any more what went wrong.
      problems.push(...context.host.removeFiles(dbPrefix));
      if (isCutOff) {
        context.note(
          'Warning: no other host could be told that this one has left. Its addresses become free by ' +
            `'weave rmpeer ${router.name}' on one of them, five minutes after they saw it last.`,
        );
      }
    } else {
      if (!context.host.isRoot) {
        throw new CommandFailure(EXIT.failed, "weave must be run as 'root' when run locally");
      }
      // As after an earlier reset, or before the first launch: scripts begin with a reset.
      if (!switches.has('force') && context.host.findLeftovers().length > 0) {
        throw new CommandFailure(
          EXIT.failed,
          'ERROR: weave is not running; unable to remove from cluster.\n' +
            "Use 'weave reset --force' to clean up this host nevertheless.",
        );
      }
      problems.push(...context.host.cleanUp());
    }
    let password: string | null = null;
    try {
      password = context.host.forgetLaunch();
    } catch (error) {
      problems.push(errorText(error));
    }
    for (const problem of problems) context.note(`Warning: ${problem}`);
    if (password !== null) {
      context.note(`The network password stays in ${password}, for the next 'weave launch'.`);
    }
    if (problems.length > 0) {
      const text = "This host isn't clean yet. Remove the cause, then run 'weave reset --force'.";
      throw new CommandFailure(EXIT.failed, text);
    }
    printResult(context, '', { reset: true });
    return EXIT.ok;
  },
};

/** Engines call the router whenever such a container starts or stops. */
async function warnOfContainers(context: CommandContext): Promise<void> {
  const containers = (await context.router.report()).WeaveNet?.Docker?.Containers ?? [];
  if (containers.length === 0) return;
  const are = containers.length === 1 ? 'is' : 'are';
  context.note(
    `Warning: ${containers.join(', ')} ${are} on Docker networks of Weave Net. Until the router ` +
      'runs again, Docker cannot start such containers, and takes long to stop them.',
  );
}

/**
 * Asks the router to stop, waits, and kills it after a while. While no router runs, any user may
 * listen on its port and name the process of somebody else, which is neither awaited nor killed.
 */
async function stopRouter(router: RunningRouter, context: CommandContext): Promise<void> {
  const { router: client, host } = context;
  await client.stop();
  if (!host.isRouter(router.pid)) {
    if (host.isAlive(router.pid)) {
      context.note(`Warning: process ${router.pid} is not a Weave router; leaving it alone`);
    }
    return;
  }
  const deadlineMs = host.nowMs() + STOP_TIMEOUT_MS;
  while (host.isAlive(router.pid)) {
    if (host.nowMs() > deadlineMs) {
      context.note(
        `Warning: the router (process ${router.pid}) did not stop in time and was killed`,
      );
      host.kill(router.pid);
      return;
    }
    await host.sleep(POLL_MS);
  }
}
