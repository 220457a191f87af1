/**
 * The interface for monitoring whether a neighbour is reachable over UDP. `udp-path-selector.ts`
 * implements it for v3 peers, and `legacy/heartbeat-monitor.ts` for Weave Net 2 peers.
 */
import { type Endpoint, formatEndpoint } from '../../lib/core/ip.ts';
import type { SocketAddress, UnderlayPath } from '../../lib/core/socket-address.ts';
import type { PeerTrafficCounters } from '../counters.ts';

/**
 * The frame types used to test whether a peer is reachable. They differ only in length, so each
 * value here is a frame length in bytes. Weave Net 2 supports only `heartbeat`.
 */
export const ReachabilityFrame = {
  /** A heartbeat tells the receiver that the sender has selected this UDP path for its traffic. */
  heartbeat: 22,
  /** A heartbeat which also says that the sender has changed its path or lost its TCP socket. */
  moved: 23,
  /**
   * `question` is a probe that tests a UDP path. The receiver sends an `answer` with the same
   * 32-bit token to the probe's source address.
   */
  question: 26,
  answer: 27,
} as const;

export const isReachabilityFrame = (frameBytes: number): boolean =>
  frameBytes >= ReachabilityFrame.heartbeat && frameBytes <= ReachabilityFrame.answer;

export type ReachabilityFrame = (typeof ReachabilityFrame)[keyof typeof ReachabilityFrame];

export type ReachabilityAction =
  | {
      readonly type: 'send-contact';
      readonly frameBytes: ReachabilityFrame;
      readonly way: UnderlayPath;
      /** The token of a probe or reply. */
      readonly token?: number | undefined;
    }
  /** Reports that either end has a new address. `endpoint` is the neighbour's current one. */
  | { readonly type: 'moved'; readonly endpoint: Endpoint }
  /** Sends an MTU probe, which a legacy peer acknowledges over the control connection. */
  | { readonly type: 'test-way' }
  | { readonly type: 'control'; readonly subTag: number; readonly data: Uint8Array }
  /** Reports this host's IP address and UDP port as the neighbour sees them, after any NAT. */
  | { readonly type: 'seen'; readonly endpoint: Endpoint };

export interface ReachabilityOptions {
  /**
   * The peer's UDP endpoint, whose IP address comes from the TCP connection. If the peer opened
   * that connection, the port is 0 because it is not known yet.
   */
  readonly remote: SocketAddress;
  /**
   * The local IP address of the TCP connection. Datagrams are sent from this address, which matters
   * on multihomed hosts.
   */
  readonly source: SocketAddress | null;
  /** Additional candidate addresses for the peer, in either address family. */
  readonly otherAddresses?: readonly SocketAddress[];
  /**
   * Whether the peer connection can work without this link. If an optional link gets no replies, it
   * keeps probing at a lower rate instead of timing out.
   */
  readonly isOptional?: boolean;
  /**
   * Whether this host's choice wins if both hosts select different UDP paths at the same time. It
   * is true on the host that opened the connection.
   */
  readonly winsPathConflicts?: boolean;
  /** See `DataPlaneOptions.pathSecret`. */
  readonly pathSecret?: string | undefined;
  /** Returns the latest RTT measurement, or null if there is none yet. */
  readonly roundTripMs?: () => number | null;
  /** Datagrams and frames exchanged with the neighbour. */
  readonly traffic: PeerTrafficCounters;
}

export interface ReachabilityMonitor {
  /**
   * The current UDP path, or null while the neighbour's port is unknown and nothing can be sent.
   */
  readonly path: UnderlayPath | null;
  /** Whether datagrams are getting through in both directions. */
  readonly isReachable: boolean;
  /** A user-facing explanation of why the link is down. */
  readonly downReason: string;
  start(nowMs: number): void;
  /** Handles a heartbeat, probe or reply whose connection UID has been verified. */
  handleFrame(frameBytes: number, from: SocketAddress, nowMs: number, token: number): void;
  /** Handles a datagram whose source is not the remote address of the current path. */
  handleUnexpectedAddress(from: SocketAddress, nowMs: number): void;
  /** Called when an unencrypted frame was dropped, because it came from another IP address. */
  handleRejectedSource?(nowMs: number): void;
  /** Handles a control message with an untrusted payload. Unknown tags are ignored. */
  handleControl(subTag: number, data: Uint8Array, nowMs: number): void;
  /**
   * Checks whether the neighbour has gone silent. Call this every PEER_LIVENESS_CHECK_INTERVAL_MS
   * while any link carries frames.
   */
  checkForSilence(nowMs: number): void;
  /**
   * Probes the link immediately. Called when another path to the peer, such as the kernel fast
   * path, gets no replies.
   */
  probeNow?(nowMs: number): void;
  /** Makes the neighbour test its TCP connection. The path must be working. */
  sendMoveNotices?(): void;
  setOtherAddresses?(addresses: readonly SocketAddress[]): void;
  nextTimeoutMs(): number;
  handleTimeout(nowMs: number): void;
  pollAction(): ReachabilityAction | null;
}

/** Interval between checks for silent neighbours while frames are flowing. */
export const PEER_LIVENESS_CHECK_INTERVAL_MS = 250;

/** Returns a user-facing message that says in which direction UDP datagrams are being lost. */
export function describeUdpFailure(
  { ip }: SocketAddress,
  path: UnderlayPath | null,
  isInboundWorking: boolean,
  isOutboundWorking: boolean,
): string {
  const remote = path?.remote;
  if (isInboundWorking) {
    return `UDP datagrams from this host are not reaching ${ip}; check that UDP port ${remote?.port} is open on that host`;
  }
  if (isOutboundWorking || remote === undefined) {
    return `no UDP datagrams received from ${ip}; check that the router's UDP port is open on this host`;
  }
  return `no UDP datagrams received from ${formatEndpoint(remote)}; check that the router's UDP port is open on both hosts`;
}

export const LinkControlMessageType = {
  /** Acknowledges the first UDP heartbeat from a Weave Net 2 peer. */
  established: 1,
  fragmentationReceived: 2,
  mtuVerified: 3,
  /**
   * Tells the peer which source address its datagrams arrive from. The payload is a 4-byte or
   * 16-byte IP address followed by a big-endian 16-bit port. Weave Net 2 does not support this
   * message.
   */
  seen: 4,
  /**
   * Tells the peer that its datagrams are not arriving, and asks it to send probes. Weave Net 2
   * does not support this message.
   */
  wanted: 5,
  /**
   * Tells the peer the state of a link that belongs to a lane. The payload is one byte: 1 if the
   * link is up, or 0 if it is down.
   */
  laneState: 6,
  /**
   * Tests the TCP session, and asks for a `tcpReport` in reply. The payload of both messages is one
   * byte: 1 if the sender has no UDP path, or 0 otherwise. See tcp-fallback.ts.
   */
  tcpProbe: 7,
  tcpReport: 8,
  /** Allows the peer to send pieces (payload 1), or forbids it (0). See piece-negotiator.ts. */
  pieces: 9,
} as const;
