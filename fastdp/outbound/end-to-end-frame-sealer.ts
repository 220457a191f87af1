/**
 * Builds sealed frames for a peer that is reachable only through relays, so that the relays cannot
 * read them. Fragmentation and ICMP errors are handled here, because relays cannot see the inner
 * packet.
 */

import type { PeerName } from '../../lib/core/peer-name.ts';
import type { DataPlaneCounters } from '../counters.ts';
import { DropReason } from '../drop-reason.ts';
import type { Link } from '../link/link.ts';
import { copyBytes, MAX_FRAME_BYTES } from '../packet/datagram-layout.ts';
import type { Frame, FrameBytes } from '../packet/frame.ts';
import type { GsoFrame } from '../packet/gso-frame.ts';
import {
  buildIcmpTooBig,
  type IcmpErrorSink,
  MAX_ICMP_ERROR_FRAME_BYTES,
} from '../packet/icmp-errors.ts';
import { PartialChecksum } from '../packet/partial-checksum.ts';
import {
  GSO_WRAPPER_BYTES,
  MAX_WHOLE_SEALED_BYTES,
  SEALED_FRAME_HEADER_BYTES,
  SEALED_FRAME_OVERHEAD_BYTES,
  writeGsoWrapper,
} from '../packet/sealed-frame.ts';
import type { RelayedPeerKeyState, RelayedPeerKeyStore } from '../relayed-peer-key-store.ts';
import { clampMss } from './clamp-mss.ts';
import { canCarryWhole, canSendWhole, type OutboundDatagramBuilder } from './datagram-builder.ts';
import {
  chooseMtuAction,
  type FragmentSink,
  fragmentFrame,
  isLostToMtu,
  MtuAction,
} from './fragment.ts';
import type { SendTarget } from './send-target.ts';
import { TcpSegmentSplitter } from './split-tcp-segment.ts';

const EMPTY: FrameBytes = { buffer: new Uint8Array(0), offset: 0, bytes: 0 };

export interface EndToEndFrameSealerDeps {
  readonly pairKeys: RelayedPeerKeyStore;
  readonly datagramBuilder: OutboundDatagramBuilder;
  readonly counters: DataPlaneCounters;
}

export class EndToEndFrameSealer implements FragmentSink {
  /** Receives locally generated ICMP errors. Must be set before the first frame. */
  onIcmpError: IcmpErrorSink = () => {};
  readonly #deps: EndToEndFrameSealerDeps;
  readonly #partialChecksum = new PartialChecksum();
  readonly #icmpBuffer = new Uint8Array(MAX_ICMP_ERROR_FRAME_BYTES);
  readonly #fragmentScratch = { buffer: new Uint8Array(MAX_FRAME_BYTES), offset: 0, bytes: 0 };
  readonly #sealedFrame = { buffer: new Uint8Array(MAX_FRAME_BYTES), offset: 0, bytes: 0 };
  readonly #sealedView = new DataView(this.#sealedFrame.buffer.buffer);
  readonly #splitter = new TcpSegmentSplitter();
  /** Destination and keys of the frame that is being fragmented. */
  #target: SendTarget | null = null;
  #pairKeyState: RelayedPeerKeyState | null = null;
  #fragmentResult: DropReason = DropReason.none;
  /** The highest MTU that ICMP errors advertise. `FrameForwarder` sets it. */
  workloadMtu = Number.POSITIVE_INFINITY;

  constructor(deps: EndToEndFrameSealerDeps) {
    this.#deps = deps;
  }

  /**
   * Encrypts and sends a frame, or queues a copy if there is no key yet. The caller counts any
   * drop.
   * @param target The source, destination and next-hop link, all of which must be set.
   */
  send(target: SendTarget, frame: Frame, nowMs: number): DropReason {
    const { pairKeys, counters } = this.#deps;
    const { lifecycle } = target.link as Link;
    if (lifecycle.sendPath === null) return DropReason.noAddress;
    const pair = pairKeys.findSealingState(target.destination as PeerName, nowMs);
    if (pair === null)
      return pairKeys.queueUntilKeyed(target.destination as PeerName, frame, nowMs);
    const mtu = Math.min(lifecycle.mtu - SEALED_FRAME_OVERHEAD_BYTES, pair.mtu);
    if (clampMss(frame, mtu, this.#partialChecksum)) counters.mssClamped += 1;
    const fit = chooseMtuAction(frame, mtu, lifecycle, false);
    const isUnfragmented = fit === MtuAction.df || fit === MtuAction.nonDf;
    if (!isUnfragmented) {
      this.#partialChecksum.complete(frame.buffer, frame.offset, frame.bytes);
      this.#target = target;
      this.#pairKeyState = pair;
    }
    if (fit === MtuAction.answer && this.#splitter.split(frame, mtu, this.#fragmentScratch, this)) {
      if (this.#splitter.isIcmpErrorDue) this.#answerTooBig(target, frame, mtu);
      return this.#fragmentResult;
    }
    if (isLostToMtu(fit, frame, mtu, lifecycle)) counters.lostToMtu += 1;
    if (isUnfragmented) return this.#seal(target, pair, fit === MtuAction.df, frame);
    if (fit !== MtuAction.fragment) return this.#answerTooBig(target, frame, mtu);
    const isFragmented = fragmentFrame(frame, mtu, this.#fragmentScratch, this);
    return isFragmented ? this.#fragmentResult : DropReason.notFragmentable;
  }

  #answerTooBig(target: SendTarget, frame: Frame, mtu: number): DropReason {
    const bytes = buildIcmpTooBig(this.#icmpBuffer, frame, Math.min(mtu, this.workloadMtu));
    if (bytes === 0) return DropReason.tooBigSilent;
    const { source, destination } = target;
    this.onIcmpError(this.#icmpBuffer, bytes, destination as PeerName, source as PeerName);
    return DropReason.tooBigAnswered;
  }

  /**
   * Seals a GSO frame once, instead of each of its segments. Returns false without sending anything
   * if the segments must be sent individually.
   * @param segment The parsed headers of a full-size segment.
   */
  sendWhole(target: SendTarget, segment: Frame, frame: GsoFrame, nowMs: number): boolean {
    const link = target.link as Link;
    if (!canSendWhole(link, frame)) return false;
    const pair = this.#deps.pairKeys.findSealingState(target.destination as PeerName, nowMs);
    if (pair === null || nowMs < pair.segmentsUntilMs) return false;
    const { lifecycle } = link;
    const mtu = Math.min(lifecycle.mtu - SEALED_FRAME_OVERHEAD_BYTES, pair.mtu);
    const fit = chooseMtuAction(segment, mtu, lifecycle, false);
    if (fit !== MtuAction.df && fit !== MtuAction.nonDf) return false;
    const { headerBytes, segmentBytes, segmentCount, payloadBytes } = frame;
    const fixedBytes = SEALED_FRAME_OVERHEAD_BYTES + GSO_WRAPPER_BYTES + headerBytes;
    // The largest GSO frames are sent in halves, so that no small remainder is left.
    const fits = fixedBytes + payloadBytes <= MAX_WHOLE_SEALED_BYTES;
    const step = fits ? segmentCount : Math.ceil(segmentCount / 2);
    if (!canCarryWhole(link, fixedBytes + Math.min(payloadBytes, step * segmentBytes)))
      return false;
    const sealed = this.#sealedFrame;
    const at = SEALED_FRAME_HEADER_BYTES + GSO_WRAPPER_BYTES;
    for (let first = 0; first < segmentCount; first += step) {
      const payload = Math.min(step * segmentBytes, payloadBytes - first * segmentBytes);
      writeGsoWrapper(sealed.buffer, SEALED_FRAME_HEADER_BYTES, segmentBytes);
      frame.writeHeader(this.#sealedView, at, first, payload);
      copyBytes(
        frame.buffer,
        frame.payloadOffsetOf(first),
        sealed.buffer,
        at + headerBytes,
        payload,
      );
      sealed.bytes = fixedBytes + payload;
      pair.keys.seal(sealed.buffer, 0, sealed.bytes - SEALED_FRAME_OVERHEAD_BYTES);
      this.#deps.datagramBuilder.sendWholeSealed(target, fit === MtuAction.df, sealed);
    }
    return true;
  }

  /** Sends an empty encrypted frame to confirm the key, so that the peer starts using it. */
  confirmKey(target: SendTarget, nowMs: number): void {
    const pair = this.#deps.pairKeys.findSealingState(target.destination as PeerName, nowMs);
    const { lifecycle } = target.link as Link;
    if (pair !== null && lifecycle.sendPath !== null) this.#seal(target, pair, true, EMPTY);
  }

  handleFragment(fragment: FrameBytes): boolean {
    this.#fragmentResult = this.#seal(
      this.#target as SendTarget,
      this.#pairKeyState as RelayedPeerKeyState,
      true,
      fragment,
    );
    return this.#fragmentResult === DropReason.none;
  }

  #seal(
    target: SendTarget,
    { keys }: RelayedPeerKeyState,
    df: boolean,
    frame: FrameBytes,
  ): DropReason {
    const sealed = this.#sealedFrame;
    sealed.bytes = frame.bytes + SEALED_FRAME_OVERHEAD_BYTES;
    if (sealed.bytes > MAX_FRAME_BYTES) return DropReason.exceedsDatagram;
    copyBytes(frame.buffer, frame.offset, sealed.buffer, SEALED_FRAME_HEADER_BYTES, frame.bytes);
    keys.seal(sealed.buffer, 0, frame.bytes);
    return this.#deps.datagramBuilder.append(target, df, sealed);
  }
}
