/**
 * Checks all state files before any of them is loaded. If a newer version of the router wrote one
 * of the files, the router refuses to start and changes nothing.
 *
 * State files must be regular files. Reading a pipe or a device could block the process or exhaust
 * its memory. A path may also turn out to be a directory, because container engines create one when
 * a bind-mounted file is missing.
 */

import {
  closeSync,
  existsSync,
  lstatSync,
  openSync,
  readSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { StateFileName } from '../../lib/api/host-resource-names.ts';
import { listStateFiles } from '../../lib/api/io/state-files.ts';
import { errorText, WeaveError } from '../../lib/core/errors.ts';
import { renameToBackup } from '../../lib/core/io/backup-file.ts';
import { checkStateVersion } from '../../lib/core/io/durable-file.ts';
import type { Logger } from '../../lib/core/log.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { sh } from '../../lib/core/shell.ts';
import { STATE_DAMAGED } from '../problems.ts';

/** The maximum size of a state file. It is about ten times the size needed for 10,000 hosts. */
const MAX_BYTES = 256 * 1024 * 1024;

/** Matches the format version number in the first line of a JSON state file or journal. */
const VERSION = /"schema":(\d+)/;
const FIRST_BYTES = 64;

/**
 * Checks the state files, and renames any that are unusable.
 * @throws {WeaveError} `state-newer` if a newer version wrote a file, or `state-unreadable` if a
 *   file is a dangling symlink or cannot be renamed.
 */
export function checkStateFiles(dbPrefix: string, log: Logger): void {
  const files = Object.values(StateFileName).map((name) => {
    const path = `${dbPrefix}${name}`;
    return { path, wrong: findProblem(path) };
  });
  for (const { path, wrong } of files)
    if (wrong === null) checkStateVersion(path, readSchemaVersion(path));
  let refusal: string | null = null;
  for (const { path, wrong } of files) {
    if (wrong === null) continue;
    if (wrong === DANGLING_SYMLINK) {
      refusal ??= `${path} is a symlink to a file that does not exist; mount its file system, or remove the symlink to start without that state`;
      continue;
    }
    try {
      const kept = renameToBackup(path, 'unusable');
      if (kept === null) refusal ??= `the state file ${path} is unusable (${wrong}); remove it`;
      else log.warn('stored state is unusable; starting without it', { path, wrong, kept });
    } catch (error) {
      refusal ??= `the state file ${path} is unusable (${wrong}) and cannot be renamed: ${errorText(error)}; remove it`;
    }
  }
  if (refusal !== null) throw new WeaveError('state-unreadable', refusal);
}

/** What the router loses with a state file, for the files that it cannot rebuild from the host. */
const LOSSES = {
  [StateFileName.router]:
    "this host's saved routes, exit node, exposed addresses and protected names",
  [StateFileName.workloads]: "the saved names of this host's workloads and VMs",
};

const listCopies = (paths: readonly string[], name: string): string[] =>
  paths.filter((path) => new RegExp(`${name}\\.(damaged|unusable|deleted)-\\d+$`).test(path));

/**
 * Leaves an empty copy of `state.json` if that file was deleted, so that the loss is reported like
 * damage. Call this before the state is saved for the first time.
 */
export function recordDeletedState(dbPrefix: string, log: Logger): void {
  const file = `${dbPrefix}${StateFileName.router}`;
  if (existsSync(file) || !existsSync(`${dbPrefix}${StateFileName.routerMarker}`)) return;
  if (listCopies(listStateFiles(dbPrefix), StateFileName.router).length > 0) return;
  log.error('stored state was deleted; starting without it', { code: 'state-damaged', file });
  try {
    writeFileSync(`${file}.deleted-1`, '');
  } catch {
    // The router reports an unwritable directory when it saves its state.
  }
}

/**
 * Returns a warning for each copy of a damaged file whose loss needs the operator's attention. The
 * copy is the only record of the loss, so the warning lasts until the operator deletes it.
 */
export function findDamagedStateFiles(dbPrefix: string): Problem[] {
  const paths = listStateFiles(dbPrefix);
  return Object.entries(LOSSES).flatMap(([name, loss]) =>
    listCopies(paths, name).map((path) =>
      STATE_DAMAGED.create(
        `router/${path}`,
        `${dbPrefix}${name} was damaged or deleted, so the router started without ${loss}`,
        sh`set them again, and then run 'rm -r ${path}'`,
      ),
    ),
  );
}

/** Returns a file's schema version, or 0 if the file is missing or has no version. */
function readSchemaVersion(path: string): number {
  const bytes = Buffer.alloc(FIRST_BYTES);
  try {
    const fd = openSync(path, 'r');
    readSync(fd, bytes);
    closeSync(fd);
  } catch {}
  return Number(VERSION.exec(bytes.toString('latin1'))?.[1] ?? 0);
}

const DANGLING_SYMLINK = 'dangling symlink';

function findProblem(path: string): string | null {
  try {
    const stat = statSync(path, { throwIfNoEntry: false });
    if (stat === undefined) {
      return lstatSync(path, { throwIfNoEntry: false }) === undefined ? null : DANGLING_SYMLINK;
    }
    if (!stat.isFile()) return 'not a regular file';
    return stat.size > MAX_BYTES ? `larger than ${MAX_BYTES} bytes` : null;
  } catch (error) {
    return errorText(error);
  }
}
