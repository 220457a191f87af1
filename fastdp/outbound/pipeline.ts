/**
 * Runs the outbound pipeline for each captured frame: capture → forward → fragment → seal →
 * transmit. Relayed frames enter at the forwarding stage.
 * Source: spec/weave-net-2/wire-protocol.md 12.1.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { DataPlaneCounters } from '../counters.ts';
import { DropReason } from '../drop-reason.ts';
import type { ForwardingLoopDetector } from '../forwarding-loop-detector.ts';
import type { MacLookup } from '../mac-table.ts';
import { Frame } from '../packet/frame.ts';
import type { GsoFrame } from '../packet/gso-frame.ts';
import type { FrameForwarder } from './frame-forwarder.ts';
import { GsoSegmentRateLimiter } from './gso-segment-rate-limiter.ts';
import { parseCapturedFrame } from './parse-captured-frame.ts';
import { SendTarget } from './send-target.ts';

export interface OutboundPipelineDeps {
  readonly macs: MacLookup;
  readonly forwarder: FrameForwarder;
  readonly counters: DataPlaneCounters;
  /**
   * Remembers the flooded frames that recently arrived from other hosts. It is used to recognise
   * such a frame if the local bridge sends it back.
   */
  readonly loopDetector: ForwardingLoopDetector;
}

export class OutboundPipeline {
  readonly #localPeer: PeerName;
  readonly #macs: MacLookup;
  readonly #forwarder: FrameForwarder;
  readonly #counters: DataPlaneCounters;
  readonly #loopDetector: ForwardingLoopDetector;
  readonly #frame = new Frame();
  readonly #segmentLimiter = new GsoSegmentRateLimiter();
  readonly #target = new SendTarget();

  constructor(options: { readonly localPeer: PeerName }, deps: OutboundPipelineDeps) {
    this.#localPeer = options.localPeer;
    this.#target.source = options.localPeer;
    this.#macs = deps.macs;
    this.#forwarder = deps.forwarder;
    this.#counters = deps.counters;
    this.#loopDetector = deps.loopDetector;
  }

  /** Forwards a captured frame. Returns `none` on success, or the drop reason. */
  handleFrame(buffer: Uint8Array, offset: number, frameBytes: number, nowMs: number): DropReason {
    const frame = this.#frame;
    this.#counters.framesCaptured += 1;
    let reason = parseCapturedFrame(frame, buffer, offset, frameBytes, this.#macs, nowMs);
    if (reason === DropReason.macReflected && this.#hasSourceMacMoved(frame, nowMs)) {
      this.#macs.moveToLocalPeer?.(frame.sourceMac, nowMs);
      reason = parseCapturedFrame(frame, buffer, offset, frameBytes, this.#macs, nowMs);
    }
    if (reason !== DropReason.none) return this.#counters.countDrop(reason);
    return this.#forwarder.forward(this.#target, frame, nowMs);
  }

  /**
   * Checks a captured frame whose source MAC address is listed as remote. Returns true if the
   * address has moved to this host. Returns false if the frame may have come from another host and
   * been reflected by the local bridge.
   *
   * Moves must be detected immediately for VRRP to work. VRRP routers briefly share a MAC address,
   * and they need each other's frames to elect a master.
   */
  #hasSourceMacMoved(frame: Frame, nowMs: number): boolean {
    const isForOthers = this.#macs.lookup(frame.destinationMac) !== this.#localPeer;
    return isForOthers && !this.#loopDetector.wasRecentlyReceived(frame, nowMs);
  }

  /**
   * Forwards a GSO frame with a single route lookup for all of its segments. Returns the number of
   * frames that the caller should count towards its read limit. Returns 0 if the caller must
   * segment the frame and forward each segment itself.
   */
  handleGsoFrame(gsoFrame: GsoFrame, nowMs: number): number {
    const limit = this.#segmentLimiter.check(gsoFrame, nowMs);
    if (limit !== DropReason.none) {
      this.#counters.countDrop(limit);
      return 1;
    }
    const frame = this.#frame;
    const { buffer, offset, headerBytes, segmentBytes, payloadBytes } = gsoFrame;
    const frameBytes = headerBytes + Math.min(segmentBytes, payloadBytes);
    const target = this.#target;
    const reason = parseCapturedFrame(frame, buffer, offset, frameBytes, this.#macs, nowMs);
    if (reason !== DropReason.none) return 0;
    if (!this.#forwarder.forwardGsoFrame(target, frame, gsoFrame, nowMs)) return 0;
    this.#counters.framesCaptured += gsoFrame.segmentCount;
    return gsoFrame.segmentCount;
  }
}
