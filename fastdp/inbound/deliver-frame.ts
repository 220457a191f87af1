/**
 * Last inbound stage: handles frames that are addressed to this host. It writes each frame to the
 * bridge, and also forwards broadcasts along the source peer's broadcast tree.
 * Source: spec/weave-net-2/wire-protocol.md 12.2 steps 2 to 4.
 */
import { BROADCAST_MAC, isMulticastOrBroadcastMac, type Mac } from '../../lib/core/mac.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { ActivePeerTracker } from '../active-peer-tracker.ts';
import type { AddressGuard } from '../address-guard.ts';
import type { DataPlaneCounters } from '../counters.ts';
import type { TapPort } from '../datagram-and-tap-ports.ts';
import { DropReason } from '../drop-reason.ts';
import type { ForwardingLoopDetector } from '../forwarding-loop-detector.ts';
import type { WorkerGate } from '../gate/worker-gate.ts';
import type { Link } from '../link/link.ts';
import type { MacLookup } from '../mac-table.ts';
import {
  type ArpUnicastConverter,
  MAX_ARP_FRAME_BYTES,
} from '../outbound/arp-unicast-converter.ts';
import { mayBeTcpSyn } from '../outbound/clamp-mss.ts';
import type { FrameForwarder } from '../outbound/frame-forwarder.ts';
import type { MulticastLinkSelector } from '../outbound/multicast-link-selector.ts';
import { writeU48 } from '../packet/datagram-layout.ts';
import type { Frame } from '../packet/frame.ts';
import { classifyMulticastFrame, MulticastFrameKind } from '../packet/igmp-mld.ts';

export interface BridgeWriteDeps {
  readonly guard: AddressGuard;
  readonly gate: WorkerGate;
  readonly macs: MacLookup;
  readonly tap: TapPort;
  readonly forwarder: FrameForwarder;
  readonly counters: DataPlaneCounters;
  readonly activePeers: ActivePeerTracker;
  readonly arpConverter: ArpUnicastConverter | null;
  readonly multicastSelector: MulticastLinkSelector;
  readonly loopDetector: ForwardingLoopDetector;
}

/** Placeholder connection ID for frames that did not arrive on a link. */
export const NO_CONNECTION_ID = -0x4000_0000;

/**
 * Delivers a frame to the bridge, and floods it onwards unless its destination is local. Returns
 * true if the frame was for the local bridge only.
 * @param from The link that received the frame, or null for VXLAN frames and local ICMP errors.
 * @param isPrivate Whether the frame was sealed, and so must not be forwarded.
 * @param isGated Whether the worker gate decides if the frame reaches the bridge.
 */
export function deliverInboundFrame(
  deps: BridgeWriteDeps,
  frame: Frame,
  source: PeerName,
  from: Link | null,
  nowMs: number,
  isPrivate: boolean,
  isGated: boolean,
): boolean {
  const { macs, forwarder } = deps;
  // Learn the source MAC address before writing to the bridge. If the bridge sends the frame back,
  // the outbound pipeline can then recognise it as remote and drop it.
  macs.learnRemote(frame.sourceMac, source, nowMs);
  if (frame.bytes <= MAX_ARP_FRAME_BYTES) deps.arpConverter?.learnFromRemoteFrame(frame);
  const isLocalDestination = forwarder.isLocalDestination(frame.destinationMac);
  if (frame.mayHavePartialChecksum && !isLocalDestination) {
    // Complete the offloaded checksum before queueing the frame for the TAP device. If the frame is
    // then forwarded to a Weave Net 2 peer, the forwarding code will not need to modify the queued
    // buffer.
    forwarder.completeChecksum(frame);
  }
  const connId = from?.connId ?? NO_CONNECTION_ID;
  if (!isLocalDestination && deps.loopDetector.isLooping(frame, source, connId, nowMs)) {
    deps.counters.countDrop(DropReason.looping);
    return false;
  }
  if (isGated && !deps.gate.admits(source, frame, nowMs)) {
    // A flooded frame is usually meant for another host, so only a local destination answers.
    if (isLocalDestination) refuseFrame(deps, frame, source, nowMs);
  } else if (isLocalDestination || !isMulticastOrBroadcastMac(frame.destinationMac as Mac)) {
    if (isLocalDestination && mayBeTcpSyn(frame)) forwarder.clampMssForReplies(frame, source);
    writeToBridge(deps, frame.buffer, frame.offset, frame.bytes, frame.mayHavePartialChecksum);
  } else writeToGroup(deps, frame);
  if (isLocalDestination) {
    deps.activePeers.noteTraffic(source, nowMs, frame);
    return true;
  }
  if (!isPrivate) forwarder.broadcast(frame, source, from, nowMs);
  return false;
}

/** Counts a frame that the worker gate has stopped, and tells its sender. */
export function refuseFrame(
  { gate, counters, forwarder }: BridgeWriteDeps,
  frame: Frame,
  source: PeerName,
  nowMs: number,
): void {
  counters.countDrop(DropReason.closedToWorkers);
  const answer = gate.refuse(frame, nowMs);
  if (answer !== null) forwarder.sendToPeer(answer, source, nowMs);
}

/** Writes a multicast frame to the bridge, with special handling for IGMP and MLD. */
function writeToGroup(deps: BridgeWriteDeps, frame: Frame): void {
  const { buffer, offset, bytes, mayHavePartialChecksum } = frame;
  const kind = classifyMulticastFrame(frame);
  if (kind === MulticastFrameKind.report && !deps.multicastSelector.deliversIgmpReports) return;
  if (kind !== MulticastFrameKind.router) {
    writeToBridge(deps, buffer, offset, bytes, mayHavePartialChecksum);
    return;
  }
  // Hide the query from the bridge's multicast snooping by changing its destination MAC address to
  // broadcast. An MLD query would make the bridge start filtering IPv6 neighbour discovery. A
  // forged group-specific IGMP query could make the bridge remove listeners from the group.
  const copy = buffer.slice(offset, offset + bytes);
  writeU48(copy, 0, BROADCAST_MAC);
  writeToBridge(deps, copy, 0, bytes, mayHavePartialChecksum);
}

/** Writes a frame to the TAP device and counts it, without learning its source address. */
export function writeToBridge(
  { tap, counters }: BridgeWriteDeps,
  buffer: Uint8Array,
  offset: number,
  frameBytes: number,
  mayHavePartialChecksum: boolean,
): void {
  if (tap.write(buffer, offset, frameBytes, mayHavePartialChecksum)) counters.framesInjected += 1;
  else counters.countDrop(DropReason.tapRefused);
}
