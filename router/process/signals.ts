/** What the daemon does on signals, and on errors that nothing has caught. */
import { errorCode, errorText } from '../../core/errors.js';
import type { Logger } from '../../core/log.js';

/** @param mayEnd resolves when this router isn't needed any more. */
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
  // Without a handler, Node opens its debugger on loopback, for every user of this host.
  process.on('SIGUSR1', describeState);
  process.on('SIGPIPE', () => {});
  // A rehearsal whose router was killed (rehearsal.ts). Others have no such channel.
  process.once('disconnect', () => process.exit(1));
  const fault = (error: unknown): void => {
    const stack = error instanceof Error ? error.stack : undefined;
    log.error('internal error', { code: errorCode(error), error: errorText(error), stack });
    end(1, `internal error: ${errorText(error)}`);
  };
  process.on('uncaughtException', fault);
  process.on('unhandledRejection', fault);
}
