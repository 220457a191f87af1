/**
 * Types that describe interfaces and routes, and changes to them. ip-configurator.ts reads the
 * state from the kernel, and applies the changes.
 */
import { type Cidr, formatCidr, type Ip, isIpv6 } from '../../lib/core/ip.ts';

/** The largest MTU of a TAP device: 65,535 minus the Ethernet header. */
export const MAX_BRIDGE_MTU = 65521;

export interface LinkState {
  readonly index: number;
  readonly name: string;
  /** The link type, such as `bridge`, `veth` or `tun`. Empty for physical devices. */
  readonly kind: string;
  readonly mac: string;
  readonly mtu: number;
  readonly up: boolean;
  /** Whether the link has carrier. A TAP device has carrier while a process has it open. */
  readonly carrier: boolean;
  /** The name of the bridge that the interface is attached to, or null. */
  readonly master: string | null;
  /** The index of the veth peer within the peer's namespace, or null if this is not a veth. */
  readonly peerIndex: number | null;
  /** The name of the veth peer if it is in the same namespace, or null. */
  readonly peerName: string | null;
  /**
   * The ID (nsid) of the veth peer's namespace, or null if there is no peer in another namespace.
   */
  readonly peerNetnsId: number | null;
  readonly hairpin: boolean;
  /** Whether this bridge port receives all multicast, regardless of snooping. */
  readonly isMulticastRouter: boolean;
  /** Whether this bridge port is isolated, so that it cannot reach other isolated ports. */
  readonly isIsolated: boolean;
  /** Whether this bridge port gets no broadcasts, or no frames for unknown addresses. */
  readonly isFloodingOff: boolean;
  /** The interface group, which is 0 by default. */
  readonly group: number;
  /** The interface alias. `weave attach` stores the workload's name or ID in the alias. */
  readonly alias: string;
  /** Whether this is a bridge whose options are as the change `isRestricted` leaves them. */
  readonly isRestricted: boolean;
  readonly multicastSnooping: boolean;
  /**
   * Whether this is a bridge whose traffic traverses netfilter regardless of the global sysctls.
   */
  readonly filtersPackets: boolean;
  /** The global-scope addresses in the kernel's order, with IPv4 first. */
  readonly addresses: readonly Cidr[];
}

/**
 * A workload with an interface on the bridge, as found by host/bridge/attached-workload-scanner.ts.
 */
export interface AttachedWorkload {
  /**
   * The workload identifier that was passed to `weave attach`. If that is unknown, it is the
   * namespace's name or a PID.
   */
  readonly target: string;
  /** The ID under which the IP address allocator records this workload's addresses. */
  readonly ident: string;
  readonly netnsPath: string;
  readonly interfaceName: string;
  /** The name of the host-side interface. */
  readonly portName: string;
  readonly mac: string;
  readonly mtuBytes: number;
  /** Whether the interface is up. Container engines bring it up after assigning its addresses. */
  readonly isUp: boolean;
  /** The interface's IPv4 and IPv6 addresses. */
  readonly cidrs: readonly string[];
}

/** A route in the main table. */
export interface RouteState {
  /** The destination network. A prefix length of 0 denotes the default route. */
  readonly destination: Cidr;
  /** The name of the egress interface. Empty for blackhole and unreachable routes. */
  readonly device: string;
  /** The next hop, or null if the destination is on-link. */
  readonly gateway: Ip | null;
}

export const isDefaultRoute = ({ destination }: RouteState): boolean =>
  destination.prefixLength === 0;

/** Returns the distinct interfaces of the default routes. */
export const listUplinks = (routes: readonly RouteState[]): string[] => [
  ...new Set(routes.filter(isDefaultRoute).flatMap(({ device }) => device || [])),
];

/** Formats a destination as `ip route` does, omitting an IPv4 prefix length of 32. */
export const formatRouteDestination = (destination: Cidr): string =>
  isIpv6(destination.address) || destination.prefixLength < 32
    ? formatCidr(destination)
    : destination.address;

/** Link attributes to set. Omitted attributes are left unchanged. */
export interface LinkSettings {
  readonly mtu?: number;
  /** The MAC address, in colon-separated form. */
  readonly mac?: string;
  /** The interface alias, at most 255 bytes. */
  readonly alias?: string;
  /** The bridge to attach the interface to, or null to detach it. */
  readonly master?: string | null;
  /** Whether the bridge may send a frame back out of the port on which it arrived. */
  readonly hairpin?: boolean;
  /** Makes the bridge port receive all multicast, regardless of snooping. */
  readonly isMulticastRouter?: true;
  /** Stops the bridge port from reaching other isolated ports. */
  readonly isIsolated?: boolean;
  /** The interface group, which firewall rules can match. */
  readonly group?: number;
  readonly up?: true;
}

export type NetworkConfigChange =
  /** Creates a bridge with STP and multicast snooping disabled. */
  | { readonly addBridge: string; readonly mac: string; readonly mtu: number }
  | {
      readonly setBridge: string;
      /**
       * Disables three features. With STP, the bridges of all hosts would form one spanning tree
       * and block overlay ports. With a multicast querier, the bridge would filter IPv6 multicast,
       * which neighbour discovery depends on. With learning from link-local frames, which bypass
       * port security, a pod could attract the frames for any MAC address.
       */
      readonly isRestricted?: true;
      /** Whether bridged packets traverse netfilter, regardless of the global sysctls. */
      readonly filtersPackets?: boolean;
      /** The maximum number of learned MAC addresses (Linux 6.7 or later). */
      readonly maxLearned?: number;
      /** Enables multicast snooping. */
      readonly snoopsMulticast?: true;
    }
  | ({ readonly setLink: string } & LinkSettings)
  | { readonly addAddress: Cidr; readonly dev: string }
  | { readonly deleteAddress: Cidr; readonly dev: string }
  /** Adds a route. If `gateway` is null, the destination is on-link. */
  | { readonly addRoute: Cidr; readonly gateway: Ip | null; readonly dev: string }
  | { readonly deleteRoute: Cidr; readonly gateway: Ip | null; readonly dev: string };
