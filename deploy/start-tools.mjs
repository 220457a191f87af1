/**
 * Finds the programs that `npm start` needs. For the demo, it can unpack them from Debian packages
 * without root. Otherwise it names the command that installs them on this distribution.
 */
import { spawnSync } from 'node:child_process';
import { existsSync, mkdirSync, readdirSync, realpathSync, rmSync, writeFileSync } from 'node:fs';

import { join } from 'node:path';

/** The PATH of an ordinary user often lacks the directories that contain `ip` and `nft`. */
const searchPath = () => `${process.env.PATH ?? ''}:/usr/sbin:/sbin`.split(':').filter(Boolean);

/** Install commands, by the program that identifies the package manager. */
const INSTALL_COMMANDS = {
  'apt-get': (sudo) => `${sudo}apt-get update && ${sudo}apt-get install`,
  dnf: (sudo) => `${sudo}dnf install`,
  pacman: (sudo) => `${sudo}pacman -S`,
  zypper: (sudo) => `${sudo}zypper install`,
  apk: (sudo) => `${sudo}apk add`,
};

/** The package that contains each program, with exceptions by package manager. */
const PACKAGES = {
  nft: { usual: 'nftables' },
  ip: { usual: 'iproute2', dnf: 'iproute' },
  unshare: { usual: 'util-linux', apk: 'util-linux-misc' },
  mount: { usual: 'util-linux', 'apt-get': 'mount', apk: 'mount' },
};

const packagesOf = (programs, manager) => [
  ...new Set(programs.map((name) => PACKAGES[name][manager] ?? PACKAGES[name].usual)),
];

/** Returns the path of a program, or null if it is not installed. */
export function findProgram(name) {
  const paths = searchPath().map((directory) => join(directory, name));
  return paths.find((path) => existsSync(path)) ?? null;
}

/** Returns the name of this distribution's package manager, or null if it is unknown. */
export function packageManager() {
  return Object.keys(INSTALL_COMMANDS).find((name) => findProgram(name) !== null) ?? null;
}

/** Names the missing programs and the command that installs them. */
export function installAdvice(programs, { packageManager: manager, isRoot }) {
  const packages = packagesOf(programs, manager).join(' ');
  const missing = `Required programs are missing: ${programs.join(', ')}.`;
  if (manager === null) {
    return `${missing} Install these packages with this system's package manager: ${packages}`;
  }
  const command = INSTALL_COMMANDS[manager](isRoot ? '' : 'sudo ');
  return `${missing} Install them, then try again:\n    ${command} ${packages}`;
}

/** Returns advice if the router cannot run for lack of a program, or else null. */
export function checkRouterTools(host) {
  return host.hasProgram('nft') ? null : installAdvice(['nft'], host);
}

/**
 * Downloads packages and their missing dependencies, and returns the file paths. It uses a private
 * apt state directory, so it needs no root. apt verifies signatures as usual.
 */
function downloadPackages(packages, directory) {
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
    // Root may lack the capabilities to switch to apt's own user, who cannot write here anyway.
    ...(process.getuid() === 0 ? ['APT::Sandbox::User "root";'] : []),
  ];
  writeFileSync(config, `${settings.join('\n')}\n`);
  const apt = (...args) =>
    spawnSync('apt-get', ['-c', config, '-qq', ...args], {
      stdio: ['ignore', 'ignore', 'inherit'],
    });
  apt('update');
  const { status } = apt('install', '--download-only', '--no-install-recommends', ...packages);
  if (status !== 0) return [];
  const names = readdirSync(archives).filter((name) => name.endsWith('.deb'));
  return names.map((name) => join(archives, name));
}

/** Unpacks programs into `directory`, and writes a wrapper for each into its `bin`. */
function unpackPrograms(programs, directory) {
  const packages = packagesOf(programs, 'apt-get');
  console.error(`Unpacking ${packages.join(' and ')} into ${directory}, without installing …`);
  const [downloads, tree, bin] = ['apt', 'tree', 'bin'].map((name) => join(directory, name));
  for (const file of downloadPackages(packages, downloads)) {
    spawnSync('dpkg-deb', ['--extract', file, tree], { stdio: ['ignore', 'ignore', 'inherit'] });
  }
  rmSync(downloads, { recursive: true });
  const triplet = `${process.arch === 'x64' ? 'x86_64' : 'aarch64'}-linux-gnu`;
  mkdirSync(bin, { recursive: true });
  for (const name of programs) {
    // `usr/sbin/ip` and `sbin/ip` can be absolute links, so the real files come first.
    const candidates = ['usr/bin', 'bin', 'usr/sbin', 'sbin'].map((place) => `${place}/${name}`);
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
 * Returns installation advice if they are still missing, or null on success.
 */
export function provideDemoTools(root, host) {
  const directory = join(root, '.tmp/demo-tools');
  // Links are resolved because the demo hides /run, where NixOS keeps the links to its programs.
  const system = searchPath().flatMap((path) => (existsSync(path) ? realpathSync(path) : []));
  process.env.PATH = [...system, join(directory, 'bin')].join(':');
  const missing = () => ['ip', 'nft'].filter((name) => findProgram(name) === null);
  if (missing().length > 0 && host.packageManager === 'apt-get') {
    unpackPrograms(missing(), directory);
    if (missing().length > 0) rmSync(directory, { recursive: true });
  }
  return missing().length === 0 ? null : installAdvice(missing(), host);
}
