/**
 * Second outbound stage, also used for relaying: selects the neighbours that receive a frame, and
 * passes the frame to the fragmentation and encryption stages.
 *
 *   destination          captured frame              frame received for this host
 *   local address        dropped, already delivered  delivered to the bridge only
 *   remote address       sent to its peer            delivered, and flooded down the source's tree
 *   unknown, broadcast   flooded                     as above
 *   multicast group      sent to hosts that need it  as above, pruned to hosts that need it
 *   ARP or NDP request   unicast to a known owner    flooded like any broadcast
 *
 * A frame is never sent back on the link that received it (split horizon), which prevents most
 * loops while routers disagree about the topology.
 * Source: spec/weave-net-2/wire-protocol.md 12.1 to 12.4, note C15.
 */

import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import { isMulticastOrBroadcastMac, type Mac } from '../../lib/core/mac.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { ActivePeerTracker } from '../active-peer-tracker.ts';
import type { AddressGuard } from '../address-guard.ts';
import type { DataPlaneCounters } from '../counters.ts';
import { DropReason } from '../drop-reason.ts';
import type { ForwardingTable } from '../forwarding-table.ts';
import type { WorkerGate } from '../gate/worker-gate.ts';
import type { Link } from '../link/link.ts';
import type { MacLookup } from '../mac-table.ts';
import { MAX_FRAME_BYTES } from '../packet/datagram-layout.ts';
import { Frame, type FrameBytes } from '../packet/frame.ts';
import type { GsoFrame } from '../packet/gso-frame.ts';
import {
  buildIcmpTooBig,
  type IcmpErrorSink,
  MAX_ICMP_ERROR_FRAME_BYTES,
} from '../packet/icmp-errors.ts';
import { PartialChecksum } from '../packet/partial-checksum.ts';
import {
  isSealedFrame,
  MIN_WHOLE_SEALED_BYTES,
  SEALED_FRAME_OVERHEAD_BYTES,
} from '../packet/sealed-frame.ts';
import { type ArpUnicastConverter, MAX_ARP_FRAME_BYTES } from './arp-unicast-converter.ts';
import { clampMss } from './clamp-mss.ts';
import { canCarryWhole, type OutboundDatagramBuilder } from './datagram-builder.ts';
import type { EndToEndFrameSealer } from './end-to-end-frame-sealer.ts';
import { FloodRateLimiter, MAX_UNKNOWN_UNICAST_FRAMES_PER_SECOND } from './flood-rate-limiter.ts';
import {
  FloodedFrameResendBuffer,
  isRequestFromMacOwner,
  toFloodNotice,
} from './flooded-frame-resend-buffer.ts';
import {
  chooseMtuAction,
  type FragmentSink,
  fragmentFrame,
  isLostToMtu,
  MtuAction,
} from './fragment.ts';
import type { MulticastLinkSelector } from './multicast-link-selector.ts';
import { SendTarget } from './send-target.ts';
import { TcpSegmentSplitter } from './split-tcp-segment.ts';
import { UnansweredRequestDetector } from './unanswered-request-detector.ts';

/** The result of a MAC table lookup for an unknown address. */
const UNKNOWN_PEER = -1;

export interface FrameForwarderDeps {
  readonly routes: ForwardingTable;
  readonly guard: AddressGuard;
  readonly gate: WorkerGate;
  readonly macs: MacLookup;
  readonly datagramBuilder: OutboundDatagramBuilder;
  readonly counters: DataPlaneCounters;
  readonly activePeers: ActivePeerTracker;
  readonly frameSealer: EndToEndFrameSealer;
  /** Converts ARP and NDP requests to unicast. If this is null, all requests are flooded. */
  readonly arpConverter: ArpUnicastConverter | null;
  readonly multicastSelector: MulticastLinkSelector;
}

export class FrameForwarder implements FragmentSink {
  readonly #localPeer: PeerName;
  readonly #routes: ForwardingTable;
  readonly #guard: AddressGuard;
  readonly #gate: WorkerGate;
  readonly #macs: MacLookup;
  readonly #datagramBuilder: OutboundDatagramBuilder;
  readonly #counters: DataPlaneCounters;
  readonly #activePeers: ActivePeerTracker;
  readonly #frameSealer: EndToEndFrameSealer;
  readonly #arpConverter: ArpUnicastConverter | null;
  readonly #multicastSelector: MulticastLinkSelector;
  readonly #partialChecksum = new PartialChecksum();
  readonly #splitter = new TcpSegmentSplitter();
  readonly #floodLimiter = new FloodRateLimiter(MAX_UNKNOWN_UNICAST_FRAMES_PER_SECOND);
  readonly #resendBuffer = new FloodedFrameResendBuffer();
  readonly #unanswered = new UnansweredRequestDetector(() => this.onUnanswered());
  readonly #floodNotice = new Frame();
  /** Reusable destination for `sendToPeer`. */
  readonly #peerTarget = new SendTarget();
  readonly #icmpBuffer = new Uint8Array(MAX_ICMP_ERROR_FRAME_BYTES);
  /**
   * Scratch buffer for building IP fragments. Each fragment is copied out before the next is built.
   */
  readonly #fragmentScratch = { buffer: new Uint8Array(MAX_FRAME_BYTES + 14), offset: 0, bytes: 0 };
  /** Reusable destination for relayed frames and broadcast copies. */
  readonly #target = new SendTarget();
  /** Destination of the frame that is being fragmented. */
  #fragmentTarget = this.#target;
  #fragmentResult: DropReason = DropReason.none;
  /**
   * The highest MTU that ICMP errors advertise. A path can carry more than the receiving bridge
   * delivers, and the bridge drops the excess silently.
   */
  #workloadMtu = Number.POSITIVE_INFINITY;
  /** Receives locally generated ICMP errors. Must be set before the first frame. */
  onIcmpError: IcmpErrorSink = () => {};
  /**
   * Called when a relayed sealed frame exceeds the next hop's MTU. Must be set before the first
   * frame.
   */
  onSealedTooBig: (source: PeerName, destination: PeerName, mtu: number) => void = () => {};
  /** Called now and then while workloads repeat their ARP or NDP requests. */
  onUnanswered: () => void = () => {};

  constructor(options: { readonly localPeer: PeerName }, deps: FrameForwarderDeps) {
    this.#localPeer = options.localPeer;
    this.#routes = deps.routes;
    this.#guard = deps.guard;
    this.#gate = deps.gate;
    this.#macs = deps.macs;
    this.#datagramBuilder = deps.datagramBuilder;
    this.#counters = deps.counters;
    this.#activePeers = deps.activePeers;
    this.#frameSealer = deps.frameSealer;
    this.#arpConverter = deps.arpConverter;
    this.#multicastSelector = deps.multicastSelector;
  }

  setWorkloadMtu(mtu: number): void {
    this.#workloadMtu = mtu;
    this.#frameSealer.workloadMtu = mtu;
  }

  /**
   * Forwards a frame from the local bridge according to its destination MAC address.
   * @param target An output parameter. Its `link` is set to the link that later frames of the same
   *   flow can use, or to null if each frame must be routed again.
   */
  forward(target: SendTarget, frame: Frame, nowMs: number): DropReason {
    const peer = this.#macs.lookup(frame.destinationMac);
    target.link = null;
    if (peer === this.#localPeer) return this.#counters.countDrop(DropReason.localDestination);
    this.#gate.noteOutbound(frame, nowMs);
    if (peer === UNKNOWN_PEER) {
      // Only unknown unicast is rate-limited here. Broadcast and multicast are limited at the
      // workload's bridge port.
      const isGroup = isMulticastOrBroadcastMac(frame.destinationMac as Mac);
      if (isGroup && frame.bytes <= MAX_ARP_FRAME_BYTES) {
        if (this.#unicastArp(target, frame, nowMs)) return DropReason.none;
        this.#unanswered.noteFlooded(frame, nowMs);
      }
      if (!isGroup && !this.#floodLimiter.allows(frame.sourceMac, nowMs)) {
        return this.#counters.countDrop(DropReason.unknownFlood);
      }
      const mayBeRequested = isGroup
        ? this.#guard.restrictsFlood(frame) || this.#gate.dependsOnSender(frame)
        : this.#routes.sealingPolicy !== undefined;
      if (mayBeRequested) this.#resendBuffer.add(frame, nowMs);
      const sent = this.broadcast(frame, this.#localPeer, null, nowMs);
      // `broadcast` counts a drop for each neighbour that it fails to send to. If there are no
      // neighbours, it counts nothing, so count the drop here.
      return sent === DropReason.noRoute ? this.#counters.countDrop(sent) : sent;
    }
    target.destination = peer as PeerName;
    this.#activePeers.noteTraffic(target.destination, nowMs, frame);
    target.link = this.#routes.plainLink(target.destination);
    if (target.link === null) return this.#seal(target, frame, nowMs);
    return this.sendTo(target, frame);
  }

  /**
   * Sends a frame from this host to a peer, whatever its destination MAC address. The frame is
   * sealed unless the peer is the next hop.
   */
  sendToPeer(frame: Frame, peer: PeerName, nowMs: number): void {
    const target = this.#peerTarget;
    target.source = this.#localPeer;
    target.destination = peer;
    target.link = this.#routes.plainLink(peer);
    if (target.link?.remotePeer === peer) this.sendTo(target, frame);
    else this.#seal(target, frame, nowMs);
  }

  /** Asks the claimed source of an unauthenticated frame to send the frame again. */
  requestResend(frame: Frame, source: PeerName, nowMs: number): void {
    const isLocal = this.isLocalDestination(frame.destinationMac);
    this.sendToPeer(this.#resendBuffer.buildResendRequest(frame, isLocal), source, nowMs);
  }

  /** Answers an authenticated resend request, if this host flooded the requested frame. */
  handleResendRequest(request: Frame, peer: PeerName, nowMs: number): DropReason {
    const frame = this.#resendBuffer.takeForResend(request, peer, nowMs);
    if (frame === null) return DropReason.none;
    if (
      isRequestFromMacOwner(request) &&
      this.#macs.lookup(frame.destinationMac) === UNKNOWN_PEER
    ) {
      this.#macs.learnRemote(frame.destinationMac, peer, nowMs);
    }
    this.sendToPeer(frame, peer, nowMs);
    return DropReason.none;
  }

  /** Sends an empty encrypted frame to a relayed peer to confirm the end-to-end key. */
  confirmPairKey(peer: PeerName, nowMs: number): void {
    const link = this.#routes.nextHopLink(peer);
    if (link === null) return;
    const target = this.#target;
    target.link = link;
    target.source = this.#localPeer;
    target.destination = peer;
    this.#frameSealer.confirmKey(target, nowMs);
  }

  /** Tries to send an ARP or NDP request as unicast. Returns false if the frame must be flooded. */
  #unicastArp(target: SendTarget, frame: Frame, nowMs: number): boolean {
    const mac = this.#arpConverter?.findTargetMac(frame, nowMs) ?? null;
    if (mac === null) return false;
    const peer = this.#macs.lookup(mac);
    const isRemote = peer !== this.#localPeer && peer !== UNKNOWN_PEER;
    if (!isRemote || this.#routes.nextHopLink(peer as PeerName) === null) return false;
    // Clear the kernel fast path's `seen` flag for the target's MAC address. If the flag is set
    // again before the timeout, the target is assumed to have replied to this request.
    this.#macs.takeSeen?.(mac, nowMs);
    this.#arpConverter?.rewriteToUnicast(frame, mac);
    this.forward(target, frame, nowMs);
    target.link = null;
    return true;
  }

  /** Returns true if the destination MAC address is on the local bridge. */
  isLocalDestination(destinationMac: number): boolean {
    return this.#macs.lookup(destinationMac) === this.#localPeer;
  }

  /** Sends a frame to a target whose link has already been resolved. */
  sendTo(target: SendTarget, frame: Frame): DropReason {
    return this.#counters.countDrop(this.#send(target, frame, false));
  }

  /**
   * Sends a frame to the next hop towards the `destination` peer. For a relayed frame, pass the
   * incoming link as `from`, so that the frame is not sent back on that link.
   */
  unicast(frame: Frame, source: PeerName, destination: PeerName, from: Link | null): DropReason {
    const link = this.#routes.nextHopLink(destination);
    if (link === null) return this.#dropUnroutable(destination);
    if (link === from) return this.#counters.countDrop(DropReason.returnsToSender);
    const target = this.#target;
    target.link = link;
    target.source = source;
    target.destination = destination;
    if (!isSealedFrame(frame.buffer, frame.offset, frame.bytes)) return this.sendTo(target, frame);
    const { mtu, kernelFragmentsBelowMtu } = link.lifecycle;
    const isWhole = frame.bytes >= MIN_WHOLE_SEALED_BYTES && canCarryWhole(link, frame.bytes);
    // This host can neither segment a sealed frame nor build an ICMP error for it, so it forwards
    // the frame as best it can, and notifies the source.
    if (isWhole ? !link.welcomesWholeFrames : frame.bytes > mtu + ETHERNET_HEADER_BYTES)
      this.onSealedTooBig(source, destination, mtu - SEALED_FRAME_OVERHEAD_BYTES);
    if (!isWhole) return this.sendTo(target, frame);
    // Use the DF class of smaller sealed frames, so that the flow stays in order.
    this.#datagramBuilder.sendWholeSealed(target, kernelFragmentsBelowMtu, frame);
    return DropReason.none;
  }

  /**
   * Forwards a GSO frame from the local bridge. Returns false without sending anything if the
   * segments must be forwarded individually.
   * @param segment The parsed headers of a full-size segment.
   */
  forwardGsoFrame(target: SendTarget, segment: Frame, frame: GsoFrame, nowMs: number): boolean {
    const peer = this.#macs.lookup(segment.destinationMac);
    if (peer === this.#localPeer || peer === UNKNOWN_PEER) return false;
    const destination = peer as PeerName;
    this.#activePeers.noteTraffic(destination, nowMs);
    this.#gate.noteOutbound(segment, nowMs);
    const link = this.#routes.nextHopLink(destination);
    if (link === null || link.lifecycle.sendPath === null) return false;
    target.destination = destination;
    target.link = link;
    const needsSeal = this.#routes.plainLink(destination) === null;
    if (!this.#guard.allowsDestination(needsSeal ? destination : link.remotePeer, segment))
      return false;
    if (needsSeal) return this.#frameSealer.sendWhole(target, segment, frame, nowMs);
    const fit = chooseMtuAction(segment, link.lifecycle.mtu, link.lifecycle, false);
    if (fit !== MtuAction.df && fit !== MtuAction.nonDf) return false;
    return this.#datagramBuilder.appendGsoFrame(target, fit === MtuAction.df, frame);
  }

  /**
   * Floods a frame to the neighbours in the source peer's broadcast or multicast tree. Returns
   * `DropReason.none` if at least one copy was sent, or if no neighbour needs this multicast group.
   * Otherwise returns the reason for the drop.
   */
  broadcast(frame: Frame, source: PeerName, from: Link | null, nowMs: number): DropReason {
    const isGroup = isMulticastOrBroadcastMac(frame.destinationMac as Mac);
    const way = isGroup ? this.#multicastSelector.selectLinks(frame, source, nowMs) : null;
    const links = way ?? this.#routes.broadcastLinks(source);
    const target = this.#target;
    let result: DropReason = way === null ? DropReason.noRoute : DropReason.none;
    for (let i = 0; i < links.length; i++) {
      const link = links[i] as Link;
      let reason: DropReason = DropReason.returnsToSender;
      if (link !== from) {
        target.link = link;
        target.source = source;
        target.destination = link.remotePeer;
        reason = this.#send(target, frame, true);
        // Hosts that may receive the frame can be behind this neighbour.
        if (reason === DropReason.notGranted)
          reason = this.#send(target, toFloodNotice(this.#floodNotice, frame), true);
        this.#counters.broadcastCopies += 1;
      }
      this.#counters.countDrop(reason);
      if (result !== DropReason.none) result = reason;
    }
    return result;
  }

  /**
   * Clamps the MSS of a SYN from a peer to this host's path towards that peer. The MSS limits what
   * the SYN's receiver sends, and that direction may be narrower than the one that the SYN took.
   */
  clampMssForReplies(frame: Frame, peer: PeerName): void {
    const lifecycle = this.#routes.nextHopLink(peer)?.lifecycle;
    if (!lifecycle?.isMtuKnown) return;
    const overhead = this.#routes.plainLink(peer) === null ? SEALED_FRAME_OVERHEAD_BYTES : 0;
    const checksum = frame.mayHavePartialChecksum ? this.#partialChecksum : null;
    if (clampMss(frame, lifecycle.mtu - overhead, checksum)) this.#counters.mssClamped += 1;
  }

  /** Completes the frame's checksum in place if it is partial. */
  completeChecksum(frame: Frame): void {
    this.#partialChecksum.complete(frame.buffer, frame.offset, frame.bytes);
  }

  handleFragment(fragment: FrameBytes): boolean {
    this.#fragmentResult = this.#datagramBuilder.append(this.#fragmentTarget, true, fragment);
    return this.#fragmentResult === DropReason.none;
  }

  /** Sends a frame with end-to-end encryption, or drops it if there is no route. */
  #seal(target: SendTarget, frame: Frame, nowMs: number): DropReason {
    const destination = target.destination as PeerName;
    if (!this.#guard.allowsDestination(destination, frame))
      return this.#counters.countDrop(DropReason.notGranted);
    target.link = this.#routes.nextHopLink(destination);
    if (target.link === null) return this.#dropUnroutable(destination);
    const reason = this.#frameSealer.send(target, frame, nowMs);
    // Clear `target.link` so that the caller does not cache it. Frames sent through the cache would
    // skip end-to-end encryption.
    target.link = null;
    return this.#counters.countDrop(reason);
  }

  #dropUnroutable(destination: PeerName): DropReason {
    const isKnown = this.#routes.hasRoute(destination);
    return this.#counters.countDrop(isKnown ? DropReason.noConnection : DropReason.noRoute);
  }

  /**
   * Sends a frame on a link, applying MSS clamping and MTU handling. The caller counts any drop.
   */
  #send(target: SendTarget, frame: Frame, isBroadcast: boolean): DropReason {
    const link = target.link as Link;
    if (!this.#guard.allowsDestination(link.remotePeer, frame)) return DropReason.notGranted;
    const { lifecycle } = link;
    if (lifecycle.sendPath === null) return DropReason.noAddress;
    const mtu = lifecycle.mtu;
    const checksum = frame.mayHavePartialChecksum ? this.#partialChecksum : null;
    if (clampMss(frame, mtu, checksum)) this.#counters.mssClamped += 1;
    const fit = chooseMtuAction(frame, mtu, lifecycle, isBroadcast);
    const isUnfragmented = fit === MtuAction.df || fit === MtuAction.nonDf;
    if (frame.mayHavePartialChecksum && !(isUnfragmented && link.allowsPartialChecksums))
      this.completeChecksum(frame);
    if (fit === MtuAction.answer) {
      this.#fragmentTarget = target;
      if (this.#splitter.split(frame, mtu, this.#fragmentScratch, this)) {
        if (this.#splitter.isIcmpErrorDue) this.#answerTooBig(target, frame, mtu);
        return this.#fragmentResult;
      }
    }
    if (isLostToMtu(fit, frame, mtu, lifecycle)) this.#counters.lostToMtu += 1;
    switch (fit) {
      case MtuAction.df:
      case MtuAction.nonDf:
        return this.#datagramBuilder.append(target, fit === MtuAction.df, frame);
      case MtuAction.fragment:
        this.#fragmentTarget = target;
        return fragmentFrame(frame, mtu, this.#fragmentScratch, this)
          ? this.#fragmentResult
          : DropReason.notFragmentable;
      case MtuAction.answer:
        return this.#answerTooBig(target, frame, mtu);
      case MtuAction.drop:
        return DropReason.tooBigBroadcast;
    }
  }

  #answerTooBig({ source, destination }: SendTarget, frame: Frame, mtu: number): DropReason {
    const bytes = buildIcmpTooBig(this.#icmpBuffer, frame, Math.min(mtu, this.#workloadMtu));
    if (bytes === 0) return DropReason.tooBigSilent;
    this.onIcmpError(this.#icmpBuffer, bytes, destination as PeerName, source as PeerName);
    return DropReason.tooBigAnswered;
  }
}
