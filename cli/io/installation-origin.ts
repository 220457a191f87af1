/** Tells a clone from a package, so that printed advice names the commands that the user has. */
import { existsSync } from 'node:fs';
import { SOURCE_INSTALLATION_DIR } from '../../lib/api/io/service-unit.ts';
import { resolvePackageFile } from '../../lib/core/io/package-file.ts';

/** The file that marks an installation by `npm start`, in its tree; see link-files.sh. */
export const CLONE_MARKER = 'from-clone';

/** Returns whether this program runs from a clone. */
export const isClone = (): boolean =>
  existsSync(resolvePackageFile(import.meta.url, 'tsconfig.json'));

/** Returns whether this program runs from a clone, or `npm start` has installed the service. */
export const comesFromClone = (): boolean =>
  isClone() || existsSync(`${SOURCE_INSTALLATION_DIR}/current/${CLONE_MARKER}`);
