/**
 * Recognises the frames of the delivery check (router/delivery/). They are forwarded like any other
 * frame, but do not count as a workload's traffic.
 * Source: spec/protocol.md 6.4.
 */
import { readU16, readU32 } from './datagram-layout.ts';
import { ETHERTYPE_ARP, type Frame, FrameKind } from './frame.ts';

/** The destination of a TCP probe: 224.0.0.254, a link-local group for experiments (RFC 4727). */
export const PROBE_ADDRESS = 0xe000_00fe;
/** The operation of an ARP probe: OP_EXP1, which is reserved for experiments (RFC 5494). */
export const PROBE_ARP_OPERATION = 24;

/** Returns whether a frame is a probe, or an ICMP error about one. */
export function isDeliveryProbe({ kind, buffer, offset }: Frame): boolean {
  if (kind === FrameKind.ipv4) return readU32(buffer, offset + 30) >>> 0 === PROBE_ADDRESS;
  return (
    readU16(buffer, offset + 12) === ETHERTYPE_ARP &&
    readU16(buffer, offset + 20) === PROBE_ARP_OPERATION
  );
}
