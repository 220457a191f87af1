/** The input from which the host's nftables rules are built. */

import {
  DOCKER_BRIDGES,
  type HostRulesetInput,
  NO_ROUTED_LAN_SUBNETS,
} from '../../host/firewall/ruleset-input.ts';

export const BRIDGE_MAC = '82:00:00:00:00:01';

/** Returns the input of a host that has nothing but what `input` gives it. */
export function hostRulesetInput(input: Partial<HostRulesetInput>): HostRulesetInput {
  const usesNat = input.exposures?.some(({ masquerade }) => masquerade) ?? false;
  return {
    enabledForwarding: { globalSwitch: '0', links: [] },
    bridge: 'weave',
    bridgeMac: BRIDGE_MAC,
    bridgeAddresses: [],
    apiPorts: [],
    meshPort: 6783,
    dnsPort: null,
    exposures: [],
    otherAddresses: [],
    containerBridges: DOCKER_BRIDGES,
    localBridges: [],
    lanBridgeIndexes: [],
    neighbours: [],
    unmasqueradedRanges: null,
    dnsRedirect: null,
    lans: NO_ROUTED_LAN_SUBNETS,
    hasNetworkPolicies: false,
    isKubernetesNode: false,
    nodes: null,
    trustedSubnets: [],
    routerUid: 0,
    usesNat,
    usesConntrack: usesNat,
    hasConntrackLabels: true,
    canUntrackVxlan: false,
    ...input,
  };
}
