/**
 * Builds the rules that drop packets which the host receives on a bridge port itself, instead of on
 * the bridge. Such packets pass neither port security nor any rule that matches the bridge's name.
 * A workload can cause this in two ways:
 *
 *    reserved address  Linux hands frames for 01:80:c2:00:00:00 to 0f to the host on their port,
 *                      without running the bridge's prerouting hook.
 *    detached port     Another program has taken the port off the bridge, or deleted the bridge.
 *
 * No IP or ARP packet is ever sent to a reserved address, so the first rule needs no list of ports.
 * It covers Docker's bridges and VMs that start while the router is stopped, and does not affect
 * LLDP, LACP or 802.1X. A netdev ingress chain could do none of this, and Linux would skip it for
 * frames that return from the IFB device of a bandwidth limit.
 * Source: `br_handle_frame` in net/bridge/br_input.c; IEEE 802.1Q 8.6.3.
 */

import { NFT_TABLE, WEAVE_INTERFACE_NAME_PREFIX } from '../../lib/api/host-resource-names.ts';
import type { Ip } from '../../lib/core/ip.ts';
import { DOCKER_VETH_NAME_PREFIXES } from '../linux/interface-names.ts';
import { stage } from './layout.ts';
import type { NftTableSpec } from './nft-table-spec.ts';
import { drop } from './rule-syntax.ts';

/** Compares the packet type (2 is multicast) first, because that is faster. */
export const RESERVED_ADDRESS_RULE = `meta pkttype 2 ether daddr & ff:ff:ff:ff:ff:f0 == 01:80:c2:00:00:00 ${drop('unfiltered')} comment "skips the bridge"`;

export const DETACHED_PORT_RULES = [WEAVE_INTERFACE_NAME_PREFIX, DOCKER_VETH_NAME_PREFIXES[1]].map(
  (prefix) =>
    `iifname "${prefix}*" ${drop('unfiltered')} comment "a port that has left the bridge"`,
);

/**
 * Returns the table that stops the host from answering ARP, and caching senders, on a port.
 * @param hidden The overlay addresses that the host must reveal only on the bridge. Linux answers
 *   for all of its addresses on every interface.
 */
export const buildArpTable = (bridge: string, hidden: readonly Ip[]): NftTableSpec => ({
  family: 'arp',
  name: NFT_TABLE,
  sets: {},
  chains: {
    input: {
      hook: stage('arp.input.closed-addresses'),
      rules: [
        RESERVED_ADDRESS_RULE,
        ...DETACHED_PORT_RULES,
        ...hidden.map(
          (ip) =>
            `arp operation request arp daddr ip ${ip} iifname != "${bridge}" ${drop('outsider-denied')}`,
        ),
      ],
    },
  },
});
