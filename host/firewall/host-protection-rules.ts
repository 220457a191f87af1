/**
 * Builds the rules that protect the routers: from workloads that connect to the mesh ports, from
 * forged ICMP errors, and from local users who impersonate the router.
 */

import { formatPortRange, ipBytes, isIpv6 } from '../../lib/core/ip.ts';
import { countLanePorts, DEFAULT_MESH_PORT, getLaneUdpPort } from '../../lib/core/mesh-ports.ts';
import { matchReply } from './isolation-rules.ts';
import { PRIORITY_TAGS, stage } from './layout.ts';
import type { NftChains } from './nft-table-spec.ts';
import { drop, matchNetworks } from './rule-syntax.ts';
import { type HostRulesetInput, NON_PUBLIC_SET } from './ruleset-input.ts';

/**
 * Returns the UDP ports of the extra data-plane threads (lanes) as one nftables range, or an empty
 * list if there are none. Lanes never use the DNS port, which workloads must be able to reach.
 */
function listLanePortRanges({ meshPort, dnsPort }: HostRulesetInput): string[] {
  const count = countLanePorts(meshPort, dnsPort);
  if (count === 0) return [];
  return [
    formatPortRange({ first: getLaneUdpPort(meshPort, 1), last: getLaneUdpPort(meshPort, count) }),
  ];
}

/**
 * Returns rules that send packets for the mesh's port numbers to a chain. They don't check whether
 * a packet is TCP or UDP, which keeps the check to a few comparisons for most packets.
 */
export const jumpForMeshPorts = (host: HostRulesetInput, chain: string): string[] =>
  [`${host.meshPort}-${host.meshPort + 1}`, ...listLanePortRanges(host)].map(
    (ports) => `th dport ${ports} jump ${chain}`,
  );

/**
 * Returns the chains that keep workloads from the mesh ports, where they could join the mesh or
 * impersonate a peer. After masquerading, their packets would appear to come from this host.
 */
export function buildMeshPortChains(host: HostRulesetInput): NftChains {
  const { bridge, containerBridges, meshPort, neighbours, lans } = host;
  const ipv4Neighbours = neighbours.filter((address) => !isIpv6(address));
  const notToNeighbours =
    ipv4Neighbours.length === 0 ? '' : `ip daddr != { ${ipv4Neighbours.join(', ')} } `;
  return {
    'to-remote-mesh-port': {
      rules: [
        // A client that connects to a workload may happen to use a mesh port as its source port.
        ...(host.usesNat ? [`${matchReply(host)} return`] : []),
        // An exit node that listens on a port such as 443 must still forward HTTPS to the Internet.
        ...(lans.isExitNode === true && meshPort !== DEFAULT_MESH_PORT
          ? [`${notToNeighbours}ip daddr != ${NON_PUBLIC_SET} return`]
          : []),
        ...[bridge, ...containerBridges].map(
          (from) => `iifname "${from}" oifname != "${from}" goto to-mesh-port`,
        ),
      ],
    },
    'to-mesh-port': {
      rules: [
        // For TCP, dropping the SYN is sufficient.
        `tcp dport ${meshPort} tcp flags & (syn | ack) == syn`,
        ...[`${meshPort}-${meshPort + 1}`, ...listLanePortRanges(host)].map(
          (ports) => `udp dport ${ports}`,
        ),
      ].map((match) => `${match} ${drop('mesh-port')}`),
    },
  };
}

/**
 * The smallest path MTU accepted from ICMP errors. Smaller MTUs are rare, and the router's path MTU
 * probes detect them anyway.
 */
const MIN_PATH_MTU = 1280;

/**
 * Returns nftables rules that drop forged ICMP errors about the path to another Weave host. A
 * single forged error would lower the kernel's path MTU for ten minutes.
 *
 * The rules drop all such errors that come from workloads. They also drop ICMPv4 errors that report
 * an MTU below 1280, unless the error is about a TCP segment. The kernel validates errors about TCP
 * by their sequence number.
 */
export function renderForgedIcmpRules({ neighbours }: HostRulesetInput) {
  /** Returns a rule for errors that quote a packet to one of the family's neighbours. */
  const dropErrors = (errors: string, isV6: boolean): string[] => {
    const list = neighbours
      .filter((address) => isIpv6(address) === isV6)
      .map((address) => `0x${ipBytes(address).toHex()}`);
    const destination = isV6 ? '@th,256,128' : '@th,192,32';
    return list.length === 0
      ? []
      : [
          `${errors} ${destination} { ${list.join(', ')} } ${drop('forged')} comment "about a peer"`,
        ];
  };
  const code = '@th,8,8';
  const mtu = '@th,48,16';
  const protocol = '@th,136,8';
  const isMtuTooSmall = `${code} 4 ${mtu} < ${MIN_PATH_MTU} ${protocol} != 6`;
  return {
    fromWorkloads: [
      ...dropErrors('icmp type { destination-unreachable, redirect }', false),
      ...dropErrors('icmpv6 type { destination-unreachable, packet-too-big }', true),
    ],
    fromUnderlay: dropErrors(`icmp type destination-unreachable ${isMtuTooSmall}`, false),
  };
}

/**
 * Returns nftables chains that allow only root to send to the mesh's UDP ports in trusted subnets.
 * Traffic in a trusted subnet is not encrypted, so the receiving host checks only the source
 * address. Without these rules, an unprivileged user or a masqueraded container could inject
 * overlay frames.
 *
 * The router's own VXLAN packets must be exempt, but they keep the UID of the process that sent the
 * inner packet. The rules therefore recognise them by their packet priority (`meta priority`),
 * which has a value that unprivileged users cannot set.
 */
export function buildTrustedSubnetChains(host: HostRulesetInput): NftChains {
  const { trustedSubnets, meshPort, routerUid } = host;
  if (trustedSubnets.length === 0) return {};
  const denied = drop('mesh-port');
  return {
    'router-only': {
      rules: [
        `meta priority ${PRIORITY_TAGS.vxlan} return`,
        ...[...new Set([0, routerUid])].map((uid) => `meta skuid ${uid} return`),
        ...(host.usesNat ? ['ct direction reply return', `ct status snat ${denied}`] : []),
        `meta skuid != 0 ${denied}`,
      ],
    },
    'to-trusted-hosts': {
      hook: stage('ip.postrouting.trusted-hosts'),
      rules: matchNetworks('daddr', trustedSubnets).map(
        (to) => `udp dport ${meshPort}-${meshPort + 1} ${to} goto router-only`,
      ),
    },
  };
}
