/**
 * What the kernel's programs and the router share: the keys and values of their maps, and the
 * header before frames that the programs hand to the router. Numbers are little endian unless
 * stated. IP addresses have 16 bytes in network order, IPv4 ones as `::ffff:a.b.c.d`. Whoever
 * changes a layout changes LAYOUT, so that a later router leaves the maps of an earlier one alone.
 */

/** Goes into the names of the maps. */
export const LAYOUT = 4;

/**
 * Of the packets in which the kernel sends frames: "WN", as a class of traffic that no host has. By
 * it the packet filter tells them from datagrams of users, who can't set one above 6.
 */
export const VXLAN_PRIORITY = 0x574e_0000;

/** Short ids have 12 bits; docs/reference/wire-protocol.md 4.3. */
export const SHORT_IDS = 4096;

/**
 * `addresses`: where a MAC address lives.
 * key: 0 MAC (6) · 6 zero (2); value: 0 short id of the peer · 4 set to 1 by each frame from it
 */
export const ADDRESSES = { keyBytes: 8, valueBytes: 8, seen: 4 } as const;

/**
 * `struct bpf_tunnel_key` of the kernel, where an IPv4 address is one number and zeros (12), and an
 * IPv6 address stands in network order. 0 VNI · 4 other end · 21 TTL · 28 address that frames leave
 * from. Before Linux 6.0 it ends there, and the kernel chooses that address.
 */
export const TUNNEL_KEY = {
  bytes: 44,
  oldBytes: 28,
  vni: 0,
  remote: 4,
  ttl: 21,
  local: 28,
} as const;

/** Of the helpers for tunnel keys. Without a UDP checksum packets over IPv6 would be refused. */
export const TunnelFlag = { ipv6: 1, noChecksum: 2, dontFragment: 4 } as const;

/**
 * `routes`: how to reach a peer, by its short id. A peer without a path has zeros.
 * value: 0 tunnel key (44) · 44 its flags · 48 longest frame, Ethernet header included ·
 * 52 set to 1 if workloads may send longer ones, so that the router wants to see TCP's SYN
 */
export const ROUTES = { valueBytes: 56, key: 0, flags: 44, maxFrame: 48, clamps: 52 } as const;

/**
 * `pairs`: who may send. key: 0 IP address (16) · 16 VNI, or ANY_VNI: it relays for others ·
 * 20 always 1, so that no pair is all zeros; value: 0 short id of the sender
 */
export const PAIRS = { keyBytes: 24, valueBytes: 4, vni: 16, mark: 20 } as const;
export const ANY_VNI = 0xffff_ffff;

/**
 * `senders`: the last key of `pairs` for each peer, by its short id, where it is found faster.
 * Zeros: none, or it is no longer in `pairs`.
 */
export const SENDERS = { valueBytes: PAIRS.keyBytes } as const;

/**
 * `heartbeats`: those received, by the connection's UID as it stands in the frame (8).
 * value: 0 how many · 8 IP address (16) · 24 the frame's bytes 22 to 29
 */
export const HEARTBEATS = { keyBytes: 8, valueBytes: 32, remote: 8, rest: 24 } as const;

/**
 * `traffic`: what passed, by the short id of the peer at the other end.
 * value, 8 bytes each: 0 frames sent · 8 bytes sent · 16 frames received · 24 bytes received
 */
export const TRAFFIC = { valueBytes: 32, sent: 0, received: 16 } as const;

/** `refused`: frames dropped, by reason; 8 bytes each. */
export const REFUSALS = ['unknown-sender', 'malformed', 'bad-heartbeat', 'not-handed-on'] as const;
export type Refusal = (typeof REFUSALS)[number];

/**
 * Before a frame that the router must deal with itself stands an Ethernet header that no other
 * frame has: 0 zero (10) · 10 VNI, which says from whom it came
 */
export const HANDED_UP_BYTES = 14;

/** From the sender to the receiver; docs/reference/wire-protocol.md 11.1. */
export function makeVni(sourceShortId: number, destinationShortId: number): number {
  return sourceShortId | (destinationShortId << 12);
}

export const vniSource = (vni: number): number => vni & 0xfff;
export const vniDestination = (vni: number): number => (vni >>> 12) & 0xfff;
