/**
 * Reads the small files that the router needs at startup, such as the configuration and the
 * password.
 */
import { isUtf8 } from 'node:buffer';
import { closeSync, fstatSync, lstatSync, openSync, readFileSync, statSync } from 'node:fs';
import { errorCode } from '../../lib/core/errors.ts';
import type { FileReadResult } from './load-password.ts';

/** The maximum size of a configuration or password file. */
const MAX_FILE_BYTES = 1024 * 1024;

function isEmptyFile(path: string): boolean {
  try {
    const stat = statSync(path);
    return stat.isFile() && stat.size === 0;
  } catch {
    return false;
  }
}

/**
 * Reads a text file. Errors are returned, not thrown, so that the caller can report them with the
 * option's name.
 */
export function readLocalFile(path: string): FileReadResult {
  using stack = new DisposableStack();
  try {
    const fd = stack.adopt(openSync(path, 'r'), closeSync);
    const stat = fstatSync(fd);
    if (!stat.isFile() && !stat.isFIFO()) {
      return { ok: false, isMissing: false, text: `${path} is not a regular file` };
    }
    if (stat.size > MAX_FILE_BYTES) {
      return {
        ok: false,
        isMissing: false,
        text: `${path} is larger than ${MAX_FILE_BYTES} bytes`,
      };
    }
    const bytes = readFileSync(fd);
    if (!isUtf8(bytes))
      return { ok: false, isMissing: false, text: `${path} is not valid UTF-8; save it as UTF-8` };
    // This keeps a byte-order mark, from which an existing network may have derived its key.
    return { ok: true, text: bytes.toString(), mode: stat.mode & 0o777 };
  } catch (error) {
    const code = errorCode(error);
    // An unprivileged relay may not open a worker's password file, but can see that it is empty.
    if (code === 'EACCES' && isEmptyFile(path)) return { ok: true, text: '', mode: 0o600 };
    // Treat a dangling symlink as an error rather than as a missing file. The symlink may point to
    // a secret that isn't mounted yet.
    if (code === 'ENOENT' && lstatSync(path, { throwIfNoEntry: false }) !== undefined) {
      return {
        ok: false,
        isMissing: false,
        text: `${path} is a symlink to a file that does not exist`,
      };
    }
    const isMissing = code === 'ENOENT' || code === 'ENOTDIR';
    const text = isMissing ? `${path} does not exist` : `cannot read ${path} (${code})`;
    return { ok: false, isMissing, text };
  }
}
