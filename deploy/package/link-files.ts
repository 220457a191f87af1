/** Runs link-files.sh, which installs and removes the files of a clone or the npm package. */
import { spawnSync } from 'node:child_process';
import { CliCommandError } from '../../cli/command-interface.ts';
import { LINK_FILES_PATH } from './maintainer-scripts.ts';

/** An installation that fails is undone. */
export function linkFiles(action: 'install' | 'remove'): void {
  // Standard input may contain a join token.
  if (spawnSync('sh', [LINK_FILES_PATH, action], { stdio: ['ignore', 1, 2] }).status !== 0)
    throw new CliCommandError(`Failed to ${action} Weave Net; see above.`);
}
