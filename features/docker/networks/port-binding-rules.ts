/**
 * Builds the nftables tables that bind containers' bridge ports to their MAC and IP addresses.
 * A container has a port on Weave's bridge for each network, and usually one on `docker_gwbridge`,
 * which the containers of all networks share.
 *
 * Docker adds that port without calling the plugin, and not every kernel can match a port's bridge.
 * So three rules silence a port that the router has not seen yet: the host accepts only known MAC
 * addresses from that bridge, only its own port may use a bound MAC address, and an unbound port
 * cannot send ARP from the bridge's subnet.
 */

import { stage, TABLES } from '../../../host/firewall/layout.ts';
import type { NftChainSpec, NftTableSpec } from '../../../host/firewall/nft-table-spec.ts';
import { deriveLinkLocalAddress } from '../../../host/firewall/port-security-set-elements.ts';
import { drop } from '../../../host/firewall/rule-syntax.ts';
import { OVERLAY_INTERFACE_GROUP } from '../../../host/linux/interface-names.ts';
import {
  type Cidr,
  formatCidr,
  type Ip,
  ipBytes,
  ipFromBytes,
  networkOf,
} from '../../../lib/core/ip.ts';
import { formatMac, type Mac } from '../../../lib/core/mac.ts';

export interface PortAddresses {
  readonly mac: Mac;
  readonly ipv4: Ip;
  readonly ipv6: Ip | null;
}

/** The addresses of bridge ports, by port name. */
type PortBindings = ReadonlyMap<string, PortAddresses>;

export interface GatewayBridge<Binding extends PortAddresses = PortAddresses> {
  readonly name: string;
  /** The host's IPv4 address, or null until Docker has created the bridge. */
  readonly address: Cidr | null;
  /** The names of all its ports, including unbound ones. */
  readonly ports: readonly string[];
  readonly bindings: ReadonlyMap<string, Binding>;
  /** The addresses of containers that are there because of another driver, such as a swarm's. */
  readonly foreign: readonly PortAddresses[];
}

/** Matches Docker's veths, named `veth` and seven hex digits. Ours start with `vethw`. */
const matchDockerVeth = (key: string): string => `${key} != "vethw*" ${key} "veth*"`;

/**
 * @param endpoints The ports on Weave's bridge.
 * @param proxyRules The input rules that keep IPv6 clients away from docker-proxy.
 */
export function buildBindingTables(
  endpoints: PortBindings,
  gateway: GatewayBridge,
  proxyRules: readonly string[],
): NftTableSpec[] {
  return [buildBridgeTable(endpoints, gateway), buildHostTable(gateway, proxyRules)];
}

function buildBridgeTable(endpoints: PortBindings, gateway: GatewayBridge): NftTableSpec {
  const { address, ports, bindings, foreign } = gateway;
  const all = [...endpoints, ...bindings];
  const subnets = address === null ? [] : [formatCidr(networkOf(address))];
  const chains: Record<string, NftChainSpec> = {
    enter: {
      hook: stage('bridge.prerouting.docker-ports'),
      rules: [
        `meta iifgroup ${OVERLAY_INTERFACE_GROUP} accept`,
        'iifname vmap @from-ports',
        `${matchDockerVeth('iifname')} goto from-unbound`,
      ],
    },
    'from-unbound': {
      rules: [
        `ether saddr @bound-macs ${drop('forged')}`,
        // A receiver treats VLAN 0 as untagged, but Docker's rules don't look behind a tag.
        `ether type { 0x8100, 0x88a8 } @ll,116,12 0 ${drop('forged')}`,
        'arp saddr ether . arp saddr ip @foreign accept',
        ...subnets.map((subnet) => `arp saddr ip ${subnet} ${drop('forged')}`),
      ],
    },
    between: {
      hook: stage('bridge.forward.docker-ports'),
      rules: [
        `iifname @gateway-ports ${drop('gateway-container')}`,
        `oifname @gateway-ports ${drop('gateway-container')}`,
      ],
    },
    // The bridge floods the host's frames if it has not learnt their destination.
    'from-host': {
      hook: stage('bridge.output.docker-ports'),
      rules: [
        'oifname . ether daddr @destinations accept',
        `${matchDockerVeth('oifname')} ether daddr @bound-macs ${drop('gateway-container')}`,
        `oifname @bound-ports ether daddr & 01:00:00:00:00:00 == 00:00:00:00:00:00 ${drop('gateway-container')}`,
      ],
    },
  };
  for (const [port, addresses] of all)
    chains[`from-${port}`] = { rules: buildPortRules(addresses) };
  const set = (type: string, elements: string[]) => ({ declaration: `type ${type};`, elements });
  const bound = [...bindings].map(([port, { mac }]) => ({
    port: `"${port}"`,
    mac: formatMac(mac),
  }));
  const sets = {
    'from-ports': set(
      'ifname : verdict',
      all.map(([port]) => `"${port}" : goto from-${port}`),
    ),
    'gateway-ports': set(
      'ifname',
      ports.map((port) => `"${port}"`),
    ),
    'bound-ports': set(
      'ifname',
      bound.map(({ port }) => port),
    ),
    'bound-macs': set(
      'ether_addr',
      bound.map(({ mac }) => mac),
    ),
    destinations: set(
      'ifname . ether_addr',
      bound.map(({ port, mac }) => `${port} . ${mac}`),
    ),
    foreign: set(
      'ether_addr . ipv4_addr',
      foreign.map(({ mac, ipv4 }) => `${formatMac(mac)} . ${ipv4}`),
    ),
  };
  return { ...TABLES.dockerPorts[0], sets, chains };
}

function buildHostTable(
  { name, bindings, foreign }: GatewayBridge,
  proxyRules: readonly string[],
): NftTableSpec {
  const elements = [...bindings.values(), ...foreign].map(({ mac }) => formatMac(mac));
  const rules = [`iifname "${name}" ether saddr != @macs ${drop('forged')}`];
  return {
    ...TABLES.dockerPorts[1],
    sets: { macs: { declaration: 'type ether_addr;', elements } },
    chains: {
      enter: { hook: stage('ip.prerouting.docker-ports'), rules },
      ...(proxyRules.length > 0 && {
        'to-proxy': { hook: stage('ip.input.docker-ports'), rules: proxyRules },
      }),
    },
  };
}

function buildPortRules({ mac, ipv4, ipv6 }: PortAddresses): string[] {
  return [
    `ether saddr != ${formatMac(mac)} ${drop('forged')}`,
    `ether type ip ip saddr ${ipv4} accept`,
    `ether type arp arp saddr ether ${formatMac(mac)} arp saddr ip { ${ipv4}, 0.0.0.0 } accept`,
    ...(ipv6 === null ? [] : buildIpv6Rules([ipv6, ipFromBytes(deriveLinkLocalAddress(mac))])),
    drop('forged'),
  ];
}

function buildIpv6Rules(addresses: readonly Ip[]): string[] {
  const hasOtherTarget = addresses
    .map((address) => `@th,64,128 != 0x${ipBytes(address).toHex()}`)
    .join(' ');
  return [
    `ether type != ip6 ${drop('forged')}`,
    `ip6 saddr != { ${addresses.join(', ')} } ${drop('forged')}`,
    'icmpv6 type { echo-request, echo-reply } accept',
    // Fragments other than TCP (6), UDP (17) and pings could hide a neighbour advertisement.
    `frag frag-off 0 frag nexthdr != { 6, 17 } ${drop('forged')}`,
    `icmpv6 type { nd-router-advert, nd-redirect } ${drop('forged')}`,
    `icmpv6 type nd-neighbor-advert ${hasOtherTarget} ${drop('forged')}`,
    'accept',
  ];
}
