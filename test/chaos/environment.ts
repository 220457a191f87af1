/** Generates the hosts that a scenario runs on, and the shell commands that set them up. */
import { NEIGHBOURS, type Neighbour } from '../support/lab/neighbours.ts';
import type { Random } from './random.ts';

export type Lan = 'lan1' | 'lan2';
export const LANS: readonly Lan[] = ['lan1', 'lan2'];
export const subnetOf = (lan: Lan): string => `192.168.${lan.slice(-1)}.0/24`;

/** The gateways of homes, which admit no connections. ../support/lab/sites.sh describes them. */
const HOME_KINDS = ['lenient', 'strict', 'cgnat'] as const;

/** A public site has no gateway, and a cloud has 1:1 NAT. */
type SiteKind = 'public' | 'cloud' | (typeof HOME_KINDS)[number];

export const isHome = ({ siteKind }: HostEnvironment): boolean =>
  HOME_KINDS.some((kind) => kind === siteKind);

/** The properties of a host that never change during a scenario. */
export interface HostEnvironment {
  readonly id: string;
  /** The ID of the first host at this host's site. */
  readonly site: string;
  readonly siteKind: SiteKind;
  /** Whether the site's gateway also routes IPv6, through its stateful firewall. */
  readonly hasGlobalIpv6?: boolean;
  readonly mtu: number;
  readonly lans: readonly Lan[];
  readonly firewall: keyof typeof FIREWALLS;
  readonly forwards: boolean;
  readonly rpFilter: number;
  readonly hasIpv6: boolean;
  readonly hasLocalResolver: boolean;
  /** A port that another program has taken before the router starts, in socat's notation. */
  readonly takenPort: string | null;
  /** The programs that start before the router. Without this list, the host has no neighbours. */
  readonly firstNeighbours?: readonly Neighbour[];
}

export interface Environment {
  readonly hosts: readonly HostEnvironment[];
  /** Whether the scenario is about outages: it has faults of power and of sites' lines. */
  readonly hasOutages: boolean;
  /** Whether the underlay is a trusted subnet, so that the kernel forwards the traffic. */
  readonly usesKernelPath: boolean;
  /** Whether hosts join by DNS name instead of by address. */
  readonly joinsByName: boolean;
  /** How many hosts join before the first random step. */
  readonly initialMembers: number;
}

const DROP_INPUT = [
  'iptables -P INPUT DROP',
  'iptables -A INPUT -i lo -j ACCEPT',
  'iptables -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT',
  'iptables -A INPUT -p icmp -j ACCEPT',
  'iptables -A INPUT -p tcp --dport 80 -j ACCEPT',
  'iptables -A INPUT -p udp --dport 81 -j ACCEPT',
];

/** Opens the ports that the manual lists. */
export const OPEN_PORTS = [
  'iptables -A INPUT -p tcp --dport 6783 -j ACCEPT',
  'iptables -A INPUT -p udp --dport 6783:6784 -j ACCEPT',
];

const FIREWALLS = {
  none: [],
  'drop-forward': ['iptables -P FORWARD DROP'],
  'drop-input': [...DROP_INPUT, ...OPEN_PORTS, 'iptables -P FORWARD DROP'],
  /** The operator has not opened the ports, and relies on `weave doctor`. */
  closed: DROP_INPUT,
} as const;

const LANS_BY_HOST: readonly (readonly Lan[])[] = [['lan1'], ['lan1', 'lan2'], ['lan2']];
const PORTS_TO_TAKE = [
  'UDP4-RECV:6787',
  'TCP4-LISTEN:6787,bind=127.0.0.1',
  'TCP4-LISTEN:6782,bind=127.0.0.1',
  'UDP4-RECV:67',
];

const LOCAL_RESOLVER = [
  'dnsmasq --conf-file=/dev/null --user=root --no-resolv --no-hosts --cache-size=0' +
    ' --listen-address=127.0.0.1 --bind-interfaces --server=198.51.100.53' +
    ' --server=/weave.local/127.0.0.1#6787',
  'echo nameserver 127.0.0.1 >/etc/resolv.conf',
];

export function generateEnvironment(random: Random): Environment {
  // Each difficulty is absent from most scenarios, because it would hide the effects of others.
  const sometimes = (probability: number): (() => boolean) => {
    const isPresent = random.chance(probability);
    return () => isPresent && random.chance(0.6);
  };
  const nat = sometimes(0.4);
  const narrow = sometimes(0.2);
  const firewall = sometimes(0.4);
  const noIpv6 = sometimes(0.3);
  const resolver = sometimes(0.25);
  const takenPort = sometimes(0.2);
  const hosts = Array.from({ length: 3 + random.below(3) }, (_, index): HostEnvironment => {
    return {
      id: `host${index + 1}`,
      site: `host${index + 1}`,
      siteKind: nat() && index > 0 ? random.pick(HOME_KINDS) : 'public',
      mtu: narrow() ? random.pick([1304, 1420]) : 1500,
      lans: LANS_BY_HOST[index] ?? [],
      firewall: firewall() ? random.pick(['drop-forward', 'drop-input', 'closed']) : 'none',
      forwards: random.chance(0.6),
      rpFilter: random.below(3),
      hasIpv6: !noIpv6(),
      hasLocalResolver: resolver(),
      takenPort: takenPort() ? random.pick(PORTS_TO_TAKE) : null,
    };
  });
  return {
    hosts,
    hasOutages: false,
    usesKernelPath: random.chance(0.3),
    joinsByName: random.chance(0.5),
    initialMembers: Math.min(2 + random.below(3), hosts.length),
  };
}

/** Returns the programs that can run on a host. ufw would replace another firewall's policies. */
export const listPossibleNeighbours = ({ firewall }: HostEnvironment): Neighbour[] =>
  NEIGHBOURS.filter((name) => name !== 'compose' && (name !== 'ufw' || firewall === 'none'));

/** Generates hosts that can have neighbours, of which some start before the routers. */
export function generateCrowd(random: Random): Environment {
  const environment = generateEnvironment(random);
  const hosts = environment.hosts.map((host) => ({
    ...host,
    firstNeighbours: listPossibleNeighbours(host).filter(() => random.chance(0.4)),
  }));
  return { ...environment, hosts };
}

export const isCrowded = ({ hosts }: Environment): boolean =>
  hosts.some(({ firstNeighbours }) => firstNeighbours !== undefined);

interface Site extends Pick<HostEnvironment, 'siteKind' | 'hasGlobalIpv6'> {
  readonly size: number;
}

/** Returns the environment of an outage scenario, whose hosts have no other difficulty. */
export function createSites(sites: readonly Site[]): Environment {
  const hosts: HostEnvironment[] = [];
  for (const { size, ...line } of sites) {
    const first = hosts.length;
    for (let index = first; index < first + size; index++) {
      hosts.push({
        ...{ id: `host${index + 1}`, site: `host${first + 1}`, ...line },
        ...{ mtu: 1500, lans: LANS_BY_HOST[index] ?? [], firewall: 'none', takenPort: null },
        ...{ forwards: true, rpFilter: 0, hasIpv6: true, hasLocalResolver: true },
      });
    }
  }
  const initialMembers = hosts.length;
  return { hosts, hasOutages: true, usesKernelPath: false, joinsByName: false, initialMembers };
}

/** Divides three to five hosts into sites. Half of the time, only the first host is public. */
export function generateSites(random: Random): Environment {
  const hasOnePublicHost = random.chance(0.5);
  const generateSite = (size: number, isPublic: boolean): Site => {
    const siteKind = random.pick<SiteKind>(isPublic ? ['public', 'cloud', 'cloud'] : HOME_KINDS);
    return { size, siteKind, hasGlobalIpv6: siteKind !== 'public' && random.chance(0.5) };
  };
  const first = generateSite(hasOnePublicHost ? 1 : 1 + random.below(2), true);
  const sites = [first];
  for (let left = 3 + random.below(3) - first.size; left > 0;) {
    const size = 1 + random.below(Math.min(left, 2));
    sites.push(generateSite(size, !hasOnePublicHost && random.chance(0.4)));
    left -= size;
  }
  return { ...createSites(sites), joinsByName: random.chance(0.5) };
}

/** Returns the name of the underlay port that a host uses. It is shared behind a gateway. */
export const uplinkOf = ({ id, site, siteKind }: HostEnvironment): string =>
  siteKind === 'public' ? id : site;

/** Returns the namespace of the gateway of a host whose site has one. */
export const gatewayOf = ({ site }: HostEnvironment): string => site.replace('host', 'site');

/** Returns the address of a host behind a gateway. */
export const privateAddress = ({ id, site }: HostEnvironment): string =>
  `172.20.${site.slice(-1)}.${id.slice(-1)}`;

/** The address from which a host's Internet traffic comes while it runs wg-quick. */
export const VPN_ADDRESS = '192.0.2.250';

export const floatingAddress = (host: HostEnvironment): string =>
  `${host.siteKind === 'public' ? '192.0.2' : `172.20.${host.site.slice(-1)}`}.15${host.id.slice(-1)}`;

function listNeighbourCommands(host: HostEnvironment): string[] {
  if (host.firstNeighbours === undefined) return [];
  return [
    `admit_neighbours ${host.id} ${floatingAddress(host)}`,
    ...host.firstNeighbours.map((name) => `start_neighbour ${host.id} ${name}`),
  ];
}

function listSiteCommands(host: HostEnvironment): string[] {
  if (host.siteKind === 'public' || host.site !== host.id) return [];
  return [
    `add_site ${gatewayOf(host)} ${host.siteKind}`,
    ...(host.hasGlobalIpv6 ? [`next_ipv6_prefix ${gatewayOf(host)}`] : []),
  ];
}

export function listSetupCommands(environment: Environment): string[] {
  const commands = environment.hosts.flatMap((host) => {
    const { id, mtu, siteKind, lans, takenPort } = host;
    const sysctls = [
      `net.ipv4.ip_forward=${Number(host.forwards)}`,
      `net.ipv4.conf.all.rp_filter=${host.rpFilter}`,
      `net.ipv6.conf.all.disable_ipv6=${Number(!host.hasIpv6)}`,
    ];
    const bootScript = [
      `sysctl -qw ${sysctls.join(' ')}`,
      ...FIREWALLS[host.firewall],
      ...(host.hasLocalResolver ? LOCAL_RESOLVER : []),
      ...(takenPort === null ? [] : [`socat -u ${takenPort} /dev/null >/dev/null 2>&1 &`]),
    ];
    const site = siteKind === 'public' ? siteKind : gatewayOf(host);
    return [
      ...listSiteCommands(host),
      `add_host ${id} ${mtu} ${site} ${lans.join(' ')}`.trim(),
      ...bootScript.map((command) => `at_boot ${id} '${command}'`),
      `power_on ${id}`,
      ...listNeighbourCommands(host),
    ];
  });
  return isCrowded(environment) ? ['add_provider', ...commands] : commands;
}
