/**
 * Keeps two `weave launch` or `weave join` commands from changing the host at the same time. The
 * lock is an abstract Unix socket, which belongs to the network namespace, leaves no file behind,
 * and is released when its process dies. Source: unix(7).
 */
import { once } from 'node:events';
import { createServer } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import { errorCode } from '../../lib/core/errors.ts';
import { CliCommandError, EXIT_CODES } from '../command-interface.ts';

const NAME = 'weave-launch';
const POLL_MS = 100;
/** Longer than a join that is followed by a slow take-over. */
const TIMEOUT_MS = 240_000;

export async function withLaunchLock<T>(work: () => Promise<T>): Promise<T> {
  const server = createServer((socket) => socket.destroy());
  for (const deadlineMs = performance.now() + TIMEOUT_MS; ; await sleep(POLL_MS)) {
    try {
      await once(server.listen(`\0${NAME}`), 'listening');
      break;
    } catch (error) {
      if (errorCode(error) !== 'EADDRINUSE') throw error;
    }
    if (performance.now() > deadlineMs) {
      const text = `another 'weave launch' or 'weave join' has not finished; find it with 'ss -xlp | grep ${NAME}'`;
      throw new CliCommandError(text, EXIT_CODES.timeout);
    }
  }
  try {
    return await work();
  } finally {
    server.close();
  }
}
