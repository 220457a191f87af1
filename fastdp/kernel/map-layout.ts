/**
 * Data layouts shared by the eBPF programs and the router: map keys and values, and the header of
 * frames punted to user space. Numbers are little-endian unless stated otherwise. IP addresses are
 * 16 bytes in network order, with IPv4 stored as `::ffff:a.b.c.d`.
 *
 * Increment MAP_LAYOUT_VERSION after any layout change, so that a new router does not adopt
 * incompatible maps.
 */

/** Layout version, which is included in the map names. */
export const MAP_LAYOUT_VERSION = 4;

/**
 * The skb priority of outgoing VXLAN packets ("WN"). The firewall uses it to distinguish them from
 * datagrams sent by unprivileged processes, which cannot set a priority above 6.
 */
export const VXLAN_PRIORITY = 0x574e_0000;

/** Number of possible 12-bit short IDs. Source: docs/reference/wire-protocol.md 4.3. */
export const SHORT_ID_MAP_ENTRIES = 4096;

/**
 * Layout of the `addresses` map, which maps a MAC address to its peer.
 * key: 0 MAC (6) · 6 zero (2)
 * value: 0 short ID of the peer · 4 seen flag, set by each frame from the address
 */
export const ADDRESSES_MAP_LAYOUT = { keyBytes: 8, valueBytes: 8, seen: 4 } as const;

/**
 * Layout of the kernel's `struct bpf_tunnel_key`: 0 VNI · 4 remote address · 21 TTL · 28 local
 * address. An IPv4 address is a host-order u32 followed by 12 zero bytes, and an IPv6 address is in
 * network order. Before Linux 6.0, the struct has no local address and the kernel chooses one.
 */
export const BPF_TUNNEL_KEY_LAYOUT = {
  bytes: 44,
  oldBytes: 28,
  vni: 0,
  remote: 4,
  ttl: 21,
  local: 28,
} as const;

/**
 * Flags for the tunnel key helpers. `noChecksum` is for IPv4 only, because IPv6 requires a UDP
 * checksum.
 */
export const TunnelFlag = { ipv6: 1, noChecksum: 2, dontFragment: 4 } as const;

/**
 * Layout of the `routes` map, which is indexed by short ID. The value is all zeros if the peer has
 * no path.
 * value: 0 tunnel key (44) · 44 tunnel flags · 48 maximum frame size with Ethernet header ·
 * 52 MSS clamping flag, which punts TCP SYNs to the router
 */
export const ROUTES_MAP_LAYOUT = {
  valueBytes: 56,
  key: 0,
  flags: 44,
  maxFrame: 48,
  clamps: 52,
} as const;

/**
 * Layout of the `pairs` map, which lists the allowed senders.
 * key: 0 IP address (16) · 16 VNI, or ANY_VNI for a relay · 20 always 1, so that no key is zero
 * value: 0 short ID of the sender
 */
export const ALLOWED_SENDERS_MAP_LAYOUT = {
  keyBytes: 24,
  valueBytes: 4,
  vni: 16,
  mark: 20,
} as const;
export const ANY_VNI = 0xffff_ffff;

/**
 * Layout of the `senders` map, which caches each peer's latest `pairs` key by short ID. The value
 * is all zeros if there is no such key.
 */
export const SENDERS_MAP_LAYOUT = { valueBytes: ALLOWED_SENDERS_MAP_LAYOUT.keyBytes } as const;

/**
 * Layout of the `heartbeats` map, which records received heartbeats by connection UID (8,
 * big-endian).
 * value: 0 count · 8 sender's IP address (16) · 24 bytes 22 to 29 of the frame
 */
export const HEARTBEATS_MAP_LAYOUT = { keyBytes: 8, valueBytes: 32, remote: 8, rest: 24 } as const;

/**
 * Layout of the `traffic` map, which holds the counters for each peer by short ID.
 * value, 8 bytes each: 0 frames sent · 8 bytes sent · 16 frames received · 24 bytes received
 */
export const TRAFFIC_MAP_LAYOUT = { valueBytes: 32, sent: 0, received: 16 } as const;

/** Drop reasons, in the order of their 8-byte counters in the `refused` map. */
export const KERNEL_DROP_REASONS = [
  'unknown-sender',
  'malformed',
  'bad-heartbeat',
  'not-handed-on',
] as const;
export type KernelDropReason = (typeof KERNEL_DROP_REASONS)[number];

/**
 * Size of the header prepended to frames that are punted to the router: 0 zero (10) · 10 VNI. No
 * real Ethernet frame starts with these bytes.
 */
export const PUNT_HEADER_BYTES = 14;

/**
 * Encodes the source and destination short IDs as a VNI. Source: docs/reference/wire-protocol.md
 * 11.1.
 */
export function makeVni(sourceShortId: number, destinationShortId: number): number {
  return sourceShortId | (destinationShortId << 12);
}

export const getVniSourceShortId = (vni: number): number => vni & 0xfff;
export const getVniDestinationShortId = (vni: number): number => (vni >>> 12) & 0xfff;
