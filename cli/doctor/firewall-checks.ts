/**
 * Defines the probe packets that a host's firewall must allow, and the problems that `weave doctor`
 * prints when they are dropped. The router sends the probes; see
 * host/firewall/probe-firewall.ts.
 */

import type {
  FirewallDrop,
  PacketVerdict,
  ProbePacket,
} from '../../lib/api/firewall-probe-endpoints.js';
import { NFT_TABLE } from '../../lib/api/host-resource-names.js';
import type { ConnectionStatusReport, RouterStatusReport } from '../../lib/api/status-report.js';
import {
  EXPOSE_PSEUDO_CONTAINER_ID,
  type WorkloadAttachmentInfo,
} from '../../lib/api/workload-endpoints.js';
import {
  cidrContains,
  FAMILIES,
  type Family,
  getAddressBitLength,
  getCidrBounds,
  ipFromBytes,
  networkOf,
  parseCidr,
  parseEndpoint,
  parseIp,
  stripPrefixLength,
} from '../../lib/core/ip.js';
import { MAX_LANES } from '../../lib/core/limits.js';
import { getLaneUdpPort } from '../../lib/core/mesh-ports.js';
import { createFault, createWarning, fixByCommand, type Problem } from '../../lib/core/problem.js';
import {
  getPeerUdpPort,
  isConnectionOverTcp,
  isFastdpHeartbeatMissing,
  isPeerUnresponsive,
} from '../../lib/health/connection-problems.js';
import type { ResolvedEndpoint } from '../../lib/health/find-endpoint.js';
import { assessHostHealth } from '../../lib/health/host-health.js';
import type { HostInspector } from '../host-actions.js';

/**
 * A kind of traffic that the host's firewall should allow, and the rule that allows it in the
 * syntax of each tool.
 */
interface TrafficClass {
  readonly problemSubject: string;
  /** A description of the traffic for error messages, such as "packets between workloads". */
  readonly description: string;
  readonly ufwRule: string;
  readonly firewalldRule: string;
  readonly iptablesRule: string;
  readonly nftRule: string;
  /** Whether the administrator may be blocking this traffic on purpose. */
  readonly mayBeBlockedOnPurpose: boolean;
}

export interface FirewallProbe {
  readonly packet: ProbePacket;
  readonly traffic: TrafficClass;
  /**
   * Describes the reply packets and the firewall rule that allows them. Null if replies need no
   * separate rule.
   */
  readonly replyTraffic: TrafficClass | null;
  /** Whether this host must route the packet between the overlay and another IPv4 network. */
  readonly needsForwarding?: boolean;
}

export interface FirewallProbeInputs {
  readonly report: RouterStatusReport;
  readonly attachments: readonly WorkloadAttachmentInfo[];
  readonly listeningPorts: HostInspector['listeningPorts'];
  /** Whether this host forwards packets and has a default route. */
  readonly isGateway: boolean;
  /** The address at which other hosts reach this host, in CIDR notation. */
  readonly underlayCidr?: string | null;
}

const MAX_HOSTS = 4;
const MAX_SERVICES = 16;
/**
 * The IP addresses that firewall probes use to represent a host on the internet. They are reserved
 * for documentation (RFC 5737, RFC 3849), so firewalls are unlikely to have specific rules for
 * them.
 */
const EXTERNAL_ADDRESS = { 4: '203.0.113.113', 6: '2001:db8::113' } as const;
const CLIENT_PORT = 49_152;
const HTTPS = 443;
/**
 * firewalld arguments that put the bridge in the trusted zone. `--add-port` is not used, because it
 * would open the port to all of the host's networks.
 */
const TRUST_OVERLAY = '--zone=trusted --change-interface=weave';

export function buildFirewallProbes(inputs: FirewallProbeInputs): FirewallProbe[] {
  const { report, underlayCidr = null } = inputs;
  return [
    // A host that has peers may connect to them without accepting connections itself.
    ...(isAwaitingFirstPeer(report) ? buildJoinProbes(report.Router.Port, underlayCidr) : []),
    ...underlayProbes(report),
    ...FAMILIES.flatMap((family) => overlayProbes(inputs, family)),
  ];
}

/** Returns whether this host knows no other host, so that the next one has to connect to it. */
export const isAwaitingFirstPeer = (report: RouterStatusReport): boolean =>
  assessHostHealth(report).length <= 1;

/**
 * Builds the probes for the traffic of a new host. They come from this host's own subnet, because
 * firewalls often open a port only to the LAN.
 */
export function buildJoinProbes(toPort: number, underlayCidr: string | null): FirewallProbe[] {
  if (underlayCidr === null) return [];
  const to = stripPrefixLength(underlayCidr);
  const from = findUnusedAddress(underlayCidr, [to]) ?? EXTERNAL_ADDRESS[detectFamily(to)];
  return (['tcp', 'udp'] as const).map((protocol) => {
    const probe = inboundProbe({ protocol, from, fromPort: CLIENT_PORT, to, toPort });
    const purpose = protocol === 'tcp' ? 'need to join' : 'need for full speed';
    const description = `incoming ${protocol.toUpperCase()} to port ${toPort}, which other hosts ${purpose}`;
    const mayBeBlockedOnPurpose = protocol === 'udp';
    return {
      ...probe,
      traffic: { ...probe.traffic, problemSubject: 'firewall', description, mayBeBlockedOnPurpose },
    };
  });
}

/**
 * Builds the probes for overlay traffic. IPv4 and IPv6 are probed separately because their rules
 * differ.
 */
function overlayProbes(
  { attachments, listeningPorts, isGateway }: FirewallProbeInputs,
  family: Family,
): FirewallProbe[] {
  const exposed = findHostCidr(attachments, family);
  const workload = attachments
    .filter(({ target, isOff }) => target !== EXPOSE_PSEUDO_CONTAINER_ID && isOff !== true)
    .flatMap(({ cidrs }) => cidrs.find(hasFamily(family)) ?? [])[0];
  const inUse = attachments.flatMap(({ cidrs }) => cidrs.map(stripPrefixLength));
  const probes: FirewallProbe[] = [];
  const other = exposed === undefined ? null : findUnusedAddress(exposed, inUse);
  if (exposed !== undefined && other !== null) {
    for (const toPort of listeningPorts(family).slice(0, MAX_SERVICES)) {
      probes.push(serviceProbe({ ...client(other), to: stripPrefixLength(exposed), toPort }));
    }
    if (isGateway && family === 4) probes.push(forwardingProbe(other));
  }
  if (workload !== undefined) {
    const from = findUnusedAddress(workload, inUse) ?? EXTERNAL_ADDRESS[family];
    const to = stripPrefixLength(workload);
    probes.push(bridgedProbe({ ...client(from), to, toPort: HTTPS }, attachments));
  }
  return probes;
}

const client = (from: string) => ({ protocol: 'tcp', from, fromPort: CLIENT_PORT }) as const;

const detectFamily = (text: string | null): Family => (text?.includes(':') ? 6 : 4);
const hasFamily = (family: Family) => (cidr: string) => detectFamily(cidr) === family;

/** Returns this host's overlay address in CIDR notation. */
const findHostCidr = (
  attachments: readonly WorkloadAttachmentInfo[],
  family: Family,
): string | undefined =>
  attachments
    .find(({ target }) => target === EXPOSE_PSEUDO_CONTAINER_ID)
    ?.cidrs.find(hasFamily(family));

/** Returns the highest address in a subnet that no local workload uses. */
function findUnusedAddress(cidr: string, inUse: readonly string[]): string | null {
  const network = networkOf(parseCidr(cidr));
  const [first, last] = getCidrBounds(network);
  for (let address = last - 1n; address > first; address--) {
    const digits = address.toString(16).padStart(getAddressBitLength(network.address) / 4, '0');
    const text = ipFromBytes(Buffer.from(digits, 'hex'));
    if (!inUse.includes(text)) return text;
  }
  return null;
}

function underlayProbes({
  Router: { Connections, Port },
  WeaveNet: local,
}: RouterStatusReport): FirewallProbe[] {
  const hostsWhere = (isAffected: typeof isPeerUnresponsive) => {
    const ends = (Connections ?? [])
      .filter((connection, index) => isAffected(connection, local?.Connections[index]))
      .flatMap((connection) => {
        const ip = parseEndpoint(connection.Address)?.ip;
        return ip === undefined ? [] : { ip, port: getPeerUdpPort(connection, Port) };
      });
    return [...new Map(ends.map((end) => [end.ip, end])).values()].slice(0, MAX_HOSTS);
  };
  return [
    ...hostsWhere(isPeerUnresponsive).flatMap(({ ip: host, port }) =>
      (['tcp', 'udp'] as const).flatMap((protocol) => {
        const fromPort = protocol === 'udp' ? Port : CLIENT_PORT;
        return [
          outboundProbe({ protocol, from: null, fromPort, to: host, toPort: port }),
          inboundProbe({ protocol, from: host, fromPort: port, to: null, toPort: Port }),
        ];
      }),
    ),
    ...hostsWhere((_connection, extra) => isConnectionOverTcp(extra))
      .flatMap(({ ip: host, port }) => [
        outboundProbe({ protocol: 'udp', from: null, fromPort: Port, to: host, toPort: port }),
        inboundProbe({ protocol: 'udp', from: host, fromPort: port, to: null, toPort: Port }),
      ])
      // Traffic still flows over TCP, so a rule that blocks UDP is only a warning.
      .map(({ packet, traffic, replyTraffic }) => ({
        packet,
        traffic: { ...traffic, mayBeBlockedOnPurpose: true },
        replyTraffic: replyTraffic && { ...replyTraffic, mayBeBlockedOnPurpose: true },
      })),
    ...hostsWhere(isFastdpHeartbeatMissing).map(({ ip: host }) => {
      const ends = { from: host, fromPort: CLIENT_PORT, to: null, toPort: Port + 1 };
      const probe = inboundProbe({ protocol: 'udp', ...ends });
      const description = `${probe.traffic.description}, which disables the kernel fast path`;
      const traffic = {
        ...probe.traffic,
        problemSubject: 'fastdp',
        description,
        mayBeBlockedOnPurpose: true,
      };
      return { ...probe, traffic };
    }),
    ...(Connections ?? [])
      .flatMap((connection) => blockedLanes(connection, Port))
      .slice(0, MAX_HOSTS),
  ];
}

/**
 * Builds a firewall probe if a connection reports that the UDP port of a lane is blocked. A lane is
 * an additional data plane thread with its own UDP port. The probe tests only one port, but the
 * suggested fix opens the ports of all lanes.
 */
function blockedLanes(
  { State, Address, Attrs }: ConnectionStatusReport,
  meshPort: number,
): FirewallProbe[] {
  const [, lane] = /^lane(\d)/.exec(`${Attrs?.['blocked']}`) ?? [];
  const from = parseEndpoint(Address)?.ip;
  if (State !== 'established' || lane === undefined || from === undefined) return [];
  const toPort = getLaneUdpPort(meshPort, Number(lane));
  const packet = { protocol: 'udp', from, fromPort: toPort, to: null, toPort } as const;
  const probe = inboundProbe(packet, [
    getLaneUdpPort(meshPort, 1),
    getLaneUdpPort(meshPort, MAX_LANES),
  ]);
  const description = `${probe.traffic.description}, which limits encrypted throughput`;
  return [
    {
      ...probe,
      traffic: {
        ...probe.traffic,
        problemSubject: 'lanes',
        description,
        mayBeBlockedOnPurpose: true,
      },
    },
  ];
}

/**
 * Builds a firewall probe for traffic from another host to this host.
 * @param ports The port that the suggested fix opens, or the first and last port of a range.
 */
const inboundProbe = (packet: ProbePacket, ports = [packet.toPort]): FirewallProbe => {
  const { protocol, from, toPort } = packet;
  const trafficClass = {
    problemSubject: `to ${from}`,
    description: `incoming ${protocol.toUpperCase()} from ${from} to port ${toPort}`,
    ufwRule: `allow ${ports.join(':')}/${protocol}`,
    firewalldRule: `--add-port=${ports.join('-')}/${protocol}`,
    iptablesRule: `-p ${protocol} --dport ${ports.join(':')}`,
    nftRule: `${protocol} dport ${ports.join('-')}`,
    mayBeBlockedOnPurpose: false,
  };
  return { packet, traffic: trafficClass, replyTraffic: null };
};

/** Builds a firewall probe for traffic that originates on this host. */
const outboundProbe = (packet: ProbePacket): FirewallProbe => {
  const { protocol, to, toPort } = packet;
  const trafficClass = {
    problemSubject: `to ${to}`,
    description: `outgoing ${protocol.toUpperCase()} to port ${toPort} of ${to}`,
    ufwRule: `allow out ${toPort}/${protocol}`,
    firewalldRule: `--add-port=${toPort}/${protocol}`,
    iptablesRule: `-p ${protocol} --dport ${toPort}`,
    nftRule: `${protocol} dport ${toPort}`,
    mayBeBlockedOnPurpose: false,
  };
  const replyClass = {
    ...trafficClass,
    description: `replies from ${protocol.toUpperCase()} port ${toPort} of ${to}`,
    ufwRule: `allow proto ${protocol} from ${to} port ${toPort}`,
    iptablesRule: `-p ${protocol} --sport ${toPort} -m conntrack --ctstate ESTABLISHED`,
    nftRule: `${protocol} sport ${toPort} ct state established`,
  };
  return { packet, traffic: trafficClass, replyTraffic: replyClass };
};

/** Builds a firewall probe for connections from the overlay network to a service on this host. */
const serviceProbe = (packet: ProbePacket): FirewallProbe => {
  const { protocol, toPort } = packet;
  const service = `${protocol.toUpperCase()} port ${toPort}`;
  const trafficClass = {
    problemSubject: 'services',
    description: `connections from the overlay to ${service} of this host`,
    ufwRule: `allow in on weave to any port ${toPort} proto ${protocol}`,
    firewalldRule: TRUST_OVERLAY,
    iptablesRule: `-i weave -p ${protocol} --dport ${toPort}`,
    nftRule: `iifname "weave" ${protocol} dport ${toPort}`,
    mayBeBlockedOnPurpose: true,
  };
  return { packet, traffic: trafficClass, replyTraffic: null };
};

const bridgedProbe = (
  packet: ProbePacket & { readonly from: string; readonly to: string },
  attachments: readonly WorkloadAttachmentInfo[],
): FirewallProbe => {
  const ends = [packet.from, packet.to].map(parseIp);
  const isWithinSubnet = attachments
    .flatMap(({ cidrs }) => cidrs.map((cidr) => networkOf(parseCidr(cidr))))
    .some((subnet) => ends.every((address) => cidrContains(subnet, address)));
  const trafficClass = {
    problemSubject: 'workloads',
    description: 'packets between workloads',
    ufwRule: 'route allow in on weave out on weave',
    firewalldRule: TRUST_OVERLAY,
    iptablesRule: '-i weave -o weave',
    nftRule: 'iifname "weave" oifname "weave"',
    mayBeBlockedOnPurpose: false,
  };
  return { packet: { ...packet, isWithinSubnet }, traffic: trafficClass, replyTraffic: null };
};

export interface TracedFlow {
  readonly source: ResolvedEndpoint;
  readonly destination: ResolvedEndpoint;
  readonly protocol: 'tcp' | 'udp';
  readonly port: number;
}

/**
 * Builds the firewall probe for `weave trace`. Returns null if neither the source nor the
 * destination is on this host, or if either address is unknown.
 */
export function buildTraceProbe(
  { source, destination, protocol, port }: TracedFlow,
  localPeer: string,
  attachments: readonly WorkloadAttachmentInfo[],
): FirewallProbe | null {
  const exposed =
    findHostCidr(attachments, detectFamily(destination.address ?? source.address)) ?? null;
  const inUse = attachments.flatMap(({ cidrs }) => cidrs.map(stripPrefixLength));
  const local = exposed && stripPrefixLength(exposed);
  const isHere = (end: ResolvedEndpoint): boolean => end.peer === localPeer;
  const from =
    source.address ?? (isHere(source) ? local : exposed && findUnusedAddress(exposed, inUse));
  const to = destination.address ?? (isHere(destination) ? local : null);
  if (from === null || to === null || !(isHere(source) || isHere(destination))) return null;
  const packet = { protocol, from, fromPort: CLIENT_PORT, to, toPort: port };
  if (from === local) return outboundProbe(packet);
  if (to === local) return serviceProbe(packet);
  const subnets = attachments.flatMap(({ cidrs }) => cidrs.map(parseCidr));
  const isInOverlay = subnets.some((subnet) => cidrContains(networkOf(subnet), parseIp(to)));
  if (isInOverlay || detectFamily(to) === 6) return bridgedProbe(packet, attachments);
  const { traffic, replyTraffic } = forwardingProbe(from);
  const required = { ...traffic, mayBeBlockedOnPurpose: false };
  return { packet, traffic: required, replyTraffic, needsForwarding: true };
}

const forwardingProbe = (workload: string): FirewallProbe => {
  const common = {
    problemSubject: 'forwarding',
    firewalldRule: TRUST_OVERLAY,
    mayBeBlockedOnPurpose: true,
  };
  return {
    packet: { ...client(workload), to: EXTERNAL_ADDRESS[4], toPort: HTTPS },
    traffic: {
      ...common,
      description: 'packets from workloads to other networks',
      ufwRule: 'route allow in on weave',
      iptablesRule: '-i weave',
      nftRule: 'iifname "weave"',
    },
    replyTraffic: {
      ...common,
      description: 'replies from other networks to workloads',
      ufwRule: 'route allow out on weave',
      // Provide the rule in iptables syntax too, because `iptables` cannot list conntrack matches
      // that were created with `nft`.
      iptablesRule: '-o weave -m conntrack --ctstate ESTABLISHED,RELATED',
      nftRule: 'oifname "weave" ct state established,related',
    },
  };
};

/**
 * Matches the nftables chains that belong to Weave Net, whose tables are named `weave` or
 * `weave-…`. Drops in these chains are intentional and are not reported.
 */
const OWN_CHAINS = new RegExp(`^\\S+ ${NFT_TABLE}(-\\S+)? `);

const IPTABLES_TABLES: readonly string[] = ['filter', 'mangle', 'raw', 'security'];

type Firewall = Pick<HostInspector, 'hasUfw' | 'hasStrictRpFilter' | 'disabledForwardingSysctl'>;

export function diagnoseFirewallDrops(
  probes: readonly FirewallProbe[],
  verdicts: readonly PacketVerdict[],
  host: Firewall,
): Problem[] {
  const reported = new Set<string>();
  return probes.flatMap((probe, index) => {
    const { packet, traffic: trafficClass, replyTraffic: replyClass } = probe;
    const refusal = verdicts[index]?.refusal ?? null;
    if (refusal === null || OWN_CHAINS.test(refusal.chain ?? '')) return [];
    // A missing route is not the firewall's doing. Doctor's route checks report it.
    if (refusal.hasNoRoute === true && trafficClass.mayBeBlockedOnPurpose) return [];
    const refused = refusal.isReply && replyClass !== null ? replyClass : trafficClass;
    const isUnforwarded = refusal.chain === null && probe.needsForwarding === true;
    const sysctl = isUnforwarded ? host.disabledForwardingSysctl() : null;
    const [by, fix] =
      sysctl === null
        ? explainDrop(refused, refusal, host)
        : ['IP forwarding is disabled', formatForwardingCommand(sysctl)];
    // Report each combination of traffic and fix only once. The IPv4 and IPv6 probes often lead to
    // the same fix.
    const key = `${refused.description} ${fix}`;
    if (reported.has(key)) return [];
    reported.add(key);
    const over = detectFamily(packet.from ?? packet.to) === 6 ? ' over IPv6' : '';
    const intended = refused.mayBeBlockedOnPurpose ? ', possibly on purpose' : '';
    return (refused.mayBeBlockedOnPurpose ? createWarning : createFault)(
      'firewall-blocks',
      `${refused.problemSubject}/${refused.description}${over}`,
      `this host blocks ${refused.description}${over}${intended}: ${by}`,
      fix === null ? null : fixByCommand(fix),
    );
  });
}

/** The output of `sysctl -w` has the format of sysctl.d(5), so the setting survives a reboot. */
export const formatForwardingCommand = (sysctl: string): string =>
  `sysctl -w ${sysctl}=1 | tee -a /etc/sysctl.d/90-forwarding.conf`;

/**
 * Maps each kind of firewall to a function that builds the command to allow the traffic.
 * test/support/remedies.ts checks each command.
 */
const ALLOW_COMMANDS = {
  // `sysctl -w` prints the setting in the syntax of sysctl.d(5), which keeps it across reboots.
  'strict-routes': () =>
    'sysctl -w net.ipv4.conf.all.rp_filter=2 | tee /etc/sysctl.d/99-rp-filter.conf',
  firewalld: ({ firewalldRule }) =>
    `firewall-cmd --permanent ${firewalldRule} && firewall-cmd --reload`,
  // Prepend the rule, because an earlier deny rule would otherwise match first.
  ufw: ({ ufwRule }, { rule }) =>
    `ufw ${rule === null || ufwRule.startsWith('route') ? '' : 'prepend '}${ufwRule}`,
  iptables({ iptablesRule }, { chain }) {
    const [family, table, name] = splitChainName(chain);
    const place = table === 'filter' ? name : `${name} -t ${table}`;
    return `${family}tables -I ${place} ${iptablesRule} -j ACCEPT`;
  },
  nft: ({ nftRule }, { chain }) => `nft 'insert rule ${chain} ${nftRule} accept'`,
} as const satisfies Readonly<Record<string, (to: TrafficClass, refusal: FirewallDrop) => string>>;

export type FirewallKind = keyof typeof ALLOW_COMMANDS;

const splitChainName = (chain: string | null): readonly string[] => chain?.split(' ') ?? [];

function detectFirewall({ chain }: FirewallDrop, host: Firewall): FirewallKind | null {
  if (chain === null) return host.hasStrictRpFilter() ? 'strict-routes' : null;
  const [family = '', table = ''] = splitChainName(chain);
  if (table === 'firewalld') return 'firewalld';
  if (!/^ip6?$/.test(family) || !IPTABLES_TABLES.includes(table)) return 'nft';
  return table === 'filter' && host.hasUfw(family === 'ip' ? 4 : 6) ? 'ufw' : 'iptables';
}

/**
 * Explains a dropped probe packet. Returns a description of the rule that dropped it, and a shell
 * command that would allow the traffic (null if none is known).
 */
function explainDrop(
  trafficClass: TrafficClass,
  refusal: FirewallDrop,
  host: Firewall,
): readonly [by: string, fix: string | null] {
  const { chain, rule, isRouted } = refusal;
  if (refusal.hasNoRoute === true) return ['it has no usable route to the destination', null];
  const firewall = detectFirewall(refusal, host);
  // If the packet was dropped before routing, its output interface was not yet known. Remove the
  // output interface from the suggested rule in that case, or the rule would never match.
  const reachable = (match: string): string =>
    isRouted ? match : match.replace(/ ?(-o weave|oifname "weave") ?/, ' ').trim();
  const { iptablesRule, nftRule } = trafficClass;
  const to = {
    ...trafficClass,
    iptablesRule: reachable(iptablesRule),
    nftRule: reachable(nftRule),
  };
  const by =
    chain !== null
      ? `${rule ?? 'the chain policy'} (${chain})`
      : firewall === 'strict-routes'
        ? "the kernel's strict reverse-path filter. Loosening it lets containers and machines on the LAN forge source addresses (see rp_filter in docs/concepts/security.md)"
        : 'the cause is unknown, because no nftables rule dropped the packet';
  return [by, firewall && ALLOW_COMMANDS[firewall](to, refusal)];
}
