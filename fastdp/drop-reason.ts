/**
 * Why a frame or a datagram was dropped. Stages return one of these numbers instead of throwing,
 * and each has its own counter. Metrics and reports use the names in kebab-case, which are never
 * changed.
 */
export const DropReason = {
  /** Not dropped. */
  none: 0,
  /** Fewer than 14 bytes: no Ethernet header. */
  frameTooShort: 1,
  /** More than 65 535 bytes, which no record can hold. */
  frameTooLong: 2,
  /** Sent to the spanning-tree address, which must not leave the host. */
  spanningTree: 3,
  /** Captured although both ends are on this host; the bridge has already delivered it. */
  localDestination: 4,
  /** Captured with the source address of a remote workload: a frame that we wrote to the bridge. */
  macReflected: 5,
  /** No route to the destination, or no neighbour for a broadcast. */
  noRoute: 6,
  /** The next hop is known, but no confirmed connection leads to it. */
  noConnection: 7,
  /** The inbound end has not heard a heartbeat yet, so the neighbour's address is unknown. */
  noAddress: 8,
  /** A don't-fragment frame on a broadcast route exceeds the path MTU, and fragments get lost. */
  tooBigBroadcast: 9,
  /** Exceeds the path MTU; the sender was told by ICMP. */
  tooBigAnswered: 10,
  /** Exceeds the path MTU, and the rules of ICMP forbid to answer. */
  tooBigSilent: 11,
  /** Does not fit into a datagram of its class. */
  exceedsDatagram: 12,
  /** An IPv4 frame to be fragmented is shorter than its header says, or its MTU leaves no room. */
  notFragmentable: 13,
  /** The next hop is the neighbour the frame came from. */
  returnsToSender: 14,
  /** Received, but sent by this very router. */
  sourceIsSelf: 15,
  /** Names a source or destination that is not in the topology. */
  unknownPeer: 16,
  /** A datagram of a router we have no confirmed connection to. */
  unknownSender: 17,
  datagramTooShort: 18,
  /** Cannot be decrypted with the key: not genuine. */
  forged: 19,
  replayed: 20,
  /** A record is longer than what is left of its datagram. */
  recordTruncated: 21,
  /** 1 to 13 bytes after the last record. */
  trailingBytes: 22,
  /** A special frame that is not from the neighbour to us. */
  specialMisdirected: 23,
  /** A heartbeat with another connection's identity. */
  heartbeatMismatch: 24,
  /** Unencrypted and not from the neighbour's address. */
  foreignSource: 25,
  /** The TAP device did not take the frame. */
  tapRefused: 26,
  /** More path tests than a peer has reason to send. */
  testFlood: 27,
  /** EMSGSIZE. */
  sendTooBig: 28,
  /** ECONNREFUSED. */
  sendRefused: 29,
  /** ENETUNREACH or EHOSTUNREACH. */
  sendUnreachable: 30,
  /** ENOBUFS, ENOMEM or EAGAIN. */
  sendNoBuffers: 31,
  /** EPERM or EACCES: the firewall of this host. */
  sendForbidden: 32,
  sendFailed: 33,
  /** Sealed with a key that the receiver does not have yet, or no longer has. */
  epochUnknown: 34,
  /** A captured large frame described as segments smaller than any TCP stack makes. */
  segmentsTooSmall: 35,
  /** A captured large frame in small segments, above their rate: outbound/segment-limit.ts. */
  segmentFlood: 36,
  /** To an unknown address, above the rate of its source: outbound/flood-limit.ts. */
  unknownFlood: 37,
  /** A broadcast or relayed frame that has just come over another link: inbound/loop-guard.ts. */
  looping: 38,
  /** For a peer behind relays, with which no key was agreed on in time: relayed-pairs.ts. */
  noPairKey: 39,
  /** Received in a lane, but no unicast from the neighbour to this host. */
  notForLane: 40,
} as const;

export type DropReason = (typeof DropReason)[keyof typeof DropReason];

/** Names by number, in kebab-case: `frame-too-short`. */
export const DROP_REASON_NAMES: readonly string[] = Object.keys(DropReason).map((key) =>
  key.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`),
);

/** The counter for a failed send. @param errno positive Linux error number. */
export function sendFailureReason(errno: number): DropReason {
  switch (errno) {
    case 90:
      return DropReason.sendTooBig;
    case 111:
      return DropReason.sendRefused;
    case 101:
    case 113:
      return DropReason.sendUnreachable;
    case 11:
    case 12:
    case 105:
      return DropReason.sendNoBuffers;
    case 1:
    case 13:
      return DropReason.sendForbidden;
    default:
      return DropReason.sendFailed;
  }
}
