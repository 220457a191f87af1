/**
 * Reasons for dropping a frame or datagram. Pipeline stages return a reason instead of throwing,
 * and each reason has its own counter. Metrics and reports use the kebab-case names, which must not
 * change.
 */
import type { DropReasonAt } from '../lib/core/drop-causes.ts';

type CamelCase<Name> = Name extends `${infer Head}-${infer Rest}`
  ? `${Head}${Capitalize<CamelCase<Rest>>}`
  : Name;

/** Every reason needs an entry in lib/core/drop-causes.ts, which says whether it is a problem. */
export const DropReason = {
  /** The frame or datagram was not dropped. */
  none: 0,
  /** The frame is shorter than an Ethernet header (14 bytes). */
  frameTooShort: 1,
  /** The frame is longer than 65,535 bytes, which is the most that the wire format can carry. */
  frameTooLong: 2,
  /** The frame is a spanning tree BPDU, which must not leave the host. */
  spanningTree: 3,
  /** The destination is on this host, so the bridge has already delivered the frame. */
  localDestination: 4,
  /**
   * A frame captured from the local bridge has the source MAC address of a remote workload. This
   * happens when the bridge sends back a frame that the router wrote to it.
   */
  macReflected: 5,
  /** There is no route to the destination, or no neighbour to broadcast to. */
  noRoute: 6,
  /** The next hop is known, but there is no confirmed connection to it. */
  noConnection: 7,
  /** The neighbour's UDP address is unknown because no heartbeat has arrived yet. */
  noAddress: 8,
  /**
   * A broadcast packet with the DF bit set exceeds the path MTU. The underlay cannot fragment the
   * datagram either, because the path drops IP fragments.
   */
  tooBigBroadcast: 9,
  /** The packet exceeds the path MTU, and an ICMP error was returned to the sender. */
  tooBigAnswered: 10,
  /**
   * The packet exceeds the path MTU and was dropped silently, because the ICMP RFCs do not allow an
   * error reply to this kind of packet.
   */
  tooBigSilent: 11,
  /** The frame is too large to fit in one UDP datagram. */
  exceedsDatagram: 12,
  /** The IPv4 packet cannot be fragmented because it is truncated or the MTU is too small. */
  notFragmentable: 13,
  /** Forwarding the frame would send it back to the neighbour that it came from. */
  returnsToSender: 14,
  /** The received frame lists this host as its source peer. */
  sourceIsSelf: 15,
  /** The source or destination peer is not in the topology. */
  unknownPeer: 16,
  /** The datagram came from a peer to which this host has no established connection. */
  unknownSender: 17,
  datagramTooShort: 18,
  /** The datagram failed authentication. */
  forged: 19,
  replayed: 20,
  /** The length field of an encapsulated frame points past the end of the datagram. */
  recordTruncated: 21,
  /** The datagram has 1 to 13 extra bytes after its last encapsulated frame. */
  trailingBytes: 22,
  /**
   * A control frame was not sent directly from a neighbour to this host. For example, it arrived
   * through a relay, or its destination is another peer.
   */
  specialMisdirected: 23,
  /** A heartbeat has the wrong connection UID or came from a disallowed address. */
  heartbeatMismatch: 24,
  /** An unencrypted frame did not come from the neighbour's IP address. */
  foreignSource: 25,
  /** Writing the frame to the TAP device failed. */
  tapRefused: 26,
  /** The peer exceeded the rate limit for probes. */
  testFlood: 27,
  /** Sending failed with EMSGSIZE. */
  sendTooBig: 28,
  /** Sending failed with ECONNREFUSED. */
  sendRefused: 29,
  /** Sending failed with ENETUNREACH or EHOSTUNREACH. */
  sendUnreachable: 30,
  /** Sending failed with ENOBUFS, ENOMEM or EAGAIN. */
  sendNoBuffers: 31,
  /** Sending failed with EPERM or EACCES, usually because of the local firewall. */
  sendForbidden: 32,
  sendFailed: 33,
  /** The datagram was encrypted with a key that this host does not have yet, or has discarded. */
  epochUnknown: 34,
  /** A captured GSO frame has a segment size below the minimum TCP MSS. */
  segmentsTooSmall: 35,
  /**
   * The sender exceeded the rate limit for GSO frames with very small segments. See
   * outbound/gso-segment-rate-limiter.ts.
   */
  segmentFlood: 36,
  /**
   * The sender exceeded the rate limit for frames to unknown MAC addresses, which have to be
   * flooded. See outbound/flood-rate-limiter.ts.
   */
  unknownFlood: 37,
  /**
   * The frame appears to be in a forwarding loop, because an identical frame recently arrived on
   * another link. See forwarding-loop-detector.ts.
   */
  looping: 38,
  /**
   * The frame needs end-to-end encryption, but the key exchange with the destination peer did not
   * finish in time. See relayed-peer-key-store.ts.
   */
  noPairKey: 39,
  /**
   * A lane received a broadcast, multicast or relayed frame. Only the primary thread can handle
   * such frames.
   */
  notForLane: 40,
  /**
   * A relayed unicast frame lacks the end-to-end encryption that proves its source. If the source
   * did flood the frame, it sends the frame again. See outbound/flooded-frame-resend-buffer.ts.
   */
  unsealed: 41,
  /**
   * The frame's flow sends faster than the router can forward, and has kept a standing queue. The
   * drop makes the sender slow down. See queue/codel.ts.
   */
  queueDelay: 42,
  /** The router's queue was full, so it dropped the frame that had waited longest. */
  queueFull: 43,
  /** Some pieces of a datagram did not arrive in time. See inbound/piece-reassembler.ts. */
  piecesMissing: 44,
  /** A neighbour sent a GSO frame that is relayed, is not TCP, or has too small a segment size. */
  gsoFrameInvalid: 45,
  /**
   * The sender may not use the frame's source address, or the host that would receive the frame may
   * not use its destination address. See address-guard.ts.
   */
  notGranted: 46,
  /** A worker has tried to open a connection to this admin. See gate/worker-gate.ts. */
  closedToWorkers: 47,
} as const satisfies Record<'none' | CamelCase<DropReasonAt<'data-plane'>>, number>;

export type DropReason = (typeof DropReason)[keyof typeof DropReason];

/** Kebab-case names such as `frame-too-short`, indexed by DropReason. */
export const DROP_REASON_NAMES: readonly string[] = Object.keys(DropReason).map((key) =>
  key.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`),
);

/** Returns the drop reason for a failed send, given a positive Linux errno. */
export function errnoToDropReason(errno: number): DropReason {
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
