/**
 * Data layouts shared by the eBPF programs and the router: map keys and values, and the header of
 * frames punted to user space. Numbers are little-endian unless stated otherwise. IP addresses are
 * 16 bytes in network order, with IPv4 stored as `::ffff:a.b.c.d`.
 *
 * Increment MAP_LAYOUT_VERSION after any layout change, so that a new router does not adopt
 * incompatible maps.
 */
import type { DropReasonAt } from '../../lib/core/drop-causes.ts';

/** Layout version, which is included in the map names. */
export const MAP_LAYOUT_VERSION = 4;

/**
 * The skb priority that marks outgoing VXLAN packets. Its top two bytes are the ASCII letters "WN".
 * Firewall rules use the mark to reject VXLAN packets forged by unprivileged processes, which
 * cannot set a priority above 6.
 */
export const VXLAN_SKB_PRIORITY = 0x574e_0000;

/**
 * Size of the eBPF arrays that are indexed by a peer's short ID. Short IDs have 12 bits.
 * Source: spec/weave-net-2/wire-protocol.md 4.3.
 */
export const SHORT_PEER_ID_COUNT = 4096;

/**
 * Layout of the `addresses` eBPF map, which maps a MAC address to its peer. The key is the 6-byte
 * MAC address followed by two zero bytes. The value is two 32-bit integers: the peer's short ID,
 * and a `seen` flag. The eBPF program sets the flag when it receives a frame from the address.
 */
export const MAC_ADDRESS_MAP_LAYOUT = { keyBytes: 8, valueBytes: 8, seen: 4 } as const;

/**
 * Sizes and field offsets of the kernel's `struct bpf_tunnel_key`, in bytes. Before Linux 6.0, the
 * struct is only `oldBytes` long and has no local address.
 *
 * Each address field is 16 bytes long. An IPv6 address is stored in network byte order. An IPv4
 * address is stored as a host-order u32 followed by zeros.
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
 * Layout of the `routes` eBPF map, which is indexed by the peer's short ID. The value is all zeros
 * if the peer has no route. Otherwise it has these fields:
 *
 *   offset  bytes  field
 *   0       44     struct bpf_tunnel_key
 *   44      4      tunnel flags
 *   48      4      maximum frame size, including the Ethernet header
 *   52      4      1 if TCP SYNs go to user space for MSS clamping
 */
export const ROUTES_MAP_LAYOUT = {
  valueBytes: 56,
  key: 0,
  flags: 44,
  maxFrame: 48,
  clamps: 52,
} as const;

/**
 * Layout of the `pairs` eBPF map, which lists the senders whose VXLAN frames are accepted. The
 * value is the sender's short ID. The key has these fields:
 *
 *   offset  bytes  field
 *   0       16     the sender's IP address
 *   16      4      VNI, or ANY_VNI for a peer that relays frames
 *   20      4      always 1, so that a valid key is never all zeros
 */
export const ALLOWED_SENDERS_MAP_LAYOUT = {
  keyBytes: 24,
  valueBytes: 4,
  vni: 16,
  mark: 20,
} as const;
export const ANY_VNI = 0xffff_ffff;

/**
 * Layout of the `senders` eBPF array, which is a cache that avoids a hash map lookup for each
 * received frame. It is indexed by short peer ID. Each value is the peer's allowed IP address and
 * VNI, or all zeros if the peer is not allowed.
 */
export const SENDER_CACHE_MAP_LAYOUT = { valueBytes: ALLOWED_SENDERS_MAP_LAYOUT.keyBytes } as const;

/**
 * Layout of the `heartbeats` eBPF map, which records the heartbeats received on each connection.
 * The key is the 8-byte connection UID in big-endian order. The value has these fields:
 *
 *   offset  bytes  field
 *   0       8      number of heartbeats received
 *   8       16     source IP address of the latest heartbeat
 *   24      8      bytes 22 to 29 of the latest heartbeat
 */
export const HEARTBEATS_MAP_LAYOUT = { keyBytes: 8, valueBytes: 32, remote: 8, rest: 24 } as const;

/**
 * Layout of the `traffic` eBPF map, which is indexed by short peer ID. Each value holds four 64-bit
 * counters in this order: frames sent, bytes sent, frames received and bytes received.
 */
export const TRAFFIC_MAP_LAYOUT = { valueBytes: 32, sent: 0, received: 16 } as const;

/** Drop reasons, in the order of their 8-byte counters in the `refused` map. */
export const KERNEL_DROP_REASONS = [
  'unknown-sender',
  'malformed',
  'bad-heartbeat',
  'not-handed-on',
] as const satisfies readonly DropReasonAt<'kernel'>[];
export type KernelDropReason = (typeof KERNEL_DROP_REASONS)[number];

/**
 * Size of the header that the eBPF program prepends when it passes a received frame to user space.
 * The header is ten zero bytes followed by the 4-byte VNI. No valid Ethernet frame starts with ten
 * zero bytes.
 */
export const PUNT_HEADER_BYTES = 14;

/**
 * Builds a 24-bit VXLAN network identifier (VNI) from the 12-bit short IDs of the source and
 * destination peers.
 * Source: spec/weave-net-2/wire-protocol.md 11.1.
 */
export function makeVni(sourceShortId: number, destinationShortId: number): number {
  return sourceShortId | (destinationShortId << 12);
}

export const getSourcePeerIdFromVni = (vni: number): number => vni & 0xfff;
export const getDestinationPeerIdFromVni = (vni: number): number => (vni >>> 12) & 0xfff;
/**
 * Returns whether a punted frame came from a neighbour other than its source. The eBPF program
 * reports this in the unused top byte of the VNI in the punt header.
 */
export const isRelayedVni = (vni: number): boolean => vni >>> 24 !== 0;
