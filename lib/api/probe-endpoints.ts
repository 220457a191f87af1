/**
 * The endpoints that make the router send probes: to a peer, to all hosts, or through the firewall.
 */
import {
  defineGetEndpoint,
  definePostEndpoint,
  type QueryValues,
} from '../core/http/json-endpoint.ts';

const QUERY = ['peer', 'address', 'bytes'] as const;
export type PingQuery = QueryValues<(typeof QUERY)[number]>;

/**
 * Sends one probe to a neighbouring router or to an overlay address, and waits up to 1.5 seconds
 * for the reply.
 */
export const PING_ENDPOINT = defineGetEndpoint<PingReply, keyof PingQuery>('/ping', {
  query: QUERY,
});

export const buildPingQuery = (target: PingTarget): PingQuery =>
  'peer' in target ? { peer: target.peer, bytes: String(target.packetBytes) } : target;

export interface PingReply {
  /** The RTT, or null if the probe timed out. */
  readonly milliseconds: number | null;
  /**
   * The MAC address from which the reply came. Null if there was no reply, or if the probe was sent
   * to another Weave Net router rather than to an IP address.
   */
  readonly mac: string | null;
  /** Peer name of the host where the target is located, or null if unknown. */
  readonly peer: string | null;
}

export type PingTarget =
  { readonly peer: string; readonly packetBytes: number } | { readonly address: string };

/** Minimum probe size, measured as an IP packet without the Ethernet header. */
export const MIN_PING_BYTES = 46;
export const MAX_PING_BYTES = 65_000;

/**
 * Makes the router test whether the hosts that it lists are still alive.
 *
 * Returns once every host has replied or is known to be unreachable, so that the next report is up
 * to date. That takes one round trip in a healthy network, and at most five seconds. With
 * `delivery=true`, it also checks that frames pass from bridge to bridge, for up to 22 seconds.
 */
export const LIVENESS_ENDPOINT = defineGetEndpoint<LivenessReply, 'delivery'>('/liveness', {
  query: ['delivery'],
  timeoutMs: 27_000,
});

/** The most delivery checks that a router runs at a time, and the most that it answers. */
export const MAX_DELIVERY_CHECKS = 32;

export interface LivenessReply {
  /** The nicknames of the hosts that did not reply, although they still have a route. */
  readonly silent: readonly string[];
  /** The RTT of the probe to each host that replied, by peer name. It includes any relays. */
  readonly roundTripsMs: Record<string, number>;
  /** The nicknames of the hosts to which a requested delivery check gave no result. */
  readonly unchecked?: readonly string[];
}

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
  /** The interface on which a reply arrived, such as another VPN's, if it does not forward. */
  readonly unforwardedLink?: string;
}

export interface PacketVerdict {
  /** Where the packet was dropped, or null if it was accepted. */
  readonly refusal: FirewallDrop | null;
  /** The source address seen by the receiver, or null if the packet did not arrive. */
  readonly source: string | null;
}

interface PacketFilterRequest {
  readonly packets: readonly ProbePacket[];
}

interface PacketFilterReply {
  /** One verdict per packet, in request order. */
  readonly verdicts: readonly PacketVerdict[];
}

export const MAX_PROBE_PACKETS = 72;
