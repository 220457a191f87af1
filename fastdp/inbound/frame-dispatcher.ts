/**
 * Third stage of the inbound pipeline: dispatches each frame in a decrypted datagram. Control
 * frames go to the link's state machine. Frames for other peers are relayed. All other frames are
 * written to the local bridge.
 * Source: spec/weave-net-2/wire-protocol.md 10.3 steps 3 to 6, 10.11, 12.2.
 */
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import { isMulticastOrBroadcastMac, type Mac } from '../../lib/core/mac.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { DropReason } from '../drop-reason.ts';
import { ForwardingLoopDetector } from '../forwarding-loop-detector.ts';
import type { ForwardingTable } from '../forwarding-table.ts';
import type { Link } from '../link/link.ts';
import { isReachabilityFrame, ReachabilityFrame } from '../link/reachability-monitor.ts';
import { TCP_SOURCE } from '../link/tcp-fallback.ts';
import { mayBeTcpSyn } from '../outbound/clamp-mss.ts';
import {
  isFloodNotice,
  isResendRequest,
  toFloodNotice,
} from '../outbound/flooded-frame-resend-buffer.ts';
import {
  type EncapsulatedFrameSink,
  FRAGMENTATION_PROBE_MARKER,
  FRAGMENTATION_TEST_FRAME_BYTES,
  readFrameDestinationPeer,
  readFrameSourcePeer,
  readU16,
  readU32,
  SEGMENT_SIZE_BYTES,
} from '../packet/datagram-layout.ts';
import { decapsulateEcn } from '../packet/ecn.ts';
import { Frame, parseFrame } from '../packet/frame.ts';
import {
  GSO_WRAPPER_BYTES,
  isSealedFrame,
  readGsoWrapper,
  SEALED_FRAME_HEADER_BYTES,
  SEALED_FRAME_OVERHEAD_BYTES,
} from '../packet/sealed-frame.ts';
import { RelayCodel } from '../queue/relay-codel.ts';
import type { RelayedPeerKeyStore } from '../relayed-peer-key-store.ts';
import {
  type BridgeWriteDeps,
  deliverInboundFrame,
  NO_CONNECTION_ID,
  writeToBridge,
} from './deliver-frame.ts';
import { InboundFlowCache } from './flow-cache.ts';
import { GsoFrameReceiver } from './gso-frame-receiver.ts';
import { ReceivedDatagram } from './received-datagram.ts';

export interface FrameDispatcherOptions {
  readonly localPeer: PeerName;
  /** Whether to accept unencrypted frames only from the neighbour's IP address. */
  readonly strictSource: boolean;
  /**
   * Whether this dispatcher runs on a lane. Lanes accept only unicast frames that come directly
   * from a neighbour.
   */
  readonly isLane?: boolean;
}

export interface FrameDispatcherDeps extends BridgeWriteDeps {
  readonly routes: ForwardingTable;
  readonly pairKeys: RelayedPeerKeyStore;
  /** High-resolution clock for RTT measurements, in milliseconds. */
  readonly preciseMs: () => number;
}

export class InboundFrameDispatcher implements EncapsulatedFrameSink {
  readonly #options: FrameDispatcherOptions;
  readonly #deps: FrameDispatcherDeps;
  readonly #frame = new Frame();
  /** The datagram being dispatched. */
  #datagram = new ReceivedDatagram();
  readonly #flowCache = new InboundFlowCache();
  /**
   * Detects forwarding loops among relayed frames. Broadcasts have a separate detector. Otherwise
   * an ARP request that is sent as unicast and then retried as a broadcast could look like a loop.
   */
  readonly #relayLoopDetector = new ForwardingLoopDetector();
  readonly #relayCodel: RelayCodel;
  readonly #gsoFrames: GsoFrameReceiver;
  /** The segment size of the next record, or 0 if that record is an ordinary frame. */
  #segmentBytes = 0;
  /**
   * Whether the current datagram was passed to its link's state machine. If so, the caller must
   * check the link for queued actions.
   */
  #linkMayHaveActions = false;

  constructor(options: FrameDispatcherOptions, deps: FrameDispatcherDeps) {
    this.#options = options;
    this.#deps = deps;
    this.#relayCodel = new RelayCodel(deps.counters);
    this.#gsoFrames = new GsoFrameReceiver(options.localPeer, deps, this);
  }

  /**
   * Prepares to dispatch the frames of a new datagram. Call this before `handleRecord`, with
   * `datagram.link` already set.
   */
  beginDatagram(datagram: ReceivedDatagram): void {
    this.#datagram = datagram;
    this.#linkMayHaveActions = false;
    this.#segmentBytes = 0;
  }

  get linkMayHaveActions(): boolean {
    return this.#linkMayHaveActions;
  }

  /** Call this before peers or addresses change. */
  invalidateFlowCache(): void {
    this.#flowCache.invalidate();
  }

  handleRecord(buffer: Uint8Array, offset: number, frameBytes: number): void {
    const { counters, macs, guard, gate } = this.#deps;
    const link = this.#datagram.link as Link;
    decapsulateEcn(buffer, offset, frameBytes, this.#datagram.ecn);
    const segmentBytes = this.#segmentBytes;
    if (segmentBytes !== 0) {
      this.#segmentBytes = 0;
      const { nowMs } = this.#datagram;
      const source = link.remotePeer;
      const isDirect =
        readFrameSourcePeer(buffer, offset) === source &&
        readFrameDestinationPeer(buffer, offset) === this.#options.localPeer;
      counters.countDrop(
        isDirect
          ? this.#gsoFrames.deliver(source, link, buffer, offset, frameBytes, segmentBytes, nowMs)
          : DropReason.gsoFrameInvalid,
      );
      return;
    }
    if (frameBytes === SEGMENT_SIZE_BYTES && link.pieces !== null) {
      this.#segmentBytes = readU16(buffer, offset);
      return;
    }
    const cache = this.#flowCache;
    // The guard and the gate need only the frame's location, so a cached flow is not parsed.
    const frame = this.#frame;
    frame.buffer = buffer;
    frame.offset = offset;
    frame.bytes = frameBytes;
    if (
      cache.matches(buffer, offset, frameBytes, this.#datagram, macs.changeCount) &&
      !mayBeTcpSyn(frame) &&
      guard.allowsSource(link.remotePeer, frame) &&
      (!link.isEncrypted || gate.admits(link.remotePeer, frame, this.#datagram.nowMs))
    ) {
      link.traffic.framesReceived += 1;
      link.traffic.bytesReceived += frameBytes;
      writeToBridge(this.#deps, buffer, offset, frameBytes, link.allowsPartialChecksums);
      return;
    }
    cache.invalidate();
    counters.countDrop(this.#dispatchFrame(buffer, offset, frameBytes));
  }

  /** Delivers a locally generated ICMP error as if it had been received from `source`. */
  deliverLocalIcmpError(
    buffer: Uint8Array,
    frameBytes: number,
    source: PeerName,
    destination: PeerName,
    nowMs: number,
  ): void {
    const frame = parseFrame(new Frame(), buffer, 0, frameBytes);
    const { localPeer } = this.#options;
    if (destination === localPeer) {
      deliverInboundFrame(this.#deps, frame, source, null, nowMs, false, false);
    } else {
      // Sending this ICMP error cannot trigger a second "packet too big" error. The ICMP packet is
      // either a small IPv4 packet without the DF bit, or an IPv6 packet of at most 1,280 bytes.
      this.#deps.forwarder.unicast(frame, source, destination, null);
    }
  }

  /** Handles a VXLAN frame that the kernel fast path could not forward. */
  handleForwarded(
    buffer: Uint8Array,
    offset: number,
    frameBytes: number,
    source: PeerName,
    destination: PeerName,
    isRelayed: boolean,
    nowMs: number,
  ): DropReason {
    if (frameBytes < ETHERNET_HEADER_BYTES) return DropReason.frameTooShort;
    const { localPeer } = this.#options;
    if (source === localPeer) return DropReason.sourceIsSelf;
    const frame = parseFrame(this.#frame, buffer, offset, frameBytes);
    if (frame.isControlFrame) return DropReason.specialMisdirected;
    // Frames from the kernel may have partial checksums.
    frame.mayHavePartialChecksum = true;
    if (destination !== localPeer) return this.#relay(frame, source, destination, null, nowMs);
    if (isSealedFrame(buffer, offset, frameBytes)) return this.#openFrame(source, null, nowMs);
    if (isFloodNotice(frame) || (isRelayed && this.#needsSeal(source)))
      return this.#refuseUnsealed(source, null, nowMs);
    // The kernel forwards most frames of a trusted subnet, so neither guard nor gate applies there.
    deliverInboundFrame(this.#deps, frame, source, null, nowMs, false, false);
    return DropReason.none;
  }

  #dispatchFrame(buffer: Uint8Array, offset: number, frameBytes: number): DropReason {
    if (frameBytes < ETHERNET_HEADER_BYTES) return DropReason.frameTooShort;
    const source = readFrameSourcePeer(buffer, offset);
    const destination = readFrameDestinationPeer(buffer, offset);
    const datagram = this.#datagram;
    const link = datagram.link as Link;
    const { localPeer, strictSource, isLane } = this.#options;
    const frame = parseFrame(this.#frame, buffer, offset, frameBytes);
    frame.mayHavePartialChecksum = link.allowsPartialChecksums;
    if (frame.isControlFrame) {
      if (source !== link.remotePeer || destination !== localPeer) {
        return DropReason.specialMisdirected;
      }
      if (isReachabilityFrame(frameBytes))
        return this.#handleHeartbeat(link, buffer, offset, frameBytes);
    }
    const { from } = datagram;
    const remote = from === TCP_SOURCE ? from : link.lifecycle.udpPath?.remote;
    if (strictSource && !link.isEncrypted && remote?.hasSameIp(from) !== true) {
      link.lifecycle.handleRejectedSource(datagram.nowMs);
      this.#linkMayHaveActions = true;
      return DropReason.foreignSource;
    }
    if (remote?.equals(from) !== true) {
      link.lifecycle.handleUnexpectedAddress(from, datagram.nowMs);
      this.#linkMayHaveActions = true;
    }
    if (frame.isControlFrame && !isResendRequest(frame))
      return this.#handleProbe(link, buffer, offset, frameBytes);
    // The neighbour has counted this frame, so refusing it must not look like loss on the link.
    link.traffic.framesReceived += 1;
    link.traffic.bytesReceived += frameBytes;
    const { nowMs } = datagram;
    const { routes, guard, forwarder } = this.#deps;
    if (frame.isControlFrame) return forwarder.handleResendRequest(frame, source, nowMs);
    if (!routes.isKnownPeer(source) || !routes.isKnownPeer(destination))
      return DropReason.unknownPeer;
    if (source === localPeer) return DropReason.sourceIsSelf;
    if (isLane === true) {
      const isDirect = source === link.remotePeer && destination === localPeer;
      if (!isDirect || isMulticastOrBroadcastMac(frame.destinationMac as Mac))
        return DropReason.notForLane;
    }
    // Without a seal, only the last hop is proven. The check precedes all forwarding, because the
    // next host would credit the frame to this one.
    if (!guard.allowsSource(link.remotePeer, frame)) {
      if (source === link.remotePeer) return guard.refuse(source, nowMs);
      if (destination !== localPeer) return DropReason.notGranted;
      if (guard.needsProof(frame)) toFloodNotice(frame, frame);
    } else if (source !== link.remotePeer && destination === localPeer) {
      // An honest relay may not know that the address is guarded, for example without Docker.
      const isDoubtful = this.#mayAskForFloods(source)
        ? guard.needsProof(frame)
        : guard.hasLocalSource(frame);
      if (isDoubtful) toFloodNotice(frame, frame);
    }
    if (source !== link.remotePeer && this.#mayPoseAsAdmin(link, source)) {
      if (destination !== localPeer) return DropReason.closedToWorkers;
      toFloodNotice(frame, frame);
    }
    if (destination !== localPeer) return this.#relay(frame, source, destination, link, nowMs);
    if (isSealedFrame(buffer, offset, frameBytes)) {
      return isLane === true ? DropReason.notForLane : this.#openFrame(source, link, nowMs);
    }
    if (isFloodNotice(frame) || (source !== link.remotePeer && this.#needsSeal(source))) {
      return this.#refuseUnsealed(source, link, nowMs);
    }
    const deps = this.#deps;
    // A shortcut is in no broadcast tree. A flooded frame on it is a requested copy.
    const isCopy = routes.isShortcut(link);
    const isGated = link.isEncrypted || source !== link.remotePeer;
    const isLocal = deliverInboundFrame(deps, frame, source, link, nowMs, isCopy, isGated);
    // For a cached flow, the guard checks only the last hop, which is not enough behind a relay.
    if (isLocal && (source === link.remotePeer || routes.sealingPolicy === undefined))
      this.#flowCache.store(buffer, offset, datagram, deps.macs.changeCount);
    return DropReason.none;
  }

  /**
   * Returns whether the current frame would pass a worker gate only because the worker that relayed
   * it names another source.
   */
  #mayPoseAsAdmin({ remotePeer }: Link, source: PeerName): boolean {
    const { gate } = this.#deps;
    const frame = this.#frame;
    if (!gate.restricts(remotePeer) || isSealedFrame(frame.buffer, frame.offset, frame.bytes))
      return false;
    return !gate.restricts(source) && !isFloodNotice(frame) && gate.dependsOnSender(frame);
  }

  /**
   * Returns whether the current frame, which came through a relay, must be sealed.
   * Nothing else proves its source, because a relay can write any peer name into a frame record.
   * Source: spec/protocol.md 10.2.
   */
  #needsSeal(source: PeerName): boolean {
    const { routes, macs } = this.#deps;
    const policy = routes.sealingPolicy;
    const mac = this.#frame.destinationMac as Mac;
    if (policy === undefined || isMulticastOrBroadcastMac(mac)) return false;
    if (policy.legacyPeers.has(source)) return false;
    return !policy.exemptsUnknownMacs || macs.lookup(mac) !== -1;
  }

  /** Returns whether this host can afford to ask a peer for sealed copies of its floods. */
  #mayAskForFloods(source: PeerName): boolean {
    const policy = this.#deps.routes.sealingPolicy;
    return policy?.exemptsUnknownMacs === false && !policy.legacyPeers.has(source);
  }

  /**
   * Keeps the current frame away from the bridge and the MAC table. Its source may have flooded it,
   * so the flood continues, and this host requests an authenticated copy if it may need one.
   */
  #refuseUnsealed(source: PeerName, from: Link | null, nowMs: number): DropReason {
    const { macs, forwarder, routes } = this.#deps;
    const frame = this.#frame;
    const owner = macs.lookup(frame.destinationMac);
    const isLocal = owner === this.#options.localPeer;
    if (this.#relayLoopDetector.isLooping(frame, source, from?.connId ?? NO_CONNECTION_ID, nowMs)) {
      return DropReason.looping;
    }
    if (!isLocal) forwarder.broadcast(frame, source, from, nowMs);
    if (!isLocal && owner !== -1) return DropReason.none;
    const policy = routes.sealingPolicy;
    if (policy?.legacyPeers.has(source) === false && (isLocal || !policy.exemptsUnknownMacs))
      forwarder.requestResend(frame, source, nowMs);
    return DropReason.unsealed;
  }

  /**
   * Decrypts and delivers the current frame, which is sealed. `from` is null if the frame arrived
   * over VXLAN.
   */
  #openFrame(source: PeerName, from: Link | null, nowMs: number): DropReason {
    const { pairKeys, guard, forwarder } = this.#deps;
    const { buffer, offset, bytes } = this.#frame;
    const reason = pairKeys.open(source, buffer, offset, bytes, nowMs);
    const frameBytes = bytes - SEALED_FRAME_OVERHEAD_BYTES;
    // A peer sends an empty encrypted frame to confirm that it has the key. There is nothing to
    // deliver in that case.
    if (reason !== DropReason.none || frameBytes === 0) return reason;
    if (frameBytes < ETHERNET_HEADER_BYTES) return DropReason.frameTooShort;
    const frame = parseFrame(this.#frame, buffer, offset + SEALED_FRAME_HEADER_BYTES, frameBytes);
    if (frame.isControlFrame) {
      if (isResendRequest(frame)) return forwarder.handleResendRequest(frame, source, nowMs);
      const segmentBytes = readGsoWrapper(buffer, frame.offset, frameBytes);
      if (segmentBytes === -1) return DropReason.specialMisdirected;
      const at = frame.offset + GSO_WRAPPER_BYTES;
      const gsoBytes = frameBytes - GSO_WRAPPER_BYTES;
      return this.#gsoFrames.deliver(source, null, buffer, at, gsoBytes, segmentBytes, nowMs);
    }
    if (!guard.allowsSource(source, frame)) return guard.refuse(source, nowMs);
    frame.mayHavePartialChecksum = true;
    deliverInboundFrame(this.#deps, frame, source, from, nowMs, true, true);
    return DropReason.none;
  }

  /**
   * Relays a frame towards its destination peer. `from` is the link that received the frame, or
   * null if the frame arrived over VXLAN.
   */
  #relay(
    frame: Frame,
    source: PeerName,
    destination: PeerName,
    from: Link | null,
    nowMs: number,
  ): DropReason {
    const { counters, forwarder } = this.#deps;
    if (this.#relayLoopDetector.isLooping(frame, source, from?.connId ?? NO_CONNECTION_ID, nowMs)) {
      return DropReason.looping;
    }
    if (from !== null) {
      counters.framesRelayed += 1;
      if (this.#relayCodel.shouldDrop(frame, this.#datagram.waitedMs, nowMs))
        return DropReason.queueDelay;
    }
    // `unicast` updates the drop counters itself, so return `none` to avoid counting a drop twice.
    forwarder.unicast(frame, source, destination, from);
    return DropReason.none;
  }

  #handleHeartbeat(link: Link, buffer: Uint8Array, offset: number, frameBytes: number): DropReason {
    this.#linkMayHaveActions = true;
    const { from, nowMs } = this.#datagram;
    if (from === TCP_SOURCE) return DropReason.specialMisdirected;
    const uidHigh = readU32(buffer, offset + 14);
    const uidLow = readU32(buffer, offset + 18);
    const isAccepted = link.lifecycle.handleReachabilityFrame(
      frameBytes,
      uidHigh,
      uidLow,
      from,
      nowMs,
      frameBytes >= ReachabilityFrame.question ? readU32(buffer, offset + 22) : 0,
    );
    return isAccepted ? DropReason.none : DropReason.heartbeatMismatch;
  }

  #handleProbe(link: Link, buffer: Uint8Array, offset: number, frameBytes: number): DropReason {
    this.#linkMayHaveActions = true;
    const { lifecycle, rttProber } = link;
    const { nowMs } = this.#datagram;
    const taken = rttProber.handleFrame(buffer, offset, frameBytes, this.#deps.preciseMs());
    if (taken === 'taken') return DropReason.none;
    if (taken === 'flood') return DropReason.testFlood;
    if (
      link.allowsPartialChecksums &&
      readU32(buffer, offset + ETHERNET_HEADER_BYTES) === FRAGMENTATION_PROBE_MARKER
    ) {
      return lifecycle.handleFragmentationTest(nowMs) ? DropReason.none : DropReason.testFlood;
    }
    if (frameBytes !== FRAGMENTATION_TEST_FRAME_BYTES) {
      const mtu = frameBytes - ETHERNET_HEADER_BYTES;
      return lifecycle.handleMtuProbe(mtu, nowMs) ? DropReason.none : DropReason.testFlood;
    }
    // A valid fragmentation probe contains only zeros. Ignore a corrupted probe: do not acknowledge
    // it, and do not fail the connection.
    for (let i = offset; i < offset + frameBytes; i++) {
      if (buffer[i] !== 0) return DropReason.none;
    }
    return lifecycle.handleFragmentationTest(nowMs) ? DropReason.none : DropReason.testFlood;
  }
}
