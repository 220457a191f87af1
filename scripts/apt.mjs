/** Installs Debian packages. It is JavaScript, because a downloaded Node may need a library. */
import { spawnSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import { join } from 'node:path';

/** @typedef {Readonly<Record<string, string>>} Tools Maps programs or paths to their packages. */

const TRIPLET = process.arch === 'x64' ? 'x86_64-linux-gnu' : 'aarch64-linux-gnu';
/** The official Node.js binary needs this library, which a minimal Debian lacks. */
export const NODE_LIBRARIES = { [`/usr/lib/${TRIPLET}/libatomic.so.1`]: 'libatomic1' };

/** How long to wait for the dpkg lock, in seconds. */
const LOCK_TIMEOUT_SECONDS = 600;

/** @param {string} program */
export function isInstalled(program) {
  if (program.startsWith('/')) return existsSync(program);
  const directories = `${process.env.PATH ?? ''}:/usr/sbin:/sbin`.split(':');
  return directories.some((directory) => directory !== '' && existsSync(join(directory, program)));
}

/**
 * Returns the packages in `names` that are available in this Debian release.
 * @param {string[]} names
 */
function availablePackages(names) {
  const args = ['show', '--no-all-versions', ...names];
  const { stdout } = spawnSync('apt-cache', args, { encoding: 'utf8' });
  return names.filter((name) => stdout.split('\n').includes(`Package: ${name}`));
}

/**
 * Returns the Debian packages that provide the missing programs.
 * @param {Tools} tools
 */
export function missingPackages(tools) {
  const missing = Object.entries(tools).filter(([tool]) => !isInstalled(tool));
  return [...new Set(missing.map(([, name]) => name))];
}

/**
 * Installs missing tools with apt-get, or tells the user what to install.
 * @param {Tools} tools
 */
export function installTools(tools) {
  const wanted = missingPackages(tools);
  if (wanted.length === 0) return;
  const list = wanted.join(' ');
  if (!isInstalled('apt-get')) {
    console.error(`Missing packages: ${list}. Install them with this system's package manager.`);
    return;
  }
  if (process.getuid?.() !== 0) {
    console.error(
      `Missing packages: ${list}. Run this command as root, or install them with: apt-get install ${list}`,
    );
    return;
  }
  console.error(`Installing ${list} …`);
  const env = { ...process.env, DEBIAN_FRONTEND: 'noninteractive' };
  /** @type {import('node:child_process').SpawnSyncOptions} */
  const quiet = { env, stdio: ['ignore', 'ignore', 'inherit'] };
  spawnSync('apt-get', ['update', '-qq'], quiet);
  const options = [
    '-y',
    '-qq',
    '--no-install-recommends',
    '-o',
    `DPkg::Lock::Timeout=${LOCK_TIMEOUT_SECONDS}`,
  ];
  spawnSync('apt-get', ['install', ...options, ...availablePackages(wanted)], quiet);
  const rest = missingPackages(tools);
  if (rest.length > 0) console.error(`Continuing without ${rest.join(', ')}.`);
}
