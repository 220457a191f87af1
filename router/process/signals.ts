/** Installs the daemon's handlers for signals and uncaught errors. */
import { errorCode, errorText } from '../../core/errors.js';
import type { Logger } from '../../core/log.js';

/** Installs the handlers. On SIGTERM or SIGINT, the shutdown waits until `mayEnd` resolves. */
export function handleSignals(
  log: Logger,
  end: (code: number, why?: string) => void,
  mayEnd: () => Promise<void>,
): void {
  for (const signal of ['SIGTERM', 'SIGINT'] as const) {
    process.on(signal, async () => {
      await mayEnd();
      log.info('stopping', { signal });
      end(0);
    });
  }
  const describeState = (): void => {
    const resources = process.getActiveResourcesInfo().sort().join(' ');
    const { rss, heapUsed } = process.memoryUsage();
    log.info('process state', {
      resources,
      rss,
      heapUsed,
      stack: new Error('current stack').stack,
    });
  };
  process.on('SIGQUIT', describeState);
  // Without a SIGUSR1 handler, Node would open its debugger on loopback, where any local user
  // can reach it.
  process.on('SIGUSR1', describeState);
  process.on('SIGPIPE', () => {});
  // Exit if this process is a dry run and its parent has been killed. Only dry runs have an IPC
  // channel.
  process.once('disconnect', () => process.exit(1));
  const onUncaughtError = (error: unknown): void => {
    const stack = error instanceof Error ? error.stack : undefined;
    log.error('internal error', { code: errorCode(error), error: errorText(error), stack });
    end(1, `internal error: ${errorText(error)}`);
  };
  process.on('uncaughtException', onUncaughtError);
  process.on('unhandledRejection', onUncaughtError);
}
