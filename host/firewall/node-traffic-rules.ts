/**
 * Builds the rules that keep a pod's connections to other Kubernetes nodes on the overlay. They
 * only mark packets, and ../routes/node-route-manager.ts decides which addresses are nodes'.
 *
 *   pod ─▶ bridge ─▶ node veth ─▶ bridge ═══ overlay ═══▶ bridge ─▶ the other node's address
 *                    source NAT                              └─▶ node veth ─▶ bridge ─▶ a backend
 *
 * The first packet of a connection chooses its path, and a conntrack flag keeps it there. A node's
 * own connections never get the flag, so the mesh and the kubelet cannot depend on the overlay.
 *
 * If another program deletes the routes or the veth, the packets for nodes are dropped until the
 * repair. A dropped first packet leaves no conntrack entry, so its retransmission starts afresh.
 *
 * The node veth leads from the host back to the host. It exists because br_netfilter switches a
 * packet instead of routing it if DNAT leaves it on the same bridge, and a bridge never sends a
 * frame back through the port on which it came. A node port could then not lead to a third node.
 * Source: `br_nf_pre_routing_finish` in net/bridge/br_netfilter_hooks.c.
 */

import { formatUniqueSubnets } from '../../lib/core/cidr-validation.ts';
import {
  anyCidrContains,
  FAMILIES,
  type Family,
  formatCidr,
  type Ip,
  ipFamily,
  networkOf,
  selectFamily,
} from '../../lib/core/ip.ts';
import { NODE_VETH } from '../linux/interface-names.ts';
import { renderConnectionFlag } from './connection-flags.ts';
import { CONNECTION_FLAGS, MARK_BITS, NODE_MARKS, stage } from './layout.ts';
import type { NftChains, NftSets } from './nft-table-spec.ts';
import { drop, familyKeyword, ipKeyword, matchAddresses, matchNetworks } from './rule-syntax.ts';
import type { HostRulesetInput, NodeAddresses } from './ruleset-input.ts';

export interface RoutedNodes extends NodeAddresses {
  /** The destinations that are routed over another VPN, each with that VPN's interface. */
  readonly tunnelled?: readonly { readonly address: Ip; readonly device: string }[];
}

const { direct, detour } = NODE_MARKS;
const addMark = ({ value }: { readonly value: number }): string =>
  `meta mark set meta mark | ${value}`;

/**
 * Returns the rules for packets that come out of the node veth. Those have been tracked, filtered
 * and translated on their way in, so they only have to be routed to the bridge.
 */
export function renderNodeVethRules({ bridge, nodes }: HostRulesetInput) {
  if (nodes === null) return { beforeDefrag: [], forward: [] };
  const from = `iifname "${NODE_VETH.exit}"`;
  return {
    beforeDefrag: [`${from} meta mark set ${direct.value} notrack accept`],
    forward: [`${from} oifname "${bridge}" accept`, `${from} ${drop('node-leak')}`],
  };
}

/** Returns the sets of the node addresses that the routes lead into the overlay. */
export function buildNodeSets({ nodes }: HostRulesetInput): NftSets {
  if (nodes === null) return {};
  return {
    'nodes-ip': { declaration: 'type ipv4_addr;', elements: ofFamily(nodes.destinations, 4) },
    'nodes-ip6': { declaration: 'type ipv6_addr;', elements: ofFamily(nodes.destinations, 6) },
  };
}

export function buildNodeTrafficChains(host: HostRulesetInput): NftChains {
  const { bridge, bridgeMac, nodes, exposures } = host;
  if (nodes === null || exposures.length === 0) return {};
  const node = renderConnectionFlag(host, CONNECTION_FLAGS.nodeTraffic);
  const inbound = renderConnectionFlag(host, CONNECTION_FLAGS.fromOtherNode);
  return {
    // This runs after DNAT, so a Service's address has become that of its backend.
    'find-node-traffic': {
      hook: stage('ip.prerouting.node-traffic'),
      rules: [
        `${node.isSet} goto mark-node-traffic`,
        `ct status & confirmed == 0 iifname "${bridge}" ether daddr ${bridgeMac} goto new-node-traffic`,
      ],
    },
    'new-node-traffic': { rules: FAMILIES.flatMap((family) => renderNewRules(host, family)) },
    'from-other-node': { rules: [node.set, inbound.set, addMark(detour)] },
    'mark-node-traffic': {
      rules: [
        // A reply to a local pod needs the mark only to pass the reverse path filter.
        `ct direction reply ${inbound.isClear} ${addMark(direct)} accept`,
        addMark(detour),
      ],
    },
    'reply-to-other-node': {
      hook: stage('ip.output.node-traffic'),
      rules: [
        `${node.isSet} ${addMark(direct)}`,
        // After DNAT in br_netfilter, Linux takes an IPv6 packet's output interface for its input
        // interface. The redirect that it then sends would quote the packet on the underlay.
        `icmpv6 type nd-redirect ${drop('icmp-redirect')}`,
      ],
    },
    'node-source': {
      hook: stage('ip.postrouting.node-source'),
      rules: [
        `oifname != "${NODE_VETH.entry}" accept`,
        ...FAMILIES.flatMap((family) => renderSourceRules(host, family, nodes.sources)),
      ],
    },
    'after-node-routing': {
      hook: stage('ip.postrouting.node-traffic'),
      rules: [
        `meta mark & ${direct.mask} != ${direct.value} accept`,
        `oifname "${NODE_VETH.entry}" ${node.set} accept`,
        // The packet has missed the node veth, and so its flag and its source NAT. If br_netfilter
        // has switched it after DNAT, it has no input interface.
        ...['ip', 'ip6'].flatMap((ip) =>
          ['iifname', 'oifname'].map(
            (side) =>
              `${side} "${bridge}" meta mark & ${detour.mask} == ${detour.value} ${ip} daddr @nodes-${ip} ${drop('node-leak')}`,
          ),
        ),
        // The client's node is not known yet, or no longer. Another machine here may have its address.
        `oifname != "${bridge}" ct direction reply ${drop('node-leak')}`,
        // A VXLAN packet inherits the mark, and would be routed back into the overlay.
        `meta mark set meta mark & ${~detour.mask}`,
      ],
    },
  };
}

const ofFamily = (texts: readonly string[], family: Family): string[] =>
  texts.filter((text) => ipKeyword(text) === familyKeyword(family));

const listSubnets = ({ exposures }: HostRulesetInput, family: Family): string[] =>
  ofFamily(formatUniqueSubnets(exposures.map(({ cidr }) => cidr)), family);

/** Returns the rules for the first packet of a connection that arrives at the bridge itself. */
function renderNewRules(host: HostRulesetInput, family: Family): string[] {
  const { otherAddresses, trustedSubnets } = host;
  const subnets = listSubnets(host, family);
  if (subnets.length === 0) return [];
  const ip = familyKeyword(family);
  const overlay = `{ ${subnets.join(', ')} }`;
  const own = ofFamily([...new Set(otherAddresses.map(({ address }) => address))], family);
  const isOnTrustedSubnet = otherAddresses.some(({ address }) =>
    anyCidrContains(trustedSubnets, address),
  );
  const trusted = selectFamily(family, trustedSubnets);
  return [
    ...matchAddresses('daddr', own).flatMap((to) =>
      // A node whose address is not unique sends from its bridge address, as a local pod might.
      [`${ip} saddr != ${overlay}`, 'ether saddr @members'].map(
        (from) => `${from} ct original ${to} goto from-other-node`,
      ),
    ),
    ...matchNetworks('daddr', isOnTrustedSubnet ? trusted : []).map((to) => `${to} accept`),
    ...matchTunnelled(host.nodes, family).map((match) => `${match} accept`),
    // This covers any source, because a gateway pod also sends from ranges outside the overlay.
    `${ip} daddr != ${overlay} ether saddr != @members ${addMark(detour)}`,
  ];
}

/**
 * Matches the connections that stay on another VPN's tunnel. The route is looked up for each one, so
 * they use the overlay as soon as the tunnel is gone, even if no router is running.
 */
function matchTunnelled(nodes: RoutedNodes | null, family: Family): string[] {
  return [...Map.groupBy(nodes?.tunnelled ?? [], ({ device }) => device)].flatMap(([device, all]) =>
    matchAddresses(
      'daddr',
      ofFamily(
        all.map(({ address }) => address),
        family,
      ),
    ).map((to) => `${to} fib daddr oifname "${device}"`),
  );
}

/**
 * Returns the source NAT for the node veth. It gives each connection the source that it would have
 * on the underlay. With a source in the pod range, kube-proxy would ignore `externalTrafficPolicy`.
 * Source: kube-proxy's KUBE-EXT chains.
 */
function renderSourceRules(host: HostRulesetInput, family: Family, sources: readonly Ip[]) {
  const exposures = host.exposures.filter(({ cidr }) => ipFamily(cidr.address) === family);
  const source = ofFamily(sources, family)[0] ?? exposures[0]?.cidr.address;
  if (exposures.length === 0) return [];
  const ip = familyKeyword(family);
  const local = matchAddresses('daddr', ofFamily(host.unmasqueradedRanges ?? [], family));
  return [
    ...exposures.flatMap(({ cidr, masquerade }) => {
      const subnet = formatCidr(networkOf(cidr));
      const toSubnet = `${ip} daddr ${subnet}`;
      const mayKeepSource = `meta mark & ${MARK_BITS.kubeMasquerade} == 0 ${ip} saddr != ${subnet}`;
      return [
        ...(masquerade ? local : [toSubnet]).map((to) => `${mayKeepSource} ${to} accept`),
        `${toSubnet} snat ${ip} to ${cidr.address}`,
      ];
    }),
    `meta nfproto ipv${family} snat ${ip} to ${source}`,
  ];
}
