/**
 * Encodes the heartbeats that peers exchange over VXLAN, and defines the related control messages.
 * A heartbeat is an 8-byte VXLAN header followed by a frame with this layout:
 *
 *   offset  bytes  field
 *   0       14     all-zero Ethernet header
 *   14      8      connection UID
 *   22      2      length of the frame
 *   24      4      the constant MARK
 *   28      rest   zeros
 *
 * Weave Net 2 sends zeros in place of MARK and ignores the field.
 * Source: spec/weave-net-2/wire-protocol.md 11.2.
 */

import { viewOf } from '../../lib/core/bytes.ts';
import { type Ip, isIpv6 } from '../../lib/core/ip.ts';
import { writeU16, writeU32 } from '../packet/datagram-layout.ts';

const VXLAN_HEADER_BYTES = 8;
/** Returns the combined size of the outer IP, UDP and VXLAN headers. */
export const vxlanOverheadBytes = (remote: Ip): number =>
  (isIpv6(remote) ? 40 : 20) + UDP_HEADER_BYTES + VXLAN_HEADER_BYTES;
const UDP_HEADER_BYTES = 8;
/** Minimum heartbeat length. The eBPF program reads this many bytes of every heartbeat. */
const MIN_FRAME_BYTES = 30;
/**
 * Frame lengths, in bytes, of a liveness probe (`question`) and its reply (`answer`). Both use the
 * heartbeat format, so the receiver tells them apart by length.
 */
export const LIVENESS_PROBE_FRAME_BYTES = {
  answer: MIN_FRAME_BYTES,
  question: MIN_FRAME_BYTES + 1,
} as const;
/**
 * A marker that identifies heartbeats from Weave Net 3 peers. It consists of the ASCII bytes `WNK`
 * and a version number. A peer that sends the marker supports all control messages, and sends
 * heartbeats only while there is traffic.
 */
const MARK = 0x574e_4b01;
/**
 * Offset in a heartbeat frame of the eight bytes that the eBPF program saves for user space. See
 * HEARTBEATS_MAP_LAYOUT in bpf-map-layout.ts.
 */
const REST_AT = 22;

/**
 * Type codes of the control messages that the kernel fast path sends over the peer's TCP
 * connection.
 */
export const FastPathControlMessageType = {
  /**
   * Acknowledges a heartbeat. Weave Net 3 sends the heartbeat's frame length as a big-endian 16-bit
   * payload. Weave Net 2 sends no payload.
   */
  heard: 0,
  // Tag 1 is reserved. Weave Net 2 uses it for IPsec keys, and sends it even on unencrypted
  // connections.
  /**
   * Tells the peer that its heartbeats have stopped arriving. The peer replies with `alive`. Weave
   * Net 2 does not support this message.
   */
  silent: 2,
  /**
   * Confirms that the sender is running, has just sent a heartbeat, and needs one in return. It
   * is the reply to `silent`, and is repeated until a heartbeat arrives.
   */
  alive: 3,
  /**
   * Tells the peer that its heartbeat is late. The peer should send another heartbeat and recheck
   * the path MTU. Weave Net 2 does not support this message.
   */
  overdue: 4,
  /**
   * `echo` is a request for measuring the RTT, and `echoed` is its reply. Weave Net 2 supports
   * neither message.
   */
  echo: 5,
  echoed: 6,
  /**
   * Tells the peer that this host's recent frames got no response, and asks the peer to recheck the
   * path MTU.
   */
  unanswered: 7,
} as const;

/** Builds the VXLAN datagram for one heartbeat. */
export function encodeHeartbeat(uid: bigint, vni: number, frameBytes: number): Uint8Array {
  const bytes = Math.max(frameBytes, MIN_FRAME_BYTES);
  const datagram = new Uint8Array(VXLAN_HEADER_BYTES + bytes);
  datagram[0] = 0x08;
  writeU32(datagram, 4, vni * 256);
  const frame = VXLAN_HEADER_BYTES;
  writeU32(datagram, frame + 14, Number(uid >> 32n));
  writeU32(datagram, frame + 18, Number(uid & 0xffff_ffffn));
  writeU16(datagram, frame + REST_AT, bytes);
  writeU32(datagram, frame + 24, MARK);
  return datagram;
}

/**
 * Parses bytes 22 to 29 of a heartbeat frame. They contain the frame length and a marker that
 * identifies Weave Net 3 peers.
 */
export function parseHeartbeatFields(fieldBytes: Uint8Array): {
  frameBytes: number;
  isV3: boolean;
} {
  const view = viewOf(fieldBytes);
  return { frameBytes: view.getUint16(0), isV3: view.getUint32(24 - REST_AT) === MARK };
}
