/**
 * The interface for monitoring whether a neighbour is reachable over UDP. `path-failover.ts`
 * implements it for v3 peers, and `legacy/heartbeats.ts` for Weave Net 2 peers.
 */
import type { TimerDeadline } from '../../core/clock.js';
import { type Endpoint, formatEndpoint } from '../../core/ip.js';
import type { SocketAddress, UnderlayPath } from '../../core/socket-address.js';
import type { PeerTrafficCounters } from '../counters.js';

/**
 * Control frames that carry the connection UID, distinguished by their length. Legacy peers support
 * only heartbeats.
 */
export const ReachabilityFrame = {
  /** Announces that the sender is using this path. */
  heartbeat: 22,
  /** A path probe. The receiver replies to the probe's source address. */
  question: 23,
  answer: 24,
} as const;

export const isReachabilityFrame = (frameBytes: number): boolean =>
  frameBytes >= ReachabilityFrame.heartbeat && frameBytes <= ReachabilityFrame.answer;

export type ReachabilityFrame = (typeof ReachabilityFrame)[keyof typeof ReachabilityFrame];

export type ReachabilityAction =
  | {
      readonly type: 'send-contact';
      readonly frameBytes: ReachabilityFrame;
      readonly way: UnderlayPath;
    }
  /** Sends an MTU probe, which a legacy peer acknowledges over the control connection. */
  | { readonly type: 'test-way' }
  | { readonly type: 'control'; readonly subTag: number; readonly data: Uint8Array }
  /** Reports this host's reflexive address, as observed by the neighbour. */
  | { readonly type: 'seen'; readonly endpoint: Endpoint };

export interface ReachabilityOptions {
  /**
   * The peer's IP address from the TCP connection, and its UDP port. On an inbound connection the
   * port is 0 until it is learnt.
   */
  readonly remote: SocketAddress;
  /**
   * The local IP address of the TCP connection. Datagrams are sent from this address, which matters
   * on multihomed hosts.
   */
  readonly source: SocketAddress | null;
  /** Additional candidate addresses for the peer, in either address family. */
  readonly others?: readonly SocketAddress[];
  /** Whether the link has no direct TCP connection, so that no candidate address is preferred. */
  readonly isDirect?: boolean;
  /**
   * Whether the connection can work without this link. An optional link backs off instead of
   * failing.
   */
  readonly isOptional?: boolean;
  /** Whether this end takes precedence if both ends select a UDP path at the same time. */
  readonly isLeader?: boolean;
  /** Returns the latest RTT measurement, or null if there is none yet. */
  readonly roundTripMs?: () => number | null;
  /** Datagrams and frames exchanged with the neighbour. */
  readonly traffic: PeerTrafficCounters;
}

export interface ReachabilityMonitor {
  /**
   * The current UDP path, or null while the neighbour's port is unknown and nothing can be sent.
   */
  readonly way: UnderlayPath | null;
  /** Whether datagrams are getting through in both directions. */
  readonly works: boolean;
  /** A user-facing explanation of why the link is down. */
  readonly fault: string;
  start(nowMs: number): void;
  /** Handles a heartbeat, probe or reply whose connection UID has been verified. */
  handleFrame(frameBytes: number, from: SocketAddress, nowMs: number): void;
  /** Handles a datagram that came from a different port than the current path uses. */
  handleOtherPort(from: SocketAddress, nowMs: number): void;
  /** Handles a control message with an untrusted payload. Unknown tags are ignored. */
  handleControl(subTag: number, data: Uint8Array, nowMs: number): void;
  /**
   * Checks whether the neighbour has gone silent. Call this every SILENCE_CHECK_INTERVAL_MS while
   * any link carries frames.
   */
  watch(nowMs: number): void;
  /**
   * Probes the link immediately. Called when another path to the peer, such as the kernel fast
   * path, gets no replies.
   */
  doubt?(nowMs: number): void;
  nextTimeout(): TimerDeadline | null;
  handleTimeout(nowMs: number): void;
  pollAction(): ReachabilityAction | null;
}

/** Interval between checks for silent neighbours while frames are flowing. */
export const SILENCE_CHECK_INTERVAL_MS = 250;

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

export const ControlTag = {
  /** Acknowledges the first heartbeat. Used with legacy peers. */
  established: 1,
  fragmentationReceived: 2,
  mtuVerified: 3,
  /**
   * Reports the source address of the peer's datagrams: address (4 or 16) ‖ port u16be. v3 only.
   */
  seen: 4,
  /** Reports that no datagrams are arriving, and asks the peer to send probes. v3 only. */
  wanted: 5,
  /** Reports whether the sender's link on this data plane thread is up (1) or down (0). */
  laneState: 6,
} as const;
