/**
 * Defines the probe packets that a host's firewall must allow, and the problems that `weave doctor`
 * prints when they are dropped. The router sends the probes; see
 * host/probe-firewall.ts.
 */

import { NFT_TABLE, WEAVE_INTERFACE_NAME_PREFIX } from '../../lib/api/host-resource-names.ts';
import type { FirewallDrop, PacketVerdict, ProbePacket } from '../../lib/api/probe-endpoints.ts';
import type { ConnectionStatusReport, RouterStatusReport } from '../../lib/api/status-report.ts';
import {
  EXPOSE_PSEUDO_CONTAINER_ID,
  type WorkloadAttachmentInfo,
} from '../../lib/api/workload-endpoints.ts';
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
} from '../../lib/core/ip.ts';
import { MAX_LANES } from '../../lib/core/limits.ts';
import { getLaneUdpPort } from '../../lib/core/mesh-ports.ts';
import { fixByCommand, type Problem } from '../../lib/core/problem.ts';
import { FIREWALL_BLOCKS, FIREWALL_RESTRICTS } from '../../lib/core/problems.ts';
import { sh } from '../../lib/core/shell.ts';
import {
  getPeerUdpPort,
  isConnectionOverTcp,
  isFastdpHeartbeatMissing,
  isPeerUnresponsive,
} from '../../lib/health/connection-problems.ts';
import type { ResolvedEndpoint } from '../../lib/health/find-endpoint.ts';
import { assessHostHealth } from '../../lib/health/host-health.ts';
import type { HostInspector } from '../host-actions.ts';

/** What a firewall rule matches. A field that is left out matches everything. */
interface RuleMatch {
  readonly direction: 'in' | 'out' | 'route';
  readonly isFromBridge?: boolean;
  readonly isToBridge?: boolean;
  readonly from?: string | null;
  readonly to?: string | null;
  /** The protocol, and one port or the first and last of a range. For replies, the source port. */
  readonly service?: { readonly protocol: 'tcp' | 'udp'; readonly ports: readonly number[] };
  /** Whether only packets of established connections match. */
  readonly isReply?: boolean;
}

/** A kind of traffic that the host's firewall should allow. */
interface TrafficClass {
  readonly problemSubject: string;
  /** A description of the traffic for error messages, such as "packets between workloads". */
  readonly description: string;
  /** The rule that allows the traffic. It is as narrow as the probe, unless `alsoAllows` is set. */
  readonly match: RuleMatch;
  /** What the rule allows although no probe has tested it. */
  readonly alsoAllows?: string;
  /** Whether the administrator may be blocking this traffic on purpose. */
  readonly mayBeBlockedOnPurpose?: boolean;
  /** Whether the traffic arrives at the port on which the router accepts other hosts. */
  readonly isToMeshPort?: boolean;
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
/** The area of the problems that would keep a new host from connecting. */
export const JOIN_AREA = 'firewall';

export function buildFirewallProbes(inputs: FirewallProbeInputs): FirewallProbe[] {
  const { report, underlayCidr = null } = inputs;
  const joinProbes = buildJoinProbes(report.port, underlayCidr);
  return [
    // Once there are peers, their connections show whether UDP gets through.
    ...(isAwaitingFirstPeer(report) ? joinProbes : joinProbes.slice(0, 1)),
    ...underlayProbes(report),
    ...FAMILIES.flatMap((family) => overlayProbes(inputs, family)),
  ];
}

/** Returns whether this host knows no other host, so that the next one has to connect to it. */
export const isAwaitingFirstPeer = (report: RouterStatusReport): boolean =>
  assessHostHealth(report).length <= 1;

/**
 * Builds the probes for the TCP and UDP traffic of a new host. They come from this host's own
 * subnet, because firewalls often open a port only to the LAN.
 */
export function buildJoinProbes(toPort: number, underlayCidr: string | null): FirewallProbe[] {
  if (underlayCidr === null) return [];
  const to = stripPrefixLength(underlayCidr);
  const from = findUnusedAddress(underlayCidr, [to]) ?? EXTERNAL_ADDRESS[detectFamily(to)];
  return (['tcp', 'udp'] as const).map((protocol) => {
    const purpose = protocol === 'tcp' ? 'need to join' : 'need for full speed';
    return inboundProbe(
      { protocol, from, fromPort: CLIENT_PORT, to, toPort },
      {
        problemSubject: JOIN_AREA,
        description: `incoming ${protocol.toUpperCase()} to port ${toPort}, which other hosts ${purpose}`,
        match: { direction: 'in', service: { protocol, ports: [toPort] } },
        alsoAllows: 'every source address, because those of new hosts are unknown',
        mayBeBlockedOnPurpose: protocol === 'udp',
        isToMeshPort: true,
      },
    );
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

function underlayProbes(report: RouterStatusReport): FirewallProbe[] {
  const { port: localPort, connections } = report;

  const hostsWhere = (isAffected: typeof isPeerUnresponsive) => {
    const ends = connections.filter(isAffected).flatMap((connection) => {
      const ip = parseEndpoint(connection.address)?.ip;
      return ip === undefined ? [] : { ip, port: getPeerUdpPort(connection, localPort) };
    });
    return [...new Map(ends.map((end) => [end.ip, end])).values()].slice(0, MAX_HOSTS);
  };
  return [
    ...hostsWhere(isPeerUnresponsive).flatMap(({ ip: host, port }) =>
      (['tcp', 'udp'] as const).flatMap((protocol) => {
        const fromPort = protocol === 'udp' ? localPort : CLIENT_PORT;
        return [
          outboundProbe({ protocol, from: null, fromPort, to: host, toPort: port }),
          inboundProbe({ protocol, from: host, fromPort: port, to: null, toPort: localPort }),
        ];
      }),
    ),
    ...hostsWhere(isConnectionOverTcp)
      .flatMap(({ ip: host, port }) => [
        outboundProbe({ protocol: 'udp', from: null, fromPort: localPort, to: host, toPort: port }),
        inboundProbe({ protocol: 'udp', from: host, fromPort: port, to: null, toPort: localPort }),
      ])
      // Traffic still flows over TCP, so a rule that blocks UDP is only a warning.
      .map(({ packet, traffic, replyTraffic }) => ({
        packet,
        traffic: { ...traffic, mayBeBlockedOnPurpose: true },
        replyTraffic: replyTraffic && { ...replyTraffic, mayBeBlockedOnPurpose: true },
      })),
    ...hostsWhere(isFastdpHeartbeatMissing).map(({ ip: host }) => {
      const ends = { from: host, fromPort: CLIENT_PORT, to: null, toPort: localPort + 1 };
      return inboundProbe(
        { protocol: 'udp', ...ends },
        {
          problemSubject: 'fastdp',
          description: `incoming UDP from ${host} to port ${ends.toPort}, which disables the kernel fast path`,
          mayBeBlockedOnPurpose: true,
        },
      );
    }),
    ...connections.flatMap((connection) => blockedLanes(connection, localPort)).slice(0, MAX_HOSTS),
  ];
}

/**
 * Builds a firewall probe if a connection reports that the UDP port of a lane is blocked. A lane is
 * an additional data plane thread with its own UDP port.
 */
function blockedLanes(
  { state, address, attributes }: ConnectionStatusReport,
  meshPort: number,
): FirewallProbe[] {
  const [, lane] = /^lane(\d)/.exec(`${attributes?.['blocked']}`) ?? [];
  const from = parseEndpoint(address)?.ip;
  if (state !== 'established' || lane === undefined || from === undefined) return [];
  const toPort = getLaneUdpPort(meshPort, Number(lane));
  const packet = { protocol: 'udp', from, fromPort: toPort, to: null, toPort } as const;
  const ports = [1, MAX_LANES].map((number) => getLaneUdpPort(meshPort, number));
  return [
    inboundProbe(packet, {
      problemSubject: 'lanes',
      description: `incoming UDP from ${from} to port ${toPort}, which limits encrypted throughput`,
      match: { direction: 'in', from, service: { protocol: 'udp', ports } },
      alsoAllows: 'the ports of the other lanes',
      mayBeBlockedOnPurpose: true,
    }),
  ];
}

const serviceOf = ({ protocol, toPort }: ProbePacket) => ({ protocol, ports: [toPort] });

/** Builds a firewall probe for traffic to this host, by default from a peer to the mesh port. */
const inboundProbe = (
  packet: ProbePacket,
  changes: Partial<TrafficClass> = { isToMeshPort: true },
): FirewallProbe => {
  const { protocol, from, toPort } = packet;
  const traffic: TrafficClass = {
    problemSubject: `to ${from}`,
    description: `incoming ${protocol.toUpperCase()} from ${from} to port ${toPort}`,
    match: { direction: 'in', from, service: serviceOf(packet) },
    ...changes,
  };
  return { packet, traffic, replyTraffic: null };
};

/** Builds a firewall probe for traffic that originates on this host. */
const outboundProbe = (packet: ProbePacket): FirewallProbe => {
  const { protocol, to, toPort } = packet;
  const service = serviceOf(packet);
  return {
    packet,
    traffic: {
      problemSubject: `to ${to}`,
      description: `outgoing ${protocol.toUpperCase()} to port ${toPort} of ${to}`,
      match: { direction: 'out', to, service },
    },
    replyTraffic: {
      problemSubject: `to ${to}`,
      description: `replies from ${protocol.toUpperCase()} port ${toPort} of ${to}`,
      match: { direction: 'in', from: to, service, isReply: true },
    },
  };
};

/** Builds a firewall probe for connections from the overlay network to a service on this host. */
const serviceProbe = (packet: ProbePacket): FirewallProbe =>
  inboundProbe(packet, {
    problemSubject: 'services',
    description: `connections from the overlay to ${packet.protocol.toUpperCase()} port ${packet.toPort} of this host`,
    match: { direction: 'in', isFromBridge: true, service: serviceOf(packet) },
    mayBeBlockedOnPurpose: true,
  });

const bridgedProbe = (
  packet: ProbePacket & { readonly from: string; readonly to: string },
  attachments: readonly WorkloadAttachmentInfo[],
): FirewallProbe => {
  const ends = [packet.from, packet.to].map(parseIp);
  const isWithinSubnet = attachments
    .flatMap(({ cidrs }) => cidrs.map((cidr) => networkOf(parseCidr(cidr))))
    .some((subnet) => ends.every((address) => cidrContains(subnet, address)));
  const traffic: TrafficClass = {
    problemSubject: 'workloads',
    description: 'packets between workloads',
    match: { direction: 'route', isFromBridge: true, isToBridge: true },
  };
  return { packet: { ...packet, isWithinSubnet }, traffic, replyTraffic: null };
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
  const traffic: TrafficClass = {
    problemSubject: 'forwarding',
    description: 'packets from workloads to other networks',
    match: { direction: 'route', isFromBridge: true, to, service: serviceOf(packet) },
  };
  return { packet, traffic, replyTraffic: FORWARDED_REPLIES, needsForwarding: true };
}

const FORWARDED_REPLIES: TrafficClass = {
  problemSubject: 'forwarding',
  description: 'replies from other networks to workloads',
  match: { direction: 'route', isToBridge: true, isReply: true },
  mayBeBlockedOnPurpose: true,
};

const forwardingProbe = (workload: string): FirewallProbe => ({
  packet: { ...client(workload), to: EXTERNAL_ADDRESS[4], toPort: HTTPS },
  traffic: {
    problemSubject: 'forwarding',
    description: 'packets from workloads to other networks',
    match: { direction: 'route', isFromBridge: true },
    alsoAllows: "every destination, including this host's LANs",
    mayBeBlockedOnPurpose: true,
  },
  replyTraffic: FORWARDED_REPLIES,
});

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
    // Doctor does not expect forwarding through an uplink on which it is off.
    if (refusal.unforwardedLink !== undefined && probe.needsForwarding !== true) return [];
    const refused = refusal.isReply && replyClass !== null ? replyClass : trafficClass;
    const isUnforwarded = refusal.chain === null && probe.needsForwarding === true;
    const sysctl = isUnforwarded ? host.disabledForwardingSysctl(refusal.unforwardedLink) : null;
    const { by, fix, alsoAllows }: DropExplanation =
      sysctl === null
        ? explainDrop(refused, refusal, host)
        : {
            by: 'IP forwarding is disabled',
            fix: formatForwardingCommand(sysctl),
            alsoAllows: "routing between all of this host's networks",
          };
    // Report each combination of traffic and fix only once. The IPv4 and IPv6 probes often lead to
    // the same fix.
    const key = `${refused.description} ${fix}`;
    if (reported.has(key)) return [];
    reported.add(key);
    const over = detectFamily(packet.from ?? packet.to) === 6 ? ' over IPv6' : '';
    const intended = refused.mayBeBlockedOnPurpose ? ', possibly on purpose' : '';
    const caveat = fix !== undefined && alsoAllows ? `. The fix also allows ${alsoAllows}` : '';
    // The operator must decide if the rule is wider than the probe, or the block may be intended.
    const isSafe = fix !== undefined && caveat === '' && intended === '';
    return (refused.mayBeBlockedOnPurpose ? FIREWALL_RESTRICTS : FIREWALL_BLOCKS).create(
      `${refused.problemSubject}/${refused.description}${over}`,
      `this host blocks ${refused.description}${over}${intended}: ${by}${caveat}`,
      isSafe ? fixByCommand(fix) : fix,
    );
  });
}

/** The output of `sysctl -w` has the format of sysctl.d(5), so the setting survives a reboot. */
export const formatForwardingCommand = (sysctl: string): string =>
  sh`sysctl -w ${sysctl}=1 | tee -a /etc/sysctl.d/90-forwarding.conf`;

/** Joins the phrases that apply into a command, and quotes each of their words. */
const joinWords = (...words: readonly (string | false | null | undefined)[]): string =>
  sh`${words.filter(Boolean).join(' ').split(' ')}`;

/**
 * Maps each kind of firewall to a function that builds the command to allow the traffic, or returns
 * undefined if the firewall cannot express the rule. test/support/remedies.ts checks each command.
 */
const ALLOW_COMMANDS = {
  // `sysctl -w` prints the setting in the syntax of sysctl.d(5), which keeps it across reboots.
  'strict-routes': () =>
    'sysctl -w net.ipv4.conf.all.rp_filter=2 | tee /etc/sysctl.d/99-rp-filter.conf',
  firewalld(match) {
    const { direction, from, service, isReply } = match;
    const permanently = (...rule: string[]): string =>
      sh`firewall-cmd --permanent ${rule} && firewall-cmd --reload`;
    // Only a zone can match an interface. `--add-port` would open the port to all networks.
    if (involvesBridge(match)) return permanently('--zone=trusted', '--change-interface=weave');
    if (direction !== 'in' || isReply || service === undefined) return undefined;
    const ports = service.ports.join('-');
    return permanently(
      from
        ? `--add-rich-rule=rule family=ipv${detectFamily(from)} source address=${from} port port=${ports} protocol=${service.protocol} accept`
        : `--add-port=${ports}/${service.protocol}`,
    );
  },
  ufw: ({ direction, isFromBridge, isToBridge, from, to, service }, { rule }) =>
    joinWords(
      'ufw',
      // Prepend the rule, because an earlier deny rule would otherwise match first.
      direction === 'route' ? 'route' : rule !== null && 'prepend',
      direction === 'out' ? 'allow out' : 'allow in',
      isFromBridge && 'on weave',
      isToBridge && 'out on weave',
      from && `from ${from}`,
      service && `to ${to ?? 'any'} port ${service.ports.join(':')} proto ${service.protocol}`,
    ),
  iptables({ isFromBridge, isToBridge, from, to, service, isReply }, { chain }) {
    const [family, table, name] = splitChainName(chain);
    return joinWords(
      `${family}tables -I ${name}`,
      table !== 'filter' && `-t ${table}`,
      isFromBridge && '-i weave',
      isToBridge && '-o weave',
      from && `-s ${from}`,
      to && `-d ${to}`,
      service && `-p ${service.protocol} --${isReply ? 's' : 'd'}port ${service.ports.join(':')}`,
      isReply && '-m conntrack --ctstate ESTABLISHED,RELATED',
      '-j ACCEPT',
    );
  },
  nft: ({ isFromBridge, isToBridge, from, to, service, isReply }, { chain }) =>
    joinWords(
      'nft insert rule',
      chain,
      isFromBridge && `iifname ${nameBridgeIn(chain)}`,
      isToBridge && `oifname ${nameBridgeIn(chain)}`,
      from && `${detectFamily(from) === 6 ? 'ip6' : 'ip'} saddr ${from}`,
      to && `${detectFamily(to) === 6 ? 'ip6' : 'ip'} daddr ${to}`,
      service && `${service.protocol} ${isReply ? 's' : 'd'}port ${service.ports.join('-')}`,
      isReply && 'ct state established,related',
      'accept',
    ),
} as const satisfies Readonly<
  Record<string, (match: RuleMatch, refusal: FirewallDrop) => string | undefined>
>;

export type FirewallKind = keyof typeof ALLOW_COMMANDS;

const splitChainName = (chain: string | null): readonly string[] => chain?.split(' ') ?? [];

/** The bridge family sees ports instead of the bridge, and not every kernel has `meta ibrname`. */
const nameBridgeIn = (chain: string | null): string =>
  chain?.startsWith('bridge ') ? `${WEAVE_INTERFACE_NAME_PREFIX}*` : 'weave';

const involvesBridge = ({ isFromBridge, isToBridge }: RuleMatch) => isFromBridge || isToBridge;

function detectFirewall(chain: string, { isReply }: RuleMatch, host: Firewall): FirewallKind {
  const [family = '', table = ''] = splitChainName(chain);
  if (table === 'firewalld') return 'firewalld';
  // `iptables` cannot list conntrack matches that were created with `nft`.
  if (!/^ip6?$/.test(family) || !IPTABLES_TABLES.includes(table)) return 'nft';
  // ufw cannot limit a rule to replies, so its rule would admit new connections too.
  return table === 'filter' && !isReply && host.hasUfw(family === 'ip' ? 4 : 6)
    ? 'ufw'
    : 'iptables';
}

interface DropExplanation {
  /** What dropped the packet. */
  readonly by: string;
  /** A shell command that would allow the traffic, if one is known. */
  readonly fix?: string | undefined;
  readonly alsoAllows?: string | undefined;
}

function explainDrop(
  { match, alsoAllows, isToMeshPort }: TrafficClass,
  refusal: FirewallDrop,
  host: Firewall,
): DropExplanation {
  const { chain, rule, isRouted } = refusal;
  if (refusal.hasNoRoute === true) return { by: 'it has no usable route to the destination' };
  if (chain === null) {
    if (!host.hasStrictRpFilter())
      return { by: 'the cause is unknown, because no nftables rule dropped the packet' };
    return {
      by: "the kernel's strict reverse-path filter",
      fix: ALLOW_COMMANDS['strict-routes'](),
      alsoAllows:
        'containers and machines on the LAN to forge source addresses (see rp_filter in spec/behaviour/threat-model.md)',
    };
  }
  const by = `${rule ?? 'the chain policy'} (${chain})`;
  const firewall = detectFirewall(chain, match, host);
  const allow = (matched: RuleMatch) => ALLOW_COMMANDS[firewall](matched, refusal);
  // Unless a rule singles out the peer or the port, the port has never been opened. A rule for one
  // source would stop working when that host's address changes, as a home's does.
  if (isToMeshPort && !/saddr|dport/.test(rule ?? '')) {
    const ports = match.service?.ports ?? [];
    const commands = (['tcp', 'udp'] as const).map((protocol) =>
      allow({ direction: 'in', service: { protocol, ports } }),
    );
    return {
      by,
      fix: commands.join(' && '),
      alsoAllows: 'TCP and UDP from every address, because those of other hosts can change',
    };
  }
  if (firewall === 'firewalld' && involvesBridge(match))
    return { by, fix: allow(match), alsoAllows: 'all other traffic from the overlay' };
  // Before routing, the output interface is unknown, so a rule that names it would never match.
  if (match.isToBridge && !isRouted)
    return { by, fix: allow({ ...match, isToBridge: false }), alsoAllows: 'other destinations' };
  return { by, fix: allow(match), alsoAllows };
}
