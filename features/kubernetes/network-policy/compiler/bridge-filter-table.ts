/**
 * Builds the nftables table in the bridge family. The main table, `inet weave-npc`, identifies
 * pods by IP address, so it cannot filter non-IP protocols, multicast, broadcast, or packets for an
 * address that the receiving pod does not own. The bridge table filters those frames by bridge
 * port.
 *
 * Frames are dropped only for pods that a policy isolates:
 *
 * - If the sender is isolated for egress, its IP packets are left for the inet table to filter, and
 *   its other frames are dropped.
 * - If the receiver is isolated for ingress, IP packets for its own addresses are left for the inet
 *   table to filter, and other frames are dropped.
 *
 * Well-formed ARP and neighbour discovery always pass. IGMP and MLD reports may reach only the
 * Weave Net router. The rules match IPv4 first, because nearly all frames are IPv4.
 */

import {
  type NftChains,
  type NftTableSpec,
  renderDeleteTablesScript,
} from '../../../../host/firewall/nft-table-spec.js';
import { WEAVE_INTERFACE_NAME_PREFIX } from '../../../../lib/api/host-resource-names.js';
import type { BridgePortFilterSets } from './ruleset.js';

export const BRIDGE_FILTER_TABLE = { family: 'bridge', name: 'weave-npc' } as const;

const ARP =
  'arp htype 1 arp ptype ip arp hlen 6 arp plen 4 arp operation { request, reply } ' +
  'meta length <= 46 return';

/**
 * The nftables expressions that match multicast membership reports: IGMP for IPv4, and MLD (RFC
 * 2710 and RFC 3810) for IPv6. IGMP is given by its protocol number, because `nft` can resolve the
 * name only if /etc/protocols exists.
 */
export const MULTICAST_REPORT_MATCHES = {
  ipv4: 'ip daddr 224.0.0.0/4 ip protocol 2',
  ipv6: 'icmpv6 type { 131, 132, 143 }',
} as const;

/** An nft script that deletes the bridge table, and succeeds even if it does not exist. */
export const DELETE_BRIDGE_TABLE_SCRIPT = renderDeleteTablesScript([BRIDGE_FILTER_TABLE]);

/**
 * The hook declaration of the bridge table's `forward` chain. Priority 10 makes the chain run after
 * br_netfilter (priority 0), which passes bridged packets through the `inet` table.
 */
const FORWARD = 'type filter hook forward priority 10; policy accept;';

function frameChains(allowMulticast: boolean): NftChains {
  return {
    // Allow only small neighbour discovery packets without extension headers. An isolated pod could
    // use larger packets to send data past its policies.
    neighbours: { rules: ['ip6 nexthdr icmpv6 ip6 hoplimit 255 ip6 length <= 64 return', 'drop'] },
    // Deliver IGMP and MLD membership reports only to the Weave Net router's own bridge ports.
    // Otherwise, isolated pods could use the reports as a covert channel to other pods.
    reports: { rules: [`oifname "${WEAVE_INTERFACE_NAME_PREFIX}-*" accept`, 'drop'] },
    'from-isolated': {
      rules: [
        `${MULTICAST_REPORT_MATCHES.ipv6} goto reports`,
        'icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } goto neighbours',
        // Let the `inet` table filter IPv6 packets that have a source address. That table
        // identifies the sending pod by its source address, so it cannot filter packets from the
        // unspecified address (`::`). Those packets are dropped below.
        'ether type ip6 ip6 saddr != :: return',
        ARP,
        'drop',
      ],
    },
    'to-isolated': {
      rules: [
        // Drop VLAN-tagged frames first, because the rules below would match the inner packet as if
        // it were untagged.
        'ether type { 8021q, 8021ad } drop',
        'icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } goto neighbours',
        'oifname . ip6 daddr @port-addresses6 return',
        ...(allowMulticast ? ['ip6 daddr ff00::/8 return'] : []),
        ARP,
        'drop',
      ],
    },
    ipv4: {
      rules: [
        ...(allowMulticast ? ['ip daddr 224.0.0.0/4 accept'] : []),
        `${MULTICAST_REPORT_MATCHES.ipv4} iifname @egress goto reports`,
        'oifname @ingress drop',
      ],
    },
    forward: {
      hook: FORWARD,
      rules: [
        // Match on `ether type` to exclude VLAN-tagged frames. An `ip` match on its own would also
        // accept IPv4 packets inside tagged frames.
        'ether type ip oifname . ip daddr @port-addresses4 accept',
        'ether type ip goto ipv4',
        'iifname @egress jump from-isolated',
        'oifname @ingress jump to-isolated',
      ],
    },
  };
}

/**
 * Returns the bridge table. Unless a policy isolates a local pod, the table is empty and therefore
 * not installed, because it slows down every frame.
 */
export function buildBridgeFilterTable(
  { isolated, own }: BridgePortFilterSets,
  allowMulticast: boolean,
): NftTableSpec {
  if (isolated.ingress.size + isolated.egress.size === 0) {
    return { ...BRIDGE_FILTER_TABLE, sets: {}, chains: {} };
  }
  return {
    ...BRIDGE_FILTER_TABLE,
    sets: {
      ingress: { declaration: 'type ifname;', elements: isolated.ingress },
      egress: { declaration: 'type ifname;', elements: isolated.egress },
      'port-addresses4': { declaration: 'type ifname . ipv4_addr;', elements: own[4] },
      'port-addresses6': { declaration: 'type ifname . ipv6_addr;', elements: own[6] },
    },
    chains: frameChains(allowMulticast),
  };
}
