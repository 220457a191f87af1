/** What the router needs to know about interfaces and routes. links.ts reads it. */
import { type Cidr, formatCidr, type Ip } from '../../core/ip.js';

/** Largest MTU of a TAP device: 65 535 minus an Ethernet header. */
export const MAX_BRIDGE_MTU = 65521;

export interface LinkState {
  readonly index: number;
  readonly name: string;
  /** `bridge`, `veth`, `tun`, `openvswitch` …; empty for hardware. */
  readonly kind: string;
  readonly mac: string;
  readonly mtu: number;
  readonly up: boolean;
  /** Lower layer is up. For a TAP device: some process has it open. */
  readonly carrier: boolean;
  /** Name of the bridge it is a port of, or null. */
  readonly master: string | null;
  /** Of a veth: index of the other end, in that end's namespace; null for others. */
  readonly peerIndex: number | null;
  /** Of a veth whose other end is in the same namespace: that end's name. */
  readonly peerName: string | null;
  /**
   * Of a veth whose other end is in another namespace: the id that the kernel has given to that
   * namespace within this one; null for others.
   */
  readonly peerNetnsId: number | null;
  readonly hairpin: boolean;
  /** Of a port: multicast snooping leaves nothing out. */
  readonly getsAllGroups: boolean;
  /** Number of its group, 0 by default. */
  readonly group: number;
  /** Text stored with the device; `attach` stores the target there. */
  readonly alias: string;
  /** Of a bridge. */
  readonly stp: boolean;
  readonly multicastSnooping: boolean;
  /** It asks for groups by itself. */
  readonly multicastQuerier: boolean;
  /** Packets between its ports pass the packet filter, whatever sysctls say. */
  readonly filtersPackets: boolean;
  /** Global scope, in the kernel's order: first those of IPv4. */
  readonly addresses: readonly Cidr[];
}

/** A workload with an interface on the bridge. host/bridge/list-workloads.ts finds it. */
export interface Attachment {
  /** The target given at attach, else the name of its namespace or a process id. */
  readonly target: string;
  /** Identifies the workload in the allocator. */
  readonly ident: string;
  readonly netnsPath: string;
  readonly interfaceName: string;
  /** The interface on the host. */
  readonly portName: string;
  readonly mac: string;
  readonly mtuBytes: number;
  /** Container engines set the interface up once it has its addresses. */
  readonly isUp: boolean;
  /** All of the interface, of both families. */
  readonly cidrs: readonly string[];
}

/** A route of the main table. */
export interface RouteState {
  /** With a prefix length of 0: the default route. */
  readonly destination: Cidr;
  /** Name of the interface; empty for routes that lead nowhere. */
  readonly device: string;
  /** null: the destination is reached directly. */
  readonly gateway: Ip | null;
}

export const isDefaultRoute = ({ destination }: RouteState): boolean =>
  destination.prefixLength === 0;

/** As `ip route` prints it: single addresses without a prefix length. */
export const formatDestination = (destination: Cidr): string =>
  formatCidr(destination).replace(/\/32$/, '');
