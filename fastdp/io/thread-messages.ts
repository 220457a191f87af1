/**
 * Messages between the main thread and the data plane thread. The main thread sends commands
 * through a MessagePort, and signals an eventfd to wake the data plane thread from its sleep. The
 * data plane thread sends reports back through the same MessagePort. All messages must support
 * structured cloning.
 */
import type { Endpoint, Ip } from '../../lib/core/ip.ts';
import type { LogFields, LogLevel } from '../../lib/core/log.ts';
import type { Mac } from '../../lib/core/mac.ts';
import type {
  MulticastMembershipQuery,
  MulticastSnoopingEvent,
} from '../../lib/core/multicast-group.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { DataPlaneStatus } from '../../lib/core/protocol-status.ts';
import type {
  ForwardingTables,
  PairKey,
  TransportConnectionParams,
  TransportEvent,
} from '../../mesh/transport/overlay-transport.ts';
import type { AddressGuardTable } from '../address-guard.ts';
import type { GateSettings } from '../gate/gate-table.ts';
import type { PublishedPortTable } from '../published-port-guard.ts';
import type { ObservedMac } from '../shared-mac-table-reader.ts';
import type { DataPathFeature, OffloadState } from './offload-state-tracker.ts';
import type { QueueSteeringHandles } from './tap-queue-steering.ts';

export interface DataPlaneThreadOptions {
  readonly localPeer: PeerName;
  /** The UDP port to bind. It has the same number as the TCP port for peer connections. */
  readonly udpPort: number;
  /**
   * Addresses to bind, at most one per family. Defaults to the IPv4 and IPv6 wildcard addresses.
   */
  readonly bindAddresses?: readonly Ip[];
  /** Name of the TAP device. */
  readonly tapName: string;
  /** Whether the TAP device persists after the process exits. */
  readonly persistTap?: boolean;
  /**
   * Path of the network namespace for the device and sockets. Defaults to the current namespace.
   */
  readonly netnsPath?: string;
  /** Whether to check the source address of unencrypted frames. See DataPlaneOptions. */
  readonly strictSource?: boolean;
  /** Offloads and other optimisations that the user turned off with `--disable`. */
  readonly disabledFeatures?: readonly DataPathFeature[];
  /** Whether the offloads already passed the self-test on the running kernel. Defaults to false. */
  readonly offloadsTested?: boolean;
  /**
   * Handles to the eBPF program that distributes frames across the TAP device's queues. Set this
   * only if several data plane threads share the device. `persistTap` must then be true.
   */
  readonly steering?: QueueSteeringHandles;
  /**
   * Index of the data plane thread. The primary thread has index 0. Any other index requires the
   * `steering` option.
   */
  readonly lane?: number;
}

export type DataPlaneCommand =
  | { readonly type: 'prepare'; readonly peering: TransportConnectionParams }
  | { readonly type: 'confirm'; readonly connId: number }
  | Extract<TransportEvent, { type: 'control' | 'traffic' }>
  | { readonly type: 'datagram'; readonly connId: number; readonly datagram: Uint8Array }
  | {
      readonly type: 'renew-key';
      readonly connId: number;
      readonly epoch: number;
      readonly key: Uint8Array;
    }
  | { readonly type: 'use-new-key'; readonly connId: number }
  | { readonly type: 'endpoints'; readonly connId: number; readonly endpoints: readonly Endpoint[] }
  | { readonly type: 'test-path'; readonly connId: number; readonly isTcpLost: boolean }
  | { readonly type: 'suspend'; readonly connId: number; readonly durationMs: number }
  | { readonly type: 'force-tcp'; readonly connId: number }
  | { readonly type: 'stop'; readonly connId: number }
  | { readonly type: 'forwarding'; readonly tables: ForwardingTables }
  | { readonly type: 'pair-key'; readonly peer: PeerName; readonly key: PairKey }
  | { readonly type: 'workload-mtu'; readonly mtu: number }
  | { readonly type: 'address-guard'; readonly table: AddressGuardTable | null }
  | { readonly type: 'worker-gate'; readonly gate: GateSettings | null }
  | { readonly type: 'published-ports'; readonly table: PublishedPortTable | null }
  | { readonly type: 'pair-mtu'; readonly peer: PeerName; readonly mtu: number }
  | {
      readonly type: 'branches';
      readonly source: PeerName;
      readonly branches: ReadonlyMap<PeerName, PeerName>;
    }
  | { readonly type: 'stream-aliases'; readonly aliases: readonly number[] }
  | { readonly type: 'stream-datagram'; readonly to: Endpoint; readonly datagram: Uint8Array }
  | { readonly type: 'forget-peer'; readonly peer: PeerName }
  /** Enables the kernel fast path. `addressesFd` is its eBPF map of MAC addresses. */
  | { readonly type: 'use-kernel'; readonly addressesFd: number }
  /**
   * Disables the kernel fast path. Afterwards, the data plane assumes that every frame on the TAP
   * device comes from the local bridge.
   */
  | { readonly type: 'leave-kernel' }
  /** Passes a MAC address seen by a lane to the primary thread. */
  | { readonly type: 'heard'; readonly heard: ObservedMac }
  /**
   * Tells a lane to reopen its queue after the TAP device was recreated. Queues must be opened in
   * order, so this command is sent only after the preceding thread has opened its queue.
   */
  | { readonly type: 'reopen-tap' }
  /** Disables UDP GSO for one peer, or for all peers if `peer` is null. */
  | { readonly type: 'send-singly'; readonly peer: PeerName | null; readonly reason: string }
  /**
   * The next three commands control multicast. They invoke `sendMulticastQuery`,
   * `setMulticastSubscriptions` and `setIgmpReportDelivery` on the data plane.
   */
  | { readonly type: 'ask-groups'; readonly question: MulticastMembershipQuery }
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

/** Monotonic I/O counters of the data plane loop. */
interface IoCounters {
  /** Number of loop iterations. */
  readonly rounds: number;
  /** Number of times that busy polling found input before the thread had to sleep. */
  readonly busyWaits: number;
  readonly tapReads: number;
  readonly tapWrites: number;
  /** Number of frames lost because the TAP device was down, deleted or out of memory. */
  readonly tapWriteFailures: number;
  /** Number of frames read from the TAP device whose virtio-net header was invalid. */
  readonly tapMalformed: number;
  readonly tapReopens: number;
  /**
   * Number of datagrams queued for sending. This can exceed `messagesSent`, because with UDP GSO
   * one sendmmsg(2) message carries several datagrams.
   */
  readonly datagramsSent: number;
  readonly messagesSent: number;
  readonly sendFailures: number;
  /**
   * Number of UDP GSO batches that the kernel rejected and that were resent as single datagrams.
   */
  readonly groupRefusals: number;
  readonly datagramsReceived: number;
  readonly receiveFailures: number;
  /** Number of exceptions caught by the loop. */
  readonly loopErrors: number;
}

export interface SleeveStatus extends DataPlaneStatus {
  readonly io: IoCounters;
  readonly tapName: string;
  readonly offloads: readonly OffloadState[];
}

/** A change in the state of the TAP device or the loop that the caller must handle. */
export type DataPlaneDeviceEvent =
  /** The TAP device was deleted. The loop tries to recreate it every second. */
  | { readonly type: 'tap-lost'; readonly code: string }
  /** The TAP device was recreated and must be added to the bridge. */
  | { readonly type: 'tap-opened'; readonly name: string }
  /** The TAP device is down and rejects frames. A `tap-up` event follows when it recovers. */
  | { readonly type: 'tap-down' }
  | { readonly type: 'tap-up' }
  /** The data plane thread exited unexpectedly, so forwarding has stopped. */
  | { readonly type: 'loop-ended'; readonly text: string };

export type DataPlaneThreadMessage =
  | {
      readonly type: 'ready';
      readonly tapName: string;
      readonly port: number;
      readonly cryptoLibrary: string;
      readonly offloads: readonly OffloadState[];
    }
  | { readonly type: 'start-failed'; readonly code: string; readonly text: string }
  | { readonly type: 'event'; readonly event: TransportEvent }
  | { readonly type: 'device'; readonly event: DataPlaneDeviceEvent }
  | { readonly type: 'heard'; readonly heard: ObservedMac }
  | { readonly type: 'worker-refused'; readonly packet: Uint8Array }
  | { readonly type: 'address-refused'; readonly peer: PeerName; readonly address: Ip }
  /** UDP GSO batches sent to this peer are being lost. */
  | { readonly type: 'groups-lost'; readonly peer: PeerName }
  /** An IGMP or MLD event snooped from a local workload. */
  | { readonly type: 'group-message'; readonly message: MulticastSnoopingEvent }
  | { readonly type: 'status'; readonly requestId: number; readonly status: SleeveStatus }
  /**
   * The result of a ping. `roundTripMs` is null if this host has no direct connection to the peer.
   * No report is sent if the ping is lost.
   */
  | { readonly type: 'pong'; readonly requestId: number; readonly roundTripMs: number | null }
  | {
      readonly type: 'log';
      readonly level: LogLevel;
      readonly text: string;
      readonly fields: LogFields;
    };
