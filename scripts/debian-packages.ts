/** Lists the system tools that the project needs, and the Debian packages that provide them. */
import { createInterface } from 'node:readline';
import { isInstalled, missingPackages, type Tools } from './apt.mjs';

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
};
/** Tools for compiling AEGIS-256, and for stripping packaged binaries. */
export const PACKAGE_TOOLS = {
  pip3: 'python3-pip',
  gcc: 'gcc',
  '/usr/include/string.h': 'libc6-dev',
  strip: 'binutils',
};
/** The cross-compiler for building packages for the other supported architecture. */
export const CROSS_TOOLS: Tools =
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

/**
 * Lists the packages that `installTools` would install, and asks the user for confirmation. Returns
 * true without asking if nothing would be installed. Returns false if stdin is not a terminal.
 * Exits if the user presses Ctrl+D.
 */
export async function confirmInstall(tools: Tools): Promise<boolean> {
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
  const answer = await new Promise<string | undefined>((resolve) => {
    lines.once('close', resolve).question('Install them? [y/N] ', resolve);
  });
  lines.close();
  if (answer === undefined) {
    console.error('\nNo Debian packages were installed, and no tests were run.');
    process.exit(1);
  }
  return /^y(es)?$/i.test(answer.trim());
}
