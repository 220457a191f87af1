/**
 * Builds the nftables rules that stop a host from routing unattached containers into the overlay,
 * and from routing between overlay subnets. See "Isolation" in docs/rules.md.
 *
 * Containers are recognised by the kind of interface on which their packets arrive, not by its
 * name. The rules therefore cover every container engine, and bridges that are created while the
 * router is stopped. Only the exceptions depend on what the router has seen.
 */
import { isDockerBridge } from '../../core/docker-bridges.js';
import { formatUniqueSubnets } from '../../core/host-cidr.js';
import { type Cidr, formatCidr } from '../../core/ip.js';
import type { LinkState } from '../linux/link-state.js';
import type { UnmasqueradedLan } from './unmasqueraded-lans.js';

export interface IsolationInput {
  readonly ip: 'ip' | 'ip6';
  readonly bridge: string;
  readonly bridgeMac: string;
  readonly vxlanPort: number;
  /** This host's overlay addresses in the table's address family. */
  readonly overlay: readonly Cidr[];
  /** The interface indexes from `listLanBridges`. */
  readonly lanBridges: readonly number[];
  /** The LANs behind other hosts. */
  readonly remoteLans: readonly Cidr[];
  readonly unmasqueraded: readonly UnmasqueradedLan[];
  /** A match for the destinations that an exit node carries, or null if it carries none. */
  readonly toInternet: string | null;
  readonly usesConntrack: boolean;
}

/** The packet mark bit that identifies traffic from an attached container to a remote LAN. */
const ATTACHED_MARK = 0x20;

/** The link kinds that lead to a physical network. A NIC has no kind. */
const PHYSICAL_KINDS = ['', 'bond', 'team', 'vlan', 'dsa'];

/**
 * Returns the interface indexes of the bridges that connect this host to a physical network, such
 * as a hypervisor's `br0`. They are treated like NICs, unless they belong to Docker.
 */
export function listLanBridges(
  links: readonly Pick<LinkState, 'index' | 'name' | 'kind' | 'master'>[],
  dockerBridges: readonly string[],
): number[] {
  const physical = links.filter(({ kind }) => PHYSICAL_KINDS.includes(kind));
  return links
    .filter(({ kind, name }) => kind === 'bridge' && !isDockerBridge(name, dockerBridges))
    .filter(({ name }) => physical.some(({ master }) => master === name))
    .map(({ index }) => index);
}

/** Returns the rules for the forward chain, and the chains that those rules jump to. */
export function renderIsolationRules(input: IsolationInput): {
  readonly forward: string[];
  readonly chains: string[];
} {
  const { bridge, bridgeMac } = input;
  const subnets = formatUniqueSubnets(input.overlay);
  const forward = [`iifname != "${bridge}" meta iifkind "bridge" jump from-bridges`];
  const chains = containerChains(input, subnets);
  if (subnets.length > 1) {
    // The MAC address distinguishes routed packets from those that br_netfilter passes to the hook.
    forward.push(`ether daddr ${bridgeMac} iifname "${bridge}" oifname "${bridge}" jump subnets`);
    chains.push(...subnetChains(input, subnets));
  }
  return { forward, chains };
}

/** Returns rules that admit replies, and connections to whatever the host publishes with DNAT. */
const admitRepliesAndDnat = ({ usesConntrack }: IsolationInput): string[] =>
  usesConntrack ? ['ct state established,related return', 'ct status dnat return'] : [];

function containerChains(input: IsolationInput, subnets: readonly string[]): string[] {
  const { ip, bridge, lanBridges, toInternet } = input;
  const remoteLans = formatUniqueSubnets(input.remoteLans);
  const admitted = input.unmasqueraded.filter(({ isServed, device }) => isServed && device);
  const dropVxlan = `udp dport ${input.vxlanPort} counter drop`;
  return [
    'chain from-bridges {',
    ...lanBridges.map((index) => `iif ${index} return`),
    `oifname "${bridge}" goto unattached`,
    // After masquerading, another host would accept a container's VXLAN packets as this host's.
    // Traffic that stays on local bridges is exempt, because VMs there may run routers.
    ...(input.usesConntrack ? ['ct direction reply return'] : []),
    ...lanBridges.map((index) => `oif ${index} ${dropVxlan}`),
    'meta oifkind "bridge" return',
    dropVxlan,
    '}',
    'chain unattached {',
    ...remoteLans.map(
      (lan) =>
        `${ip} daddr ${lan} meta mark & ${ATTACHED_MARK} != 0 meta mark set meta mark ^ ${ATTACHED_MARK} return`,
    ),
    ...admitRepliesAndDnat(input),
    ...admitted.map(
      ({ device, network }) => `iifname "${device}" ${ip} saddr ${formatCidr(network)} return`,
    ),
    // The overlay and the LANs may use public addresses, so they are checked before the Internet.
    ...[...subnets, ...remoteLans].map((network) => `${ip} daddr ${network} counter drop`),
    ...(toInternet === null ? [] : [`${toInternet} return`]),
    'counter drop',
    '}',
  ];
}

/** Returns chains that drop packets that cross a subnet boundary, even if subnets are nested. */
function subnetChains(input: IsolationInput, subnets: readonly string[]): string[] {
  const { ip } = input;
  return [
    'chain subnets {',
    ...admitRepliesAndDnat(input),
    ...subnets.map((subnet) => `${ip} daddr ${subnet} goto subnet-boundaries`),
    '}',
    'chain subnet-boundaries {',
    ...subnets.flatMap((subnet) => [
      `${ip} daddr ${subnet} ${ip} saddr != ${subnet} counter drop`,
      `${ip} saddr ${subnet} ${ip} daddr != ${subnet} counter drop`,
    ]),
    '}',
  ];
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
      `ip daddr ${lan} iif { ${ports.join(', ')} } meta mark set meta mark | ${ATTACHED_MARK}`,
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
