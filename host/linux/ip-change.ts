/** Changes of interfaces, addresses and routes. ip-tool.ts makes them. */
import type { Cidr, Ip } from '../../core/ip.js';

/** What is not named stays as it is. */
export interface LinkSettings {
  readonly mtu?: number;
  /** `aa:bb:…` */
  readonly mac?: string;
  /** Text stored with the interface, at most 255 bytes. */
  readonly alias?: string;
  /** The bridge it is a port of; null: none. */
  readonly master?: string | null;
  /** Of the port of a bridge: frames may leave where they came from. */
  readonly hairpin?: boolean;
  /** The same: multicast snooping leaves nothing out. */
  readonly getsAllGroups?: true;
  /** A number by which packet filters find interfaces. */
  readonly group?: number;
  readonly up?: true;
}

export type IpChange =
  /** Without spanning tree and multicast snooping. */
  | { readonly addBridge: string; readonly mac: string; readonly mtu: number }
  /** Turns off what can cut ports off: spanning tree, and queries for groups by the bridge. */
  | { readonly openBridge: string }
  | {
      readonly setBridge: string;
      /** Packets between its ports pass the packet filter, whatever sysctls say. */
      readonly filtersPackets?: boolean;
      /** How many MAC addresses it remembers (Linux 6.7). */
      readonly maxLearned?: number;
      /** Sends groups only to ports that listen, while it hears queries. */
      readonly snoopsMulticast?: true;
    }
  | ({ readonly setLink: string } & LinkSettings)
  | { readonly addAddress: Cidr; readonly dev: string }
  | { readonly deleteAddress: Cidr; readonly dev: string }
  /** Without a gateway the destination is on the link. */
  | { readonly addRoute: Cidr; readonly gateway: Ip | null; readonly dev: string }
  | { readonly deleteRoute: Cidr; readonly gateway: Ip | null; readonly dev: string };
