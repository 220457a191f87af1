/**
 * Builds the host's address translation, and the rules that keep other programs from translating.
 * Source: spec/weave-net-2/host-network.md 6, 7.
 */

import { formatUniqueSubnets, MULTICAST_NETWORK } from '../../lib/core/cidr-validation.ts';
import { selectFamily } from '../../lib/core/ip.ts';
import { buildDnsRedirectChains, renderKeepDnsClientRules } from './dns-redirect-rules.ts';
import { stage } from './layout.ts';
import { dynamicSet, type NftChains } from './nft-table-spec.ts';
import { ipKeyword, matchAddresses, matchNetworks } from './rule-syntax.ts';
import { type HostRulesetInput, NON_PUBLIC_SET } from './ruleset-input.ts';
import {
  buildLocalTransitChains,
  matchServedLans,
  renderNoMasqueradeRules,
} from './unmasqueraded-lan-rules.ts';

/**
 * The source and destination addresses of bridged connections, which are exempt from NAT.
 *
 * br_netfilter passes bridged packets through the NAT chains, where they look like routed packets.
 * A rule such as `-s 10.0.0.0/8 -j MASQUERADE` would then hide the workloads' addresses from each
 * other.
 */
export const BRIDGED_PAIRS_SETS = {
  'bridged-ip': dynamicSet('ipv4_addr . ipv4_addr', '10s'),
  'bridged-ip6': dynamicSet('ipv6_addr . ipv6_addr', '10s'),
};

const perFamily = (rule: (pair: string, ip: string) => string): string[] => [
  // A connection with DNAT, such as one to a Kubernetes Service, may need source NAT so that its
  // replies return through this host.
  'ct status dnat return',
  ...['ip', 'ip6'].map((ip) => rule(`${ip} saddr . ${ip} daddr`, ip)),
];

/** Returns the chains of a host that uses NAT. `record-bridged` expects new bridged connections. */
export const buildNatChains = (host: HostRulesetInput): NftChains => ({
  'record-bridged': { rules: perFamily((pair, ip) => `update @bridged-${ip} { ${pair} }`) },
  // This SNAT leaves the address unchanged, but makes the kernel skip all later source NAT chains.
  'keep-bridged-source': {
    hook: stage('ip.postrouting.bridged-source'),
    rules: perFamily((pair, ip) => `${pair} @bridged-${ip} snat ${ip} to ${ip} saddr`),
  },
  ...buildDnsRedirectChains(host),
  ...buildLanChains(host),
  ...buildMasqueradeChain(host),
});

const listMasqueradedSubnets = ({ exposures }: HostRulesetInput): string[] =>
  formatUniqueSubnets(exposures.flatMap(({ masquerade, cidr }) => (masquerade ? cidr : [])));

/**
 * Returns the rules that stop kube-proxy from masquerading Service traffic from local pods
 * to pods on other hosts. They clear kube-proxy's masquerade mark (0x4000). If the traffic
 * were masqueraded, network policies on the other host would see the node's address instead of the
 * pod's.
 *
 * Traffic to local pods keeps the mark, because a pod that reaches itself through a Service needs
 * SNAT.
 *
 * Source: kube-proxy, `--iptables-masquerade-bit`.
 */
export function renderKeepPodSourceRules(host: HostRulesetInput): string[] {
  if (!host.hasNetworkPolicies) return [];
  return listMasqueradedSubnets(host).flatMap((network) => {
    const ip = ipKeyword(network);
    const local = host.unmasqueradedRanges?.filter((range) => ipKeyword(range) === ip) ?? [];
    if (local.length === 0) return [];
    const ranges = `{ ${local.join(', ')} }`;
    return (
      `meta mark and 0x4000 != 0 ${ip} saddr ${ranges} ` +
      `${ip} daddr ${network} ${ip} daddr != ${ranges} meta mark set meta mark and 0xffffbfff`
    );
  });
}

/** Returns whether this host takes part in `weave route`, which carries only IPv4. */
export const hasLanRoutes = ({ lans, exposures }: HostRulesetInput): boolean =>
  exposures.length > 0 &&
  (lans.offeredLans.length + lans.reachedLans.length > 0 || lans.isExitNode === true);

/**
 * Returns the nftables chains for traffic to LANs (`weave route`). It comes from the overlay, or
 * from a LAN that is routed without masquerading, behind this host or another one.
 *
 * A LAN's gateway host masquerades this traffic by default, so LAN devices need no return route.
 * All other hosts keep the source address, so that the gateway can tell which workload sent a
 * packet.
 */
function buildLanChains(host: HostRulesetInput): NftChains {
  const { bridge, exposures, lans } = host;
  const { offeredLans, reachedLans, remoteLans = [], unmasqueraded = [], isExitNode } = lans;
  const [from] = matchAddresses(
    'saddr',
    formatUniqueSubnets(
      selectFamily(
        4,
        exposures.map(({ cidr }) => cidr),
      ),
    ),
  );
  if (from === undefined || !hasLanRoutes(host)) return {};
  const clients = [
    from,
    // nftables merges overlapping elements in an anonymous set.
    ...matchAddresses('saddr', formatUniqueSubnets(remoteLans)).map(
      (match) => `iifname "${bridge}" ${match}`,
    ),
    ...matchServedLans(unmasqueraded).map((lan) => lan.from),
  ];
  const toOffered = matchNetworks('daddr', offeredLans);
  const toInternet = isExitNode ? [`ip daddr != ${NON_PUBLIC_SET}`] : [];
  const attached = selectFamily(4, lans.attachedNetworks ?? []);
  const notAttached = formatUniqueSubnets(attached).map((subnet) => ` ip daddr != ${subnet}`);
  const masqueraded = [...toOffered, ...toInternet.map((to) => `${to} oifname != "${bridge}"`)];
  return {
    ...buildLocalTransitChains(bridge, unmasqueraded, [
      ...toOffered,
      ...toInternet.map((to) => to + notAttached.join('')),
    ]),
    'keep-lan-source': {
      rules: renderNoMasqueradeRules(bridge, clients, unmasqueraded, offeredLans),
    },
    lans: {
      hook: stage('ip.postrouting.lan-source'),
      rules: [
        'jump keep-lan-source',
        ...matchNetworks('daddr', reachedLans).map(
          (to) => `${from} ${to} oifname "${bridge}" snat ip to ip saddr`,
        ),
        ...masqueraded.flatMap((to) => clients.map((client) => `${client} ${to} masquerade`)),
      ],
    },
  };
}

/**
 * Returns the chain that masquerades traffic entering or leaving an overlay subnet in which this
 * host has an address. It exempts multicast, and traffic to the unmasqueraded ranges.
 */
function buildMasqueradeChain(host: HostRulesetInput): NftChains {
  const rules = listMasqueradedSubnets(host).flatMap((network) => {
    const ip = ipKeyword(network);
    return [
      `${ip} saddr ${network} ${ip} daddr ${ip === 'ip' ? MULTICAST_NETWORK : 'ff00::/8'} return`,
      `${ip} daddr ${network} ${ip} saddr != ${network} masquerade`,
      `${ip} saddr ${network} ${ip} daddr != ${network} masquerade`,
    ];
  });
  if (rules.length === 0) return {};
  const local = matchAddresses('daddr', host.unmasqueradedRanges ?? []);
  return {
    postrouting: {
      hook: stage('ip.postrouting.masquerade'),
      rules: [...local.map((to) => `${to} return`), ...renderKeepDnsClientRules(host), ...rules],
    },
  };
}
