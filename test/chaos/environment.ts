/** Generates the hosts that a scenario runs on, and the shell commands that set them up. */
import type { Random } from './random.js';

export type Lan = 'lan1' | 'lan2';
export const LANS: readonly Lan[] = ['lan1', 'lan2'];
export const subnetOf = (lan: Lan): string => `192.168.${lan.slice(-1)}.0/24`;

/** The properties of a host that never change during a scenario. */
export interface HostEnvironment {
  readonly id: string;
  /** The ID of the first host at this host's site. A site is either public or behind one NAT. */
  readonly site: string;
  readonly isBehindNat: boolean;
  readonly mtu: number;
  readonly lans: readonly Lan[];
  readonly firewall: keyof typeof FIREWALLS;
  readonly forwards: boolean;
  readonly rpFilter: number;
  readonly hasIpv6: boolean;
  readonly hasLocalResolver: boolean;
  /** A port that another program has taken before the router starts, in socat's notation. */
  readonly takenPort: string | null;
}

export interface Environment {
  readonly hosts: readonly HostEnvironment[];
  /** Whether the scenario is about outages: its only faults are the loss of a host or a site. */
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
      isBehindNat: nat() && index > 0,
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

interface Site {
  readonly size: number;
  readonly isBehindNat: boolean;
}

/** Returns the environment of an outage scenario, whose hosts have no other difficulty. */
export function createSites(sites: readonly Site[]): Environment {
  const hosts: HostEnvironment[] = [];
  for (const { size, isBehindNat } of sites) {
    const first = hosts.length;
    for (let index = first; index < first + size; index++) {
      hosts.push({
        ...{ id: `host${index + 1}`, site: `host${first + 1}`, isBehindNat },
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
  const first = { size: hasOnePublicHost ? 1 : 1 + random.below(2), isBehindNat: false };
  const sites = [first];
  for (let left = 3 + random.below(3) - first.size; left > 0; ) {
    const size = 1 + random.below(Math.min(left, 3));
    sites.push({ size, isBehindNat: hasOnePublicHost || random.chance(0.4) });
    left -= size;
  }
  return createSites(sites);
}

/** Returns the name of the underlay port that a host uses. It is shared behind a NAT. */
export const uplinkOf = ({ id, site, isBehindNat }: HostEnvironment): string =>
  isBehindNat ? site : id;

export function listSetupCommands({ hosts }: Environment): string[] {
  return hosts.flatMap((host) => {
    const { id, mtu, isBehindNat, lans, takenPort } = host;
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
    const nat = host.site === id ? 'nat' : `nat-of-${host.site}`;
    return [
      `add_host ${id} ${mtu} ${isBehindNat ? nat : 'public'} ${lans.join(' ')}`.trim(),
      ...bootScript.map((command) => `at_boot ${id} '${command}'`),
      `power_on ${id}`,
    ];
  });
}
