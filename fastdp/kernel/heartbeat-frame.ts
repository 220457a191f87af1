/**
 * Heartbeats between routers over VXLAN, and what they tell each other about them.
 * Source: docs/reference/wire-protocol.md 11.2.
 *
 *   VXLAN header: 0 08 00 00 00 · 4 VNI (3) · 7 zero
 *   frame: 0 zero (14) · 14 connection UID (8) · 22 length of the frame (2) · 24 MARK (4) · zeros
 *
 * The original sends zeros for the mark, and ignores it.
 */
import { type Ip, isIpv6 } from '../../core/ip.js';
import { writeU16, writeU32 } from '../packet/datagram-layout.js';

const VXLAN_HEADER_BYTES = 8;
/** Outer IP, UDP and VXLAN headers around a frame. */
export const vxlanOverheadBytes = (remote: Ip): number =>
  (isIpv6(remote) ? 40 : 20) + UDP_HEADER_BYTES + VXLAN_HEADER_BYTES;
const UDP_HEADER_BYTES = 8;
/** The kernel's program reads so many. */
const MIN_FRAME_BYTES = 30;
/** Lengths of frames by which routers of ours find out whether a path still works both ways. */
export const SHORT_HEARTBEAT = { answer: MIN_FRAME_BYTES, question: MIN_FRAME_BYTES + 1 } as const;
/** `WNK` and a version: a router of ours, whose heartbeats follow the frames. It knows all tags. */
const MARK = 0x574e_4b01;
/** Where the rest of the frame begins that the kernel notes (HEARTBEATS in map-layout.ts). */
const REST_AT = 22;

/** Sub-tags of the overlay's control messages. */
export const HeartbeatTag = {
  /** "I hear you"; ours add the length of the frame (u16be), the original sends nothing. */
  heard: 0,
  // 1 has the original's keys for IPsec, also on unencrypted connections.
  /** "I don't hear you any more". Only ours know it, and answer `alive`. */
  silent: 2,
  /** "But I am here, and have sent another heartbeat". */
  alive: 3,
  /** "One is overdue: send another, and find out whether long ones still pass". Only ours know it. */
  overdue: 4,
  /** Question and answer that measure a round trip. Only ours know them. */
  echo: 5,
  echoed: 6,
  /** "Nothing comes back from you: find out whether long frames still pass". */
  unanswered: 7,
} as const;

/** The datagram for one heartbeat. */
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

/** @param rest bytes 22 to 29 of a heartbeat. */
export function readHeartbeat(rest: Uint8Array): { frameBytes: number; isOurs: boolean } {
  const view = new DataView(rest.buffer, rest.byteOffset, rest.byteLength);
  return { frameBytes: view.getUint16(0), isOurs: view.getUint32(24 - REST_AT) === MARK };
}
