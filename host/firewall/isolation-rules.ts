/**
 * Builds the nftables rules that stop a host from routing traffic into the overlay from containers
 * that are not attached to it, and from routing between overlay subnets. See "Isolation" in
 * docs/rules.md.
 *
 * Containers are recognised by the kind of interface on which their packets arrive, not by its
 * name. The rules therefore cover every container engine, and bridges that are created while the
 * router is stopped. Only the exemptions from these rules require the router to have detected an
 * interface.
 */
import { isDockerBridge, isPodmanBridge } from '../../core/docker-bridges.js';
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
  /** The interface indexes of the bridges that connect to a physical network. */
  readonly lanBridges: readonly number[];
  /** The LANs behind other hosts. */
  readonly remoteLans: readonly Cidr[];
  readonly unmasqueraded: readonly UnmasqueradedLan[];
  /**
   * An nftables expression that matches the Internet destinations reachable through an exit node,
   * or null if exit nodes do not support this address family.
   */
  readonly toInternet: string | null;
  readonly usesConntrack: boolean;
}

/** The packet mark bit that identifies traffic from an attached container to a remote LAN. */
const ATTACHED_MARK = 0x20;

/** The netlink link kinds that connect to a physical network. A physical NIC's kind is empty. */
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

/**
 * Returns the names of all Docker and Podman bridges. The firewall closes the routers' ports to
 * these bridges, so the list must never be truncated.
 * @param dockerBridges The value of `--docker-bridge`.
 */
export function listContainerBridges(
  links: readonly Pick<LinkState, 'name' | 'kind'>[],
  dockerBridges: readonly string[],
): string[] {
  const isContainerBridge = ({ name, kind }: Pick<LinkState, 'name' | 'kind'>): boolean =>
    isPodmanBridge(name) || (kind === 'bridge' && isDockerBridge(name, dockerBridges));
  return links
    .filter(isContainerBridge)
    .map(({ name }) => name)
    .sort();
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
    // With br_netfilter, bridged packets also traverse the forward hook. Match the bridge's own MAC
    // address to select only routed packets.
    forward.push(`ether daddr ${bridgeMac} iifname "${bridge}" oifname "${bridge}" jump subnets`);
    chains.push(...subnetChains(input, subnets));
  }
  return { forward, chains };
}

/** Returns rules that exempt replies and DNAT connections (published ports) from isolation. */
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
    // Drop VXLAN packets from containers. Once masqueraded, they would look to other hosts as if
    // this host's router had sent them. Traffic between local bridges is exempt, because VMs on
    // those bridges may run their own Weave Net routers.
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
    // Drop traffic to the overlay and to remote LANs before allowing Internet traffic, because
    // those networks may use public addresses.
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
