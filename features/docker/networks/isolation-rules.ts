/**
 * Builds the nftables table that closes Docker networks to each other. All networks share one
 * Ethernet segment, so every host filters frames as they enter and leave its bridge ports:
 *
 *   port on a closed network   sends and receives only IP, ARP and NDP within the network's subnets
 *   port on an open network    receives nothing from an explicit subnet that it is not in
 *   any other port             neither sends nor receives the MAC addresses of automatic subnets
 *
 * A container on an automatic subnet is recognised by its MAC address, which is a fixed prefix
 * followed by its IPv4 address. Other hosts therefore need to know nothing about the subnet to keep
 * their workloads from forging it. An explicit subnet cannot be closed in that way, because VMs,
 * attached workloads and Weave Net 2's containers may share it. Its containers' MAC addresses
 * depend on the network's name, which separates two networks with one subnet even before their
 * hosts have exchanged records. `buildBindingTables` keeps containers from forging any of these
 * addresses.
 */

import { hashForNftName } from '../../../host/filter/filter-rule.ts';
import { MARKS, stage, TABLES } from '../../../host/firewall/layout.ts';
import type { NftChains, NftTableSpec } from '../../../host/firewall/nft-table-spec.ts';
import { drop, dropUncounted } from '../../../host/firewall/rule-syntax.ts';
import {
  DOCKER_VETH_NAME_PREFIXES,
  OVERLAY_INTERFACE_GROUP,
} from '../../../host/linux/interface-names.ts';
import { OVERLAY_INTERFACE_NAME_PREFIX } from '../../../lib/api/host-resource-names.ts';
import { type Cidr, cidrContains, formatCidr, type Ip, networkOf } from '../../../lib/core/ip.ts';
import { EXPLICIT_MACS, formatMacRange, type NetworkIdentity } from '../container-macs.ts';
import type { NetworkKind } from '../network-entry.ts';
import { AUTOMATIC_RANGES } from './automatic-subnets.ts';

const [ISOLATION_TABLE] = TABLES.dockerNetworks;

const AUTOMATIC: NetworkIdentity = { kind: 'automatic', network: null };

interface IsolatedPort extends NetworkIdentity {
  readonly name: string;
  readonly cidr: Cidr;
  readonly ipv6?: Cidr | undefined;
  readonly isBlocked: boolean;
}

/**
 * Returns the table, which is empty if no host has a closed network.
 * @param mayLackClaims Whether another host may have a closed network that `claims` does not list.
 */
export function buildIsolationTable(
  ports: readonly IsolatedPort[],
  claims: readonly { readonly kind: NetworkKind; readonly subnet: Cidr }[],
  access: HostAccess | null = null,
  mayLackClaims = false,
): NftTableSpec {
  if (!mayLackClaims && [...ports, ...claims].every(({ kind }) => kind === 'open'))
    return { ...ISOLATION_TABLE, sets: {}, chains: {} };
  const explicit = claims.filter(({ kind }) => kind === 'explicit').map(({ subnet }) => subnet);
  const chains = buildCommonChains(access);
  const verdicts = { from: [] as string[], to: [] as string[] };
  for (const port of ports) {
    const name = JSON.stringify(port.name);
    if (port.kind === 'open') {
      // The default subnet usually contains the explicit ones, so the port's address may be in one.
      const shared = explicit.filter((subnet) => cidrContains(subnet, port.cidr.address));
      const subnets = [...new Set(shared.map(formatCidr))].sort();
      const chain = `to-${hashForNftName(`open ${subnets}`)}`;
      Object.assign(chains, { [chain]: { rules: buildOpenRules(subnets) } });
      verdicts.to.push(`${name} : goto ${chain}`);
      continue;
    }
    const subnet = networkOf(port.cidr);
    const ipv6 = port.ipv6 === undefined ? null : formatCidr(networkOf(port.ipv6));
    const id = hashForNftName(`${port.kind} ${port.network} ${formatCidr(subnet)}${ipv6 ?? ''}`);
    const host = access?.containers.includes(port.cidr.address) ? access.host : null;
    Object.assign(chains, buildNetworkChains(id, port, subnet, ipv6, host));
    for (const side of ['from', 'to'] as const)
      verdicts[side].push(
        `${name} : ${port.isBlocked ? dropUncounted('blocked-container') : `goto ${side}-${id}`}`,
      );
  }
  const declaration = 'type ifname : verdict;';
  const sets = {
    'from-ports': { declaration, elements: verdicts.from },
    'to-ports': { declaration, elements: verdicts.to },
    owners: {
      declaration: 'type ifname . ipv4_addr;',
      elements: ports.map(({ name, cidr }) => `"${name}" . ${cidr.address}`),
    },
  };
  return { ...ISOLATION_TABLE, sets, chains };
}

function buildCommonChains(access: HostAccess | null): NftChains {
  const ownPorts = `"${DOCKER_VETH_NAME_PREFIXES[0]}*"`;
  const replies = access === null ? [] : [`iifname ${ownPorts} ip daddr ${access.host} accept`];
  const dispatch = (port: 'iif' | 'oif', map: string): string[] => [
    `meta ${port}group ${OVERLAY_INTERFACE_GROUP} accept`,
    `${port}name vmap @${map}`,
    `${port}name != "${OVERLAY_INTERFACE_NAME_PREFIX}*" goto outside`,
  ];
  return {
    enter: {
      hook: stage('bridge.prerouting.docker-networks'),
      rules: dispatch('iif', 'from-ports'),
    },
    leave: {
      hook: stage('bridge.postrouting.docker-networks'),
      rules: dispatch('oif', 'to-ports'),
    },
    host: {
      hook: stage('bridge.input.docker-networks'),
      rules: ['ether type arp accept', ...replies, 'goto outside'],
    },
    ...(access !== null && {
      'from-host': {
        hook: stage('bridge.output.docker-networks'),
        rules: [
          // A VM or another host could answer the host's ARP request for a container.
          'oifname . ip daddr @owners accept',
          `meta mark ${HOST_MARK} ether type ip ${drop('other-network')}`,
          `arp saddr ip ${access.host} oifname ${ownPorts} meta mark set ${HOST_MARK}`,
        ],
      },
    }),
    outside: {
      rules: AUTOMATIC_RANGES.map(
        (range) => `ether saddr ${formatMacRange(AUTOMATIC, range)} ${drop('other-network')}`,
      ),
    },
  };
}

/** @param subnets The explicit subnets that contain the address of the receiving port. */
const buildOpenRules = (subnets: readonly string[]): string[] => [
  `ether saddr != ${EXPLICIT_MACS} goto outside`,
  ...subnets.flatMap((subnet) => [`ip saddr ${subnet} accept`, `arp saddr ip ${subnet} accept`]),
  drop('other-network'),
];

function buildNetworkChains(
  id: string,
  identity: NetworkIdentity,
  subnet: Cidr,
  ipv6: string | null,
  host: Ip | null,
): NftChains {
  const own = formatCidr(subnet);
  const ownMacs = formatMacRange(identity, subnet);
  // Checking the destination too covers a sender that has a fixed MAC address.
  const dropOtherNetworks = ['saddr', 'daddr'].map(
    (field) =>
      `ether ${field} ${EXPLICIT_MACS} ether ${field} != ${ownMacs} ${drop('other-network')}`,
  );
  const checkFrame = [
    // A receiver treats VLAN 0 as untagged, but the other hosts' rules may not look behind a tag.
    `ether type { 0x8100, 0x88a8 } ${drop('other-network')}`,
    ...(identity.kind === 'automatic'
      ? [`ether saddr != ${ownMacs} ${drop('other-network')}`]
      : [...dropOtherNetworks, 'jump outside']),
  ];
  const acceptArp = `arp saddr ip { ${own}, 0.0.0.0 } accept`;
  return {
    [`from-${id}`]: {
      rules: [
        ...checkFrame,
        ...(host === null ? [] : translateToHost(subnet, host)),
        `ip saddr ${own} ip daddr ${own} accept`,
        `ip saddr ${own} ip daddr { 224.0.0.0/4, 255.255.255.255 } accept`,
        acceptArp,
        ...(ipv6 === null ? [] : acceptSentIpv6(ipv6)),
        drop('other-network'),
      ],
    },
    [`to-${id}`]: {
      rules: [
        ...(host === null ? [] : translateFromHost(subnet)),
        // Routers send IGMP (protocol 2) and MLD queries, and ARP probes for `weave ping`.
        ...['ip protocol 2', 'arp saddr ip 0.0.0.0', ...(ipv6 === null ? [] : [MLD_QUERY])].map(
          (match) =>
            `${match} ether saddr != ${ownMacs} ether saddr != ${EXPLICIT_MACS} goto outside`,
        ),
        ...checkFrame,
        `ip saddr ${own} accept`,
        acceptArp,
        ...(ipv6 === null ? [] : [`ip6 saddr ${ipv6} accept`, ...ACCEPT_LINK_LOCAL_NDP]),
        drop('other-network'),
      ],
    },
  };
}

const MLD_QUERY = 'icmpv6 type mld-listener-query';
/**
 * Linux probes its neighbours from its link-local address. No grant guards such an address, so it
 * carries nothing else, and cannot advertise any address but a link-local one.
 */
const ACCEPT_LINK_LOCAL_NDP = [
  'ip6 saddr fe80::/64 icmpv6 type nd-neighbor-solicit accept',
  'ip6 saddr fe80::/64 icmpv6 type nd-neighbor-advert @th,64,16 0xfe80 accept',
];

const acceptSentIpv6 = (subnet: string): string[] => [
  `ip6 saddr ${subnet} ip6 daddr { ${subnet}, ff00::/8 } accept`,
  `ip6 saddr ${subnet} ip6 daddr fe80::/64 icmpv6 type nd-neighbor-advert accept`,
  ...ACCEPT_LINK_LOCAL_NDP,
  // These are MLD's reports and its "done" message.
  'ip6 saddr fe80::/64 icmpv6 type { 131, 132, 143 } accept',
];

// A host reaches its own containers, although it has no address on their networks. It sends from
// its overlay address, which the container's port translates to the subnet's lowest address:
//
//   10.32.0.1 > 10.48.7.2 ── access rules ── port ── 10.48.7.0 > 10.48.7.2
//
// That address is never allocated and never leaves the port, so all hosts can use it, and the
// container needs no route. Linux treats it as unicast from version 5.14. The translation is
// stateless, because conntrack's NAT would run before the access rules and hide the host from them.

export interface HostAccess {
  /** The host's overlay address. */
  readonly host: Ip;
  /** The addresses of the local containers that the host reaches by translation. */
  readonly containers: readonly Ip[];
}

/**
 * The packet mark of translated traffic. The source address would not identify the host's own
 * packets, because the host masquerades those that it forwards.
 */
const HOST_MARK = MARKS.dockerHostAccess;

const translateFromHost = (subnet: Cidr): string[] => [
  `meta mark ${HOST_MARK} ip daddr ${formatCidr(subnet)} ip saddr set ${subnet.address} accept`,
  `meta mark ${HOST_MARK} arp daddr ip ${formatCidr(subnet)} arp saddr ip set ${subnet.address} accept`,
];

const translateToHost = ({ address }: Cidr, host: Ip): string[] => [
  // Packet type 0 means that the frame is addressed to the host.
  `ip daddr ${address} meta pkttype 0 meta mark set ${HOST_MARK} ip daddr set ${host} accept`,
  `arp daddr ip ${address} arp daddr ip set ${host}`,
];

/** Returns the table that limits the translation to connections that the host itself opens. */
export function buildHostAccessTable(access: HostAccess | null): NftTableSpec {
  if (access === null) return { ...TABLES.dockerNetworks[1], sets: {}, chains: {} };
  const isOwn = `ct original ip saddr ${access.host}`;
  return {
    ...TABLES.dockerNetworks[1],
    sets: { containers: { declaration: 'type ipv4_addr;', elements: access.containers } },
    chains: {
      requests: {
        hook: stage('ip.output.docker-host-access'),
        rules: [`ip daddr @containers ${isOwn} meta mark set ${HOST_MARK}`],
      },
      replies: {
        hook: stage('ip.prerouting.docker-host-access'),
        rules: [
          `meta mark != ${HOST_MARK} accept`,
          `ct direction reply ${isOwn} meta mark set 0 accept`,
          drop('other-network'),
        ],
      },
    },
  };
}
