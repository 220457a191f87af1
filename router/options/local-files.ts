/**
 * Reads the small files that the router needs at its start, such as configuration and password.
 */
import { closeSync, fstatSync, lstatSync, openSync, readFileSync } from 'node:fs';
import { errorCode } from '../../core/errors.js';
import type { FileReading } from './password.js';

/** Larger files are not read. */
const MAX_FILE_BYTES = 1024 * 1024;

/** Never throws: the caller reports the error together with the name of the option. */
export function readLocalFile(path: string): FileReading {
  let fd: number | null = null;
  try {
    fd = openSync(path, 'r');
    const stat = fstatSync(fd);
    if (!stat.isFile() && !stat.isFIFO()) {
      return { ok: false, missing: false, text: `${path} is not a file` };
    }
    if (stat.size > MAX_FILE_BYTES) {
      return { ok: false, missing: false, text: `${path} is larger than ${MAX_FILE_BYTES} bytes` };
    }
    return { ok: true, text: readFileSync(fd, 'utf8'), mode: stat.mode & 0o777 };
  } catch (error) {
    const code = errorCode(error);
    // A link to nowhere is meant to lead to a file, e.g. to a password that is not mounted yet.
    if (code === 'ENOENT' && lstatSync(path, { throwIfNoEntry: false }) !== undefined) {
      return { ok: false, missing: false, text: `${path} is a link to a file that does not exist` };
    }
    const missing = code === 'ENOENT' || code === 'ENOTDIR';
    const text = missing ? `${path} does not exist` : `cannot read ${path} (${code})`;
    return { ok: false, missing, text };
  } finally {
    if (fd !== null) closeSync(fd);
  }
}
