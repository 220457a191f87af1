/** Builds numbered frames of distinct flows, for the queue and ECN tests. */
import { checksumAdd, checksumFinish } from '../../../../fastdp/packet/checksum.ts';
import { readU16, writeU16 } from '../../../../fastdp/packet/datagram-layout.ts';
import { ethernet, ipv4Packet } from '../../../sim/world/frames.ts';

export const MIN_FRAME_BYTES = 44;

/** Builds a UDP frame whose source port is `flow` and whose payload starts with `number`. */
export function flowFrame(flow: number, number: number, frameBytes: number, ecn = 0): Uint8Array {
  const packet = ipv4Packet({ payloadBytes: frameBytes - 34, df: true });
  packet[1] = ecn;
  writeU16(packet, 10, 0);
  writeU16(packet, 10, checksumFinish(checksumAdd(0, packet, 0, 20)));
  writeU16(packet, 20, flow);
  writeU16(packet, 28, number);
  return ethernet(0x0800, packet);
}

export const flowOf = (frame: Uint8Array): number => readU16(frame, 34);
export const numberOf = (frame: Uint8Array): number => readU16(frame, 42);
export const ecnOf = (frame: Uint8Array): number => (frame[15] as number) & 3;
