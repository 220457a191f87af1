/**
 * Builds the nftables table that closes Docker networks to each other. All networks share one
 * Ethernet segment, so every host filters frames as they enter and leave its bridge ports:
 *
 *   port on a closed network   sends and receives only IPv4 and ARP within the network's subnet
 *   port on an open network    cannot use a source address of an explicit subnet
 *   any other port             neither sends nor receives the MAC addresses of automatic subnets
 *
 * A container on an automatic subnet is recognised by its MAC address, which is a fixed prefix
 * followed by its IPv4 address. Other hosts therefore need to know nothing about the subnet to keep
 * their workloads from forging it. An explicit subnet cannot be closed in that way, because VMs,
 * attached workloads and Weave Net 2's containers may share it.
 */
import { hashForNftName } from '../../../host/filter/filter-rule.js';
import type { NftChains, NftTableSpec } from '../../../host/firewall/nft-table-spec.js';
import { OVERLAY_INTERFACE_GROUP } from '../../../host/linux/interface-names.js';
import {
  DOCKER_NFT_TABLE,
  OVERLAY_INTERFACE_NAME_PREFIX,
  WEAVE_INTERFACE_NAME_PREFIX,
} from '../../../lib/api/host-resource-names.js';
import {
  type Cidr,
  cidrContains,
  formatCidr,
  getCidrBounds,
  type Ip,
  networkOf,
} from '../../../lib/core/ip.js';
import { formatMac, type Mac } from '../../../lib/core/mac.js';
import { toIpv4 } from '../../../lib/core/numeric-ipv4.js';
import { AUTOMATIC_RANGES } from './automatic-subnets.js';
import type { SubnetClaim } from './network-directory.js';
import type { NetworkKind } from './network-entry.js';

export const ISOLATION_TABLE = { family: 'bridge', name: DOCKER_NFT_TABLE } as const;

export interface IsolatedPort {
  readonly name: string;
  readonly kind: NetworkKind;
  readonly cidr: Cidr;
  readonly isBlocked: boolean;
}

/** The first two bytes of derived MAC addresses. 0x0e means locally administered and unicast. */
const MAC_PREFIXES = { open: 0x0e77, explicit: 0x0e77, automatic: 0x0e78 };

/** Matches an 802.1Q or 802.1ad tag with the VLAN ID 0, which a receiver treats as no tag. */
const MATCH_VLAN_0 = 'ether type { 0x8100, 0x88a8 } @ll,116,12 0';

const toMac = (kind: NetworkKind, address: number): string =>
  formatMac((MAC_PREFIXES[kind] * 2 ** 32 + address) as Mac);

/** Derives a container's MAC address, so that ARP caches stay valid when it restarts. */
export const deriveMac = (kind: NetworkKind, address: Ip): string => toMac(kind, toIpv4(address));

const formatMacRange = (subnet: Cidr): string =>
  getCidrBounds(subnet)
    .map((bound) => toMac('automatic', Number(bound)))
    .join('-');

/** Returns the table, which is empty if no host has a closed network. */
export function buildIsolationTable(
  ports: readonly IsolatedPort[],
  claims: readonly Pick<SubnetClaim, 'kind' | 'subnet'>[],
): NftTableSpec {
  if ([...ports, ...claims].every(({ kind }) => kind === 'open'))
    return { ...ISOLATION_TABLE, sets: {}, chains: {} };
  const explicit = claims.filter(({ kind }) => kind === 'explicit').map(({ subnet }) => subnet);
  const chains = buildCommonChains(explicit);
  const verdicts = { from: [] as string[], to: [] as string[] };
  for (const port of ports) {
    const name = JSON.stringify(port.name);
    if (port.kind === 'open') {
      // The default subnet usually contains the explicit ones, so the port's address may be in one.
      const isShared = explicit.some((subnet) => cidrContains(subnet, port.cidr.address));
      if (explicit.length > 0 && !isShared) verdicts.from.push(`${name} : goto from-open`);
      continue;
    }
    const subnet = networkOf(port.cidr);
    const id = hashForNftName(`${port.kind} ${formatCidr(subnet)}`);
    Object.assign(chains, buildNetworkChains(id, port.kind, subnet));
    for (const side of ['from', 'to'] as const)
      verdicts[side].push(`${name} : ${port.isBlocked ? 'drop' : `goto ${side}-${id}`}`);
  }
  const declaration = 'type ifname : verdict;';
  const sets = {
    'from-ports': { declaration, elements: verdicts.from },
    'to-ports': { declaration, elements: verdicts.to },
  };
  return { ...ISOLATION_TABLE, sets, chains };
}

function buildCommonChains(explicit: readonly Cidr[]): NftChains {
  const hook = (name: string, priority: number): string =>
    `type filter hook ${name} priority ${priority}; policy accept;`;
  const dispatch = (port: 'iif' | 'oif', map: string): string[] => [
    `meta ${port}group ${OVERLAY_INTERFACE_GROUP} accept`,
    `${port}name vmap @${map}`,
    `${port}name != "${OVERLAY_INTERFACE_NAME_PREFIX}*" goto outside`,
  ];
  const dropExplicit = [...new Set(explicit.map(formatCidr))]
    .sort()
    .flatMap((subnet) => [`ip saddr ${subnet} drop`, `arp saddr ip ${subnet} drop`]);
  return {
    // This runs after port security, and before br_netfilter can translate an address.
    enter: { hook: hook('prerouting', -245), rules: dispatch('iif', 'from-ports') },
    // This runs after the access rules, so that `weave doctor` can test those on their own.
    leave: { hook: hook('postrouting', -235), rules: dispatch('oif', 'to-ports') },
    host: { hook: hook('input', -245), rules: ['ether type arp accept', 'goto outside'] },
    // Containers of all networks share docker_gwbridge, where Docker keeps them apart with a rule
    // that doesn't see tagged frames. Not every kernel can match the name of a port's bridge.
    gateway: {
      hook: hook('forward', -245),
      rules: [
        `iifname "${WEAVE_INTERFACE_NAME_PREFIX}*" accept`,
        `iifname "veth*" oifname "veth*" ${MATCH_VLAN_0} drop`,
      ],
    },
    'from-open': { rules: [...dropExplicit, 'goto outside'] },
    outside: {
      rules: AUTOMATIC_RANGES.map((range) => `ether saddr ${formatMacRange(range)} drop`),
    },
  };
}

function buildNetworkChains(id: string, kind: NetworkKind, subnet: Cidr): NftChains {
  const own = formatCidr(subnet);
  const checkFrame = [
    // A receiver treats VLAN 0 as untagged, but the other hosts' rules may not look behind a tag.
    'ether type { 0x8100, 0x88a8 } drop',
    ...(kind === 'automatic' ? [`ether saddr != ${formatMacRange(subnet)} drop`] : []),
  ];
  const acceptArp = `arp saddr ip { ${own}, 0.0.0.0 } accept`;
  return {
    [`from-${id}`]: {
      rules: [
        ...checkFrame,
        // The bridge would otherwise send another container's frames to this port.
        ...(kind === 'automatic' ? [] : ['jump outside']),
        `ip saddr ${own} ip daddr ${own} accept`,
        `ip saddr ${own} ip daddr { 224.0.0.0/4, 255.255.255.255 } accept`,
        acceptArp,
        'drop',
      ],
    },
    [`to-${id}`]: {
      rules: [
        // Routers send IGMP (protocol 2) queries, and ARP probes for `weave ping`.
        `ip protocol 2 ether saddr != ${formatMacRange(subnet)} goto outside`,
        `arp saddr ip 0.0.0.0 ether saddr != ${formatMacRange(subnet)} goto outside`,
        ...checkFrame,
        `ip saddr ${own} accept`,
        acceptArp,
        'drop',
      ],
    },
  };
}
