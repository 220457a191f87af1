/**
 * Data plane counters, updated by the pipeline stages. The counters are 64-bit floating-point
 * numbers, so they do not wrap around.
 */
import type { PeerName } from '../lib/core/peer-name.ts';
import type { PeerTraffic } from '../lib/core/protocol-status.ts';
import type { LinkTraffic } from '../mesh/transport/overlay-transport.ts';
import { DROP_REASON_NAMES, type DropReason } from './drop-reason.ts';

/**
 * The first value of a byte counter, which makes V8 store the field as a double. V8 would otherwise
 * discard and recompile much of the data plane when the counter outgrows a small integer (Smi).
 */
export const NOT_AN_SMI = 2 ** 32;

/** Frames and bytes exchanged with one neighbour. */
export class PeerTrafficCounters {
  framesSent = 0;
  bytesSent = NOT_AN_SMI;
  framesReceived = 0;
  bytesReceived = NOT_AN_SMI;
  datagramsSent = 0;
  datagramsReceived = 0;

  constructor() {
    this.bytesSent = this.bytesReceived = 0;
  }
}

type WorkloadCounters = Omit<PeerTrafficCounters, 'datagramsSent' | 'datagramsReceived'>;

/** Returns the traffic between two readings of the counters, or null if there was none. */
export function subtractTraffic(
  now: WorkloadCounters,
  before: WorkloadCounters,
): LinkTraffic | null {
  const framesSent = now.framesSent - before.framesSent;
  const framesReceived = now.framesReceived - before.framesReceived;
  const bytes = now.bytesSent + now.bytesReceived - before.bytesSent - before.bytesReceived;
  return bytes > 0 ? { framesSent, framesReceived, bytes } : null;
}

export class DataPlaneCounters {
  /** Drop counts, indexed by DropReason. */
  readonly drops = new Float64Array(DROP_REASON_NAMES.length);
  framesCaptured = 0;
  framesInjected = 0;
  /**
   * Number of received frames that were addressed to another peer. This includes frames that were
   * dropped instead of being relayed.
   */
  framesRelayed = 0;
  datagramsSealed = 0;
  datagramsOpened = 0;
  /**
   * Number of copies of broadcast frames sent. A broadcast sent to three neighbours counts as three
   * copies.
   */
  broadcastCopies = 0;
  /** Number of times this host switched to a new send key, across all connections. */
  keyChanges = 0;
  /** Number of TCP SYN and SYN-ACK packets whose MSS was clamped. */
  mssClamped = 0;
  /** Number of frames that exceeded the path MTU, and could not be delivered in fragments. */
  lostToMtu = 0;
  /** Number of frames that were marked with ECN instead of being dropped as `queueDelay`. */
  congestionMarks = 0;
  /** Traffic counters for each neighbour. An entry is removed when its peer leaves the network. */
  readonly #trafficByPeer = new Map<PeerName, PeerTrafficCounters>();

  /** Total number of workload frames captured, injected or relayed. */
  get framesMoved(): number {
    return this.framesCaptured + this.framesInjected + this.framesRelayed;
  }

  /** Counts a drop and returns its reason. `DropReason.none` is not counted. */
  countDrop(reason: DropReason): DropReason {
    if (reason !== 0) this.drops[reason] = (this.drops[reason] as number) + 1;
    return reason;
  }

  /** Returns a neighbour's traffic counters, which persist across reconnections. */
  trafficOf(peer: PeerName): PeerTrafficCounters {
    let traffic = this.#trafficByPeer.get(peer);
    if (traffic === undefined) {
      traffic = new PeerTrafficCounters();
      this.#trafficByPeer.set(peer, traffic);
    }
    return traffic;
  }

  forgetPeer(peer: PeerName): void {
    this.#trafficByPeer.delete(peer);
  }

  trafficStatus(): PeerTraffic[] {
    return [...this.#trafficByPeer].map(([peer, traffic]) => ({ peer, ...traffic }));
  }

  /** Returns the drop count for every reason, including zeros, so that all metric series exist. */
  dropStatus(): Record<string, number> {
    const out: Record<string, number> = {};
    for (let i = 1; i < DROP_REASON_NAMES.length; i++) {
      out[DROP_REASON_NAMES[i] as string] = this.drops[i] as number;
    }
    return out;
  }
}
