/** Installs programs that Debian lacks, or has only in an old version, with micromamba. */
import { spawnSync } from 'node:child_process';
import { existsSync, mkdirSync, mkdtempSync, renameSync, rmSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { inOuterNetwork } from './outer-network.js';
import { projectRoot } from './vectors.js';

const INSTALL = ['micromamba', 'create', '-y', '-q', '-c', 'conda-forge'];
const INSTALL_TIMEOUT_MS = 300_000;

/**
 * Installs conda-forge packages in `.tmp/NAME`, unless that directory exists. Returns a list with the
 * directory of their binaries, or an empty list if the installation failed.
 */
export function installFromCondaForge(name: string, packages: readonly string[]): string[] {
  const folder = join(projectRoot, '.tmp', name);
  if (!existsSync(folder)) {
    mkdirSync(dirname(folder), { recursive: true });
    const started = mkdtempSync(`${folder}.`);
    const made = join(started, 'made');
    const [program = '', ...args] = inOuterNetwork([...INSTALL, ...packages, '-p', made]);
    const { status } = spawnSync(program, args, {
      stdio: ['ignore', 'ignore', 'inherit'],
      timeout: INSTALL_TIMEOUT_MS,
    });
    try {
      if (status === 0) renameSync(made, folder);
    } catch {
      // Another test finished installing first.
    }
    rmSync(started, { recursive: true });
  }
  return existsSync(folder) ? [join(folder, 'bin')] : [];
}
