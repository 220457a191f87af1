/**
 * The status that the data plane and the allocator report. It is plain data, which passes from its
 * owner to other threads, the API, the CLI and the metrics under the same names.
 */
import type { Mac } from './mac.ts';
import type { PeerName } from './peer-name.ts';

export interface MacTableEntryStatus {
  readonly mac: Mac;
  readonly peer: PeerName;
  /** Time since the last frame from this address. */
  readonly ageMs: number;
}

/**
 * A MAC address that is flapping between two hosts. This usually means that two workloads use the
 * same address.
 */
export interface FlappingMac {
  readonly mac: Mac;
  readonly peers: readonly [PeerName, PeerName];
}

/** Traffic exchanged with one neighbour since its first connection. */
export interface PeerTraffic {
  readonly peer: PeerName;
  readonly framesSent: number;
  readonly bytesSent: number;
  readonly framesReceived: number;
  readonly bytesReceived: number;
  readonly datagramsSent: number;
  readonly datagramsReceived: number;
}

/** RTT and loss on a link, as measured by link/rtt-prober.ts. */
export interface RoundTripStats {
  /** The median RTT, or null if all recent probes were lost. */
  readonly roundTripMs: number | null;
  /** Numbers of probes sent and lost during the last few minutes. */
  readonly probes: number;
  readonly lost: number;
  /** Numbers of probes sent and lost since the link was created. */
  readonly totalProbes: number;
  readonly totalLost: number;
  /** Whether the peer replies to probes over UDP instead of the control connection. */
  readonly answersByDatagram: boolean;
}

/** The workload frames that one end of a link has sent, and how many of them did not arrive. */
export interface FrameLossCounts {
  readonly frames: number;
  readonly lost: number;
}

/** The loss of workload frames on a link, as measured by link/frame-loss-meter.ts. */
export interface FrameLossStats {
  /** The counts for the last minute. */
  readonly outbound: FrameLossCounts;
  readonly inbound: FrameLossCounts;
  /** The counts since the link was created. */
  readonly totalOutbound: FrameLossCounts;
  readonly totalInbound: FrameLossCounts;
  /** Number of measurement intervals in the last minute that lost at least 5% of their frames. */
  readonly lossyIntervals: number;
  /** The rate at which frames were delivered during those intervals, in both directions. */
  readonly lossyBitsPerSecond: number;
}

/** RTT and loss measurements for one neighbour. */
export interface LinkStatus extends RoundTripStats {
  readonly peer: PeerName;
  /** Absent until frames have been measured, which is impossible with a Weave Net 2 peer. */
  readonly frameLoss?: FrameLossStats;
}

/** Statistics for the traffic from one local workload to one multicast group. */
export interface MulticastStreamStats {
  /** MAC address of the sending workload. */
  readonly mac: Mac;
  /** IP address of the group. */
  readonly group: string;
  /** Frame rate over the last second. */
  readonly framesPerSecond: number;
  readonly frames: number;
  /** Number of copies sent to neighbours. */
  readonly copies: number;
  /**
   * Number of frame copies that were not sent because the workload exceeded its flooding rate
   * limit. The limit applies only to copies for hosts that have not joined the group.
   */
  readonly droppedCopies: number;
}

export interface DataPlaneStatus {
  readonly macs: readonly MacTableEntryStatus[];
  readonly traffic: readonly PeerTraffic[];
  readonly links: readonly LinkStatus[];
  /** Numbers of dropped frames and datagrams, by reason. */
  readonly drops: Readonly<Record<string, number>>;
  readonly framesCaptured: number;
  readonly framesInjected: number;
  readonly datagramsSealed: number;
  readonly datagramsOpened: number;
  readonly keyChanges: number;
  readonly macMoves: number;
  readonly contestedMacs: readonly FlappingMac[];
  /** Number of frames whose source address was not learnt because of the per-peer rate limit. */
  readonly macsNotLearnt: number;
  /** Number of ARP and NDP requests that were sent as unicast instead of being flooded. */
  readonly unicastArpRequests: number;
  readonly mssClamped: number;
  readonly lostToMtu: number;
  /** Number of frames that were marked with ECN because their flow kept a standing queue. */
  readonly congestionMarks: number;
  readonly streams: readonly MulticastStreamStats[];
}

/** Summary of the ranges that one peer owns. */
export interface RangeOwnerStatus {
  readonly peer: PeerName;
  readonly nickname: string;
  readonly addresses: number;
  /** Number of free addresses that the owner last reported. */
  readonly free: number;
  readonly reachable: boolean;
  /**
   * How long the peer has been unreachable, in milliseconds, or 0 if it is reachable. Time before
   * the local router started is not counted.
   */
  readonly unreachableMs: number;
  /** Whether the peer's absence is expected, for example after a clean shutdown. */
  readonly isAbsenceExpected: boolean;
}
