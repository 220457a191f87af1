/**
 * Handles a TCP GSO frame that its source sent whole. It normally goes to the TAP device in one
 * write. If its destination is not known to be local, or the device lacks the offload, it is
 * segmented instead.
 * Source: spec/protocol.md 9.9.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import { DropReason } from '../drop-reason.ts';
import type { ForwardingTable } from '../forwarding-table.ts';
import type { Link } from '../link/link.ts';
import { USUAL_SEGMENT_BYTES } from '../outbound/gso-segment-rate-limiter.ts';
import { DataViewCache } from '../packet/checksum.ts';
import {
  copyBytes,
  ENCAPSULATION_HEADER_BYTES,
  type EncapsulatedFrameSink,
  MAX_FRAME_BYTES,
  writeEncapsulationHeader,
} from '../packet/datagram-layout.ts';
import { Frame, FrameKind, parseFrame } from '../packet/frame.ts';
import { GsoFrame } from '../packet/gso-frame.ts';
import { TCP } from '../packet/transport-protocol.ts';
import { type BridgeWriteDeps, deliverInboundFrame, refuseFrame } from './deliver-frame.ts';

export interface GsoFrameReceiverDeps extends BridgeWriteDeps {
  readonly routes: ForwardingTable;
}

export class GsoFrameReceiver {
  readonly #localPeer: PeerName;
  readonly #deps: GsoFrameReceiverDeps;
  readonly #segmentSink: EncapsulatedFrameSink;
  readonly #frame = new Frame();
  readonly #gsoFrame = new GsoFrame();
  readonly #views = new DataViewCache();
  readonly #segment = new Uint8Array(ENCAPSULATION_HEADER_BYTES + MAX_FRAME_BYTES);
  readonly #segmentView = new DataView(this.#segment.buffer);

  /** @param segmentSink Receives the segments of a neighbour's frame that is not written whole. */
  constructor(localPeer: PeerName, deps: GsoFrameReceiverDeps, segmentSink: EncapsulatedFrameSink) {
    this.#localPeer = localPeer;
    this.#deps = deps;
    this.#segmentSink = segmentSink;
  }

  /**
   * Delivers the frame at `offset`, and returns the drop reason.
   * @param source The authenticated source of the frame.
   * @param link The link to the source, or null if the frame was sealed end to end.
   */
  deliver(
    source: PeerName,
    link: Link | null,
    buffer: Uint8Array,
    offset: number,
    frameBytes: number,
    segmentBytes: number,
    nowMs: number,
  ): DropReason {
    const { routes, guard, gate, macs, tap, forwarder, counters, activePeers } = this.#deps;
    const frame = parseFrame(this.#frame, buffer, offset, frameBytes);
    if (!this.#parse(frame, segmentBytes)) return DropReason.gsoFrameInvalid;
    if (!routes.isKnownPeer(source)) return DropReason.unknownPeer;
    const isAllowed = guard.allowsSource(source, frame);
    const canWriteWhole =
      tap.writeGsoFrame !== undefined && forwarder.isLocalDestination(frame.destinationMac);
    if (isAllowed && !canWriteWhole) {
      this.#deliverSegments(source, link === null, nowMs);
      return DropReason.none;
    }
    const { segmentCount, segmentedBytes } = this.#gsoFrame;
    if (link !== null) {
      link.traffic.framesReceived += segmentCount;
      link.traffic.bytesReceived += segmentedBytes;
    }
    if (!isAllowed) return guard.refuse(source, nowMs);
    if (link?.isEncrypted !== false && !gate.admits(source, frame, nowMs)) {
      refuseFrame(this.#deps, frame, source, nowMs);
      return DropReason.none;
    }
    macs.learnRemote(frame.sourceMac, source, nowMs);
    activePeers.noteTraffic(source, nowMs);
    if (!tap.writeGsoFrame?.(this.#gsoFrame)) return DropReason.tapRefused;
    counters.framesInjected += segmentCount;
    return DropReason.none;
  }

  /**
   * Fills in `#gsoFrame`. Returns false unless the frame is one TCP packet of ordinary segments.
   */
  #parse(frame: Frame, segmentBytes: number): boolean {
    const { buffer, offset, bytes, kind, ipOffset } = frame;
    if (kind !== FrameKind.ipv4 && kind !== FrameKind.ipv6) return false;
    if (segmentBytes < USUAL_SEGMENT_BYTES) return false;
    const view = this.#views.viewOf(buffer);
    const start = ipOffset + frame.ipHeaderBytes;
    return this.#gsoFrame.parse(buffer, view, offset, bytes, TCP, start, segmentBytes);
  }

  #deliverSegments(source: PeerName, wasSealed: boolean, nowMs: number): void {
    const frame = this.#gsoFrame;
    const segment = this.#segment;
    for (let index = 0; index < frame.segmentCount; index++) {
      const payload = frame.payloadBytesOf(index);
      const bytes = frame.headerBytes + payload;
      const at = writeEncapsulationHeader(segment, 0, source, this.#localPeer, bytes);
      frame.writeHeader(this.#segmentView, at, index, payload);
      copyBytes(
        frame.buffer,
        frame.payloadOffsetOf(index),
        segment,
        at + frame.headerBytes,
        payload,
      );
      if (wasSealed) {
        parseFrame(this.#frame, segment, at, bytes).mayHavePartialChecksum = true;
        deliverInboundFrame(this.#deps, this.#frame, source, null, nowMs, true, true);
      } else this.#segmentSink.handleRecord(segment, at, bytes);
    }
  }
}
