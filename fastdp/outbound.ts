/**
 * The outbound path of a frame: capture → forward → fragment → seal → transmit. Runs the stages for
 * each captured frame; relayed frames enter at the forwarding stage. Source:
 * docs/reference/wire-protocol.md 12.1.
 */
import type { PeerName } from '../core/peer-name.js';
import type { Counters } from './counters.js';
import { DropReason } from './drop-reason.js';
import type { LoopGuard } from './inbound/loop-guard.js';
import type { MacLookup } from './mac-table.js';
import { captureFrame } from './outbound/capture.js';
import { CapturedFlowRun } from './outbound/captured-flow-run.js';
import type { FrameForwarding } from './outbound/forward.js';
import { SegmentLimit } from './outbound/segment-limit.js';
import { SendTarget } from './outbound/send-target.js';
import { Frame, parseFrame } from './packet/frame.js';
import type { LargeFrame } from './packet/large-frame.js';

export interface OutboundModules {
  readonly macs: MacLookup;
  readonly forwarding: FrameForwarding;
  readonly counters: Counters;
  /** Knows what this router has written to the bridge. */
  readonly loops: LoopGuard;
}

export class Outbound {
  readonly #localPeer: PeerName;
  readonly #macs: MacLookup;
  readonly #forwarding: FrameForwarding;
  readonly #counters: Counters;
  readonly #loops: LoopGuard;
  readonly #frame = new Frame();
  readonly #run = new CapturedFlowRun();
  readonly #segments = new SegmentLimit();
  /** Of the run. */
  readonly #target = new SendTarget();

  constructor(options: { readonly localPeer: PeerName }, modules: OutboundModules) {
    this.#localPeer = options.localPeer;
    this.#target.source = options.localPeer;
    this.#macs = modules.macs;
    this.#forwarding = modules.forwarding;
    this.#counters = modules.counters;
    this.#loops = modules.loops;
  }

  /** Ends the run of frames, because peers or addresses may change now. */
  endRun(): void {
    this.#run.end();
  }

  /** @returns `none` if the frame went on its way to at least one neighbour. */
  handleFrame(buffer: Uint8Array, offset: number, frameBytes: number, nowMs: number): DropReason {
    const frame = this.#frame;
    const target = this.#target;
    this.#counters.framesCaptured += 1;
    if (this.#run.continues(buffer, offset, frameBytes, nowMs, this.#macs.changes)) {
      parseFrame(frame, buffer, offset, frameBytes);
      frame.mayBeOpen = true;
      return this.#forwarding.sendTo(target, frame);
    }
    this.#run.end();
    let reason = captureFrame(frame, buffer, offset, frameBytes, this.#macs, nowMs);
    if (reason === DropReason.macReflected && this.#hasMoved(frame, nowMs)) {
      this.#macs.moveHere?.(frame.sourceMac, nowMs);
      reason = captureFrame(frame, buffer, offset, frameBytes, this.#macs, nowMs);
    }
    if (reason !== DropReason.none) return this.#counters.drop(reason);
    const result = this.#forwarding.forward(target, frame, nowMs);
    if (target.link !== null) this.#run.begin(buffer, offset, nowMs, this.#macs.changes);
    return result;
  }

  /**
   * Two hosts can have one address at a time: each backup of a virtual router (VRRP) gets to know
   * that it is to take over, or to stop, by frames from the address that both use. So what did not
   * come from elsewhere is no reflection, however lately the other one was heard.
   */
  #hasMoved(frame: Frame, nowMs: number): boolean {
    const isForOthers = this.#macs.lookup(frame.destinationMac) !== this.#localPeer;
    return isForOthers && !this.#loops.hasCome(frame, nowMs);
  }

  /**
   * Takes a large frame: one look serves all its segments.
   * @returns how many frames' worth of work it was; 0 if the segments are to be handed in one by
   *   one, since something is unusual about them.
   */
  handleLarge(large: LargeFrame, nowMs: number): number {
    const limit = this.#segments.check(large, nowMs);
    if (limit !== DropReason.none) {
      this.#counters.drop(limit);
      return 1;
    }
    const frame = this.#frame;
    const { buffer, offset, headerBytes, segmentBytes, payloadBytes } = large;
    const frameBytes = headerBytes + Math.min(segmentBytes, payloadBytes);
    const target = this.#target;
    if (this.#run.continues(buffer, offset, frameBytes, nowMs, this.#macs.changes)) {
      parseFrame(frame, buffer, offset, frameBytes);
      frame.mayBeOpen = true;
    } else {
      this.#run.end();
      const reason = captureFrame(frame, buffer, offset, frameBytes, this.#macs, nowMs);
      if (reason !== DropReason.none) return 0;
      if (!this.#forwarding.findLink(target, frame.destinationMac, nowMs)) return 0;
      this.#run.begin(buffer, offset, nowMs, this.#macs.changes);
    }
    if (!this.#forwarding.sendLargeTo(target, frame, large)) return 0;
    this.#counters.framesCaptured += large.count;
    return large.count;
  }
}
