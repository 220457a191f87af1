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
import { NFT_TABLE, WEAVE_INTERFACE_NAME_PREFIX } from '../../lib/api/host-resource-names.js';
import { DOCKER_VETH_NAME_PREFIXES } from '../linux/interface-names.js';
import type { NftChainSpec, NftTableSpec } from './nft-table-spec.js';

/**
 * Returns a base chain with these rules, followed by `otherRules`. It runs before conntrack
 * reassembles fragments (priority -400), because a reassembled packet has the Ethernet header of
 * its first fragment and the interface of the fragment that arrived last.
 */
export const buildPortInputChain = (hook: string, otherRules: string[] = []): NftChainSpec => ({
  hook: `type filter hook ${hook} priority -450; policy accept;`,
  rules: [
    // Compare the packet type (2 is multicast) first, because that is faster.
    'meta pkttype 2 ether daddr & ff:ff:ff:ff:ff:f0 == 01:80:c2:00:00:00 counter drop',
    `iifname "${WEAVE_INTERFACE_NAME_PREFIX}*" counter drop`,
    `iifname "${DOCKER_VETH_NAME_PREFIXES[1]}*" counter drop`,
    ...otherRules,
  ],
});

/** The table that stops the host from answering ARP requests, and caching senders, on a port. */
export const ARP_TABLE: NftTableSpec = {
  family: 'arp',
  name: NFT_TABLE,
  sets: {},
  chains: { 'port-input': buildPortInputChain('input') },
};
