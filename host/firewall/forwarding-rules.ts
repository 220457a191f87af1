/**
 * Builds the chains of `inet weave` for the interfaces on which the router has enabled IPv4
 * forwarding. Such an interface routed nothing before, so it may route only the overlay's flows.
 */
import { NFT_TABLE } from '../../lib/api/host-resource-names.ts';
import type { NftChainInfo } from '../../lib/core/nftables-types.ts';
import { isVmBridgePort } from '../linux/interface-names.ts';
import type { LinkState } from '../linux/link-state.ts';
import { IIF, type NftChains, OIF, toIndexKey } from './nft-table-spec.ts';
import { drop } from './rule-syntax.ts';
import type { HostRulesetInput } from './ruleset-input.ts';
import { matchLocalTransit } from './unmasqueraded-lan-rules.ts';

/**
 * Each interface has an empty chain, whose name records the value of the global switch and the
 * interface's index. `weave reset` reads these names, so that it works without a router.
 */
const formatMarkerPrefix = (globalSwitch: string): string => `enabled-forwarding-${globalSwitch}-`;

/** Returns the interface indexes that were recorded while the global switch had this value. */
export function listMarkedIndexes(chains: readonly NftChainInfo[], globalSwitch: string): number[] {
  const prefix = formatMarkerPrefix(globalSwitch);
  return chains
    .filter(({ table, name }) => table === NFT_TABLE && name.startsWith(prefix))
    .map(({ name }) => Number(name.slice(prefix.length)));
}

/** Enables IPv6 forwarding on one interface. It exists from Linux 6.17 on. */
export const forceForwardingKey = (device: string): string =>
  `net/ipv6/conf/${device}/force_forwarding`;

/** Names the empty chain with which features/publications records that it has set that sysctl. */
export const formatIpv6ForwardingMarker = (index: number): string => `forced-forwarding-${index}`;

/** Returns the rules for the `forward` chain. They must not see packets from the overlay bridge. */
export function renderForwardingJump({ enabledForwarding, bridge }: HostRulesetInput): string[] {
  const keys = enabledForwarding.links.map(({ index }) => toIndexKey(index));
  if (keys.length === 0) return [];
  const match = `${IIF} == { ${keys.join(', ')} } oifname != "${bridge}" meta nfproto ipv4`;
  return [`${match} jump outside-to-outside`];
}

export function buildForwardingChains({ enabledForwarding, lans }: HostRulesetInput): NftChains {
  const { globalSwitch, links } = enabledForwarding;
  if (links.length === 0) return {};
  const markers = links.map(({ index }) => `${formatMarkerPrefix(globalSwitch)}${index}`);
  return {
    ...Object.fromEntries(markers.map((name) => [name, { rules: [] }])),
    'outside-to-outside': {
      rules: [
        // With br_netfilter, the frames that another bridge only switches traverse this hook too.
        ...links
          .filter(({ bridgeMacs }) => bridgeMacs.length > 0)
          .map(({ index, bridgeMacs }) => {
            const key = toIndexKey(index);
            return `${IIF} == ${key} ${OIF} == ${key} ether daddr != { ${bridgeMacs.join(', ')} } return`;
          }),
        ...matchLocalTransit(lans.unmasqueraded).map((match) => `${match} return`),
        drop('not-forwarded'),
      ],
    },
  };
}

/**
 * Returns the MAC addresses at which a bridge routes packets, or none if the link is not a bridge.
 * Workloads' ports are left out, so that the rules do not change with every container.
 */
export function listBridgeMacs(link: LinkState, links: readonly LinkState[]): string[] {
  if (link.kind !== 'bridge') return [];
  const ports = links.filter((port) => port.master === link.name && !isVmBridgePort(port));
  return [...new Set([link, ...ports].map(({ mac }) => mac))];
}
