/** Defines the tools that a test file can declare with `@tools`, and their Debian packages. */

export interface Tool {
  /** Maps each program name or absolute path that must exist to its Debian package. */
  readonly packages: Readonly<Record<string, string>>;
  /**
   * A small tool takes a few megabytes with its dependencies and is installed without asking. A
   * large tool or a service needs consent. A service is never installed where systemd is running.
   */
  readonly kind: 'small' | 'large' | 'service';
}

const small = (packages: Tool['packages']): Tool => ({ packages, kind: 'small' });
const large = (packages: Tool['packages']): Tool => ({ packages, kind: 'large' });
const service = (packages: Tool['packages']): Tool => ({ packages, kind: 'service' });

/** Programs that every test in a network namespace may use without declaring them. */
export const NETWORK_TOOLS: Tool['packages'] = {
  ip: 'iproute2',
  // `ip` looks up the names of protocols in this file.
  '/etc/protocols': 'netbase',
  ss: 'iproute2',
  tc: 'iproute2',
  nft: 'nftables',
  nsenter: 'util-linux',
  ping: 'iputils-ping',
  sysctl: 'procps',
  pgrep: 'procps',
  pkill: 'procps',
};

/** Programs that come with Debian's base system or with Node, and so need no declaration. */
export const SYSTEM_PROGRAMS: readonly string[] = [
  ...['apt-get', 'bash', 'chroot', 'dpkg-deb', 'getent', 'ldd'],
  ...['mount', 'npm', 'perl', 'script', 'setpriv', 'tar', 'unshare'],
];

const CNI_PLUGINS = { '/usr/lib/cni/portmap': 'containernetworking-plugins' };
/** Test containers have no shared libraries, so they need the statically linked busybox. */
const STATIC_BUSYBOX = {
  busybox: 'busybox-static',
  '/var/lib/dpkg/info/busybox-static.list': 'busybox-static',
};

export const TOOLS: Readonly<Record<string, Tool>> = {
  busybox: small({ busybox: 'busybox-static' }),
  conntrack: small({ conntrack: 'conntrack' }),
  ethtool: small({ ethtool: 'ethtool' }),
  git: small({ git: 'git' }),
  iptables: small({
    iptables: 'iptables',
    'ip6tables-save': 'iptables',
    'iptables-save': 'iptables',
    'iptables-nft': 'iptables',
    'iptables-legacy': 'iptables',
  }),
  openssl: small({ openssl: 'openssl' }),
  socat: small({ socat: 'socat' }),
  tcpdump: small({ tcpdump: 'tcpdump' }),

  // For this tool, scripts/bootstrap.mjs installs a compiler and builds the AEGIS library from
  // source.
  aegis: large({}),
  ansible: large({ 'ansible-playbook': 'ansible-core', 'ssh-keygen': 'openssh-client' }),
  'apt-ftparchive': large({ 'apt-ftparchive': 'apt-utils' }),
  binutils: large({ strip: 'binutils' }),
  buildah: large({ buildah: 'buildah', mmdebstrap: 'mmdebstrap' }),
  chromium: large({ chromium: 'chromium' }),
  'cni-plugins': large(CNI_PLUGINS),
  createrepo_c: large({ createrepo_c: 'createrepo-c' }),
  // scripts/bootstrap.mjs adds the compiler itself, as it does for `npm run package`.
  'cross-compiler': large(
    process.arch === 'x64'
      ? { 'aarch64-linux-gnu-strip': 'binutils-aarch64-linux-gnu' }
      : { 'x86_64-linux-gnu-strip': 'binutils-x86-64-linux-gnu' },
  ),
  curl: large({ curl: 'curl' }),
  'dhcp-clients': large({ udhcpc: 'udhcpc', dhclient: 'isc-dhcp-client', dhcpcd: 'dhcpcd-base' }),
  dig: large({ dig: 'bind9-dnsutils' }),
  dnf: large({ dnf: 'dnf' }),
  dnsmasq: large({ dnsmasq: 'dnsmasq-base' }),
  fish: large({ fish: 'fish' }),
  gpg: large({ gpg: 'gpg', 'gpg-agent': 'gpg-agent' }),
  gstreamer: large({
    'gst-launch-1.0': 'gstreamer1.0-tools',
    // The plugin path depends on the architecture, so check for the documentation directories
    // instead.
    '/usr/share/doc/gstreamer1.0-plugins-base': 'gstreamer1.0-plugins-base',
    '/usr/share/doc/gstreamer1.0-plugins-good': 'gstreamer1.0-plugins-good',
  }),
  iperf: large({ iperf: 'iperf' }),
  iperf3: large({ iperf3: 'iperf3' }),
  kubectl: large({ kubectl: 'kubernetes-client' }),
  // test/support/cluster/programs.ts installs Kubernetes, containerd and the CNI plugins itself.
  kubernetes: large({}),
  lintian: large({ lintian: 'lintian' }),
  logrotate: large({ logrotate: 'logrotate' }),
  netcat: large({ 'nc.openbsd': 'netcat-openbsd' }),
  python3: large({ python3: 'python3', '/usr/bin/python3': 'python3' }),
  'qemu-aarch64': large(
    process.arch === 'x64'
      ? {
          'qemu-aarch64': 'qemu-user',
          '/usr/aarch64-linux-gnu/lib/libstdc++.so.6': 'libstdc++6-arm64-cross',
          '/usr/aarch64-linux-gnu/lib/libatomic.so.1': 'libatomic1-arm64-cross',
        }
      : {},
  ),
  'qemu-system-aarch64': large({
    'qemu-system-aarch64': 'qemu-system-arm',
    '/usr/lib/binfmt.d/qemu-aarch64.conf': 'qemu-user-static',
    'mkfs.ext4': 'e2fsprogs',
  }),
  'qemu-system-x86_64': large({
    'qemu-system-x86_64': 'qemu-system-x86',
    kmod: 'kmod',
    ...STATIC_BUSYBOX,
  }),
  qrencode: large({ qrencode: 'qrencode' }),
  // This is the server's binary under another name, in a package that starts no service.
  redis: large({ 'redis-check-rdb': 'redis-tools' }),
  rpm: large({ rpm: 'rpm', rpmbuild: 'rpm' }),
  'systemd-analyze': large({ 'systemd-analyze': 'systemd' }),
  'systemd-nspawn': large({ 'systemd-nspawn': 'systemd-container', debootstrap: 'debootstrap' }),
  // test/support/lab/tailscale.ts builds it with Go.
  tailscale: large({}),
  'user-mode-linux': large({ 'linux.uml': 'user-mode-linux', kmod: 'kmod' }),
  wget: large({ wget: 'wget' }),
  wireguard: large({ 'wg-quick': 'wireguard-tools', 'wireguard-go': 'wireguard-go' }),
  zsh: large({ zsh: 'zsh' }),

  caddy: service({ caddy: 'caddy' }),
  docker: service({ dockerd: 'docker.io', docker: 'docker-cli', ...STATIC_BUSYBOX }),
  fail2ban: service({ 'fail2ban-client': 'fail2ban' }),
  firewalld: service({ firewalld: 'firewalld', 'dbus-daemon': 'dbus-daemon' }),
  miniupnpd: service({ miniupnpd: 'miniupnpd-nftables' }),
  nginx: service({ nginx: 'nginx' }),
  podman: service({ podman: 'podman', runc: 'runc', '/usr/lib/podman/netavark': 'netavark' }),
  postfix: service({ postfix: 'postfix' }),
  prometheus: service({ prometheus: 'prometheus', promtool: 'prometheus' }),
  // This package would replace systemd-resolved, so it is treated like a service.
  resolvconf: service({ resolvconf: 'openresolv' }),
  ufw: service({ ufw: 'ufw' }),
};

/** Returns the programs and Debian packages of the named tools, filtered by `kind`. */
export function requiredPackages(names: readonly string[], kind: Tool['kind']): Tool['packages'] {
  const tools = names.flatMap((name) => TOOLS[name] ?? []).filter((tool) => tool.kind === kind);
  return Object.assign({}, ...tools.map((tool) => tool.packages));
}
