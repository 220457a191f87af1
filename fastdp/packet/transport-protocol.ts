/**
 * The TCP and UDP header properties needed for segmentation, coalescing and checksums.
 * Source: RFC 9293 section 3.1, RFC 768.
 */
export interface TransportProtocol {
  /** The IP protocol number. */
  readonly protocol: number;
  /** Minimum header size. */
  readonly minHeaderBytes: number;
  /** Offset of the checksum field within the header. */
  readonly checksumFieldOffset: number;
}

export const TCP: TransportProtocol = { protocol: 6, minHeaderBytes: 20, checksumFieldOffset: 16 };
export const UDP: TransportProtocol = { protocol: 17, minHeaderBytes: 8, checksumFieldOffset: 6 };

/** Returns the transport for an IP protocol number, or null if it is neither TCP nor UDP. */
export function findTransportProtocol(protocol: number): TransportProtocol | null {
  if (protocol === TCP.protocol) return TCP;
  return protocol === UDP.protocol ? UDP : null;
}
