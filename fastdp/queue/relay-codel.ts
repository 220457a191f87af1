/**
 * Limits the backlog that relayed frames build up in the socket. They get no flow queue, because
 * sealing hides their flows. The socket also holds frames for this host, so CoDel acts only while
 * nearly all traffic is relayed. Otherwise a drop would hit a flow that did not cause the delay.
 */
import type { DataPlaneCounters } from '../counters.ts';
import { markCongestion } from '../packet/ecn.ts';
import type { FrameBytes } from '../packet/frame.ts';
import { CODEL_INTERVAL_MS, Codel } from './codel.ts';

/** Frames below this size are never dropped, because they cannot be bulk data. */
const MIN_BULK_FRAME_BYTES = 256;
/** Maximum number of locally delivered frames between two relayed frames for CoDel to act. */
const MAX_LOCAL_FRAMES = 8;

export class RelayCodel {
  readonly #counters: DataPlaneCounters;
  readonly #codel = new Codel();
  /** The time and the number of local frames when the previous bulk frame was relayed. */
  #previousAtMs = 0;
  #previousInjected = 0;

  constructor(counters: DataPlaneCounters) {
    this.#counters = counters;
  }

  /**
   * Returns true if a frame must be dropped. A frame that supports ECN is marked instead.
   * @param waitedMs How long the frame waited in the socket.
   */
  shouldDrop({ buffer, offset, bytes }: FrameBytes, waitedMs: number, nowMs: number): boolean {
    if (bytes < MIN_BULK_FRAME_BYTES) return false;
    const counters = this.#counters;
    const isCause =
      counters.framesInjected - this.#previousInjected <= MAX_LOCAL_FRAMES &&
      nowMs - this.#previousAtMs <= CODEL_INTERVAL_MS;
    this.#previousInjected = counters.framesInjected;
    this.#previousAtMs = nowMs;
    if (!this.#codel.shouldSignal(isCause ? waitedMs : 0, nowMs)) return false;
    if (!markCongestion(buffer, offset, bytes)) return true;
    counters.congestionMarks += 1;
    return false;
  }
}
