/** `POST /packet-filter` sends probe packets to find out whether the host's firewall drops them. */
import { definePostEndpoint } from '../core/http/json-endpoint.js';

export const FirewallProbeEndpoints = {
  /**
   * Sends probe packets through the firewall. Because real packets are sent, this is a POST
   * endpoint, which only root may call.
   */
  probe: definePostEndpoint<PacketFilterRequest, PacketFilterReply>('/packet-filter'),
};

export interface ProbePacket {
  /** The probe packet's source IP address, or null if the packet is sent by this host itself. */
  readonly from: string | null;
  readonly fromPort: number;
  /**
   * The probe packet's destination IP address, or null if the packet is addressed to this host
   * itself.
   */
  readonly to: string | null;
  readonly toPort: number;
  readonly protocol: 'tcp' | 'udp';
  /**
   * Whether both addresses are in one overlay subnet, so that the packet is bridged. The firewall
   * cannot infer this for a VM on a host that has no overlay address.
   */
  readonly isWithinSubnet?: boolean | undefined;
}

export interface FirewallDrop {
  /** Whether the firewall dropped the reply rather than the original packet. */
  readonly isReply: boolean;
  /**
   * The nftables chain that dropped the packet, as `FAMILY TABLE CHAIN`. Null if something other
   * than nftables dropped it.
   */
  readonly chain: string | null;
  /** The matching rule in `nft` syntax, or null if the chain's default policy applied. */
  readonly rule: string | null;
  /** Whether the packet was dropped after routing, when its output interface was known. */
  readonly isRouted: boolean;
  /** Whether the host has no route to the destination, as while its exit node is unavailable. */
  readonly hasNoRoute?: boolean;
}

export interface PacketVerdict {
  /** Where the packet was dropped, or null if it was accepted. */
  readonly refusal: FirewallDrop | null;
  /** The source address seen by the receiver, or null if the packet did not arrive. */
  readonly source: string | null;
}

export interface PacketFilterRequest {
  readonly packets: readonly ProbePacket[];
}

export interface PacketFilterReply {
  /** One verdict per packet, in request order. */
  readonly verdicts: readonly PacketVerdict[];
}

export const MAX_PROBE_PACKETS = 72;
