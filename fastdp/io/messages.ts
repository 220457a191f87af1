/**
 * Messages between the main thread and the data plane's thread. Commands are sent through a message
 * port, with an eventfd to wake the poll; reports come back through the same port. All of them can
 * be structured-cloned.
 */
import type { Ip } from '../../core/ip.js';
import type { LogFields, LogLevel } from '../../core/log.js';
import type { Mac } from '../../core/mac.js';
import type { GroupMessage, GroupQuestion } from '../../core/multicast-group.js';
import type { PeerName } from '../../core/peer-name.js';
import type {
  ForwardingTables,
  OverlayEvent,
  OverlayPeering,
  PairKey,
} from '../../mesh/overlay.js';
import type { HeardMac } from '../lane-macs.js';
import type { DataPlaneStatus } from '../status.js';
import type { DataPathPart, OffloadState } from './offloads.js';
import type { SteeringHandles } from './steering.js';

export interface SleeveOptions {
  readonly localPeer: PeerName;
  /** UDP port, the same as the TCP port of the mesh. */
  readonly port: number;
  /** Addresses to bind, one of a family at most; all of both families unless given. */
  readonly addresses?: readonly Ip[];
  /** Name of the TAP device. */
  readonly tapName: string;
  /** The device stays when the process ends. */
  readonly persistTap?: boolean;
  /** Network namespace of device and sockets, as a path; our own unless given. */
  readonly netnsPath?: string;
  /** See DataPlaneOptions. */
  readonly strictSource?: boolean;
  /** Kernel buffer per socket and direction. */
  readonly socketBufferBytes?: number;
  /** Parts of the data path that are not used; none unless given. */
  readonly disabled?: readonly DataPathPart[];
  /** The offloads have been tested on this running kernel before; false unless given. */
  readonly offloadsTested?: boolean;
  /** Several data planes share the device, which has to be persistent. */
  readonly steering?: SteeringHandles;
  /** See DataPlaneOptions; it needs `steering`. */
  readonly lane?: number;
}

export type Command =
  | { readonly type: 'prepare'; readonly peering: OverlayPeering }
  | { readonly type: 'confirm'; readonly connId: number }
  | {
      readonly type: 'control';
      readonly connId: number;
      readonly subTag: number;
      readonly data: Uint8Array;
    }
  | {
      readonly type: 'renew-key';
      readonly connId: number;
      readonly epoch: number;
      readonly key: Uint8Array;
    }
  | { readonly type: 'use-new-key'; readonly connId: number }
  | { readonly type: 'test-path'; readonly connId: number }
  | { readonly type: 'stop'; readonly connId: number }
  | { readonly type: 'forwarding'; readonly tables: ForwardingTables }
  | { readonly type: 'pair-key'; readonly peer: PeerName; readonly key: PairKey }
  | { readonly type: 'pair-mtu'; readonly peer: PeerName; readonly mtu: number }
  | {
      readonly type: 'branches';
      readonly source: PeerName;
      readonly branches: ReadonlyMap<PeerName, PeerName>;
    }
  | { readonly type: 'forget-peer'; readonly peer: PeerName }
  /** The kernel forwards frames by itself; `addressesFd` is its map of MAC addresses. */
  | { readonly type: 'use-kernel'; readonly addressesFd: number }
  /** It does not any more: all frames that the device delivers are the bridge's. */
  | { readonly type: 'leave-kernel' }
  /** For the first data plane, from a lane. */
  | { readonly type: 'heard'; readonly heard: HeardMac }
  /** For a lane: the device is a new one, and all queues before that of this lane are open. */
  | { readonly type: 'reopen-tap' }
  /** No more several datagrams as one message, to one peer or (null) to all, and why. */
  | { readonly type: 'send-singly'; readonly peer: PeerName | null; readonly reason: string }
  /** See `DataPlane.askGroups`, `setGroups` and `hearReports`. */
  | { readonly type: 'ask-groups'; readonly question: GroupQuestion }
  | { readonly type: 'groups'; readonly host: PeerName; readonly macs: readonly Mac[] | null }
  | { readonly type: 'hear-reports'; readonly isWanted: boolean }
  | { readonly type: 'status'; readonly requestId: number }
  | {
      readonly type: 'ping';
      readonly requestId: number;
      readonly peer: PeerName;
      readonly frameBytes: number;
    }
  | { readonly type: 'close' };

/** Counters of the loop, besides those of the data plane. They never decrease. */
export interface IoCounters {
  /** Rounds of the loop. */
  readonly rounds: number;
  /** Waits that ended without sleeping. */
  readonly busyWaits: number;
  readonly tapReads: number;
  readonly tapWrites: number;
  /** Frames lost because the device was down, gone or out of memory. */
  readonly tapWriteFailures: number;
  /** Captured frames that contradict their vnet header. */
  readonly tapMalformed: number;
  readonly tapReopens: number;
  /** Datagrams queued for sending, and messages of one or more of them given to the kernel. */
  readonly datagramsSent: number;
  readonly messagesSent: number;
  readonly sendFailures: number;
  /** Messages of several datagrams that the kernel refused though each of them went out singly. */
  readonly groupRefusals: number;
  readonly datagramsReceived: number;
  readonly receiveFailures: number;
  /** Exceptions that the loop survived. */
  readonly loopErrors: number;
}

export interface SleeveStatus extends DataPlaneStatus {
  readonly io: IoCounters;
  readonly tapName: string;
  readonly offloads: readonly OffloadState[];
}

/** A change in the state of the device or the loop that the owner has to react to. Rare. */
export type DeviceEvent =
  /** The TAP device was deleted. Creating a new one is tried every second. */
  | { readonly type: 'tap-lost'; readonly code: string }
  /** A new TAP device replaces a lost one, and has to be added to the bridge. */
  | { readonly type: 'tap-opened'; readonly name: string }
  /** The device does not take frames because it is set down; `tap-up` when it does again. */
  | { readonly type: 'tap-down' }
  | { readonly type: 'tap-up' }
  /** The thread ended without being told to. Nothing is forwarded any more. */
  | { readonly type: 'loop-ended'; readonly text: string };

export type Report =
  | {
      readonly type: 'ready';
      readonly tapName: string;
      readonly port: number;
      readonly cryptoLibrary: string;
      readonly offloads: readonly OffloadState[];
    }
  | { readonly type: 'start-failed'; readonly code: string; readonly text: string }
  | { readonly type: 'event'; readonly event: OverlayEvent }
  | { readonly type: 'device'; readonly event: DeviceEvent }
  | { readonly type: 'heard'; readonly heard: HeardMac }
  /** See `DataPlane.pollGroupLoser`. */
  | { readonly type: 'groups-lost'; readonly peer: PeerName }
  /** See `DataPlane.pollGroupMessage`. */
  | { readonly type: 'group-message'; readonly message: GroupMessage }
  | { readonly type: 'status'; readonly requestId: number; readonly status: SleeveStatus }
  /** null: the peer is no neighbour. Without an answer there is no report. */
  | { readonly type: 'pong'; readonly requestId: number; readonly roundTripMs: number | null }
  | {
      readonly type: 'log';
      readonly level: LogLevel;
      readonly text: string;
      readonly fields: LogFields;
    };
