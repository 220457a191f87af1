/**
 * Encodes the heartbeats that routers exchange over VXLAN, and defines the related control
 * messages.
 * Source: docs/reference/wire-protocol.md 11.2.
 *
 *   VXLAN header: 0 08 00 00 00 · 4 VNI (3) · 7 zero
 *   frame: 0 zero (14) · 14 connection UID (8) · 22 length of the frame (2) · 24 MARK (4) · zeros
 *
 * Weave Net 2 sends zeros in place of MARK and ignores the field.
 */
import { type Ip, isIpv6 } from '../../core/ip.js';
import { writeU16, writeU32 } from '../packet/datagram-layout.js';

const VXLAN_HEADER_BYTES = 8;
/** Returns the combined size of the outer IP, UDP and VXLAN headers. */
export const vxlanOverheadBytes = (remote: Ip): number =>
  (isIpv6(remote) ? 40 : 20) + UDP_HEADER_BYTES + VXLAN_HEADER_BYTES;
const UDP_HEADER_BYTES = 8;
/** Minimum heartbeat length, which is the number of bytes that the eBPF program reads. */
const MIN_FRAME_BYTES = 30;
/** Frame lengths that identify the liveness probes and replies exchanged by v3 peers. */
export const LIVENESS_PROBE_FRAME_BYTES = {
  answer: MIN_FRAME_BYTES,
  question: MIN_FRAME_BYTES + 1,
} as const;
/**
 * Heartbeat marker: the ASCII bytes `WNK` and a version number. The marker identifies a v3 peer.
 * Such peers support all control tags and send heartbeats only while frames flow.
 */
const MARK = 0x574e_4b01;
/**
 * Offset of the heartbeat bytes that the eBPF program records (see HEARTBEATS in map-layout.ts).
 */
const REST_AT = 22;

/** Sub-tags of the control messages that the fastdp transport sends. */
export const FastdpControlTag = {
  /**
   * Acknowledges a heartbeat. A v3 peer includes the frame length (u16be); a legacy peer sends no
   * payload.
   */
  heard: 0,
  // Tag 1 carries Weave Net 2's IPsec keys, and is sent even on unencrypted connections.
  /** Reports that heartbeats have stopped arriving. The peer replies with `alive`. v3 only. */
  silent: 2,
  /** The reply to `silent`. Confirms that the router is running and has sent another heartbeat. */
  alive: 3,
  /**
   * Reports an overdue heartbeat, and asks the peer to send another and recheck the path MTU. v3
   * only.
   */
  overdue: 4,
  /** Request and reply for measuring the RTT. v3 only. */
  echo: 5,
  echoed: 6,
  /**
   * Reports that the peer has not responded to recent frames, and asks it to recheck the path MTU.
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
 * Parses bytes 22 to 29 of a heartbeat. They hold the frame length and a marker that identifies v3
 * peers.
 */
export function parseHeartbeatFields(fieldBytes: Uint8Array): {
  frameBytes: number;
  isOurs: boolean;
} {
  const view = new DataView(fieldBytes.buffer, fieldBytes.byteOffset, fieldBytes.byteLength);
  return { frameBytes: view.getUint16(0), isOurs: view.getUint32(24 - REST_AT) === MARK };
}
