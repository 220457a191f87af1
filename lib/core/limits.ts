/**
 * Size limits that several components share. Every data structure that remote peers can cause to
 * grow must have a limit. A limit that only one file needs is defined in that file instead.
 */

/**
 * Maximum number of data-plane threads in addition to the main data-plane thread. These extra
 * threads are called lanes; see fastdp/README.md.
 */
export const MAX_LANES = 3;
export const DEFAULT_CONNECTION_LIMIT = 200;
/**
 * The default network size, in hosts, up to which every host connects directly to every other host.
 */
export const DEFAULT_FULL_MESH_LIMIT = 50;
/** Maximum size of a control frame, encrypted or not, excluding its length field. */
export const MAX_CONTROL_FRAME_BYTES = 10 * 1024 * 1024;
/** Maximum UDP payload size over IPv4. */
export const MAX_DATAGRAM_BYTES = 65507;
/** Size of an Ethernet header without a VLAN tag. */
export const ETHERNET_HEADER_BYTES = 14;
/** Default MTU of the bridge and workloads. `--mtu` overrides it. */
export const DEFAULT_MTU = 1376;
/** Minimum link MTU for IPv6 (RFC 8200). Linux disables IPv6 on links with a smaller MTU. */
export const IPV6_MIN_MTU = 1280;
/** Maximum number of peers in the topology. Additional peers are rejected and counted. */
export const MAX_PEERS = 10_000;

/** The maximum length of an element comment in nftables. */
export const MAX_NFT_COMMENT_CHARS = 127;

/** Maximum depth of lists and objects in a request's JSON and in the configuration file. */
export const MAX_NESTING_DEPTH = 32;
/** Maximum number of ports of a Linux bridge (BR_MAX_PORTS, less the reserved port 0). */
export const MAX_BRIDGE_PORTS = 1023;
