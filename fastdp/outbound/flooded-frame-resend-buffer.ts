/**
 * Resends flooded frames to hosts that cannot verify their source. A frame for an unknown
 * MAC address is flooded without end-to-end encryption, so behind a relay it looks like a forgery.
 * The receiver drops it and sends the source a resend request, which is this special frame:
 *
 *   zeros (14) ‖ 57 4e 53 01 ‖ frame ID u32 ‖ destination MAC address (6) ‖ is local u8
 *
 * A flood that the address guard stops continues as a flood notice, which has no payload and leads
 * to the same request:
 *
 *   the frame's MAC addresses (12) ‖ 88 b5 57 4e ‖ frame ID u32
 *
 * Source: spec/protocol.md 10.2.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import { readU16, readU32, readU48, writeU32, writeU48 } from '../packet/datagram-layout.ts';
import { Frame, type FrameBytes, FrameKind, parseFrame } from '../packet/frame.ts';

const REQUEST_MARKER = 0x574e_5301;
const REQUEST = { marker: 14, id: 18, mac: 22, isLocal: 28, bytes: 29 } as const;
const NOTICE_MARKER = 0x88b5_574e;
const NOTICE = { marker: 12, id: 16, bytes: 20 } as const;
const noticeBytes = new Uint8Array(NOTICE.bytes);
const IPV4_ID_OFFSET = 4;
const MAX_FRAMES = 512;
/** How long a frame can be requested. The request may first have to wait 3 s for a key. */
const KEEP_MS = 5_000;

interface FloodedFrame {
  readonly id: number;
  readonly mac: number;
  readonly bytes: Uint8Array;
  readonly untilMs: number;
  /** The peers that have received a copy. The size is limited by the number of members. */
  readonly resentTo: PeerName[];
}

/** Returns whether a special frame is a resend request. */
export const isResendRequest = ({ buffer, offset, bytes }: FrameBytes): boolean =>
  bytes === REQUEST.bytes && readU32(buffer, offset + REQUEST.marker) === REQUEST_MARKER;

/** Returns whether the sender of a resend request has the frame's destination on its bridge. */
export const isRequestFromMacOwner = ({ buffer, offset }: FrameBytes): boolean =>
  buffer[offset + REQUEST.isLocal] === 1;

export const isFloodNotice = ({ buffer, offset, bytes }: FrameBytes): boolean =>
  bytes === NOTICE.bytes && readU32(buffer, offset + NOTICE.marker) === NOTICE_MARKER;

/** Parses the notice for a frame into `into`. The next call overwrites the notice's bytes. */
export function toFloodNotice(into: Frame, frame: Frame): Frame {
  writeU48(noticeBytes, 0, frame.destinationMac);
  writeU48(noticeBytes, 6, frame.sourceMac);
  writeU32(noticeBytes, NOTICE.marker, NOTICE_MARKER);
  writeU32(noticeBytes, NOTICE.id, idOf(frame));
  return parseFrame(into, noticeBytes, 0, NOTICE.bytes);
}

export class FloodedFrameResendBuffer {
  readonly #resendRequest = parseFrame(
    new Frame(),
    new Uint8Array(REQUEST.bytes),
    0,
    REQUEST.bytes,
  );
  /** The frames that this host has flooded, oldest first. Holds at most MAX_FRAMES. */
  readonly #frames: FloodedFrame[] = [];

  /** Keeps a copy of a frame that this host is about to flood. */
  add(frame: Frame, nowMs: number): void {
    if (this.#frames.length >= MAX_FRAMES) this.#frames.shift();
    this.#frames.push({
      id: idOf(frame),
      mac: frame.destinationMac,
      bytes: new Uint8Array(frame.buffer.subarray(frame.offset, frame.offset + frame.bytes)),
      untilMs: nowMs + KEEP_MS,
      resentTo: [],
    });
  }

  /** Builds the resend request for a received frame. The next call overwrites the result. */
  buildResendRequest(frame: Frame, isLocal: boolean): Frame {
    const { buffer } = this.#resendRequest;
    writeU32(buffer, REQUEST.marker, REQUEST_MARKER);
    writeU32(buffer, REQUEST.id, idOf(frame));
    writeU48(buffer, REQUEST.mac, frame.destinationMac);
    buffer[REQUEST.isLocal] = isLocal ? 1 : 0;
    return this.#resendRequest;
  }

  /** Returns the requested frame, or null if it is unknown or the peer has already received it. */
  takeForResend({ buffer, offset }: FrameBytes, peer: PeerName, nowMs: number): Frame | null {
    const id = readU32(buffer, offset + REQUEST.id);
    const mac = readU48(buffer, offset + REQUEST.mac);
    for (const flooded of this.#frames) {
      if (flooded.id !== id || flooded.mac !== mac) continue;
      if (nowMs >= flooded.untilMs || flooded.resentTo.includes(peer)) continue;
      flooded.resentTo.push(peer);
      const frame = parseFrame(new Frame(), flooded.bytes, 0, flooded.bytes.length);
      frame.mayHavePartialChecksum = true;
      return frame;
    }
    return null;
  }
}

/**
 * Returns a frame's ID, which survives MSS clamping, checksum completion and IPv4 fragmentation. It
 * need not be unique, because each request takes the oldest matching frame that is left.
 */
function idOf(frame: Frame): number {
  const { kind, buffer, offset, ipOffset, bytes } = frame;
  if (isFloodNotice(frame)) return readU32(buffer, offset + NOTICE.id);
  return kind === FrameKind.ipv4 ? readU16(buffer, offset + ipOffset + IPV4_ID_OFFSET) : bytes;
}
