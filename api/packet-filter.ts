/** `POST /packet-filter` sends probe packets to find out whether the host's firewall drops them. */
import { postEndpoint } from '../core/json-endpoint.js';

export const PacketFilterEndpoints = {
  /** This is a POST, and so restricted to root, because the router sends real probe packets. */
  probe: postEndpoint<PacketFilterRequest, PacketFilterReply>('/packet-filter'),
};

export interface ProbePacket {
  /** Source IP address, or null for this host. */
  readonly from: string | null;
  readonly fromPort: number;
  /** Destination IP address, or null for this host. */
  readonly to: string | null;
  readonly toPort: number;
  readonly protocol: 'tcp' | 'udp';
}

export interface FirewallDrop {
  /** Whether the firewall dropped the reply rather than the original packet. */
  readonly isReply: boolean;
  /** The chain that dropped the packet, as `FAMILY TABLE CHAIN`, or null if it was not nftables. */
  readonly chain: string | null;
  /** The matching rule in `nft` syntax, or null if the chain's default policy applied. */
  readonly rule: string | null;
  /** Whether the packet was dropped after routing, when its output interface was known. */
  readonly isRouted: boolean;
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

export const MAX_PROBE_PACKETS = 64;
