/**
 * Replaces files atomically and durably. Concurrent readers never see partial content, and a power
 * failure never leaves a partially written file.
 */
import {
  closeSync,
  fchmodSync,
  fsyncSync,
  mkdirSync,
  openSync,
  renameSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { mkdir, open, rename, rm } from 'node:fs/promises';
import { dirname } from 'node:path';
import { errorCode } from '../errors.ts';
import { assertWritesAllowed } from './write-freeze.ts';

/**
 * Rethrows an fsync error unless fsync is unsupported. Network file systems such as CIFS and 9p may
 * not support it, especially for directories.
 */
function allowUnsynced(error: unknown): void {
  if (!UNSUPPORTED.has(errorCode(error))) throw error;
}

const UNSUPPORTED: ReadonlySet<string> = new Set(['EINVAL', 'ENOSYS', 'ENOTSUP', 'EOPNOTSUPP']);

/**
 * Returns the path of the temporary file that is written and then renamed to `path`. The name ends
 * in `.new` so that container runtimes do not load a half-written CNI configuration file.
 *
 * The file is always created exclusively, so that a symlink at this path is never followed. This
 * matters because root also writes to an unprivileged relay's state directory.
 */
const temporaryFor = (path: string): string => `${path}.new`;

/**
 * Atomically replaces a file, creating its directory if needed. Resolves once the new content is on
 * disk. Calls for the same file must not overlap.
 * @param content The content, or its chunks. Each chunk is synced before the next is read, because
 *   dirty pages count towards a cgroup's memory limit and cannot be reclaimed promptly.
 */
export async function replaceFile(
  path: string,
  content: string | Uint8Array | AsyncIterable<Uint8Array>,
  mode = 0o600,
): Promise<void> {
  assertWritesAllowed();
  const directory = dirname(path);
  const temporary = temporaryFor(path);
  await mkdir(directory, { recursive: true, mode: 0o700 });
  await rm(temporary, { force: true });
  const file = await open(temporary, 'wx', mode);
  try {
    // Set the mode explicitly, because `open` applies the umask.
    await file.chmod(mode);
    const isWhole = typeof content === 'string' || content instanceof Uint8Array;
    for await (const chunk of isWhole ? [content] : content) {
      await file.writeFile(chunk);
      await file.sync().catch(allowUnsynced);
    }
  } finally {
    await file.close();
  }
  await rename(temporary, path);
  await syncDirectory(directory);
}

/** Syncs a directory so that newly created and renamed entries survive a power failure. */
export async function syncDirectory(path: string): Promise<void> {
  await using directory = await open(path, 'r');
  await directory.sync().catch(allowUnsynced);
}

/** Synchronous version of `replaceFile`. */
export function replaceFileSync(path: string, content: string | Uint8Array, mode = 0o600): void {
  assertWritesAllowed();
  mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
  writeAndRenameSync(temporaryFor(path), path, content, mode);
}

/** Durably replaces `path` by way of `temporary`. Their common directory must exist. */
export function writeAndRenameSync(
  temporary: string,
  path: string,
  content: string | Uint8Array,
  mode: number,
): void {
  rmSync(temporary, { force: true });
  synced(temporary, 'wx', (file) => {
    fchmodSync(file, mode);
    writeFileSync(file, content);
  });
  renameSync(temporary, path);
  synced(dirname(path), 'r', () => {});
}

function synced(path: string, flags: string, work: (file: number) => void): void {
  using stack = new DisposableStack();
  const file = stack.adopt(openSync(path, flags, 0o600), closeSync);
  work(file);
  try {
    fsyncSync(file);
  } catch (error) {
    allowUnsynced(error);
  }
}
