/**
 * Types that describe changes to interfaces, addresses and routes. ip-configurator.ts applies them.
 */
import type { Cidr, Ip } from '../../lib/core/ip.js';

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
