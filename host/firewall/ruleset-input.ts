/** Declares the facts about a host from which its firewall rules are generated. */
import { DOCKER_GATEWAY_BRIDGE } from '../../lib/core/docker-gateway.ts';
import { type Cidr, cidrContains, type Ip, isIpv6, parseCidr } from '../../lib/core/ip.ts';

export interface ExposedHostAddress {
  readonly cidr: Cidr;
  /** Whether to masquerade traffic that enters or leaves the exposed network. */
  readonly masquerade: boolean;
  /** Whether machines on the underlay may connect to the address's subnet through this host. */
  readonly open: boolean;
}

export interface UnmasqueradedLan {
  readonly network: Cidr;
  /** The interface through which this host reaches the LAN, or null if it has none at present. */
  readonly device: string | null;
  /**
   * Whether this host currently acts as a gateway for the LAN. The advertised route must be active
   * and, if the overlay has a password, approved by an admin.
   */
  readonly isServedLocally: boolean;
}

/** Docker's fixed bridges, which the rules cover even before they exist. */
export const DOCKER_BRIDGES = ['docker0', DOCKER_GATEWAY_BRIDGE];

/** The IPv4 LANs that are made reachable from the overlay with `weave route`. */
export interface RoutedLanSubnets {
  /** LANs for which this host is the gateway. */
  readonly offeredLans: readonly Cidr[];
  /** The LANs that this host offers with `--no-masquerade`, even if inactive or unapproved. */
  readonly unmasqueraded?: readonly UnmasqueradedLan[];
  /** LANs that are reached through other hosts. */
  readonly reachedLans: readonly Cidr[];
  /** All LANs behind other hosts, including LANs whose gateways are currently unavailable. */
  readonly remoteLans?: readonly Cidr[];
  /** The interface indexes of attached containers' ports on other bridges, such as Docker's. */
  readonly attachedPorts?: readonly number[];
  /** Whether this host forwards other hosts' traffic to public addresses. */
  readonly isExitNode?: boolean;
  /** An exit node's directly connected subnets. Even public ones do not count as the Internet. */
  readonly attachedNetworks?: readonly Cidr[];
}

/** The interfaces, other than the overlay bridge, on which the router has enabled forwarding. */
export interface EnabledForwarding {
  /** The value of `net.ipv4.ip_forward` at that time. */
  readonly globalSwitch: string;
  readonly links: readonly {
    readonly index: number;
    readonly name: string;
    /** The MAC addresses at which the interface routes packets if it is a bridge, or else none. */
    readonly bridgeMacs: readonly string[];
  }[];
}

/** The private IPv4 ranges (RFC 1918 and RFC 6598). */
export const PRIVATE_NETWORKS = ['10.0.0.0/8', '100.64.0.0/10', '172.16.0.0/12', '192.168.0.0/16'];
/**
 * The IPv4 ranges that are not the Internet, so that an exit node opens them only if it also offers
 * them. IPv4 has no single global prefix, so this is IANA's registry of special-purpose addresses
 * (RFC 6890), except for the documentation ranges, which stand for the Internet.
 */
export const NON_PUBLIC_NETWORKS = [
  ...PRIVATE_NETWORKS,
  '0.0.0.0/8',
  '127.0.0.0/8',
  '169.254.0.0/16',
  '192.0.0.0/24',
  '198.18.0.0/15',
  '224.0.0.0/3',
  // Azure serves instance metadata at this address.
  '168.63.129.16/32',
];
export const NON_PUBLIC_SET = `{ ${NON_PUBLIC_NETWORKS.join(', ')} }`;
export const NO_ROUTED_LAN_SUBNETS: RoutedLanSubnets = { offeredLans: [], reachedLans: [] };

/** Returns the IPv4 networks in which other hosts may reach this host's other addresses. */
export function listServedNetworks({
  offeredLans,
  attachedNetworks = [],
}: RoutedLanSubnets): Cidr[] {
  const isPublicIpv4 = ({ address }: Cidr): boolean =>
    !isIpv6(address) && !NON_PUBLIC_NETWORKS.some((text) => cidrContains(parseCidr(text), address));
  return [...offeredLans, ...attachedNetworks.filter(isPublicIpv4)];
}

/** Where a DNS server may listen, apart from the port. */
export interface DnsEndpoint {
  readonly address: string;
  readonly protocol: 'udp' | 'tcp';
}

/**
 * Describes where the router's DNS server listens. If `port` differs from `clientPort`, which is
 * normally 53, a NAT rule redirects the queries.
 */
export interface DnsRedirect {
  /** The local addresses to which clients send queries. */
  readonly addresses: readonly string[];
  readonly port: number;
  readonly clientPort: number;
  /** The overlay endpoints at which other hosts' queries are left to another DNS server. */
  readonly yielded?: readonly DnsEndpoint[];
}

export interface HostRulesetInput {
  readonly bridge: string;
  /** The bridge's MAC address, in colon-separated form. */
  readonly bridgeMac: string;
  /** The API's TCP ports on 127.0.0.1, which must only be reachable from this host. */
  readonly apiPorts: readonly number[];
  /**
   * The mesh port (`--port`). Routers use it for TCP and UDP, and also use the next port for UDP.
   */
  readonly meshPort: number;
  /** The port on which the DNS server listens, or null if DNS is disabled. */
  readonly dnsPort: number | null;
  readonly exposures: readonly ExposedHostAddress[];
  /** The VPN interfaces that do not lead to the Internet, which `weave expose` admits. */
  readonly siteTunnels?: readonly string[];
  /** The addresses of the host's interfaces other than the overlay bridge. */
  readonly otherAddresses: readonly Cidr[];
  /** The bridge's addresses, including those that another program has added. */
  readonly bridgeAddresses: readonly Cidr[];
  /** The bridges of the Docker and Podman networks that currently exist, and `DOCKER_BRIDGES`. */
  readonly containerBridges: readonly string[];
  /** The host-only bridges, such as `docker0`, that have an address. */
  readonly localBridges: readonly { readonly name: string; readonly addresses: readonly Cidr[] }[];
  /** The interface indexes of the bridges that lead to a physical network. */
  readonly lanBridgeIndexes: readonly number[];
  /** Whether NAT is in use on the host, whether by the router or by another program. */
  readonly usesNat: boolean;
  /** Whether the rules may use conntrack. Without it, replies and DNAT traffic are denied too. */
  readonly usesConntrack: boolean;
  /** The underlay addresses of the other hosts in the mesh. */
  readonly neighbours: readonly Ip[];
  /**
   * The address ranges of local workloads, each written as `FIRST-LAST`. Traffic to these ranges
   * keeps its source address. If this is null, no range is exempt from masquerading.
   */
  readonly unmasqueradedRanges: readonly string[] | null;
  readonly dnsRedirect: DnsRedirect | null;
  readonly lans: RoutedLanSubnets;
  readonly enabledForwarding: EnabledForwarding;
  /** Whether network policies are enforced in the cluster. */
  readonly hasNetworkPolicies: boolean;
  /** Subnets within which data traffic is sent unencrypted (`--trusted-subnets`). */
  readonly trustedSubnets: readonly Cidr[];
  /** The user that the router runs as. Like root, it may send data traffic to trusted subnets. */
  readonly routerUid: number;
  /**
   * Whether VXLAN traffic may bypass conntrack. This is only safe if no other firewall relies on
   * connection state to accept that traffic.
   */
  readonly canUntrackVxlan: boolean;
  readonly hasConntrackLabels: boolean;
  readonly isKubernetesNode: boolean;
  /** Null unless Weave Net is a cluster's primary network. */
  readonly nodes: NodeAddresses | null;
}

/** The ends of pods' connections to other Kubernetes nodes. */
export interface NodeAddresses {
  /** The addresses from which the connections come, instead of the bridge's. */
  readonly sources: readonly Ip[];
  /** The other nodes' addresses, which pods must not reach on the underlay. */
  readonly destinations: readonly Ip[];
}
