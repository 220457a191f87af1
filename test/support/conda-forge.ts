/** Installs programs that Debian lacks, or has only in an old version, in `.tmp/`. */
import { spawnSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import { existsSync, mkdirSync, mkdtempSync, renameSync, rmSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { inOuterNetwork } from './outer-network.js';
import { projectRoot } from './vectors.js';

const MICROMAMBA = ['micromamba', 'create', '-y', '-q', '-c', 'conda-forge'];
const INSTALL_TIMEOUT_MS = 900_000;

/**
 * Installs conda-forge packages with micromamba. Returns a list with the directory of their
 * binaries, or an empty list if the installation failed.
 */
export const installFromCondaForge = (name: string, packages: readonly string[]): string[] =>
  installOnce(name, (prefix, finalPrefix) => [
    ...[...MICROMAMBA, ...packages, '-p', prefix],
    // Some binaries, such as runc, contain the absolute path of their libraries.
    `--relocate-prefix=${finalPrefix}`,
  ]);

/**
 * Builds static binaries with `go install`, for versions that conda-forge lacks too. Returns the
 * same as `installFromCondaForge`.
 */
export const installFromGoModule = (name: string, args: readonly string[]): string[] =>
  installOnce(name, (prefix) => [
    ...['env', 'CGO_ENABLED=0', `GOBIN=${prefix}/bin`],
    ...['go', 'install', '-gcflags=all=-dwarf=false', '-ldflags=-s -w', ...args],
  ]);

/**
 * Runs a command that fills a directory, which then becomes `.tmp/NAME-HASH`, unless that exists.
 * The hash is that of the command, so that a directory with other packages is never reused.
 */
function installOnce(
  name: string,
  command: (prefix: string, finalPrefix: string) => readonly string[],
): string[] {
  const hash = createHash('sha256').update(command('', '').join(' ')).digest('hex').slice(0, 8);
  const folder = join(projectRoot, '.tmp', `${name}-${hash}`);
  if (!existsSync(folder)) {
    mkdirSync(dirname(folder), { recursive: true });
    const started = mkdtempSync(`${folder}.`);
    const made = join(started, 'made');
    const [program = '', ...args] = inOuterNetwork(command(made, folder));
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
