/**
 * Builds the rules for the zones outside the overlay: the underlay, routed LANs and containers on
 * other bridges. They also stop a host from routing between overlay subnets. See "Isolation" in
 * docs/access.md.
 *
 * Containers are recognised by the kind of interface on which their packets arrive, not by its
 * name. The rules therefore cover every container engine, and bridges that are created while the
 * router is stopped. Only the exemptions from these rules require the router to have detected an
 * interface.
 */

import { formatUniqueSubnets } from '../../lib/core/cidr-validation.ts';
import { DOCKER_GATEWAY_BRIDGE } from '../../lib/core/docker-gateway.ts';
import { type Cidr, isIpv6, isPrivateAddress } from '../../lib/core/ip.ts';
import { renderForeignSource } from './foreign-source-flags.ts';
import { MARK_BITS, PRIORITY_TAGS, stage } from './layout.ts';
import { IIF, type NftChains, OIF, toIndexKey } from './nft-table-spec.ts';
import {
  drop,
  fromLocalBridge,
  ipKeyword,
  matchNetworks,
  matchOverlaySubnets,
  PRIORITY_IS,
} from './rule-syntax.ts';
import { type ExposedHostAddress, type HostRulesetInput, NON_PUBLIC_SET } from './ruleset-input.ts';
import { matchServedLans } from './unmasqueraded-lan-rules.ts';
import { allow } from './zones.ts';

const cidrsOf = (addresses: readonly ExposedHostAddress[]): Cidr[] =>
  addresses.map(({ cidr }) => cidr);

/** Returns rules that drop packets whose source is in the subnet of one of `addresses`. */
const dropOverlaySources = (host: HostRulesetInput, addresses = host.exposures): string[] =>
  matchOverlaySubnets('saddr', cidrsOf(addresses), host.otherAddresses).map(
    (match) => `${match} ${drop('forged')}`,
  );

/** Returns expressions that match each `--no-masquerade` LAN, on its own interface. */
const fromRoutedLans = ({ lans }: HostRulesetInput): string[] =>
  matchServedLans(lans.unmasqueraded).map(({ from }) => from);

const listLanDevices = ({ lans }: HostRulesetInput): string[] => [
  ...new Set(lans.unmasqueraded?.flatMap(({ device }) => device ?? [])),
];

/** The hardware type of WireGuard and TUN interfaces. Source: linux/if_arp.h. */
const ARPHRD_NONE = 0xfffe;

/**
 * Returns expressions that match the traffic that `weave expose` admits. A VPN's provider, at the
 * far end of a tunnel to the Internet, reaches only the subnets that are meant to be public.
 * Tailscale applies its own access rules, even while it uses an exit node.
 */
function toOpenSubnets({ exposures, siteTunnels = [] }: HostRulesetInput): string[] {
  const isPublic = ({ cidr, masquerade }: ExposedHostAddress): boolean =>
    !masquerade && !isPrivateAddress(cidr.address);
  const open = exposures.filter((each) => each.open);
  const interfaces = [
    `meta iiftype != ${ARPHRD_NONE}`,
    ...['tailscale*', ...siteTunnels].map((name) => `iifname "${name}"`),
  ];
  return [
    ...matchNetworks('daddr', cidrsOf(open.filter(isPublic))),
    ...matchNetworks('daddr', cidrsOf(open.filter((each) => !isPublic(each)))).flatMap((to) =>
      interfaces.map((from) => `${to} ${from}`),
    ),
  ];
}

const formatContainerBridges = ({ containerBridges }: HostRulesetInput): string =>
  `{ "${containerBridges.join('", "')}" }`;

const matchUnpublished = ({ usesConntrack }: HostRulesetInput): string =>
  usesConntrack ? 'ct status & dnat == 0 ' : '';

/** Returns the rules only if the host uses conntrack. */
const ifTracked = ({ usesConntrack }: HostRulesetInput, ...rules: string[]): string[] =>
  usesConntrack ? rules : [];

/** Matches replies, unless a container has sent the request from an address that is not its own. */
export const matchReply = (host: HostRulesetInput): string =>
  renderForeignSource(host, 'container').isGenuineReply;

/**
 * Returns the rules that drop a routed LAN's packets between overlay addresses. They must run
 * before conntrack, so that a forged packet cannot change the state of a connection.
 */
export const renderRoutedLanForgeryRules = (host: HostRulesetInput): string[] =>
  listLanDevices(host).flatMap((device) =>
    matchNetworks('saddr', cidrsOf(host.exposures)).map(
      (from) => `${from} ${from.replace('saddr', 'daddr')} iifname "${device}" ${drop('forged')}`,
    ),
  );

/** Returns the chains that the base chains in host-ruleset.ts use for these zones. */
export function buildIsolationChains(host: HostRulesetInput): NftChains {
  const subnets = matchNetworks('daddr', cidrsOf(host.exposures));
  return {
    ...buildAttachedMarkChain(host),
    'outside-to-overlay': { rules: renderToOverlayRules(host, subnets) },
    // Linux accepts a packet for any local address on any interface.
    'outside-to-overlay-address': {
      rules: [
        ...allow(host, 'container', { 'overlay-address': [fromLocalBridge(host)] }),
        ...dropOverlaySources(host),
        ...allow(host, 'routed-lan', { 'overlay-address': fromRoutedLans(host) }),
        ...allow(host, 'underlay', { 'overlay-address': toOpenSubnets(host) }),
        drop('outsider-denied'),
      ],
    },
    'container-to-overlay': {
      rules: [
        ...allow(host, 'container', {
          'published-port': ifTracked(host, 'ct status dnat ct direction original'),
        }),
        // The overlay and the remote LANs may use public addresses.
        ...[...subnets, ...matchNetworks('daddr', host.lans.remoteLans ?? [])].map(
          (match) => `${match} ${drop('outsider-denied')}`,
        ),
        ...allow(host, 'container', { internet: [`ip daddr != ${NON_PUBLIC_SET}`] }),
        drop('outsider-denied'),
      ],
    },
    'container-to-elsewhere': { rules: renderFromContainerRules(host) },
    // A container that can use a workload's address can forge a request, and then send "replies".
    'overlay-sources': { rules: dropOverlaySources(host) },
    // Such a source is not dropped, because a container or VM may be a router.
    'flag-container-source': {
      rules: ifTracked(
        host,
        ...host.localBridges.flatMap(({ name, addresses }) =>
          matchNetworks('saddr', addresses).map((from) => `iifname "${name}" ${from} return`),
        ),
        `${renderForeignSource(host, 'container').setFlag} comment "its replies may be forged"`,
      ),
    },
    // Docker has a similar rule, but does not restore it after a firewall reload. A workload's
    // "reply" to a connection that is not masqueraded answers a request that it has forged.
    'to-gateway-container': {
      rules: ifTracked(
        host,
        `iifname != "${host.bridge}" ${matchReply(host)} return`,
        `iifname != "${host.bridge}" ct state related return`,
        'ct status dnat ct direction original return comment "published-port"',
        `ct status dnat ${matchReply(host)} return`,
        'ct direction reply ct status snat return',
        drop('gateway-container'),
      ),
    },
  };
}

/** Returns the rules for every packet that is routed into the overlay. */
function renderToOverlayRules(host: HostRulesetInput, subnets: readonly string[]): string[] {
  const { exposures, lans } = host;
  const masqueraded = exposures.filter(({ masquerade }) => masquerade);
  const unmasqueraded = exposures.filter(({ masquerade }) => !masquerade);
  const masqueradesIpv4 =
    host.usesConntrack && unmasqueraded.every(({ cidr }) => isIpv6(cidr.address));
  const routedLans = (lans.unmasqueraded ?? []).map(({ network }) => network);
  return [
    ...allow(host, 'attached-container', {
      'remote-lan': matchNetworks('daddr', lans.remoteLans ?? []).map(
        (to) =>
          `${to} meta mark & ${MARK_BITS.attached} != 0 meta mark set meta mark ^ ${MARK_BITS.attached}`,
      ),
    }),
    ...dropOverlaySources(host, masqueraded),
    // Such a packet could pass as a reply in a connection between two workloads.
    ...subnets.map(
      (to) =>
        `${to} iifname ${formatContainerBridges(host)} ${matchUnpublished(host)}jump overlay-sources`,
    ),
    // A connection that left by a narrower route, instead of through the gateway, was masqueraded.
    ...matchNetworks('saddr', masqueradesIpv4 ? lans.reachedLans : []).map(
      (from) => `${from} ct direction reply ct status & (snat | dnat) == 0 ${drop('forged')}`,
    ),
    ...ifTracked(host, `${matchReply(host)} return`, 'ct state related return'),
    ...allow(host, 'underlay', {
      'published-port': ifTracked(
        host,
        `ct status dnat ct direction original meta mark & ${MARK_BITS.redirectedDns} == 0`,
        'ct status dnat ct direction original th dport != 53',
      ),
    }),
    // Workloads that are not masqueraded reach other hosts' published ports over the underlay, so
    // their source addresses can only be dropped after DNAT connections have been admitted.
    ...dropOverlaySources(host, unmasqueraded),
    ...allow(host, 'routed-lan', { overlay: fromRoutedLans(host) }),
    // Even in an open subnet, a routed LAN's addresses are valid only on that LAN's interface, and
    // no other source is valid there.
    ...[
      ...matchNetworks('saddr', routedLans),
      ...listLanDevices(host).map((device) => `iifname "${device}"`),
    ].map((match) => `${match} ${drop('forged')}`),
    `${fromLocalBridge(host)} goto container-to-overlay`,
    ...allow(host, 'underlay', { overlay: toOpenSubnets(host) }),
    drop('outsider-denied'),
  ];
}

function renderFromContainerRules(host: HostRulesetInput): string[] {
  const gateway = `"${DOCKER_GATEWAY_BRIDGE}"`;
  const bridges = formatContainerBridges(host);
  const dropVxlan = `udp dport ${host.meshPort + 1} ${drop('mesh-port')}`;
  return [
    // Containers of all networks share this bridge. Docker's own rule between them exempts replies,
    // which can be forged.
    `iifname ${gateway} oifname ${gateway} ${matchUnpublished(host)}${drop('gateway-container')}`,
    ...ifTracked(host, `${matchReply(host)} return`),
    `iifname ${bridges} oifname ${bridges} ${matchUnpublished(host)}jump overlay-sources`,
    // Drop VXLAN packets from containers. Once masqueraded, they would look to other hosts as if
    // this host's router had sent them. Traffic between local bridges is exempt, because VMs on
    // those bridges may run their own Weave Net routers.
    ...host.lanBridgeIndexes.map((index) => `${OIF} == ${toIndexKey(index)} ${dropVxlan}`),
    'meta oifkind "bridge" return',
    dropVxlan,
  ];
}

/**
 * Returns chains that drop packets that cross a subnet boundary, even if subnets are nested. There
 * are none unless this host has several subnets in one family.
 */
export function buildSubnetChains(host: HostRulesetInput): NftChains {
  const all = formatUniqueSubnets(cidrsOf(host.exposures));
  const subnets = all.filter((a) => all.some((b) => a !== b && ipKeyword(a) === ipKeyword(b)));
  if (subnets.length === 0) return {};
  return {
    'within-overlay': {
      rules: [
        ...ifTracked(host, 'ct state established,related return', 'ct status dnat return'),
        ...subnets.map((subnet) => `${ipKeyword(subnet)} daddr ${subnet} goto subnet-boundaries`),
      ],
    },
    'subnet-boundaries': {
      rules: subnets.flatMap((subnet) => {
        const ip = ipKeyword(subnet);
        return [
          `${ip} daddr ${subnet} ${ip} saddr != ${subnet} ${drop('other-subnet')}`,
          `${ip} saddr ${subnet} ${ip} daddr != ${subnet} ${drop('other-subnet')}`,
        ];
      }),
    },
  };
}

/**
 * Returns bridge prerouting rules that tag the traffic of attached containers to remote LANs. That
 * traffic follows the default route, over a bridge that unattached containers use too. Ports are
 * matched by interface index, which a container can neither forge nor inherit from another one.
 */
export function renderAttachedTagRules(
  ports: readonly number[],
  remoteLans: readonly Cidr[],
): string[] {
  if (ports.length === 0) return [];
  return formatUniqueSubnets(remoteLans).map(
    (lan) =>
      `meta pkttype 0 ip daddr ${lan} ${IIF} == { ${ports.map(toIndexKey).join(', ')} } meta priority set ${PRIORITY_TAGS.attached}`,
  );
}

/** Turns that tag into a mark, after other programs have had their turn to replace the mark. */
function buildAttachedMarkChain({ lans }: HostRulesetInput): NftChains {
  if (!lans.attachedPorts?.length || !lans.remoteLans?.length) return {};
  const rule = `${PRIORITY_IS} ${PRIORITY_TAGS.attached} meta mark set meta mark | ${MARK_BITS.attached}`;
  return { 'attached-mark': { hook: stage('ip.prerouting.attached-mark'), rules: [rule] } };
}
