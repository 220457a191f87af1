/**
 * First outbound stage: parses a captured frame and decides whether it may leave this host.
 * Source: spec/weave-net-2/wire-protocol.md 12.1 steps 1 to 3.
 */
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import { DropReason } from '../drop-reason.ts';
import type { MacLookup } from '../mac-table.ts';
import { MAX_FRAME_BYTES } from '../packet/datagram-layout.ts';
import { type Frame, parseFrame } from '../packet/frame.ts';
import { isSealedFrame } from '../packet/sealed-frame.ts';
import { isFloodNotice } from './flooded-frame-resend-buffer.ts';

/** The spanning tree multicast address, 01:80:c2:00:00:00. */
const SPANNING_TREE_MAC = 0x0180_c200_0000;

/**
 * Validates a captured frame, parses it into `frame` and learns its source address. Returns `none`
 * if it may be forwarded, or the drop reason.
 */
export function parseCapturedFrame(
  frame: Frame,
  buffer: Uint8Array,
  offset: number,
  frameBytes: number,
  macs: MacLookup,
  nowMs: number,
): DropReason {
  if (frameBytes < ETHERNET_HEADER_BYTES) return DropReason.frameTooShort;
  if (frameBytes > MAX_FRAME_BYTES) return DropReason.frameTooLong;
  parseFrame(frame, buffer, offset, frameBytes);
  frame.mayHavePartialChecksum = true;
  if (!macs.learnLocal(frame.sourceMac, nowMs)) return DropReason.macReflected;
  if (frame.destinationMac === SPANNING_TREE_MAC) return DropReason.spanningTree;
  // The peer would mistake a frame with all-zero addresses for a control frame.
  if (frame.isControlFrame) return DropReason.specialMisdirected;
  // Likewise, an imitation of a sealed frame or a flood notice would start key exchanges.
  if (isSealedFrame(buffer, offset, frameBytes) || isFloodNotice(frame))
    return DropReason.specialMisdirected;
  return DropReason.none;
}
