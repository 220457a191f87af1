/**
 * Third inbound stage: dispatches each record of a decrypted datagram. Messages between the routers
 * go to the link's state machine, frames for other routers on towards them, the rest to the bridge.
 * Source: docs/reference/wire-protocol.md 10.3 steps 3 to 6, 10.11, 12.2.
 */
import { ETHERNET_HEADER_BYTES } from '../../core/limits.js';
import { isGroupMac, type Mac } from '../../core/mac.js';
import type { PeerName } from '../../core/peer-name.js';
import { DropReason } from '../drop-reason.js';
import { isContactFrame } from '../link/contact-interface.js';
import type { Link } from '../link/link.js';
import {
  FRAGMENTATION_TEST_FRAME_BYTES,
  FRAGMENTS_MARK,
  type RecordSink,
  readU32,
  recordDestination,
  recordSource,
} from '../packet/datagram-layout.js';
import { Frame, parseFrame } from '../packet/frame.js';
import {
  isSealedFrame,
  SEALED_HEADER_BYTES,
  SEALED_OVERHEAD_BYTES,
} from '../packet/sealed-frame.js';
import type { Pairs } from '../relayed-pairs.js';
import type { Routes } from '../routes.js';
import { Datagram } from './datagram.js';
import { FlowRun } from './flow-run.js';
import { LoopGuard } from './loop-guard.js';
import { NO_LINK, type WriteModules, writeFrame, writeToBridge } from './write.js';

export interface DispatchOptions {
  readonly localPeer: PeerName;
  /** Accept unencrypted frames only from the neighbour's address (note C13). */
  readonly strictSource: boolean;
  /** Accept only unicast from the neighbour to this host. */
  readonly isLane?: boolean;
}

export interface DispatchModules extends WriteModules {
  readonly routes: Routes;
  readonly pairs: Pairs;
  /** Milliseconds with fractions, for measurements. */
  readonly preciseMs: () => number;
}

export class RecordDispatcher implements RecordSink {
  readonly #options: DispatchOptions;
  readonly #modules: DispatchModules;
  readonly #frame = new Frame();
  /** The one in hand. */
  #datagram = new Datagram();
  readonly #run = new FlowRun();
  /** Of relayed frames. Broadcasts have their own, as the same question may go to one or to all. */
  readonly #relayed = new LoopGuard();
  /** The link of the datagram in hand may have actions to perform. */
  #linkTouched = false;

  constructor(options: DispatchOptions, modules: DispatchModules) {
    this.#options = options;
    this.#modules = modules;
  }

  /** To be called before the records of a datagram are handed over. Its link is known. */
  begin(datagram: Datagram): void {
    this.#datagram = datagram;
    this.#linkTouched = false;
  }

  get linkTouched(): boolean {
    return this.#linkTouched;
  }

  /** Ends the run of frames, because peers or addresses may change now. */
  endRun(): void {
    this.#run.end();
  }

  handleRecord(buffer: Uint8Array, offset: number, frameBytes: number): void {
    const { counters, macs } = this.#modules;
    const run = this.#run;
    if (run.continues(buffer, offset, frameBytes, this.#datagram, macs.changes)) {
      const link = this.#datagram.link as Link;
      link.traffic.framesReceived += 1;
      link.traffic.bytesReceived += frameBytes;
      writeToBridge(this.#modules, buffer, offset, frameBytes, link.openChecksums);
      return;
    }
    run.end();
    counters.drop(this.#handle(buffer, offset, frameBytes));
  }

  /** An ICMP answer that this router made. It is treated like a received frame. */
  handleAnswer(
    buffer: Uint8Array,
    frameBytes: number,
    source: PeerName,
    destination: PeerName,
    nowMs: number,
  ): void {
    const frame = parseFrame(new Frame(), buffer, 0, frameBytes);
    const { localPeer } = this.#options;
    if (destination === localPeer) {
      writeFrame(this.#modules, frame, source, null, nowMs);
    } else {
      // Small and without DF or IPv6 within 1280 bytes: it is never answered itself.
      this.#modules.forwarding.unicast(frame, source, destination, null);
    }
  }

  /** A frame from one peer to another that arrived by VXLAN and that the kernel cannot forward. */
  handleForwarded(
    buffer: Uint8Array,
    offset: number,
    frameBytes: number,
    source: PeerName,
    destination: PeerName,
    nowMs: number,
  ): DropReason {
    if (frameBytes < ETHERNET_HEADER_BYTES) return DropReason.frameTooShort;
    const { localPeer } = this.#options;
    if (source === localPeer) return DropReason.sourceIsSelf;
    const frame = parseFrame(this.#frame, buffer, offset, frameBytes);
    if (frame.special) return DropReason.specialMisdirected;
    // The kernel keeps checksums open inside a host.
    frame.mayBeOpen = true;
    if (destination !== localPeer) return this.#relay(frame, source, destination, null, nowMs);
    if (isSealedFrame(buffer, offset, frameBytes)) return this.#openFrame(source, null, nowMs);
    writeFrame(this.#modules, frame, source, null, nowMs);
    return DropReason.none;
  }

  #handle(buffer: Uint8Array, offset: number, frameBytes: number): DropReason {
    if (frameBytes < ETHERNET_HEADER_BYTES) return DropReason.frameTooShort;
    const source = recordSource(buffer, offset);
    const destination = recordDestination(buffer, offset);
    const datagram = this.#datagram;
    const link = datagram.link as Link;
    const { localPeer, strictSource, isLane } = this.#options;
    const frame = parseFrame(this.#frame, buffer, offset, frameBytes);
    frame.mayBeOpen = link.openChecksums;
    if (frame.special) {
      if (source !== link.remotePeer || destination !== localPeer) {
        return DropReason.specialMisdirected;
      }
      if (isContactFrame(frameBytes)) return this.#handleContact(link, buffer, offset, frameBytes);
    }
    const { from } = datagram;
    const remote = link.path.way?.remote;
    if (strictSource && !link.encrypted && remote?.hasSameIp(from) !== true) {
      return DropReason.foreignSource;
    }
    if (from.port !== remote?.port) {
      link.path.handleOtherPort(from, datagram.nowMs);
      this.#linkTouched = true;
    }
    if (frame.special) return this.#handleTest(link, buffer, offset, frameBytes);
    const { routes } = this.#modules;
    if (!routes.isKnown(source) || !routes.isKnown(destination)) return DropReason.unknownPeer;
    if (source === localPeer) return DropReason.sourceIsSelf;
    if (isLane === true) {
      const isDirect = source === link.remotePeer && destination === localPeer;
      if (!isDirect || isGroupMac(frame.destinationMac as Mac)) return DropReason.notForLane;
    }
    link.traffic.framesReceived += 1;
    link.traffic.bytesReceived += frameBytes;
    const { nowMs } = datagram;
    if (destination !== localPeer) return this.#relay(frame, source, destination, link, nowMs);
    if (source !== link.remotePeer && isSealedFrame(buffer, offset, frameBytes)) {
      return this.#openFrame(source, link, nowMs);
    }
    const modules = this.#modules;
    if (writeFrame(modules, frame, source, link, nowMs)) {
      this.#run.begin(buffer, offset, datagram, modules.macs.changes);
    }
    return DropReason.none;
  }

  /** The frame in hand was sealed by its source, and relayed. @param from null: by VXLAN. */
  #openFrame(source: PeerName, from: Link | null, nowMs: number): DropReason {
    const { pairs } = this.#modules;
    const { buffer, offset, bytes } = this.#frame;
    const reason = pairs.open(source, buffer, offset, bytes, nowMs);
    const frameBytes = bytes - SEALED_OVERHEAD_BYTES;
    // An empty one only shows that its sender has the key.
    if (reason !== DropReason.none || frameBytes === 0) return reason;
    if (frameBytes < ETHERNET_HEADER_BYTES) return DropReason.frameTooShort;
    const frame = parseFrame(this.#frame, buffer, offset + SEALED_HEADER_BYTES, frameBytes);
    if (frame.special) return DropReason.specialMisdirected;
    frame.mayBeOpen = true;
    writeFrame(this.#modules, frame, source, from, nowMs, true);
    return DropReason.none;
  }

  /** @param from null: it came by VXLAN. */
  #relay(
    frame: Frame,
    source: PeerName,
    destination: PeerName,
    from: Link | null,
    nowMs: number,
  ): DropReason {
    const { counters, forwarding } = this.#modules;
    if (this.#relayed.isLooping(frame, source, from?.connId ?? NO_LINK, nowMs)) {
      return DropReason.looping;
    }
    if (from !== null) counters.framesRelayed += 1;
    // The forwarding stage counts what it drops.
    forwarding.unicast(frame, source, destination, from);
    return DropReason.none;
  }

  #handleContact(link: Link, buffer: Uint8Array, offset: number, frameBytes: number): DropReason {
    this.#linkTouched = true;
    const { from, nowMs } = this.#datagram;
    const [uidHigh, uidLow] = [readU32(buffer, offset + 14), readU32(buffer, offset + 18)];
    const isOurs = link.path.handleContact(frameBytes, uidHigh, uidLow, from, nowMs);
    return isOurs ? DropReason.none : DropReason.heartbeatMismatch;
  }

  #handleTest(link: Link, buffer: Uint8Array, offset: number, frameBytes: number): DropReason {
    this.#linkTouched = true;
    const { path, meter } = link;
    const { nowMs } = this.#datagram;
    const taken = meter.handleFrame(buffer, offset, frameBytes, this.#modules.preciseMs());
    if (taken === 'taken') return DropReason.none;
    if (taken === 'flood') return DropReason.testFlood;
    if (link.openChecksums && readU32(buffer, offset + ETHERNET_HEADER_BYTES) === FRAGMENTS_MARK) {
      return path.handleFragmentationTest(nowMs) ? DropReason.none : DropReason.testFlood;
    }
    if (frameBytes !== FRAGMENTATION_TEST_FRAME_BYTES) {
      const mtu = frameBytes - ETHERNET_HEADER_BYTES;
      return path.handleMtuTest(mtu, nowMs) ? DropReason.none : DropReason.testFlood;
    }
    // A path that corrupts fragments fails the test, which is no error of the connection.
    for (let i = offset; i < offset + frameBytes; i++) {
      if (buffer[i] !== 0) return DropReason.none;
    }
    return path.handleFragmentationTest(nowMs) ? DropReason.none : DropReason.testFlood;
  }
}
