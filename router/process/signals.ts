/** Installs the daemon's handlers for signals and uncaught errors. */
import { errorFields, errorText } from '../../lib/core/errors.ts';
import { type Logger, RateLimitedLog } from '../../lib/core/log.ts';

/**
 * Installs the handlers for signals and uncaught errors.
 * @param handleFault Called with the description of each uncaught error.
 * @param beforeShutdown Called on SIGTERM or SIGINT. The shutdown waits for its promise.
 */
export function handleSignals(
  log: Logger,
  shutDown: () => void,
  handleFault: (fault: string) => void,
  beforeShutdown: () => Promise<void>,
): void {
  for (const signal of ['SIGTERM', 'SIGINT'] as const) {
    process.on(signal, async () => {
      await beforeShutdown();
      log.info('stopping', { signal });
      shutDown();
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
  // The temporary router of a dry run (see dry-run.ts) has an IPC channel to its parent process.
  // Exit if that channel closes, because the parent has died. A normal router has no such channel.
  process.once('disconnect', () => process.exit(1));
  // The process outlives an error, and remote input may cause it again and again.
  const errorLog = new RateLimitedLog({ log });
  const onUncaughtError = (error: unknown): void => {
    const stack = error instanceof Error ? error.stack : undefined;
    errorLog.error(
      'uncaught',
      'internal error',
      { ...errorFields(error), stack },
      performance.now(),
    );
    handleFault(`internal error: ${errorText(error)}`);
  };
  process.on('uncaughtException', onUncaughtError);
  process.on('unhandledRejection', onUncaughtError);
}
