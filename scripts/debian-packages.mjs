/**
 * Lists the system tools that the project needs and the Debian packages that provide them. Installs
 * missing tools, or tells the user what to install.
 */
import { spawnSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { createInterface } from 'node:readline';

const TRIPLET = process.arch === 'x64' ? 'x86_64-linux-gnu' : 'aarch64-linux-gnu';
/** The official Node.js binary needs this library, which a minimal Debian lacks. */
export const NODE_LIBRARIES = { [`/usr/lib/${TRIPLET}/libatomic.so.1`]: 'libatomic1' };
/**
 * Tools needed to run a router, mapped to their Debian packages. `ping` is included because
 * `npm start` and the tour suggest it.
 */
export const RUN_TOOLS = {
  ip: 'iproute2',
  nft: 'nftables',
  nsenter: 'util-linux',
  ping: 'iputils-ping',
};
const DEMO_TOOLS = { iperf3: 'iperf3', ping: 'iputils-ping' };
/**
 * User-mode Linux, for testing features that the host's kernel may lack, and `kmod` to load its
 * modules.
 */
const UML_TOOLS = { 'linux.uml': 'user-mode-linux', kmod: 'kmod' };
/** Tools that the hosts of the chaos test use. */
export const CHAOS_TOOLS = {
  busybox: 'busybox-static',
  conntrack: 'conntrack',
  dnsmasq: 'dnsmasq-base',
  iptables: 'iptables',
  pgrep: 'procps',
  socat: 'socat',
};
/** Tools for tests, benchmarks and soak tests that simulate hosts with network namespaces. */
export const LAB_TOOLS = {
  ...DEMO_TOOLS,
  tcpdump: 'tcpdump',
  bridge: 'iproute2',
  dig: 'bind9-dnsutils',
  ...CHAOS_TOOLS,
  ...UML_TOOLS,
  conntrack: 'conntrack',
};
/** Tools for compiling AEGIS-256, and for stripping packaged binaries. */
export const PACKAGE_TOOLS = {
  pip3: 'python3-pip',
  gcc: 'gcc',
  '/usr/include/string.h': 'libc6-dev',
  strip: 'binutils',
};
/** The cross-compiler for building packages for the other supported architecture. */
export const CROSS_TOOLS =
  process.arch === 'x64'
    ? {
        'aarch64-linux-gnu-gcc': 'gcc-aarch64-linux-gnu',
        '/usr/aarch64-linux-gnu/include/string.h': 'libc6-dev-arm64-cross',
      }
    : {
        'x86_64-linux-gnu-gcc': 'gcc-x86-64-linux-gnu',
        '/usr/x86_64-linux-gnu/include/string.h': 'libc6-dev-amd64-cross',
      };
/**
 * The competing overlays that `npm run bench` compares with Weave Net, and the tools that they
 * need.
 */
export const BENCH_PEERS = {
  nebula: 'nebula',
  'nebula-cert': 'nebula',
  'wireguard-go': 'wireguard-go',
  wg: 'wireguard-tools',
  ethtool: 'ethtool',
};
/** Tools for the application tests of `npm run bench`. `redis-check-rdb` contains the server. */
export const BENCH_TOOLS = {
  'redis-benchmark': 'redis-tools',
  'redis-check-rdb': 'redis-tools',
  tc: 'iproute2',
};

/** How long to wait for the dpkg lock, in seconds. */
const LOCK_TIMEOUT_SECONDS = 600;

function isInstalled(program) {
  if (program.startsWith('/')) return existsSync(program);
  const directories = `${process.env.PATH ?? ''}:/usr/sbin:/sbin`.split(':');
  return directories.some((directory) => directory !== '' && existsSync(join(directory, program)));
}

/** Returns the packages in `names` that are available in this Debian release. */
function availablePackages(names) {
  const options = { encoding: 'utf8', stdio: ['ignore', 'pipe', 'ignore'] };
  const { stdout } = spawnSync('apt-cache', ['show', '--no-all-versions', ...names], options);
  return names.filter((name) => stdout.split('\n').includes(`Package: ${name}`));
}

/** Returns the Debian packages that provide the missing programs in `tools`. */
function missingPackages(tools) {
  const missing = Object.keys(tools).filter((tool) => !isInstalled(tool));
  return [...new Set(missing.map((tool) => tools[tool]))];
}

/**
 * Lists the packages that `installTools` would install, and asks the user for confirmation. Returns
 * true without asking if nothing would be installed. Returns false if stdin is not a terminal.
 * Exits if the user presses Ctrl+D.
 */
export async function confirmInstall(tools) {
  const wanted = missingPackages(tools);
  if (wanted.length === 0 || !isInstalled('apt-get') || process.getuid?.() !== 0) return true;
  console.error(`These tests need Debian packages that may be large: ${wanted.join(' ')}`);
  if (!process.stdin.isTTY) {
    console.error(
      'Cannot ask for confirmation without a terminal. To install these packages, add --yes.',
    );
    return false;
  }
  const lines = createInterface({ input: process.stdin, output: process.stderr, terminal: false });
  const answer = await new Promise((resolve) => {
    lines.once('close', resolve).question('Install them? [y/N] ', resolve);
  });
  lines.close();
  if (answer === undefined) {
    console.error('\nNo Debian packages were installed, and no tests were run.');
    process.exit(1);
  }
  return /^y(es)?$/i.test(answer.trim());
}

/**
 * Installs missing tools with apt-get, or tells the user what to install.
 * @param tools The required programs, mapped to their Debian packages.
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
