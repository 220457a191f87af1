/**
 * The TCP and UDP header properties needed for segmentation, coalescing and checksums.
 * Source: RFC 9293 section 3.1, RFC 768.
 */
export interface Transport {
  /** The IP protocol number. */
  readonly protocol: number;
  /** Minimum header size. */
  readonly headerBytes: number;
  /** Offset of the checksum field within the header. */
  readonly checksumField: number;
}

export const TCP: Transport = { protocol: 6, headerBytes: 20, checksumField: 16 };
export const UDP: Transport = { protocol: 17, headerBytes: 8, checksumField: 6 };

/** Returns the transport for an IP protocol number, or null if it is neither TCP nor UDP. */
export function transportOf(protocol: number): Transport | null {
  if (protocol === TCP.protocol) return TCP;
  return protocol === UDP.protocol ? UDP : null;
}
