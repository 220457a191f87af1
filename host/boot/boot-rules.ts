/**
 * Builds the table `inet weave-boot`, which stands in for the router's routes and tables from boot
 * until they are in force. Without it, packets for the overlay would follow the default route in
 * plaintext, and the clients of a published port would reach any local program on that port.
 *
 * The table stays if the router never starts, so it must not cut the host off from its underlay.
 */

import { formatUniqueSubnets } from '../../lib/core/cidr-validation.ts';
import { anyCidrContains, type Cidr, type Endpoint } from '../../lib/core/ip.ts';
import { DEFAULT_MESH_PORT } from '../../lib/core/mesh-ports.ts';
import { stage, TABLES } from '../firewall/layout.ts';
import { dynamicSet, type NftTableSpec } from '../firewall/nft-table-spec.ts';
import { drop, ipKeyword, matchOverlaySubnets, rejectUncounted } from '../firewall/rule-syntax.ts';
import { NODE_VETH } from '../linux/interface-names.ts';
import { listMeshSourcePorts } from '../linux/underlay-routes.ts';
import type { BootProtection } from '../reconciler/kernel-plan.ts';

export const [BOOT_TABLE] = TABLES.boot;

export interface BootRulesInput {
  readonly bridge: string;
  readonly meshPort: number;
  /** The peers that the router dials on a port other than the default. */
  readonly peerEndpoints: readonly Endpoint[];
  /** The addresses of the host's interfaces other than the overlay bridge. */
  readonly otherAddresses: readonly Cidr[];
  readonly protections: readonly BootProtection[];
}

export function buildBootTable(input: BootRulesInput): NftTableSpec {
  const { bridge, protections, otherAddresses } = input;
  const networks = protections.flatMap(({ networks = [] }) => networks);
  const destinations = matchOverlaySubnets('daddr', networks, otherAddresses).sort();
  const filter = (...verdicts: string[]): string[] => [
    `oifname { "lo", "${bridge}", "${NODE_VETH.entry}" } accept`,
    ...destinations.flatMap((to) => ['jump underlay', ...verdicts].map((end) => `${to} ${end}`)),
  ];
  // A socket that kept retrying would keep its underlay source address, and so its route.
  const refuse = filter(
    `meta l4proto tcp ${rejectUncounted('not-started', 'tcp')}`,
    rejectUncounted('not-started'),
  );
  return {
    ...BOOT_TABLE,
    sets: { 'next-hops': dynamicSet('ipv4_addr', '1s') },
    chains: {
      underlay: { rules: renderUnderlayRules(input, networks) },
      output: { hook: stage('ip.output.boot'), rules: refuse },
      forward: { hook: stage('ip.forward.boot'), rules: refuse },
      // This catches the packets that DNAT has redirected. The hook does not support `reject`.
      postrouting: { hook: stage('ip.postrouting.boot'), rules: filter(drop('exit-leak')) },
      // This runs before DNAT, so that a container cannot get the clients either.
      prerouting: { hook: stage('ip.prerouting.boot'), rules: renderPublishedPortRules(input) },
    },
  };
}

/** Accepts the underlay's own traffic, whose addresses may lie in the protected networks. */
function renderUnderlayRules(input: BootRulesInput, networks: readonly Cidr[]): string[] {
  const { meshPort, peerEndpoints } = input;
  const mesh = [
    ...listMeshSourcePorts(meshPort).map(({ first, last }) => `udp sport ${first}-${last}`),
    ...[...new Set([DEFAULT_MESH_PORT, meshPort])].map((port) => `tcp dport ${port}`),
    ...peerEndpoints
      .filter(({ ip }) => anyCidrContains(networks, ip))
      .map(({ ip, port }) => `${ipKeyword(ip)} daddr ${ip} tcp dport ${port}`),
  ];
  return [
    'ct direction reply accept',
    // Another firewall may exempt a server's connections from conntrack.
    'ct state untracked tcp flags & (syn | ack) != syn accept',
    ...mesh.map((match) => `meta iif 0 ${match} accept`),
    // A destination is directly attached if it is its own next hop, which nftables can test only
    // through a set. This also holds for a LAN that the host has never been on. On a point-to-point
    // link, every destination is its own next hop.
    'meta oiftype ether update @next-hops { rt ip nexthop } ip daddr @next-hops accept',
  ];
}

function renderPublishedPortRules({ bridge, protections }: BootRulesInput): string[] {
  return protections
    .flatMap(({ published }) => published ?? [])
    .flatMap(({ ports, nonClients }) => {
      const others = formatUniqueSubnets(nonClients).sort().join(', ');
      const fromClient = `iifname != { "lo", "${bridge}" } ${ipKeyword(others)} saddr != { ${others} }`;
      const verdict = `fib daddr type local ct direction original ${drop('outsider-denied')}`;
      return [...ports].sort().map((port) => `${port} ${fromClient} ${verdict}`);
    });
}
