/** Interfaces shared by the components of the mesh simulation. */

import type { DialAction } from '../../../mesh/dial/dial-types.ts';
import type { Mesh } from '../../../mesh/mesh.ts';
import type { EventQueue } from './event-queue.ts';
import type { HostKeys } from './host-keys.ts';
import type { SeededRandom } from './seeded-random.ts';

export interface SimNetworkOptions {
  readonly minLatencyMs: number;
  readonly maxLatencyMs: number;
  /** Probability that a write blocks its socket for a short time. */
  readonly blockProbability: number;
  /** Whether each write is split in two at a random offset. */
  readonly cutsWrites: boolean;
  /** Default password for all hosts, or null for no password. */
  readonly password: Uint8Array | null;
}

export interface SimWorld {
  readonly nowMs: number;
  readonly events: EventQueue;
  readonly random: SeededRandom;
  readonly options: SimNetworkOptions;
  readonly hostKeys: HostKeys;
  /** Event log for golden transcripts, or null if logging is disabled. */
  readonly journal: string[] | null;
  /** Returns the delay for sending TCP data from one address to another. */
  latencyMs(from: string, to: string, bytes: number): number;
  reachable(a: string, b: string): boolean;
  sendDatagram(from: string, to: string, overlay: string, connectionUid: bigint): void;
  dial(from: SimHost, action: DialAction): void;
}

/** One end of a TCP connection. */
export interface SimWire {
  /**
   * Queues bytes for sending. Returns false if the socket is now blocked; the mesh is notified when
   * it becomes writable.
   */
  write(bytes: Uint8Array): boolean;
  close(graceful: boolean): void;
  breakOff(): void;
}

export interface SimHost {
  readonly ip: string;
  readonly mesh: Mesh;
  readonly sockets: Map<number, SimWire>;
  readonly alive: boolean;
  input(feed: (nowMs: number) => void): void;
}
