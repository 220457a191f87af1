/**
 * The host's programs that we need and the Debian packages that contain them; installs what is
 * missing, or says what to install by hand.
 */
import { spawnSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { createInterface } from 'node:readline';

/** Programs, and the Debian packages that contain them. */
export const RUN_TOOLS = { ip: 'iproute2', nft: 'nftables', nsenter: 'util-linux' };
export const DEMO_TOOLS = { iperf3: 'iperf3', ping: 'iputils-ping' };
/** A kernel as a process, for what this machine's may lack; `kmod` loads its modules. */
const OWN_KERNEL = { 'linux.uml': 'user-mode-linux', kmod: 'kmod' };
/** For hosts in network namespaces: tests, measurements, long runs. */
export const LAB_TOOLS = {
  ...DEMO_TOOLS,
  tcpdump: 'tcpdump',
  socat: 'socat',
  bridge: 'iproute2',
  dig: 'bind9-dnsutils',
  dnsmasq: 'dnsmasq-base',
  busybox: 'busybox-static',
  ...OWN_KERNEL,
  iptables: 'iptables',
  conntrack: 'conntrack',
};
/** These compile AEGIS-256 (deploy/package/libaegis.sh) and strip the binaries of a package. */
export const PACKAGE_TOOLS = {
  pip3: 'python3-pip',
  gcc: 'gcc',
  '/usr/include/string.h': 'libc6-dev',
  strip: 'binutils',
};
/** These do the same for the architecture that this machine does not have. */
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
/** Other overlay networks, which `npm run bench` compares with this one. */
export const BENCH_PEERS = {
  tincd: 'tinc',
  openvpn: 'openvpn',
  nebula: 'nebula',
  'nebula-cert': 'nebula',
  'wireguard-go': 'wireguard-go',
  wg: 'wireguard-tools',
  openssl: 'openssl',
  ethtool: 'ethtool',
};

/** Others may be installing, too. */
const LOCK_S = 600;

function isInstalled(program) {
  if (program.startsWith('/')) return existsSync(program);
  const places = `${process.env.PATH ?? ''}:/usr/sbin:/sbin`.split(':');
  return places.some((place) => place !== '' && existsSync(join(place, program)));
}

/** @param names packages, of which older and newer releases of Debian may not have all. */
function availableOf(names) {
  const options = { encoding: 'utf8', stdio: ['ignore', 'pipe', 'ignore'] };
  const { stdout } = spawnSync('apt-cache', ['show', '--no-all-versions', ...names], options);
  return names.filter((name) => stdout.split('\n').includes(`Package: ${name}`));
}

/** Returns the Debian packages of those programs in `tools` that are not installed. */
function missingPackages(tools) {
  const missing = Object.keys(tools).filter((tool) => !isInstalled(tool));
  return [...new Set(missing.map((tool) => tools[tool]))];
}

/**
 * Lists the packages that `installTools` would install, and asks the user for consent. Returns true
 * without asking if it would install nothing, and false if there is no terminal to ask on.
 */
export async function confirmInstall(tools) {
  const wanted = missingPackages(tools);
  if (wanted.length === 0 || !isInstalled('apt-get') || process.getuid?.() !== 0) return true;
  console.error(`These tests need Debian packages that may be large: ${wanted.join(' ')}`);
  if (!process.stdin.isTTY) {
    console.error('There is no terminal to ask on. To install them, add the option --yes.');
    return false;
  }
  const terminal = createInterface({ input: process.stdin, output: process.stderr });
  terminal.once('SIGINT', () => process.exit(130));
  const answer = await new Promise((resolve) => {
    terminal.once('close', () => resolve('')).question('Install them? [y/N] ', resolve);
  });
  terminal.close();
  return /^y(es)?$/i.test(answer.trim());
}

/** @param tools programs that are needed, each with its Debian package. */
export function installTools(tools) {
  const wanted = missingPackages(tools);
  if (wanted.length === 0) return;
  const list = wanted.join(' ');
  if (!isInstalled('apt-get')) {
    console.error(`Missing: ${list}. Install them with this system's package manager.`);
    return;
  }
  if (process.getuid?.() !== 0) {
    console.error(`Missing: ${list}. Run as root, or: apt-get install ${list}`);
    return;
  }
  console.error(`Installing ${list} …`);
  const env = { ...process.env, DEBIAN_FRONTEND: 'noninteractive' };
  const quiet = { env, stdio: ['ignore', 'ignore', 'inherit'] };
  spawnSync('apt-get', ['update', '-qq'], quiet);
  const options = ['-y', '-qq', '--no-install-recommends', '-o', `DPkg::Lock::Timeout=${LOCK_S}`];
  spawnSync('apt-get', ['install', ...options, ...availableOf(wanted)], quiet);
  const rest = missingPackages(tools);
  if (rest.length > 0) console.error(`Continuing without ${rest.join(', ')}.`);
}
