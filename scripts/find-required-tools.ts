/**
 * Finds the programs that `npm start` needs. For the demo, missing programs can be unpacked from
 * Debian packages without root. In all other cases, the user is shown the command that installs
 * them on this distribution.
 */

import { spawnSync } from 'node:child_process';
import { existsSync, mkdirSync, readdirSync, realpathSync, rmSync, writeFileSync } from 'node:fs';
import { homedir } from 'node:os';
import { join } from 'node:path';
import { isClone } from '../cli/io/installation-origin.ts';

/** What decides how missing programs can be installed on a host. */
export interface InstallTarget {
  readonly packageManager: PackageManager | null;
  readonly isRoot: boolean;
}

/**
 * Returns the directories to search for programs. The sbin directories are added, because they
 * contain `ip` and `nft` but are often missing from an unprivileged user's PATH.
 */
const searchPath = (): string[] =>
  `${process.env.PATH ?? ''}:/usr/sbin:/sbin`.split(':').filter(Boolean);

/** The install command of each package manager, keyed by the package manager's executable. */
const INSTALL_COMMANDS = {
  'apt-get': (sudo: string): string => `${sudo}apt-get update && ${sudo}apt-get install`,
  dnf: (sudo: string): string => `${sudo}dnf install`,
  pacman: (sudo: string): string => `${sudo}pacman -S`,
  zypper: (sudo: string): string => `${sudo}zypper install`,
  apk: (sudo: string): string => `${sudo}apk add`,
};

type PackageManager = keyof typeof INSTALL_COMMANDS;
type Program = 'nft' | 'ip' | 'unshare' | 'mount';

/**
 * The package that provides each program. `usual` is the default, and the other keys override it
 * for specific package managers.
 */
const PACKAGES: Record<Program, { usual: string } & Partial<Record<PackageManager, string>>> = {
  nft: { usual: 'nftables' },
  ip: { usual: 'iproute2', dnf: 'iproute' },
  unshare: { usual: 'util-linux', apk: 'util-linux-misc' },
  mount: { usual: 'util-linux', 'apt-get': 'mount', apk: 'mount' },
};

const listPackages = (programs: readonly Program[], manager: PackageManager | null): string[] => [
  ...new Set(programs.map((name) => PACKAGES[name][manager ?? 'usual'] ?? PACKAGES[name].usual)),
];

/** Returns the path of a program, or null if it is not installed. */
export function findProgram(name: string): string | null {
  const paths = searchPath().map((directory) => join(directory, name));
  return paths.find((path) => existsSync(path)) ?? null;
}

/** Returns the name of this distribution's package manager, or null if it is unknown. */
export function packageManager(): PackageManager | null {
  const names = Object.keys(INSTALL_COMMANDS) as PackageManager[];
  return names.find((name) => findProgram(name) !== null) ?? null;
}

/** Returns a message that lists the missing programs and the command that installs them. */
export function installAdvice(
  programs: readonly Program[],
  { packageManager: manager, isRoot }: InstallTarget,
): string {
  const packages = listPackages(programs, manager).join(' ');
  const missing = `Required programs are missing: ${programs.join(', ')}.`;
  if (manager === null) {
    return `${missing} Install these packages with this system's package manager: ${packages}`;
  }
  const command = INSTALL_COMMANDS[manager](isRoot ? '' : 'sudo ');
  return `${missing} Install them, then try again:\n    ${command} ${packages}`;
}

/**
 * Returns installation advice if a program that the router requires is missing, or null otherwise.
 */
export function checkRouterTools(host: InstallTarget): string | null {
  return findProgram('nft') === null ? installAdvice(['nft'], host) : null;
}

/**
 * Downloads Debian packages and their missing dependencies, and returns the file paths. A private
 * apt state directory is used, so root is not required. apt verifies signatures as usual.
 */
function downloadPackages(packages: readonly string[], directory: string): string[] {
  const archives = join(directory, 'archives');
  for (const name of ['lists', 'archives']) {
    mkdirSync(join(directory, name, 'partial'), { recursive: true });
  }
  const config = join(directory, 'apt.conf');
  const settings = [
    `Dir::State::Lists "${directory}/lists";`,
    `Dir::Cache "${directory}";`,
    `Dir::Cache::Archives "${archives}";`,
    'Debug::NoLocking "true";',
    'Acquire::Languages "none";',
    // Disable hooks that update system files, such as the command-not-found database.
    ...['Pre-Invoke', 'Post-Invoke', 'Post-Invoke-Success'].map((n) => `#clear APT::Update::${n};`),
    // By default, apt downloads as the unprivileged user `_apt`, which cannot write to this
    // directory. When running as root, tell apt to stay root. In a container, root may also lack
    // the capabilities to switch users.
    ...(process.getuid?.() === 0 ? ['APT::Sandbox::User "root";'] : []),
  ];
  writeFileSync(config, `${settings.join('\n')}\n`);
  const apt = (...args: string[]) =>
    spawnSync('apt-get', ['-c', config, '-qq', ...args], {
      stdio: ['ignore', 'ignore', 'inherit'],
    });
  apt('update');
  const { status } = apt('install', '--download-only', '--no-install-recommends', ...packages);
  if (status !== 0) return [];
  const names = readdirSync(archives).filter((name) => name.endsWith('.deb'));
  return names.map((name) => join(archives, name));
}

/**
 * Unpacks the programs' Debian packages into `directory`, and writes a wrapper script for each
 * program to its `bin` subdirectory.
 */
function unpackPrograms(programs: readonly Program[], directory: string): void {
  const packages = listPackages(programs, 'apt-get');
  console.error(`Unpacking ${packages.join(' and ')} into ${directory}, without installing …`);
  const downloads = join(directory, 'apt');
  const tree = join(directory, 'tree');
  const bin = join(directory, 'bin');
  for (const file of downloadPackages(packages, downloads)) {
    spawnSync('dpkg-deb', ['--extract', file, tree], { stdio: ['ignore', 'ignore', 'inherit'] });
  }
  rmSync(downloads, { recursive: true });
  const triplet = `${process.arch === 'x64' ? 'x86_64' : 'aarch64'}-linux-gnu`;
  mkdirSync(bin, { recursive: true });
  for (const name of programs) {
    // Search the bin directories first, because `usr/sbin/ip` and `sbin/ip` can be absolute
    // symlinks.
    const candidates = ['usr/bin', 'bin', 'usr/sbin', 'sbin'].map((binDir) => `${binDir}/${name}`);
    const program = candidates.find((path) => existsSync(join(tree, path)));
    if (program === undefined) continue;
    // The router runs `nft` with an empty environment, so the wrapper sets the library path.
    const wrapper = [
      '#!/bin/sh',
      'tree=$(dirname "$0")/../tree',
      `LD_LIBRARY_PATH="$tree/usr/lib/${triplet}:$tree/lib/${triplet}" exec "$tree/${program}" "$@"`,
    ];
    writeFileSync(join(bin, name), `${wrapper.join('\n')}\n`, { mode: 0o755 });
  }
}

/**
 * Makes `ip` and `nft` available to the demo without installing them, and adds them to PATH.
 * Returns null on success. If either program is still missing, returns a message that explains how
 * to install it.
 */
export function provideDemoTools(root: string, host: InstallTarget): string | null {
  // A global npm package may belong to root.
  const directory = join(
    isClone() ? `${root}/.tmp` : `${homedir()}/.cache/weave-net`,
    'demo-tools',
  );
  // Resolve symlinks in PATH. The demo mounts over /run, which is where NixOS keeps the symlinks to
  // its programs.
  const system = searchPath().flatMap((path) => (existsSync(path) ? realpathSync(path) : []));
  process.env.PATH = [...system, join(directory, 'bin')].join(':');
  const missing = (): Program[] =>
    (['ip', 'nft'] as const).filter((name) => findProgram(name) === null);
  if (missing().length > 0 && host.packageManager === 'apt-get') {
    unpackPrograms(missing(), directory);
    if (missing().length > 0) rmSync(directory, { recursive: true });
  }
  return missing().length === 0 ? null : installAdvice(missing(), host);
}
