/**
 * Second stage outwards, shared with relaying: decides which neighbours get a frame, and hands it
 * to the fitting and sealing stages.
 *
 *   destination address        captured here            received for this router
 *   on our bridge              dropped: delivered       stays here
 *   at a known peer            to that peer             to those who get the source's broadcasts
 *   unknown, or everybody      broadcast                from us, besides our own bridge
 *   a multicast group          to hosts that need it    as above, if they need it
 *   who has an address?        to who has it, if that   as above
 *                              is known
 *
 * A frame never goes back over the link it came from, which ends most loops while routers disagree
 * about the topology. Source: docs/reference/wire-protocol.md 12.1 to 12.4, note C15.
 */
import { ETHERNET_HEADER_BYTES } from '../../core/limits.js';
import { isGroupMac, type Mac } from '../../core/mac.js';
import type { PeerName } from '../../core/peer-name.js';
import type { ActivePeers } from '../active-peers.js';
import type { Counters } from '../counters.js';
import { DropReason } from '../drop-reason.js';
import type { Link } from '../link/link.js';
import type { MacLookup } from '../mac-table.js';
import { MAX_FRAME_BYTES } from '../packet/datagram-layout.js';
import type { Frame, FrameBytes } from '../packet/frame.js';
import { type AnswerSink, buildTooBig, MAX_TOO_BIG_FRAME_BYTES } from '../packet/icmp.js';
import type { LargeFrame } from '../packet/large-frame.js';
import { OpenChecksum } from '../packet/open-checksum.js';
import { isSealedFrame, SEALED_OVERHEAD_BYTES } from '../packet/sealed-frame.js';
import type { Routes } from '../routes.js';
import { clampMss } from './clamp-mss.js';
import { type DirectedArp, MAX_QUESTION_BYTES } from './directed-arp.js';
import { FloodLimit, UNKNOWN_FRAMES } from './flood-limit.js';
import { Fit, type FragmentSink, fitFrame, fragmentFrame } from './fragment.js';
import type { MulticastLinks } from './multicast-links.js';
import type { Sealer } from './seal.js';
import type { PeerSealer } from './seal-for-peer.js';
import { SendTarget } from './send-target.js';

/** What the MAC table says of an address it does not know. */
const UNKNOWN_PEER = -1;

export interface ForwardModules {
  readonly routes: Routes;
  readonly macs: MacLookup;
  readonly sealer: Sealer;
  readonly counters: Counters;
  readonly active: ActivePeers;
  readonly peerSealer: PeerSealer;
  /** null: questions for addresses go to everybody. */
  readonly arp: DirectedArp | null;
  readonly groups: MulticastLinks;
}

export class FrameForwarding implements FragmentSink {
  readonly #localPeer: PeerName;
  readonly #routes: Routes;
  readonly #macs: MacLookup;
  readonly #sealer: Sealer;
  readonly #counters: Counters;
  readonly #active: ActivePeers;
  readonly #peerSealer: PeerSealer;
  readonly #arp: DirectedArp | null;
  readonly #groups: MulticastLinks;
  readonly #open = new OpenChecksum();
  readonly #floods = new FloodLimit(UNKNOWN_FRAMES);
  readonly #answer = new Uint8Array(MAX_TOO_BIG_FRAME_BYTES);
  /** Fragments are built here one after the other; each is copied before the next. */
  readonly #fragment = { buffer: new Uint8Array(MAX_FRAME_BYTES + 14), offset: 0, bytes: 0 };
  /** Of a frame that is relayed, or a copy of a broadcast. */
  readonly #target = new SendTarget();
  /** Where the fragments of the frame in hand go. */
  #fragmentTarget = this.#target;
  #fragmentResult: DropReason = DropReason.none;
  /** Set once by the owner before the first frame. */
  onAnswer: AnswerSink = () => {};
  /** The same; for sealed frames of others that don't fit the next hop, whose MTU is given. */
  onSealedTooBig: (source: PeerName, destination: PeerName, mtu: number) => void = () => {};

  constructor(options: { readonly localPeer: PeerName }, modules: ForwardModules) {
    this.#localPeer = options.localPeer;
    this.#routes = modules.routes;
    this.#macs = modules.macs;
    this.#sealer = modules.sealer;
    this.#counters = modules.counters;
    this.#active = modules.active;
    this.#peerSealer = modules.peerSealer;
    this.#arp = modules.arp;
    this.#groups = modules.groups;
  }

  /**
   * Sends a captured frame to where its destination address is.
   * @param target from this router. Its link tells afterwards where frames with the same addresses
   *   go; null if they have to be looked at again.
   */
  forward(target: SendTarget, frame: Frame, nowMs: number): DropReason {
    const peer = this.#macs.lookup(frame.destinationMac);
    target.link = null;
    if (peer === this.#localPeer) return this.#counters.drop(DropReason.localDestination);
    if (peer === UNKNOWN_PEER) {
      // Those to groups are limited at the ports of workloads.
      const isGroup = isGroupMac(frame.destinationMac as Mac);
      if (isGroup && frame.bytes <= MAX_QUESTION_BYTES && this.#askOwner(target, frame, nowMs)) {
        return DropReason.none;
      }
      if (!isGroup && !this.#floods.allows(frame.sourceMac, nowMs)) {
        return this.#counters.drop(DropReason.unknownFlood);
      }
      const sent = this.broadcast(frame, this.#localPeer, null, nowMs);
      // Drops are counted for each neighbour; having none at all is counted here.
      return sent === DropReason.noRoute ? this.#counters.drop(sent) : sent;
    }
    target.destination = peer as PeerName;
    this.#active.note(target.destination, nowMs);
    target.link = this.#routes.plainLink(target.destination);
    if (target.link === null) return this.#seal(target, frame, nowMs);
    return this.sendTo(target, frame);
  }

  /** Shows a peer behind relays that we have the key that it knows. */
  greet(peer: PeerName, nowMs: number): void {
    const link = this.#routes.nextLink(peer);
    if (link === null) return;
    const target = this.#target;
    target.link = link;
    target.source = this.#localPeer;
    target.destination = peer;
    this.#peerSealer.greet(target, nowMs);
  }

  /** @returns false if the frame is for everybody. */
  #askOwner(target: SendTarget, frame: Frame, nowMs: number): boolean {
    const mac = this.#arp?.ownerFor(frame, nowMs) ?? null;
    if (mac === null) return false;
    const peer = this.#macs.lookup(mac);
    const isThere = peer !== this.#localPeer && peer !== UNKNOWN_PEER;
    if (!isThere || this.#routes.nextLink(peer as PeerName) === null) return false;
    // From now on it counts what is heard of the owner.
    this.#macs.takeSeen?.(mac, nowMs);
    this.#arp?.direct(frame, mac);
    this.forward(target, frame, nowMs);
    target.link = null;
    return true;
  }

  /**
   * Finds the one neighbour that gets frames for an address as they are. @returns false if there is
   * none.
   */
  findLink(target: SendTarget, destinationMac: number, nowMs: number): boolean {
    const peer = this.#macs.lookup(destinationMac);
    if (peer === this.#localPeer || peer === UNKNOWN_PEER) return false;
    target.destination = peer as PeerName;
    this.#active.note(target.destination, nowMs);
    target.link = this.#routes.plainLink(target.destination);
    return target.link !== null;
  }

  /** Whether a frame received for this router goes to its bridge alone. */
  endsHere(destinationMac: number): boolean {
    return this.#macs.lookup(destinationMac) === this.#localPeer;
  }

  /** Sends a frame to a target whose link is known. */
  sendTo(target: SendTarget, frame: Frame): DropReason {
    return this.#counters.drop(this.#send(target, frame, false));
  }

  /** @param from link the frame was received over; null if it starts here. */
  unicast(frame: Frame, source: PeerName, destination: PeerName, from: Link | null): DropReason {
    const link = this.#routes.nextLink(destination);
    if (link === null) return this.#dropUnroutable(destination);
    if (link === from) return this.#counters.drop(DropReason.returnsToSender);
    const target = this.#target;
    target.link = link;
    target.source = source;
    target.destination = destination;
    if (frame.bytes > link.path.mtu + ETHERNET_HEADER_BYTES) this.#reportSealed(target, frame);
    return this.sendTo(target, frame);
  }

  /** It goes on in fragments, where they arrive. Only its source can have smaller ones made. */
  #reportSealed({ link, source, destination }: SendTarget, frame: Frame): void {
    if (!isSealedFrame(frame.buffer, frame.offset, frame.bytes)) return;
    const mtu = (link as Link).path.mtu - SEALED_OVERHEAD_BYTES;
    this.onSealedTooBig(source as PeerName, destination as PeerName, mtu);
  }

  /**
   * Sends a large frame to a target whose link is known.
   * @param segment a full segment of it.
   * @returns false if its segments are to go singly; nothing has been done then.
   */
  sendLargeTo(target: SendTarget, segment: Frame, frame: LargeFrame): boolean {
    const { path } = target.link as Link;
    if (path.way === null) return false;
    const fit = fitFrame(segment, path.mtu, path, false);
    if (fit !== Fit.df && fit !== Fit.nonDf) return false;
    return this.#sealer.appendLarge(target, fit === Fit.df, frame);
  }

  /** @returns `none` if at least one neighbour gets the frame, or none needs it. */
  broadcast(frame: Frame, source: PeerName, from: Link | null, nowMs: number): DropReason {
    const isGroup = isGroupMac(frame.destinationMac as Mac);
    const way = isGroup ? this.#groups.wayOf(frame, source, nowMs) : null;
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
        this.#counters.broadcastCopies += 1;
      }
      this.#counters.drop(reason);
      if (result !== DropReason.none) result = reason;
    }
    return result;
  }

  /** Completes the frame's checksum in place if it is open. */
  completeChecksum(frame: Frame): void {
    this.#open.complete(frame.buffer, frame.offset, frame.bytes);
  }

  handleFragment(fragment: FrameBytes): boolean {
    this.#fragmentResult = this.#sealer.append(this.#fragmentTarget, true, fragment);
    return this.#fragmentResult === DropReason.none;
  }

  /** No link takes the frame as it is. */
  #seal(target: SendTarget, frame: Frame, nowMs: number): DropReason {
    const destination = target.destination as PeerName;
    target.link = this.#routes.nextLink(destination);
    if (target.link === null) return this.#dropUnroutable(destination);
    const reason = this.#peerSealer.send(target, frame, nowMs);
    // The next frame needs another look.
    target.link = null;
    return this.#counters.drop(reason);
  }

  #dropUnroutable(destination: PeerName): DropReason {
    const isKnown = this.#routes.hasRoute(destination);
    return this.#counters.drop(isKnown ? DropReason.noConnection : DropReason.noRoute);
  }

  /** Fits the frame to the link and passes it on; the caller counts the result. */
  #send(target: SendTarget, frame: Frame, isBroadcast: boolean): DropReason {
    const link = target.link as Link;
    const { path } = link;
    if (path.way === null) return DropReason.noAddress;
    const mtu = path.mtu;
    const checksum = frame.mayBeOpen ? this.#open : null;
    if (clampMss(frame, mtu, checksum)) this.#counters.mssClamped += 1;
    const fit = fitFrame(frame, mtu, path, isBroadcast);
    const goesWhole = fit === Fit.df || fit === Fit.nonDf;
    if (frame.mayBeOpen && !(goesWhole && link.openChecksums)) this.completeChecksum(frame);
    switch (fit) {
      case Fit.df:
      case Fit.nonDf:
        return this.#sealer.append(target, fit === Fit.df, frame);
      case Fit.fragment:
        this.#fragmentTarget = target;
        return fragmentFrame(frame, mtu, this.#fragment, this)
          ? this.#fragmentResult
          : DropReason.notFragmentable;
      case Fit.answer: {
        const bytes = buildTooBig(this.#answer, frame, mtu);
        if (bytes === 0) return DropReason.tooBigSilent;
        const { source, destination } = target;
        this.onAnswer(this.#answer, bytes, destination as PeerName, source as PeerName);
        return DropReason.tooBigAnswered;
      }
      case Fit.drop:
        return DropReason.tooBigBroadcast;
    }
  }
}
