/**
 * First outbound stage: parses a captured frame and decides whether it may leave this host.
 * Source: docs/reference/wire-protocol.md 12.1 steps 1 to 3.
 */
import { ETHERNET_HEADER_BYTES } from '../../core/limits.js';
import { DropReason } from '../drop-reason.js';
import type { MacLookup } from '../mac-table.js';
import { MAX_FRAME_BYTES } from '../packet/datagram-layout.js';
import { type Frame, parseFrame } from '../packet/frame.js';

/** 01:80:c2:00:00:00 */
const SPANNING_TREE_MAC = 0x0180_c200_0000;

/**
 * Parses the frame into `info` and learns its source.
 * @returns `none` if it may be forwarded. A frame of invalid size is not parsed.
 */
export function captureFrame(
  info: Frame,
  buffer: Uint8Array,
  offset: number,
  frameBytes: number,
  macs: MacLookup,
  nowMs: number,
): DropReason {
  if (frameBytes < ETHERNET_HEADER_BYTES) return DropReason.frameTooShort;
  if (frameBytes > MAX_FRAME_BYTES) return DropReason.frameTooLong;
  parseFrame(info, buffer, offset, frameBytes);
  info.mayBeOpen = true;
  if (!macs.learnLocal(info.sourceMac, nowMs)) return DropReason.macReflected;
  if (info.destinationMac === SPANNING_TREE_MAC) return DropReason.spanningTree;
  // The other end would take a frame with zero addresses for a message between routers.
  if (info.special) return DropReason.specialMisdirected;
  return DropReason.none;
}
