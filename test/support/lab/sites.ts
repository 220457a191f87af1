/**
 * Homes and clouds on a routed Internet. sites.sh describes the kinds of gateway.
 *
 *   h1 10.128.0.1 ── cloud 198.51.100.1 ──┬── 198.51.100.102 home ──┬── 192.168.1.2 h2
 *                                      backbone                     └── 192.168.1.3 h3
 *                                         └── 198.51.100.104 home ───── 192.168.1.2 h4
 *
 * Hosts are numbered in the order of their creation, and a site has the number of its first host.
 */
import { join } from 'node:path';
import { runSync } from '../shell.ts';
import { projectRoot } from '../vectors.ts';
import { Host } from './host.ts';
import { addImpairedLink } from './impaired-link.ts';
import type { Lab } from './lab.ts';

export type SiteKind = 'lenient' | 'strict' | 'open' | 'server' | 'random' | 'cgnat' | 'cloud';

interface SiteOptions {
  /** The number of hosts. The default is one. */
  readonly size?: number;
  /** Whether the hosts also have global IPv6 addresses. With `cgnat`, this is DS-Lite. */
  readonly hasIpv6?: boolean;
  /** The MTU of the line, which silently drops larger packets. */
  readonly mtu?: number;
  /** The TCP and UDP ports that a cloud's security group opens in addition to 6783. */
  readonly openPorts?: readonly number[];
}

const SCRIPT = join(projectRoot, 'test/support/lab/sites.sh');

/** Calls a function of sites.sh, and returns its output. */
const call = (...words: (string | number)[]): string =>
  runSync([
    'bash',
    '--norc',
    '-eo',
    'pipefail',
    '-c',
    '. "$0"; "$@"',
    SCRIPT,
    ...words.map(String),
  ]);

const enter = ({ netns }: Host): string[] => ['ip', 'netns', 'exec', netns];

export class Internet {
  readonly lab: Lab;
  /** The backbone's namespace, which every host reaches at `address`. */
  readonly netns: string;
  readonly address = '198.51.100.254';
  #hostCount = 0;
  #lastSpareOctet = 254;

  constructor(lab: Lab) {
    this.lab = lab;
    this.netns = lab.addNetns('backbone');
    lab.sysctl(this.netns, 'net/ipv4/ip_forward', '0');
    lab.ip(this.netns, [
      'link add br0 up address 02:00:00:00:ff:fe type bridge mcast_snooping 0',
      `addr add ${this.address}/24 dev br0`,
    ]);
  }

  /** Adds a host that is directly on the backbone, without a firewall or a default route. */
  addPublicHost(): Host {
    const number = ++this.#hostCount;
    const netns = this.#plug(`h${number}`, 'eth0');
    this.lab.ip(netns, [`addr add 198.51.100.${number}/24 dev eth0`]);
    return new Host(this.lab, number, netns, [`198.51.100.${number}`]);
  }

  addSite(kind: SiteKind, options: SiteOptions = {}): Site {
    const number = this.#hostCount + 1;
    const gateway = this.#plug(`r${number}`, 'wan', options.mtu);
    const site = new Site(this, number, gateway, kind, options);
    this.#hostCount += site.hosts.length;
    return site;
  }

  /** Returns a public address that has not been used before. */
  allocateAddress(): string {
    return `198.51.100.${--this.#lastSpareOctet}`;
  }

  /** Creates a namespace with an interface on the backbone. */
  #plug(label: string, device: string, mtu = 1500): string {
    const netns = this.lab.addNetns(label);
    this.lab.addVethPair({ netns: this.netns, device: label }, { netns, device }, mtu);
    this.lab.ip(this.netns, [`link set ${label} master br0`]);
    return netns;
  }
}

export class Site {
  /** The gateway's namespace, with the interfaces `wan` and `lan`. */
  readonly router: string;
  /** The site's hosts. The `address` of each is its private one. */
  readonly hosts: readonly Host[];
  /** The first of `hosts`. */
  readonly host: Host;
  readonly #internet: Internet;
  readonly #number: number;
  readonly #kind: SiteKind;
  readonly #isCloud: boolean;
  readonly #lanAddress: string;
  readonly #publicAddresses = new Map<Host, string>();
  #ipv6Subnet = 0;

  constructor(
    internet: Internet,
    number: number,
    router: string,
    kind: SiteKind,
    { size = 1, hasIpv6 = false, openPorts = [] }: SiteOptions,
  ) {
    const { lab } = internet;
    this.router = router;
    this.#internet = internet;
    this.#number = number;
    this.#isCloud = kind === 'cloud';
    this.#kind = kind;
    this.#lanAddress = this.#isCloud ? '10.128.0.254' : '192.168.1.1';
    call('create_gateway', router, kind, this.#lanAddress, ...openPorts);
    this.hosts = Array.from({ length: size }, (_, offset) => {
      const index = number + offset;
      const address = this.#isCloud ? `10.128.0.${index}` : `192.168.1.${2 + offset}`;
      const host = new Host(lab, index, lab.addNetns(`h${index}`), [address]);
      const { netns, label } = host;
      lab.addVethPair({ netns: router, device: label }, { netns, device: 'eth0' }, 1500);
      lab.ip(router, [`link set ${label} master lan`]);
      this.configureHost(host);
      return host;
    });
    this.host = this.hosts[0] as Host;
    for (const [offset, host] of this.hosts.entries())
      this.changeAddress(host, `198.51.100.${number + (this.#isCloud ? offset : 100)}`);
    if (hasIpv6) this.changeIpv6Prefix();
  }

  /** Gives a host its addresses and default routes, which it needs again after a reboot. */
  configureHost(host = this.host): void {
    this.#internet.lab.ip(host.netns, ['address flush dev eth0 scope global']);
    call('use_ipv4_address', this.#kind, host.address, this.#lanAddress, ...enter(host));
    if (this.#ipv6Subnet > 0) call('use_ipv6_address', this.ipv6Address(host), ...enter(host));
  }

  publicAddress(host = this.host): string {
    return this.#publicAddresses.get(host) as string;
  }

  /** Returns a host's preferred IPv6 address. */
  ipv6Address(host = this.host): string {
    return `2001:db8:${this.#number}:${this.#ipv6Subnet}::${2 + this.hosts.indexOf(host)}`;
  }

  /** Gives a home, or one host of a cloud, a new public IPv4 address, and returns it. */
  changeAddress(host = this.host, address = this.#internet.allocateAddress()): string {
    call('set_public_address', this.router, address, this.#isCloud ? host.address : '');
    for (const moved of this.#isCloud ? [host] : this.hosts)
      this.#publicAddresses.set(moved, address);
    return address;
  }

  /** Gives the site a new prefix. The hosts keep their old addresses, deprecated and unrouted. */
  changeIpv6Prefix(): void {
    call('set_ipv6_prefix', this.router, this.#number, ++this.#ipv6Subnet);
    for (const host of this.hosts) call('use_ipv6_address', this.ipv6Address(host), ...enter(host));
  }

  flushNat(): void {
    call('flush_nat', this.router);
  }

  /** Silently drops all traffic to and from the Internet. The LAN keeps working. */
  cutLine(): void {
    call('cut_line', this.router);
  }

  restoreLine(): void {
    call('restore_line', this.router);
  }

  /** Inserts a link emulator with a one-way delay into the line. Call it at most once. */
  async delayLine(delayMs: number): Promise<void> {
    const { lab, netns: backbone } = this.#internet;
    const [port, device] = [`r${this.#number}`, `line${this.#number}`];
    const modem = lab.addNetns(device);
    const link = await addImpairedLink(lab, [backbone, modem], { device, seed: this.#number });
    lab.ip(backbone, [`link set ${port} netns ${modem}`, `link set ${device} master br0`]);
    lab.ip(modem, [
      'link add br0 up type bridge mcast_snooping 0',
      ...[port, device].map((name) => `link set ${name} up master br0`),
    ]);
    await link.impair({ delayMs });
  }

  /** Returns the private IPv4 addresses outside the site to which its hosts have sent packets. */
  listPrivateDestinations(): string[] {
    return call('list_private_destinations', this.router).split('\n').filter(Boolean);
  }
}
