/**
 * Builds the nftables rules that decide what a host routes into the overlay. Packets from every
 * other interface are dropped unless a rule in this file admits them, whether they come from the
 * underlay or from unattached containers. The rules also stop a host from routing between overlay
 * subnets. See "Isolation" in docs/guides/rules.md.
 *
 * Containers are recognised by the kind of interface on which their packets arrive, not by its
 * name. The rules therefore cover every container engine, and bridges that are created while the
 * router is stopped. Only the exemptions from these rules require the router to have detected an
 * interface.
 */
import { formatUniqueSubnets } from '../../lib/core/cidr-validation.js';
import { isDockerBridge, isPodmanBridge } from '../../lib/core/containers.js';
import { type Cidr, cidrContains, formatCidr, networkOf } from '../../lib/core/ip.js';
import { type BridgeNames, DOCKER_VETH_NAME_PREFIXES } from '../linux/interface-names.js';
import type { LinkState } from '../linux/link-state.js';
import { IIF, type NftChains, OIF, toIndexKey } from './nft-table-spec.js';
import { matchServedLans, type UnmasqueradedLan } from './unmasqueraded-lan-rules.js';

export interface ExposedHostAddress {
  readonly cidr: Cidr;
  /** Whether to masquerade traffic that enters or leaves the exposed network. */
  readonly masquerade: boolean;
  /** Whether machines on the underlay may connect to the address's subnet through this host. */
  readonly open: boolean;
}

interface IsolationInput {
  readonly ip: 'ip' | 'ip6';
  readonly bridge: string;
  readonly bridgeMac: string;
  readonly vxlanPort: number;
  /** This host's overlay addresses in the table's address family. */
  readonly exposures: readonly ExposedHostAddress[];
  /** The addresses of this host's other interfaces. */
  readonly otherAddresses: readonly Cidr[];
  /** The interface indexes of the bridges that connect to a physical network. */
  readonly lanBridgeIndexes: readonly number[];
  /** The names of Docker's and Podman's bridges. */
  readonly containerBridges: readonly string[];
  /** The LANs behind other hosts. */
  readonly remoteLans: readonly Cidr[];
  readonly unmasqueraded: readonly UnmasqueradedLan[];
  /**
   * An nftables expression that matches the Internet destinations reachable through an exit node,
   * or null if exit nodes do not support this address family.
   */
  readonly internetMatch: string | null;
  readonly usesConntrack: boolean;
}

/** The bridge that gives the containers on plugin networks their default route. */
export const DOCKER_GATEWAY_BRIDGE = 'docker_gwbridge';

/** The packet mark bit that identifies traffic from an attached container to a remote LAN. */
const ATTACHED_MARK = 0x20;
/**
 * The packet mark bit that identifies a DNS query that this host redirects to its exit node. Unlike
 * other DNAT rules, the redirect does not publish its destination.
 */
export const REDIRECTED_DNS_MARK = 0x40;

/** The netlink link kinds that connect to a physical network. A physical NIC's kind is empty. */
const PHYSICAL_KINDS = ['', 'bond', 'team', 'vlan', 'dsa'];

/**
 * Returns the interface indexes of the bridges that connect this host to a physical network, such
 * as a hypervisor's `br0`. They are treated like NICs, unless they belong to Docker.
 */
export function listLanBridges(
  links: readonly Pick<LinkState, 'index' | 'name' | 'kind' | 'master'>[],
  config: BridgeNames,
): number[] {
  const physical = links.filter(({ kind }) => PHYSICAL_KINDS.includes(kind));
  return links
    .filter(({ kind, name }) => kind === 'bridge' && !isDockerBridge(name, config.dockerBridges))
    .filter(({ name }) => physical.some(({ master }) => master === name))
    .map(({ index }) => index);
}

/**
 * Returns the names of all Docker and Podman bridges. The firewall closes the routers' ports to
 * these bridges, so the list must never be truncated.
 */
export function listContainerBridges(
  links: readonly Pick<LinkState, 'name' | 'kind'>[],
  { dockerBridges }: BridgeNames,
): string[] {
  const isContainerBridge = ({ name, kind }: Pick<LinkState, 'name' | 'kind'>): boolean =>
    isPodmanBridge(name) || (kind === 'bridge' && isDockerBridge(name, dockerBridges));
  return links
    .filter(isContainerBridge)
    .map(({ name }) => name)
    .sort();
}

/** Returns the rules for the forward chain, and the chains that those rules jump to. */
export function buildIsolationRules(input: IsolationInput): {
  readonly forward: string[];
  readonly chains: NftChains;
} {
  const { bridge, bridgeMac } = input;
  const subnets = subnetsOf(input.exposures);
  const forward = [`iifname != "${bridge}" jump from-outside`];
  if (input.usesConntrack) forward.push(`oifname "${DOCKER_GATEWAY_BRIDGE}" jump to-gateway`);
  const chains = {
    'from-outside': {
      rules: [`oifname "${bridge}" goto ingress`, `${fromLocalBridge(input)} goto from-bridges`],
    },
    ...ingressChain(input),
    ...(input.usesConntrack && gatewayChain(input)),
    ...containerChains(input, subnets),
    ...hostAddressChains(input),
  };
  if (subnets.length <= 1) return { forward, chains };
  // With br_netfilter, bridged packets also traverse the forward hook. Match the bridge's own MAC
  // address to select only routed packets.
  forward.push(`ether daddr ${bridgeMac} iifname "${bridge}" oifname "${bridge}" jump subnets`);
  return { forward, chains: { ...chains, ...subnetChains(input, subnets) } };
}

/** Returns rules that exempt replies and DNAT connections (published ports) from isolation. */
const admitRepliesAndDnat = ({ usesConntrack }: IsolationInput): string[] =>
  usesConntrack ? ['ct state established,related return', 'ct status dnat return'] : [];

const subnetsOf = (addresses: readonly ExposedHostAddress[]): string[] =>
  formatUniqueSubnets(addresses.map(({ cidr }) => cidr));

/** Returns an expression that matches packets from a host-only bridge, such as `docker0`. */
export const fromLocalBridge = ({
  lanBridgeIndexes,
}: Pick<IsolationInput, 'lanBridgeIndexes'>): string =>
  [
    'meta iifkind "bridge"',
    ...lanBridgeIndexes.map((index) => `${IIF} != ${toIndexKey(index)}`),
  ].join(' ');

/**
 * Returns an expression for each overlay subnet. It leaves out any part that a directly connected
 * network shadows.
 * @param field The address to compare, such as `ip saddr`.
 * @param otherAddresses The addresses of the host's interfaces other than the overlay bridge.
 */
export function matchOverlaySubnets(
  field: string,
  overlayCidrs: readonly Cidr[],
  otherAddresses: readonly Cidr[],
): string[] {
  const matches = overlayCidrs.map((cidr) => {
    const shadowing = otherAddresses.filter(
      ({ address, prefixLength }) =>
        prefixLength > cidr.prefixLength && cidrContains(cidr, address),
    );
    const exempt = formatUniqueSubnets(shadowing).map((network) => ` ${field} != ${network}`);
    return `${field} ${formatCidr(networkOf(cidr))}${exempt.join('')}`;
  });
  return [...new Set(matches)];
}

/** Returns rules that drop packets whose source is in the subnet of one of `addresses`. */
function dropOverlaySources(
  { ip, otherAddresses }: IsolationInput,
  addresses: readonly ExposedHostAddress[],
): string[] {
  const cidrs = addresses.map(({ cidr }) => cidr);
  return matchOverlaySubnets(`${ip} saddr`, cidrs, otherAddresses).map(
    (match) => `${match} counter drop`,
  );
}

/** Returns rules that admit each LAN that is routed without masquerading, on its own interface. */
const admitRoutedLans = ({ ip, unmasqueraded }: IsolationInput): string[] =>
  ip === 'ip' ? matchServedLans(unmasqueraded).map(({ from }) => `${from} return`) : [];

const listLanDevices = ({ unmasqueraded }: IsolationInput): string[] => [
  ...new Set(unmasqueraded.flatMap(({ device }) => device ?? [])),
];

/** Returns rules that admit traffic to the subnets that `weave expose` has opened. */
const admitOpenSubnets = ({ ip, exposures }: IsolationInput): string[] =>
  subnetsOf(exposures.filter(({ open }) => open)).map((subnet) => `${ip} daddr ${subnet} return`);

/** Returns the chain that filters every packet that is routed into the overlay. */
function ingressChain(input: IsolationInput): NftChains {
  const { ip, exposures } = input;
  const routedLans = ip === 'ip' ? input.unmasqueraded.map(({ network }) => network) : [];
  return {
    ingress: {
      rules: [
        ...formatUniqueSubnets(input.remoteLans).map(
          (lan) =>
            `${ip} daddr ${lan} meta mark & ${ATTACHED_MARK} != 0 meta mark set meta mark ^ ${ATTACHED_MARK} return`,
        ),
        ...dropOverlaySources(
          input,
          exposures.filter(({ masquerade }) => masquerade),
        ),
        // Such a packet could pass as a reply in a connection between two workloads.
        ...subnetsOf(exposures).map(
          (subnet) =>
            `${ip} daddr ${subnet} iifname ${formatContainerBridges(input)} ${matchUnpublished(input)}jump overlay-sources`,
        ),
        ...(input.usesConntrack
          ? [
              'ct direction reply return',
              'ct state related return',
              `ct status dnat meta mark & ${REDIRECTED_DNS_MARK} == 0 return`,
              'ct status dnat th dport != 53 return',
            ]
          : []),
        // Workloads that are not masqueraded reach other hosts' published ports over the underlay,
        // so their source addresses can only be dropped after DNAT connections have been admitted.
        ...dropOverlaySources(
          input,
          exposures.filter(({ masquerade }) => !masquerade),
        ),
        ...admitRoutedLans(input),
        // Even in an open subnet, a routed LAN's addresses are valid only on that LAN's interface,
        // and no other source is valid there.
        ...formatUniqueSubnets(routedLans).map((lan) => `ip saddr ${lan} counter drop`),
        ...listLanDevices(input).map((device) => `iifname "${device}" counter drop`),
        `${fromLocalBridge(input)} goto unattached`,
        ...admitOpenSubnets(input),
        'counter drop',
      ],
    },
  };
}

/**
 * Returns the chains that close this host's own overlay addresses to the underlay. Linux accepts a
 * packet for any local address on any interface.
 */
function hostAddressChains(input: IsolationInput): NftChains {
  const { ip, bridge, exposures } = input;
  if (exposures.length === 0) return {};
  const addresses = [...new Set(exposures.map(({ cidr }) => cidr.address))];
  return {
    prerouting: {
      // Run before DNAT, because a port may be published on an overlay address only.
      hook: 'type filter hook prerouting priority -380; policy accept;',
      rules: [
        `${ip} daddr { ${addresses.join(', ')} } iif != lo iifname != "${bridge}" goto to-host`,
        // br_netfilter confirms the conntrack entry of a broadcast frame without forwarding it.
        `meta pkttype != 0 iifname ${formatContainerBridges(input)} goto overlay-sources`,
        // Run before conntrack, so that a forged packet cannot change the state of a connection.
        ...listLanDevices(input).flatMap((device) =>
          subnetsOf(exposures).map(
            (subnet) =>
              `${ip} saddr ${subnet} ${ip} daddr ${subnet} iifname "${device}" counter drop`,
          ),
        ),
      ],
    },
    'to-host': {
      rules: [
        `${fromLocalBridge(input)} return`,
        ...dropOverlaySources(input, exposures),
        ...admitRoutedLans(input),
        ...admitOpenSubnets(input),
        'counter drop',
      ],
    },
  };
}

const formatContainerBridges = ({ containerBridges }: IsolationInput): string =>
  `{ "${containerBridges.join('", "')}" }`;

/**
 * Returns the chain that closes containers' addresses on the gateway bridge, except for published
 * ports and replies. Docker has a similar rule, but does not restore it after a firewall reload.
 * A workload's "reply" to a connection that is not masqueraded answers a request that it has forged.
 */
const gatewayChain = ({ bridge }: IsolationInput): NftChains => ({
  'to-gateway': {
    rules: [
      `iifname != "${bridge}" ct direction reply return`,
      `iifname != "${bridge}" ct state related return`,
      'ct status dnat return',
      'ct direction reply ct status snat return',
      'counter drop',
    ],
  },
});

const matchUnpublished = ({ usesConntrack }: IsolationInput): string =>
  usesConntrack ? 'ct status & dnat == 0 ' : '';

function containerChains(input: IsolationInput, subnets: readonly string[]): NftChains {
  const { ip, lanBridgeIndexes, internetMatch } = input;
  const remoteLans = formatUniqueSubnets(input.remoteLans);
  const gateway = `"${DOCKER_GATEWAY_BRIDGE}"`;
  const bridges = formatContainerBridges(input);
  const dropVxlan = `udp dport ${input.vxlanPort} counter drop`;
  return {
    // A container that can use a workload's address can forge a request, and then send "replies".
    'overlay-sources': { rules: dropOverlaySources(input, input.exposures) },
    'from-bridges': {
      rules: [
        // Containers of all networks share this bridge. Docker's own rule between them exempts
        // replies, which can be forged in the same way.
        `iifname ${gateway} oifname ${gateway} ${matchUnpublished(input)}counter drop`,
        // Drop VXLAN packets from containers. Once masqueraded, they would look to other hosts as
        // if this host's router had sent them. Traffic between local bridges is exempt, because VMs
        // on those bridges may run their own Weave Net routers.
        ...(input.usesConntrack ? ['ct direction reply return'] : []),
        `iifname ${bridges} oifname ${bridges} ${matchUnpublished(input)}jump overlay-sources`,
        ...lanBridgeIndexes.map((index) => `${OIF} == ${toIndexKey(index)} ${dropVxlan}`),
        'meta oifkind "bridge" return',
        dropVxlan,
      ],
    },
    unattached: {
      rules: [
        ...admitRepliesAndDnat(input),
        // Drop traffic to the overlay and to remote LANs before allowing Internet traffic, because
        // those networks may use public addresses.
        ...[...subnets, ...remoteLans].map((network) => `${ip} daddr ${network} counter drop`),
        ...(internetMatch === null ? [] : [`${internetMatch} return`]),
        'counter drop',
      ],
    },
  };
}

/** Returns chains that drop packets that cross a subnet boundary, even if subnets are nested. */
function subnetChains(input: IsolationInput, subnets: readonly string[]): NftChains {
  const { ip } = input;
  return {
    subnets: {
      rules: [
        ...admitRepliesAndDnat(input),
        ...subnets.map((subnet) => `${ip} daddr ${subnet} goto subnet-boundaries`),
      ],
    },
    'subnet-boundaries': {
      rules: [
        ...subnets.flatMap((subnet) => [
          `${ip} daddr ${subnet} ${ip} saddr != ${subnet} counter drop`,
          `${ip} saddr ${subnet} ${ip} daddr != ${subnet} counter drop`,
        ]),
      ],
    },
  };
}

/**
 * Returns bridge prerouting rules that mark the traffic of attached containers to remote LANs. That
 * traffic follows the default route, over a bridge that unattached containers use too. Ports are
 * matched by interface index, which a container can neither forge nor inherit from another one.
 */
export function renderAttachedMarkRules(
  ports: readonly number[],
  remoteLans: readonly Cidr[],
): string[] {
  if (ports.length === 0) return [];
  return formatUniqueSubnets(remoteLans).map(
    (lan) =>
      `meta pkttype 0 ip daddr ${lan} ${IIF} == { ${ports.map(toIndexKey).join(', ')} } meta mark set meta mark | ${ATTACHED_MARK}`,
  );
}

/** Returns the indexes of the ports that attached workloads have on the host's other bridges. */
export function listAttachedPorts(links: readonly LinkState[], bridge: string): number[] {
  const ports = links.filter(
    ({ kind, master, peerNetnsId }) => kind === 'veth' && master !== null && peerNetnsId !== null,
  );
  const attached = new Set(
    ports.filter(({ master }) => master === bridge).map(({ peerNetnsId }) => peerNetnsId),
  );
  return ports
    .filter(({ master, peerNetnsId }) => master !== bridge && attached.has(peerNetnsId))
    .map(({ index }) => index);
}

/**
 * Returns the indexes of the ports of other bridges that do not lead to an attached container. Any
 * container may be about to be attached while Docker has not yet moved a new interface into it.
 */
export function listUnattachedPorts(links: readonly LinkState[], bridge: string): number[] {
  const attached = listAttachedPorts(links, bridge);
  const isAttaching = links.some(
    ({ name, peerNetnsId }) =>
      name.startsWith(DOCKER_VETH_NAME_PREFIXES[0]) && peerNetnsId === null,
  );
  return links
    .filter(
      ({ master, index }) => master !== null && master !== bridge && !attached.includes(index),
    )
    .filter(({ kind }) => kind !== 'veth' || !isAttaching)
    .map(({ index }) => index);
}
