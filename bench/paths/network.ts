/**
 * Builds the paths between homes and a public server, and observes what happens to packets on them.
 *
 *   sender ── NAT ── line ──┬── NAT ── second home
 *                         server
 */
import { readFileSync } from 'node:fs';
import type { Host } from '../../test/support/lab/host.ts';
import { Lab } from '../../test/support/lab/lab.ts';
import { Internet, type Site } from '../../test/support/lab/sites.ts';
import { runSync } from '../../test/support/shell.ts';

export interface Path {
  readonly id: string;
  readonly title: string;
  readonly receiver: 'home' | 'server';
  /** The route that the data must take. The gateways block any better route. */
  readonly route: 'direct UDP' | 'relayed UDP' | 'direct TCP';
  /** The upload rate of the sender's line. Without it, the line has no rate limit and no delay. */
  readonly lineMbps?: number;
}

export const PATHS: readonly Path[] = [
  { id: 'direct', title: 'Direct through two NATs', receiver: 'home', route: 'direct UDP' },
  { id: 'relayed', title: 'Relayed', receiver: 'home', route: 'relayed UDP' },
  { id: 'no-udp', title: 'UDP blocked', receiver: 'server', route: 'direct TCP' },
  { id: 'line', title: '300 Mbit/s line', receiver: 'server', route: 'direct UDP', lineMbps: 300 },
  { id: 'modem', title: '40 Mbit/s modem', receiver: 'server', route: 'direct UDP', lineMbps: 40 },
];

/** The one-way delay of a line. */
const LINE_DELAY_MS = 15;
const LINE_BUFFER_BYTES = 1_000_000;
/** The share of the bytes that must take one route for a transfer to count as using it. */
const ROUTE_SHARE = 0.95;
const MAX_WIRE_FRAME_BYTES = 1514;
const NO_SEGMENTATION_OFFLOADS = 'tso off gso off tx-udp-segmentation off tx-gso-list off';
const ARRIVAL_COUNTERS = `table ip bench {
  chain arrivals {
    type filter hook prerouting priority -400
    iifname eth0 ip protocol udp counter
    iifname eth0 ip protocol tcp counter
  }
}`;

export type Counters = Record<string, number>;

/** Returns the counters that have grown, with their increase. */
export function subtractCounters(after: Counters, before: Counters): Counters {
  const changes = Object.entries(after).map(
    ([name, n]) => [name, n - (before[name] ?? 0)] as const,
  );
  return Object.fromEntries(changes.filter(([, change]) => change > 0));
}

/** Names the route of a transfer, given the bytes that arrived at each host by each protocol. */
export function classifyRoute(bytes: Counters): string {
  const { receiverUDP = 0, receiverTCP = 0, relayUDP = 0, relayTCP = 0 } = bytes;
  const total = receiverUDP + receiverTCP;
  const isMost = (part = 0): boolean => part > ROUTE_SHARE * total;
  for (const protocol of ['UDP', 'TCP']) {
    if (!isMost(bytes[`receiver${protocol}`])) continue;
    if (isMost(total - relayUDP - relayTCP)) return `direct ${protocol}`;
    if (isMost(bytes[`relay${protocol}`])) return `relayed ${protocol}`;
  }
  return `no single route (${JSON.stringify(bytes)})`;
}

const runIn = (netns: string, command: string): string =>
  runSync(['ip', 'netns', 'exec', netns, ...command.split(' ')]);

interface LinkStatistics {
  readonly ifname: string;
  readonly stats64: Record<'rx' | 'tx', { bytes: number; packets: number; dropped: number }>;
}

const readLinks = (netns: string): LinkStatistics[] => JSON.parse(runIn(netns, 'ip -s -j link'));

export class PathNetwork {
  readonly lab = new Lab();
  readonly server: Host;
  readonly sender: Host;
  readonly receiver: Host;
  /** All hosts, starting with the server. */
  readonly hosts: readonly Host[];
  readonly #internet = new Internet(this.lab);
  readonly #homes: [Site, ...Site[]];

  static async create(path: Path): Promise<PathNetwork> {
    const network = new PathNetwork(path);
    if (path.lineMbps !== undefined) await network.#limitLine(path.lineMbps);
    return network;
  }

  private constructor({ receiver, route }: Path) {
    const { lab } = this;
    const internet = this.#internet;
    this.server = internet.addPublicHost();
    lab.ip(this.server.netns, [`route add default via ${internet.address}`]);
    runIn(internet.netns, 'sysctl -qew net.bridge.bridge-nf-call-iptables=0');
    this.#homes = [internet.addSite('lenient')];
    if (receiver === 'home') this.#homes.push(internet.addSite('lenient'));
    this.sender = this.#homes[0].host;
    this.receiver = this.#homes[1]?.host ?? this.server;
    this.hosts = [this.server, ...this.#homes.map(({ host }) => host)];

    for (const { router } of this.#homes) {
      const block = (match: string): void =>
        lab.nft(router, `add rule inet firewall line oifname wan ${match} drop`);
      if (route === 'relayed UDP') block(`ip daddr != ${this.server.address}`);
      if (route === 'direct TCP') block('meta l4proto udp');
    }
    // A veth pair passes GSO batches whole. Make the first hop split them and the receiving host
    // merge them with GRO, as physical NICs do.
    for (const netns of this.#middleboxes) {
      for (const { ifname } of readLinks(netns).filter((link) => link.ifname !== 'lo'))
        runIn(netns, `ethtool -K ${ifname} ${NO_SEGMENTATION_OFFLOADS}`);
    }
    for (const { netns } of this.hosts) {
      runIn(netns, 'ethtool -K eth0 gro on');
      lab.nft(netns, ARRIVAL_COUNTERS);
    }
  }

  get #middleboxes(): string[] {
    return [this.#internet.netns, ...this.#homes.map(({ router }) => router)];
  }

  async #limitLine(mbps: number): Promise<void> {
    const [home] = this.#homes;
    await home.delayLine(LINE_DELAY_MS);
    // A bucket of two milliseconds keeps the rate when a timer is late.
    const tbf = `tbf rate ${mbps}mbit burst ${mbps * 250} limit ${LINE_BUFFER_BYTES}`;
    runIn(home.router, `tc qdisc add dev wan root ${tbf}`);
  }

  /** Returns the byte counters that `classifyRoute` needs. */
  readArrivals(): Counters {
    const counters: Counters = {};
    for (const host of new Set([this.receiver, this.server])) {
      const role = host === this.receiver ? 'receiver' : 'relay';
      const rules = runIn(host.netns, 'nft list table ip bench');
      for (const [, protocol = '', bytes] of rules.matchAll(/(udp|tcp) counter .* bytes (\d+)/g))
        counters[role + protocol.toUpperCase()] = Number(bytes);
    }
    return counters;
  }

  /** @throws {Error} If GSO batches have reached the receiver whole. */
  assertSinglePackets(): void {
    const rx = readLinks(this.receiver.netns).find(({ ifname }) => ifname === 'eth0')?.stats64.rx;
    if (rx === undefined || rx.bytes > rx.packets * MAX_WIRE_FRAME_BYTES)
      throw new Error('the wire carried packets that exceed its MTU');
  }

  /** Returns the kernel's counters of drops, and of other causes of retransmissions. */
  readDrops(): Counters {
    const perCpu = readFileSync('/proc/net/softnet_stat', 'utf8').trim().split('\n');
    const drops: Counters = {
      backlog: perCpu.reduce((sum, row) => sum + Number.parseInt(row.split(' ')[1] ?? '', 16), 0),
    };
    const nameOf = (netns: string): string => netns.slice(this.lab.prefix.length + 1);
    // A full veth ring or TUN queue counts as a transmit drop.
    for (const netns of [...this.#middleboxes, ...this.hosts.map((host) => host.netns)]) {
      for (const { ifname, stats64 } of readLinks(netns))
        drops[`${nameOf(netns)} device ${ifname}`] = stats64.tx.dropped;
      for (const qdisc of JSON.parse(runIn(netns, 'tc -s -j qdisc')))
        drops[`${nameOf(netns)} ${qdisc.kind} ${qdisc.dev}`] = qdisc.drops;
    }
    for (const { netns, label } of this.hosts) {
      const names = 'Udp*bufErrors TcpExtTCP*Drop TcpExtTCPDSACKRecvSegs TcpExtTCPSACKReorder';
      const { kernel } = JSON.parse(runIn(netns, `nstat -asjz ${names}`)) as { kernel: Counters };
      for (const [name, count] of Object.entries(kernel)) drops[`${label} ${name}`] = count;
    }
    return drops;
  }
}
