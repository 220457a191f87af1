/**
 * Builds the rules for the zone `member`: packets that arrive from another host over the overlay,
 * and that this host would receive or route onwards.
 *
 * The IP hooks cannot see the bridge port on which a packet arrived, so three steps are needed:
 *
 *   bridge prerouting  Marks the frames from other hosts, unless their destination is an overlay
 *                      subnet of this host or an offered LAN (bridge-rules.ts).
 *   inet prerouting    Records the source MAC address of marked packets, and clears the mark. This
 *                      runs early, because other programs can overwrite marks with CONNMARK.
 *   forward and input  Apply the member's rows of zones.ts to packets from recorded addresses.
 */
import { MULTICAST_NETWORK } from '../../lib/core/cidr-validation.ts';
import { renderForeignSource } from './foreign-source-flags.ts';
import { dynamicSet, type NftChains } from './nft-table-spec.ts';
import { drop, matchAddresses, matchNetworks, matchOverlaySubnets } from './rule-syntax.ts';
import { type HostRulesetInput, NON_PUBLIC_SET } from './ruleset-input.ts';
import { allow, isAllowed } from './zones.ts';

export const MEMBER_SETS = { members: dynamicSet('ether_addr', '2s') };
/** The destinations that belong to the bridge itself, whichever subnets it has. */
export const ON_LINK_NETWORKS = [MULTICAST_NETWORK, '255.255.255.255', 'ff00::/8', 'fe80::/10'];

/** Returns expressions for this host's overlay subnets and for the LANs that it offers. */
export const matchServedZones = (field: 'saddr' | 'daddr', host: HostRulesetInput) => ({
  overlay: matchOverlaySubnets(
    field,
    [...host.exposures.map(({ cidr }) => cidr), ...host.bridgeAddresses],
    host.otherAddresses,
  ),
  'offered-lan': matchNetworks(field, host.lans.offeredLans),
});

const IS_IPV4_FRAGMENT = 'ip frag-off & 0x3fff != 0';
const INTERNET = [`ip daddr != ${NON_PUBLIC_SET}`, 'ip6 daddr 2000::/3'];

/** Returns the chains `record-member`, `member-to-elsewhere` and `overlay-to-address`. */
export function buildMemberChains(host: HostRulesetInput): NftChains {
  const { isGenuineReply } = renderForeignSource(host, 'overlay');
  // Even a public subnet does not count as the Internet if it is connected to this host.
  const attached = matchNetworks('daddr', host.lans.attachedNetworks ?? []);
  const denied = drop('member-denied');
  return {
    'record-member': {
      rules: [
        // Without conntrack, fragments are reassembled later, when the record may have expired.
        `${IS_IPV4_FRAGMENT} ${drop('unfiltered')}`,
        'update @members { ether saddr } meta mark set 0 accept comment "for the next hooks"',
        drop('set-full'),
      ],
    },
    'member-to-elsewhere': {
      rules: [
        ...(host.usesConntrack ? [`${isGenuineReply} return`] : []),
        ...allow(host, 'member', {
          ...matchServedZones('daddr', host),
          // `after-dnat` has checked the address to which the packet was sent.
          'published-port': host.usesConntrack ? ['ct status dnat'] : [],
        }),
        ...attached.map((match) => `${match} ${denied}`),
        ...allow(host, 'member', { internet: INTERNET }),
        denied,
      ],
    },
    ...buildHostAddressChains(host),
  };
}

/**
 * Returns the chains that close this host's other addresses, and the ports that are published on
 * them, to other hosts. They list what is open, so that a new address is closed from the start.
 */
function buildHostAddressChains(host: HostRulesetInput): NftChains {
  if (isAllowed(host, 'member', 'host-address')) return { 'overlay-to-address': { rules: [] } };
  const { setFlag, isGenuineReply, isSuspectReply } = renderForeignSource(host, 'overlay');
  const { overlay, ...lans } = matchServedZones('daddr', host);
  const rules = [
    // Frames to other MAC addresses can reach the host too, but their senders are not recorded.
    `ether daddr ${host.bridgeMac} ether saddr != @members return comment "workload -> host-address"`,
    ...allow(host, 'member', {
      'overlay-address': [...overlay, ...matchAddresses('daddr', ON_LINK_NETWORKS)],
      ...lans,
      internet: INTERNET,
    }),
    drop('member-denied'),
  ];
  if (!host.usesConntrack) return { 'overlay-to-address': { rules } };
  const servedSources = Object.values(matchServedZones('saddr', host)).flat();
  return {
    'overlay-to-address': {
      rules: [
        'ct status dnat ct direction original return comment "checked in after-dnat"',
        `${isGenuineReply} return`,
        `${isSuspectReply} ${drop('forged')}`,
        ...rules,
      ],
    },
    'overlay-after-dnat': {
      rules: [
        'ct state new jump flag-overlay-source',
        'ct status dnat ct direction original goto overlay-to-published-port',
      ],
    },
    'flag-overlay-source': {
      rules: [
        ...servedSources.map((match) => `${match} return`),
        `${setFlag} comment "its replies may be forged"`,
      ],
    },
    'overlay-to-published-port': {
      rules: rules.map((rule) => rule.replace(/ip6? daddr/g, 'ct original $&')),
    },
  };
}
