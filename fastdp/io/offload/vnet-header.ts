/**
 * Defines the virtio-net (vnet) header, which describes GSO frames and partial checksums. The
 * header precedes each frame on a TAP device opened with IFF_VNET_HDR. Its fields are in host byte
 * order:
 *
 *   offset  bytes  field
 *   0       1      flags
 *   1       1      gso_type
 *   2       2      hdr_len
 *   4       2      gso_size
 *   6       2      csum_start
 *   8       2      csum_offset
 *
 * Source: VIRTIO 1.2 section 5.1.6, linux/virtio_net.h.
 */
import { TCP, type TransportProtocol } from '../../packet/transport-protocol.ts';

export const VNET_HEADER_BYTES = 10;
export const VnetHeaderOffset = {
  flags: 0,
  gsoType: 1,
  headerBytes: 2,
  gsoSize: 4,
  checksumStart: 6,
  checksumOffset: 8,
} as const;
/** VIRTIO_NET_HDR_F_NEEDS_CSUM: the checksum field holds only the pseudo-header sum. */
export const VNET_FLAG_NEEDS_CHECKSUM = 1;
export const GSO_NONE = 0;
export const GSO_TCPV4 = 1;
export const GSO_TCPV6 = 4;
/** UDP segmentation, over either IPv4 or IPv6. */
export const GSO_UDP = 5;
/** ECN flag that may be set in gso_type. It needs no special handling and is masked off. */
export const GSO_ECN = 0x80;

export const IPV6_HEADER_BYTES = 40;
export const TCP_PSH = 0x08;
export const TCP_ACK = 0x10;

/** Fills in the vnet header of a GSO frame. `start` is the offset of its transport header. */
export function writeGsoHeader(
  view: DataView,
  transport: TransportProtocol,
  isIpv6: boolean,
  start: number,
  headerBytes: number,
  segmentBytes: number,
): void {
  const tcpType = isIpv6 ? GSO_TCPV6 : GSO_TCPV4;
  view.setUint8(VnetHeaderOffset.flags, VNET_FLAG_NEEDS_CHECKSUM);
  view.setUint8(VnetHeaderOffset.gsoType, transport === TCP ? tcpType : GSO_UDP);
  view.setUint16(VnetHeaderOffset.headerBytes, headerBytes, true);
  view.setUint16(VnetHeaderOffset.gsoSize, segmentBytes, true);
  view.setUint16(VnetHeaderOffset.checksumStart, start, true);
  view.setUint16(VnetHeaderOffset.checksumOffset, transport.checksumFieldOffset, true);
}
