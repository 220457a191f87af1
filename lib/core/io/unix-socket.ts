/**
 * Binds Unix server sockets and recreates their files if they are deleted. Some programs clean up
 * /run while the router is running, which would leave the socket unreachable.
 */

import { once } from 'node:events';
import { chmodSync, existsSync, mkdirSync, type Stats, statSync, unlinkSync } from 'node:fs';
import { connect, createServer, type Server } from 'node:net';
import { dirname } from 'node:path';
import { WeaveError } from '../errors.ts';
import { PeriodicTask } from './periodic-task.ts';

const PROBE_TIMEOUT_MS = 1_000;
const POLL_INTERVAL_MS = 1_000;

/**
 * Binds a server to a Unix socket that only its owner can access. A missing parent directory is
 * created with mode 0700.
 * @throws {WeaveError} `listen-failed` if another process is listening on the path, or if the path
 *   holds other data. System errors are passed through.
 */
export async function bindUnix(server: Server, path: string): Promise<void> {
  mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
  if (existsSync(path)) {
    // A socket has no content, so this protects a file whose path was given by mistake.
    if (statSync(path).size > 0) {
      throw new WeaveError('listen-failed', `${path} already exists and is not a socket`);
    }
    if (await isListening(path)) {
      throw new WeaveError('listen-failed', `another process is already listening on ${path}`);
    }
    unlinkSync(path);
  }

  // Change the umask temporarily, so that the socket file is created with mode 0600. This does
  // not affect other JavaScript code, because `listen` calls bind(2) synchronously.
  const before = process.umask(0o177);
  try {
    server.listen({ path });
  } finally {
    process.umask(before);
  }
  await once(server, 'listening');
  chmodSync(path, 0o600);
}

/**
 * Returns whether a process is listening on the socket. Connecting to a stale socket file fails
 * immediately.
 */
function isListening(path: string): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect({ path });
    const done = (result: boolean) => (): void => {
      socket.destroy();
      resolve(result);
    };
    socket.setTimeout(PROBE_TIMEOUT_MS, done(true));
    socket.once('connect', done(true));
    socket.once('error', done(false));
  });
}

const statOf = (path: string): Stats | undefined => statSync(path, { throwIfNoEntry: false });

/**
 * Checks a Unix socket's file periodically, and recreates the file with its previous mode if it has
 * been deleted. Connections to the new file are passed to the same server.
 *
 * If the socket's directory is a bind mount whose source has been deleted, only a restart can
 * repair it. In that case, the timer throws the WeaveError `folder-deleted`, which terminates the
 * process.
 */
export function recreateUnixSocketWhenDeleted(server: Server, path: string): void {
  const directory = dirname(path);
  let file = statOf(path);
  let directoryStats = statOf(directory);
  let isBinding = false;
  const rebind = async (): Promise<void> => {
    const listener = createServer({ allowHalfOpen: true }, (socket) => {
      server.emit('connection', socket);
    });
    await bindUnix(listener, path);
    listener.unref();
    server.once('close', () => listener.close());
    if (directoryStats !== undefined) chmodSync(directory, directoryStats.mode);
    if (file !== undefined) chmodSync(path, file.mode);
    file = statOf(path);
    if (!server.listening) listener.close();
  };
  const task = new PeriodicTask(POLL_INTERVAL_MS, () => {
    if (!server.listening) {
      task.stop();
      return;
    }
    const fileNow = statOf(path);
    const currentDirectoryStats = statOf(directory);
    if (currentDirectoryStats?.nlink === 0) {
      throw new WeaveError(
        'folder-deleted',
        `${directory} was deleted; the router must restart to recreate the directory`,
      );
    }
    if (fileNow !== undefined && fileNow.ino === file?.ino) {
      file = fileNow;
      directoryStats = currentDirectoryStats;
    } else if (!isBinding) {
      isBinding = true;
      // If binding fails, for example on a full disk, the next check retries it.
      void rebind()
        .catch(() => {})
        .finally(() => {
          isBinding = false;
        });
    }
  });
}
