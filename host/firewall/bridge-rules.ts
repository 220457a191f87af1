/**
 * Builds the table `bridge weave`, which tells the frames of other hosts from those of local
 * workloads. member-rules.ts decides what happens to them.
 *
 * A local workload that forwards packets must not lend its rights to another host. That is the
 * usual case, because a new network namespace inherits `ip_forward` from its host. The table
 * therefore records the addresses of packets that other hosts send to local workloads, and drops
 * them if they come out of a workload again. Unlike a list of each port's own addresses, this also
 * covers VMs and a container's second interface, and leaves floating addresses their rights. A
 * workload that masquerades on purpose changes the source, so its packets count as its own.
 */

import {
  NFT_TABLE,
  OVERLAY_INTERFACE_NAME_PREFIX,
  WEAVE_INTERFACE_NAME_PREFIX,
} from '../../lib/api/host-resource-names.ts';
import { matchYieldedQueries } from './dns-redirect-rules.ts';
import { renderAttachedTagRules } from './isolation-rules.ts';
import { MARKS, stage } from './layout.ts';
import { matchServedZones, ON_LINK_NETWORKS } from './member-rules.ts';
import {
  dynamicSet,
  HAS_STACKED_PRIORITY_TAG,
  IIF,
  type NftTableSpec,
  toIndexKey,
} from './nft-table-spec.ts';
import { drop, matchAddresses } from './rule-syntax.ts';
import type { HostRulesetInput } from './ruleset-input.ts';
import { isAllowed } from './zones.ts';

/**
 * @param unattachedPorts The indexes of the ports of other bridges that are known to lead to no
 *   attached container.
 */
export function buildBridgeTable(
  host: HostRulesetInput,
  unattachedPorts: readonly number[],
): NftTableSpec {
  const served = Object.values(matchServedZones('daddr', host)).flat();
  const overlayPorts = `"${OVERLAY_INTERFACE_NAME_PREFIX}*"`;
  const sets = {
    'unattached-ports': {
      declaration: 'type iface_index;',
      elements: unattachedPorts.map((index) => `${toIndexKey(index)}`),
    },
    // A workload can hold a packet for some seconds, while it resolves the next hop.
    'member-flows4': dynamicSet('ipv4_addr . ipv4_addr', '10s'),
    'member-flows6': dynamicSet('ipv6_addr . ipv6_addr', '10s'),
  };
  const chains = {
    prerouting: {
      hook: stage('bridge.prerouting.members'),
      rules: [
        ...renderAttachedTagRules(host.lans.attachedPorts ?? [], host.lans.remoteLans ?? []),
        ...matchYieldedQueries(host).map(
          (match) => `${match} iifname ${overlayPorts} meta mark set ${MARKS.member} accept`,
        ),
        ...served.map((match) => `${match} accept`),
        `iifname != ${overlayPorts} goto from-local-port`,
        // The kernel only routes frames that are addressed to the host itself (packet type 0).
        'meta pkttype != 0 goto record-member-flow',
        // The kernel also routes frames that are addressed to the bridge port's MAC address instead
        // of the bridge's. Drop these frames, because the forward chain would mistake them for
        // bridged traffic and accept them.
        `ether daddr != ${host.bridgeMac} ${drop('unfiltered')}`,
        `meta mark set ${MARKS.member} comment "from a member; see record-member in inet ${NFT_TABLE}"`,
      ],
    },
    'record-member-flow': {
      rules: [
        ...matchAddresses('daddr', ON_LINK_NETWORKS).map((match) => `${match} accept`),
        // A workload would strip both tags, but these rules cannot see the packet behind them.
        `${HAS_STACKED_PRIORITY_TAG} ${drop('unfiltered')}`,
        // Unlike `ether type`, `meta protocol` also matches a packet behind one VLAN tag.
        'meta protocol ip update @member-flows4 { ip saddr . ip daddr } accept',
        'meta protocol ip6 update @member-flows6 { ip6 saddr . ip6 daddr } accept',
        `meta protocol { ip, ip6 } ${drop('set-full')}`,
      ],
    },
    'from-local-port': {
      rules: [
        // Otherwise a forged packet could block the traffic of a NIC or an unrelated container.
        `${IIF} @unattached-ports accept`,
        'meta pkttype 0 goto forwarded-for-member',
        // A workload may route to a subnet behind another workload, but not into a container
        // engine's network.
        `iifname "veth*" iifname != "${WEAVE_INTERFACE_NAME_PREFIX}*" goto forwarded-for-member`,
      ],
    },
    'forwarded-for-member': {
      rules: [
        `meta protocol ip ip saddr . ip daddr @member-flows4 ${drop('member-denied')}`,
        `meta protocol ip6 ip6 saddr . ip6 daddr @member-flows6 ${drop('member-denied')}`,
      ],
    },
    // Linux answers ARP for all of its addresses, and `weave ping` takes an answer for success.
    ...(!isAllowed(host, 'member', 'host-address') && {
      input: {
        hook: stage('bridge.input.host-arp'),
        rules: [
          ...served
            .filter((match) => match.startsWith('ip '))
            .map((match) => `${match.replaceAll('ip daddr', 'arp daddr ip')} accept`),
          `arp operation request iifname ${overlayPorts} ${drop('member-denied')}`,
        ],
      },
    }),
  };
  return { family: 'bridge', name: NFT_TABLE, sets, chains };
}
