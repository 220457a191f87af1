/**
 * Installs the wait program (`/w/w`), which delays a container's command until its overlay
 * interface is ready. The program is written to the state directory, and bind-mounted into
 * containers.
 */
import { chmod, readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { errorText, WeaveError } from '../../core/errors.js';
import { replaceFile } from '../../core/io/replace-file.js';
import { buildWaitProgram } from './wait-program.js';

/** Returns the directory that a container mounts as /w. */
export const getWaitMountSource = (root: string, waits: boolean): string =>
  join(root, waits ? 'wait' : 'no-wait');

/**
 * Writes two variants of `/w/w`: one that waits for the overlay, and one that runs the command
 * immediately. Files that are up to date are skipped. Calls must not overlap.
 * @throws {WeaveError} `wait-program-failed`
 */
export async function installWaitProgram(root: string): Promise<void> {
  for (const waits of [true, false]) {
    const directory = getWaitMountSource(root, waits);
    const path = join(directory, 'w');
    const program = buildWaitProgram(process.arch === 'arm64' ? 'arm64' : 'x64', waits);
    try {
      const present = await readFile(path).catch(() => null);
      if (!present?.equals(program)) await replaceFile(path, program, 0o755);
      // Make the directories world-readable, because a container may run as any user.
      await Promise.all([chmod(root, 0o755), chmod(directory, 0o755)]);
    } catch (error) {
      throw new WeaveError('wait-program-failed', `failed to write ${path}: ${errorText(error)}`);
    }
  }
}
