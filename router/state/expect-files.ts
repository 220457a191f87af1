/**
 * Looks at all files of the stored state before any of them is opened. Those of a newer version
 * stay as they are. Anything else than a regular file would block this process or fill its memory:
 * a pipe, a device, a folder that a container engine has made for a missing file.
 */
import { closeSync, lstatSync, openSync, readSync, statSync } from 'node:fs';
import { StateFile } from '../../api/host-resources.js';
import { errorText, WeaveError } from '../../core/errors.js';
import { expectKnown } from '../../core/io/durable-file.js';
import { moveAside } from '../../core/io/move-aside.js';
import type { Logger } from '../../core/log.js';

/** The state of a network of 10,000 hosts has a tenth. */
const MAX_BYTES = 256 * 1024 * 1024;

/** Both kinds of files have their version in the first line. */
const VERSION = /"schema":(\d+)/;
const FIRST_BYTES = 64;

/**
 * Moves away what is no such file.
 * @throws {WeaveError} `state-newer`. `state-unreadable`: the state may be elsewhere, or can't be
 *   written anyway.
 */
export function expectFiles(dbPrefix: string, log: Logger): void {
  const files = Object.values(StateFile).map((name) => {
    const path = `${dbPrefix}${name}`;
    return { path, wrong: whatIsWrong(path) };
  });
  for (const { path, wrong } of files) if (wrong === null) expectKnown(path, versionIn(path));
  let refusal: string | null = null;
  for (const { path, wrong } of files) {
    if (wrong === null) continue;
    if (wrong === NOWHERE) {
      refusal ??= `${path} ${wrong}: mount its disk, or remove the link to start without that state`;
      continue;
    }
    try {
      const kept = moveAside(path, 'unusable');
      if (kept === null) refusal ??= `${path} ${wrong}: remove it`;
      else log.warn('stored state is unusable; starting without it', { path, wrong, kept });
    } catch (error) {
      refusal ??= `${path} ${wrong}: remove it (${errorText(error)})`;
    }
  }
  if (refusal !== null) throw new WeaveError('state-unreadable', refusal);
}

/** @returns 0 if there is none, as in a missing file. */
function versionIn(path: string): number {
  const bytes = Buffer.alloc(FIRST_BYTES);
  try {
    const fd = openSync(path, 'r');
    readSync(fd, bytes);
    closeSync(fd);
  } catch {}
  return Number(VERSION.exec(bytes.toString('latin1'))?.[1] ?? 0);
}

const NOWHERE = 'is a link to a file that does not exist';

function whatIsWrong(path: string): string | null {
  try {
    const stat = statSync(path, { throwIfNoEntry: false });
    if (stat === undefined) {
      return lstatSync(path, { throwIfNoEntry: false }) === undefined ? null : NOWHERE;
    }
    if (!stat.isFile()) return 'is not a file';
    return stat.size > MAX_BYTES ? `is larger than ${MAX_BYTES} bytes` : null;
  } catch (error) {
    return `can't be read (${errorText(error)})`;
  }
}
