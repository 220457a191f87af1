/**
 * Detects forwarding loops. Each router forwards broadcasts and relayed frames according to its own
 * view of the topology, and frames have no hop count. While the views disagree, a frame could loop
 * at full speed, and a looping broadcast would be delivered to workloads on every pass.
 *
 * The first router in a loop receives the frame twice, on different links. A workload's
 * retransmission arrives on the same link as the original, so the two cases can be told apart.
 */
import { ETHERNET_HEADER_BYTES } from '../lib/core/limits.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import { DataViewCache } from './packet/checksum.ts';
import { type Frame, FrameKind } from './packet/frame.ts';
import { findTransportProtocol, TCP } from './packet/transport-protocol.ts';

/**
 * How long a frame is remembered for loop detection. The window must be longer than the time a
 * frame takes to travel around a loop. It must also be shorter than the one-second ARP retry
 * interval, so that a retry over a different route is not mistaken for a loop.
 */
export const LOOP_DETECTION_WINDOW_MS = 500;
/**
 * Hash table size, which must be a power of two. On a collision, the newer frame replaces the older
 * frame.
 */
const TABLE_SIZE = 8_192;
/**
 * For speed, only this many bytes at the start of a byte range are hashed in full. After that, the
 * hash samples four bytes out of every STRIDE_BYTES.
 */
const DENSE_BYTES = 128;
const STRIDE_BYTES = 32;
/**
 * Size of the largest frame that may end in Ethernet padding. It is the 60-byte minimum frame size
 * (excluding the FCS) plus a 4-byte VLAN tag.
 */
const MAX_PADDED_BYTES = 64;
const TCP_SYN = 0x02;

export class ForwardingLoopDetector {
  readonly #views = new DataViewCache();
  readonly #frameHashes = new Int32Array(TABLE_SIZE);
  readonly #sourcePeers = new Float64Array(TABLE_SIZE);
  readonly #connIds = new Float64Array(TABLE_SIZE);
  readonly #receivedAtMs = new Float64Array(TABLE_SIZE).fill(Number.NEGATIVE_INFINITY);

  /**
   * Records a frame and returns true if it recently arrived on a different link.
   * @param source The peer that captured the frame.
   * @param connId The connection on which the frame arrived.
   */
  isLooping(frame: Frame, source: PeerName, connId: number, nowMs: number): boolean {
    const hash = this.#hash(frame);
    const at = hash & (TABLE_SIZE - 1);
    const isKnown = this.#frameHashes[at] === hash && this.#sourcePeers[at] === source;
    const isRecent = nowMs - (this.#receivedAtMs[at] as number) < LOOP_DETECTION_WINDOW_MS;
    if (isKnown && isRecent && this.#connIds[at] !== connId) return true;
    this.#frameHashes[at] = hash;
    this.#sourcePeers[at] = source;
    this.#connIds[at] = connId;
    this.#receivedAtMs[at] = nowMs;
    return false;
  }

  /** Returns true if the frame was recently received from another host, on any link. */
  wasRecentlyReceived(frame: Frame, nowMs: number): boolean {
    const hash = this.#hash(frame);
    const at = hash & (TABLE_SIZE - 1);
    return (
      this.#frameHashes[at] === hash &&
      nowMs - (this.#receivedAtMs[at] as number) < LOOP_DETECTION_WINDOW_MS
    );
  }

  /**
   * Hashes a frame, including its payload, because different packets may have identical headers.
   * Fields that can change in transit are excluded: the ECN field, the checksums, the MSS option of
   * a SYN, and Ethernet padding.
   */
  #hash(frame: Frame): number {
    const { buffer, offset, bytes } = frame;
    const view = this.#views.viewOf(buffer);
    const field = checksumField(frame);
    const checksumAt = offset + field;
    let end = offset + bytes;
    const headersEnd = field === 0 ? offset + ETHERNET_HEADER_BYTES : checksumAt + 2;
    if (bytes <= MAX_PADDED_BYTES) while (end > headersEnd && buffer[end - 1] === 0) end--;
    let hash = end - offset;
    let from = offset;
    if (frame.kind === FrameKind.ipv4 || frame.kind === FrameKind.ipv6) {
      // Skip the first two bytes of the IP header, and the IPv4 header checksum.
      const ip = offset + frame.ipOffset;
      hash = mix(mix(hash, view, offset, ip), view, ip + 2, ip + 10);
      from = ip + (frame.kind === FrameKind.ipv4 ? 12 : 10);
    }
    if (field === 0 || checksumAt + 2 > end) return finish(mix(hash, view, from, end));
    hash = mix(hash, view, from, checksumAt);
    return finish(isSyn(frame) ? hash : mix(hash, view, checksumAt + 2, end));
  }
}

/** Returns the offset of the transport checksum within the frame, or 0 if there is none. */
function checksumField(frame: Frame): number {
  const { kind, ipOffset, ipHeaderBytes } = frame;
  if (kind !== FrameKind.ipv4 && kind !== FrameKind.ipv6) return 0;
  const transport = findTransportProtocol(protocolOf(frame));
  return transport === null ? 0 : ipOffset + ipHeaderBytes + transport.checksumFieldOffset;
}

const protocolOf = ({ buffer, offset, kind, ipOffset }: Frame): number =>
  buffer[offset + ipOffset + (kind === FrameKind.ipv4 ? 9 : 6)] as number;

/** Returns true if the frame is a TCP SYN. The frame must have a transport header. */
function isSyn(frame: Frame): boolean {
  const { buffer, offset, ipOffset, ipHeaderBytes } = frame;
  const flags = buffer[offset + ipOffset + ipHeaderBytes + 13] as number;
  return protocolOf(frame) === TCP.protocol && (flags & TCP_SYN) !== 0;
}

function mix(start: number, view: DataView, from: number, end: number): number {
  const denseEnd = from + DENSE_BYTES;
  let hash = start;
  let at = from;
  for (; at + 4 <= end; at += at < denseEnd ? 4 : STRIDE_BYTES) {
    hash = Math.imul(hash ^ view.getInt32(at, true), 0x9e37_79b1);
    hash ^= hash >>> 15;
  }
  for (; at < end; at++) hash = Math.imul(hash ^ view.getUint8(at), 0x9e37_79b1);
  return hash;
}

const finish = (hash: number): number => hash ^ (hash >>> 16);
