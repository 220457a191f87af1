/** Benchmarks splitting a GSO frame into TCP segments and coalescing the segments again. */

import { GsoFrameSegmenter } from '../../fastdp/io/offload/gso-frame-segmenter.ts';
import {
  type CoalescedFrameSink,
  SegmentCoalescer,
} from '../../fastdp/io/offload/segment-coalescer.ts';
import {
  GSO_TCPV4,
  TCP_ACK,
  VNET_FLAG_NEEDS_CHECKSUM,
  VNET_HEADER_BYTES,
  VnetHeaderOffset,
} from '../../fastdp/io/offload/vnet-header.ts';
import { checksumAdd, checksumFinish } from '../../fastdp/packet/checksum.ts';
import { writeU16 } from '../../fastdp/packet/datagram-layout.ts';
import { FRAME_BYTES, makeFrame } from './rig.ts';
import type { BenchmarkStage } from './timing.ts';

const HEADER_BYTES = 14 + 20 + 20;
const SEGMENT_BYTES = FRAME_BYTES - HEADER_BYTES;
const SEGMENTS = 40;
const TCP_AT = 34;
const CHECKSUM_AT = 16;

/** Builds a GSO frame as read from a TAP device: a vnet header, packet headers and the payload. */
function makeGsoFrame(): Uint8Array {
  const frame = makeFrame(HEADER_BYTES + SEGMENTS * SEGMENT_BYTES);
  frame[TCP_AT + 12] = 5 << 4;
  frame[TCP_AT + 13] = TCP_ACK;
  const tcpBytes = frame.length - TCP_AT;
  let pseudo = checksumAdd(0, frame, 26, 8);
  pseudo = checksumAdd(pseudo, new Uint8Array([0, 6, tcpBytes >>> 8, tcpBytes & 255]), 0, 4);
  // For checksum offload, the TCP checksum field must hold the plain sum of the pseudo-header.
  // `checksumFinish` returns the complement, so invert it again.
  writeU16(frame, TCP_AT + CHECKSUM_AT, ~checksumFinish(pseudo) & 0xffff);
  const buffer = new Uint8Array(VNET_HEADER_BYTES + frame.length);
  const view = new DataView(buffer.buffer);
  view.setUint8(VnetHeaderOffset.flags, VNET_FLAG_NEEDS_CHECKSUM);
  view.setUint8(VnetHeaderOffset.gsoType, GSO_TCPV4);
  view.setUint16(VnetHeaderOffset.headerBytes, HEADER_BYTES, true);
  view.setUint16(VnetHeaderOffset.gsoSize, SEGMENT_BYTES, true);
  view.setUint16(VnetHeaderOffset.checksumStart, TCP_AT, true);
  view.setUint16(VnetHeaderOffset.checksumOffset, CHECKSUM_AT, true);
  buffer.set(frame, VNET_HEADER_BYTES);
  return buffer;
}

export function createOffloadBenchmarks(): BenchmarkStage[] {
  const original = makeGsoFrame();
  const large = original.slice();
  const view = new DataView(large.buffer);
  const splitter = new GsoFrameSegmenter();
  const segments = new Uint8Array(SEGMENTS * FRAME_BYTES);
  let count = 0;
  const keep = (buffer: Uint8Array, offset: number, bytes: number): boolean => {
    segments.set(buffer.subarray(offset, offset + bytes), count++ * FRAME_BYTES);
    return true;
  };
  splitter.split(large, view, 0, large.length, keep);
  if (count !== SEGMENTS) throw new Error(`${count} segments`);
  const ignore = (): boolean => true;
  // Splitting overwrites the frame in place with segment headers, so restore it before each run.
  const prepare = (): void => large.set(original);
  const split = (): void => {
    splitter.split(large, view, 0, large.length, ignore);
  };
  let joined = 0;
  const sink: CoalescedFrameSink = {
    writeSingle: () => true,
    writeCoalesced: (_buffer, { segmentCount }) => {
      joined += segmentCount;
      return true;
    },
  };
  const joiner = new SegmentCoalescer(sink, true);
  joiner.setStableBuffer(segments);
  const join = (): void => {
    for (let i = 0; i < SEGMENTS; i++) joiner.write(segments, i * FRAME_BYTES, FRAME_BYTES, true);
    joiner.flush();
  };
  join();
  if (joined !== SEGMENTS)
    throw new Error(`only ${joined} of ${SEGMENTS} TCP segments were coalesced`);
  return [
    { name: 'TCP segmentation, per segment', packets: SEGMENTS, prepare, run: split },
    { name: 'TCP coalescing, per segment', packets: SEGMENTS, run: join },
  ];
}
