/**
 * Keeps Tailscale's tunnels out of the overlay while the overlay runs over them. Tailscale tries
 * every address of a peer, including those on its bridge and its LAN, and prefers a private one.
 * The overlay answers that probe, and each network would then carry the other in a loop.
 * Source: `betterAddr` in Tailscale's wgengine/magicsock, and its net/tsaddr.
 */
import { anyCidrContains, parseCidr } from '../../lib/core/ip.ts';
import { TAILSCALE_BYPASS_MARK } from '../linux/other-tunnels.ts';
import { drop, matchNetworks } from './rule-syntax.ts';
import type { HostRulesetInput } from './ruleset-input.ts';

const TAILSCALE_NETWORKS = ['100.64.0.0/10', 'fd7a:115c:a1e0::/48'].map(parseCidr);

/** Returns rules for the output hook. Tailscale's DNS queries have the same mark, and pass. */
export function renderTailscaleLoopRules(host: HostRulesetInput): string[] {
  const { bridge, neighbours, exposures, lans } = host;
  const runsOverTailscale = neighbours.some((address) =>
    anyCidrContains(TAILSCALE_NETWORKS, address),
  );
  if (!runsOverTailscale) return [];
  const { value, mask } = TAILSCALE_BYPASS_MARK;
  const isTunnel = `meta mark & ${mask} == ${value} oifname "${bridge}" udp dport != 53`;
  // The Internet is left out, because the tunnels must use an exit node.
  const networks = [...exposures.map(({ cidr }) => cidr), ...(lans.remoteLans ?? [])];
  return matchNetworks('daddr', networks).map((to) => `${isTunnel} ${to} ${drop('tunnel-loop')}`);
}
