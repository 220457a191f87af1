/**
 * Installs the wait program (`/w/w`), which delays a container's command until its overlay
 * interface is ready. The build compiles it from wait.c. It is copied to the state directory, and
 * bind-mounted into containers.
 */
import { chmod, readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { errorText, WeaveError } from '../../core/errors.js';
import { resolvePackageFile } from '../../core/io/package-file.js';
import { replaceFile } from '../../core/io/replace-file.js';

const variantName = (waits: boolean): string => (waits ? 'wait' : 'no-wait');

/** Returns the directory in which the build puts both variants for an architecture. */
export const getWaitBuildDirectory = (architecture: string): string =>
  resolvePackageFile(import.meta.url, `dist/wait/${architecture}`);

/** Returns the directory that a container mounts as /w. */
export const getWaitMountSource = (root: string, waits: boolean): string =>
  join(root, variantName(waits));

/**
 * Writes two variants of `/w/w`: one that waits for the overlay, and one that runs the command
 * immediately. Files that are up to date are skipped. Calls must not overlap.
 * @throws {WeaveError} `wait-program-missing` or `wait-program-failed`
 */
export async function installWaitProgram(
  root: string,
  buildDirectory = getWaitBuildDirectory(process.arch),
): Promise<void> {
  for (const waits of [true, false]) {
    const directory = getWaitMountSource(root, waits);
    const path = join(directory, 'w');
    const program = await readFile(join(buildDirectory, variantName(waits))).catch((error) => {
      throw new WeaveError(
        'wait-program-missing',
        `cannot create the container, because /w/w has not been built (${errorText(error)}); install gcc and the C library's headers, and run 'npm run build' in ${resolvePackageFile(import.meta.url, '.')}`,
      );
    });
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
