/**
 * Defines `ExitPlan`, which describes the traffic that is sent through the exit node. Both the
 * routes and the nftables rules are generated from it.
 */

import { PRIVATE_NETWORKS } from '../../../host/firewall/host-ruleset.js';
import type { HostDeps } from '../../../host/linux/host-deps.js';
import { withNetlink } from '../../../host/linux/with-netlink.js';
import { LAN_ROUTING_TABLE } from '../../../lib/api/host-resource-names.js';
import { isDockerBridge } from '../../../lib/core/docker-bridges.js';
import { type Cidr, type Family, type Ip, networkOf, parseCidr } from '../../../lib/core/ip.js';

/**
 * The private, link-local, multicast and broadcast networks. Traffic to them bypasses the exit
 * node, except for DNS queries. The list is hard-coded, so that a hostile DHCP server cannot exempt
 * more traffic by pushing a route or a netmask (CVE-2024-3661).
 */
export const EXIT_NODE_BYPASS_NETWORKS: readonly Cidr[] = [
  ...PRIVATE_NETWORKS,
  ...['169.254.0.0/16', '224.0.0.0/4', '255.255.255.255/32', 'fc00::/7', 'fe80::/10', 'ff00::/8'],
].map(parseCidr);

/**
 * The mark bit that identifies inbound connections. A packet that has this bit in its fwmark skips
 * the exit node's routing tables. A connection that has this bit in its conntrack mark was opened
 * by an inbound SYN.
 */
export const INBOUND_MARK = 0x800;
/** The fwmark of the router's DNS queries for its peers, which may use the uplink. */
export const PEER_LOOKUP_MARK = INBOUND_MARK | 0x100;

export interface ExitPlan {
  /** The exit node's overlay address, or null to block Internet traffic. */
  readonly via: Ip | null;
  readonly families: readonly Family[];
  /** The overlay bridge. The interface index is 0 if the bridge is missing or down. */
  readonly bridge: { readonly name: string; readonly index: number; readonly mac: string };
  /** The subnets of the overlay bridge and of Docker's bridges. */
  readonly internalNetworks: readonly Cidr[];
  /** The subnets of all interfaces other than the overlay bridge and Docker's bridges. */
  readonly attachedNetworks: readonly Cidr[];
  /** The networks that this host reaches through LAN gateways. */
  readonly routedNetworks: readonly Cidr[];
}

/**
 * Builds an `ExitPlan` from the host's current interfaces and LAN routes. `via` is the exit node's
 * overlay address, or null to block Internet traffic.
 */
export function readExitPlan(
  via: Ip | null,
  config: { readonly bridge: string; readonly dockerBridges: readonly string[] },
  { ip, netns, hasIpv6 }: HostDeps,
): ExitPlan {
  const links = ip.links(netns.host);
  const bridge = links.find(({ name }) => name === config.bridge);
  const index = bridge?.up === true ? bridge.index : 0;
  const inside = links.filter(
    (link) => link === bridge || isDockerBridge(link.name, config.dockerBridges),
  );
  const subnetsOf = (some: typeof links): Cidr[] =>
    some.flatMap(({ addresses }) => addresses.map(networkOf));
  const lans = withNetlink(netns.host, (netlink) => netlink.routes(4, LAN_ROUTING_TABLE));
  return {
    via: index === 0 ? null : via,
    families: hasIpv6 ? [4, 6] : [4],
    bridge: { name: config.bridge, index, mac: bridge?.mac ?? '00:00:00:00:00:00' },
    internalNetworks: subnetsOf(inside).filter(({ address }) => !address.startsWith('fe80:')),
    attachedNetworks: subnetsOf(links.filter((link) => !inside.includes(link))),
    routedNetworks: lans
      .filter(({ interfaceIndex }) => interfaceIndex === index)
      .map(({ destination }) => destination),
  };
}
