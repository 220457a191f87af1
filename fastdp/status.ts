/** A snapshot of the data plane's state. Plain data, as it is sent between threads. */
import type { Mac } from '../core/mac.js';
import type { PeerName } from '../core/peer-name.js';

export interface MacStatus {
  readonly mac: Mac;
  readonly peer: PeerName;
  /** How long ago a frame from it was seen last. */
  readonly ageMs: number;
}

/** Frames with this source address come from two hosts in turn. */
export interface ContestedMac {
  readonly mac: Mac;
  readonly peers: readonly [PeerName, PeerName];
}

/** Frames and bytes of frames exchanged with one neighbour, since its first connection. */
export interface PeerTraffic {
  readonly peer: PeerName;
  readonly framesSent: number;
  readonly bytesSent: number;
  readonly framesReceived: number;
  readonly bytesReceived: number;
  readonly datagramsSent: number;
  readonly datagramsReceived: number;
}

/** RTT and loss on a link, as measured by link/round-trip-meter.ts. */
export interface RoundTrip {
  /** null: no answer among the last probes. */
  readonly roundTripMs: number | null;
  /** Of the last probes, at most some minutes old. */
  readonly probes: number;
  readonly lost: number;
  /** Since the link began. */
  readonly totalProbes: number;
  readonly totalLost: number;
  /** The other end answers by datagram, and not over the control connection. */
  readonly answersByDatagram: boolean;
}

/** The way to a neighbour, as measured. */
export interface LinkStatus extends RoundTrip {
  readonly peer: PeerName;
}

/** What one workload here sends to one multicast group. */
export interface GroupStream {
  /** The sender. */
  readonly mac: Mac;
  /** IP address. */
  readonly group: string;
  /** Over the last second. */
  readonly framesPerSecond: number;
  readonly frames: number;
  readonly bytes: number;
  /** To neighbours. */
  readonly copies: number;
  /** Of these, to neighbours that get every group, and have not asked for this one. */
  readonly unaskedCopies: number;
  /** Further ones of that kind, above the limit of the sender. */
  readonly droppedCopies: number;
}

export interface DataPlaneStatus {
  readonly macs: readonly MacStatus[];
  readonly traffic: readonly PeerTraffic[];
  readonly links: readonly LinkStatus[];
  /** Frames and datagrams dropped, by the stable name of the reason. */
  readonly drops: Readonly<Record<string, number>>;
  readonly framesCaptured: number;
  readonly framesInjected: number;
  readonly datagramsSealed: number;
  readonly datagramsOpened: number;
  readonly keyChanges: number;
  readonly macMoves: number;
  readonly contestedMacs: readonly ContestedMac[];
  /** Frames whose source address was not learnt because their peer had too many new ones. */
  readonly macsNotLearnt: number;
  /** Questions for addresses that went to their owner alone. */
  readonly ownersAsked: number;
  readonly mssClamped: number;
  readonly streams: readonly GroupStream[];
}
