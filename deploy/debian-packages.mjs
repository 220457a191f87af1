/**
 * The host's programs that we need and the Debian packages that contain them; installs what is
 * missing, or says what to install by hand.
 */
import { spawnSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import { join } from 'node:path';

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
const ARM64 = '/usr/aarch64-linux-gnu';
/** For deploy/package/libaegis.sh, which compiles for arm64 as well. */
export const PACKAGE_TOOLS = {
  pip3: 'python3-pip',
  gcc: 'gcc',
  '/usr/include/string.h': 'libc6-dev',
  ...(process.arch === 'x64' && {
    'aarch64-linux-gnu-gcc': 'gcc-aarch64-linux-gnu',
    [`${ARM64}/include/string.h`]: 'libc6-dev-arm64-cross',
  }),
};
const PLUGINS = { '/usr/lib/cni/portmap': 'containernetworking-plugins' };
/**
 * With systemd, installing a service would also start it, now or at the next boot, and some of these
 * change the firewall.
 */
const services = (tools) => (existsSync('/run/systemd/system') ? {} : tools);
const CONTAINERS = { containerd: 'containerd', runc: 'runc' };

/** What the tests in each folder need beside RUN_TOOLS. */
export const TEST_TOOLS = {
  sim: PACKAGE_TOOLS,
  unit: {
    ...PACKAGE_TOOLS,
    ...OWN_KERNEL,
    ping: 'iputils-ping',
    socat: 'socat',
    iptables: 'iptables',
    openssl: 'openssl',
    rpmbuild: 'rpm',
    zsh: 'zsh',
    fish: 'fish',
    gpg: 'gpg',
    'gpg-agent': 'gpg-agent',
    'apt-ftparchive': 'apt-utils',
    createrepo_c: 'createrepo-c',
    dnf: 'dnf',
    kubectl: 'kubernetes-client',
    ...services({ promtool: 'prometheus' }),
  },
  e2e: {
    ...LAB_TOOLS,
    ...PACKAGE_TOOLS,
    ...PLUGINS,
    ...{
      logrotate: 'logrotate',
      openssl: 'openssl',
      'systemd-analyze': 'systemd',
      chromium: 'chromium',
      pgrep: 'procps',
    },
    ethtool: 'ethtool',
    // The programs of docs/multicast.md. Plugins of GStreamer lie in a folder for each processor.
    iperf: 'iperf',
    'gst-launch-1.0': 'gstreamer1.0-tools',
    '/usr/share/doc/gstreamer1.0-plugins-base': 'gstreamer1.0-plugins-base',
    '/usr/share/doc/gstreamer1.0-plugins-good': 'gstreamer1.0-plugins-good',
    // What virtual machines ask with. None of them starts a service.
    udhcpc: 'udhcpc',
    dhclient: 'isc-dhcp-client',
    dhcpcd: 'dhcpcd-base',
    // Programs for arm64.
    ...(process.arch === 'x64' && {
      'qemu-aarch64': 'qemu-user',
      [`${ARM64}/lib/libstdc++.so.6`]: 'libstdc++6-arm64-cross',
    }),
    ...services({
      ufw: 'ufw',
      firewalld: 'firewalld',
      'dbus-daemon': 'dbus-daemon',
      miniupnpd: 'miniupnpd-nftables',
      prometheus: 'prometheus',
      ...CONTAINERS,
      dockerd: 'docker.io',
      docker: 'docker-cli',
      'docker-compose': 'docker-compose',
      podman: 'podman',
      '/usr/lib/podman/netavark': 'netavark',
      // The only program in containers, so one that needs libraries will not do.
      '/var/lib/dpkg/info/busybox-static.list': 'busybox-static',
    }),
  },
  /** Kubernetes itself comes by test/support/cluster/programs.ts. */
  cluster: {
    ...PLUGINS,
    busybox: 'busybox-static',
    openssl: 'openssl',
    pkill: 'procps',
    ping: 'iputils-ping',
    iptables: 'iptables',
    ...services(CONTAINERS),
  },
  interop: { ...LAB_TOOLS, ethtool: 'ethtool', ...services({ dockerd: 'docker.io' }) },
  /** They boot a Debian of their own. */
  boot: {
    ...LAB_TOOLS,
    ...PACKAGE_TOOLS,
    rpmbuild: 'rpm',
    debootstrap: 'debootstrap',
    'systemd-nspawn': 'systemd-container',
  },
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

/** @param tools programs that are needed, each with its Debian package. */
export function installTools(tools) {
  const missing = () => [
    ...new Set(
      Object.keys(tools)
        .filter((tool) => !isInstalled(tool))
        .map((tool) => tools[tool]),
    ),
  ];
  const wanted = missing();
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
  const rest = missing();
  if (rest.length > 0) console.error(`Continuing without ${rest.join(', ')}.`);
}
