/**
 * Last inbound stage: writes a frame addressed to this host to the bridge, and forwards broadcasts
 * down the source's broadcast tree.
 * Source: docs/reference/wire-protocol.md 12.2 steps 2 to 4.
 */
import { BROADCAST_MAC, isGroupMac, type Mac } from '../../core/mac.js';
import type { PeerName } from '../../core/peer-name.js';
import type { ActivePeers } from '../active-peers.js';
import type { Counters } from '../counters.js';
import { DropReason } from '../drop-reason.js';
import type { Link } from '../link/link.js';
import type { MacLookup } from '../mac-table.js';
import { type DirectedArp, MAX_QUESTION_BYTES } from '../outbound/directed-arp.js';
import type { FrameForwarding } from '../outbound/forward.js';
import type { MulticastLinks } from '../outbound/multicast-links.js';
import { writeU48 } from '../packet/datagram-layout.js';
import type { Frame } from '../packet/frame.js';
import { GroupFrame, groupFrameKind } from '../packet/igmp-mld.js';
import type { TapPort } from '../port-interfaces.js';
import type { LoopGuard } from './loop-guard.js';

export interface WriteModules {
  readonly macs: MacLookup;
  readonly tap: TapPort;
  readonly forwarding: FrameForwarding;
  readonly counters: Counters;
  readonly active: ActivePeers;
  readonly arp: DirectedArp | null;
  readonly groups: MulticastLinks;
  readonly loops: LoopGuard;
}

/** Placeholder connection ID for frames that did not arrive on a link. */
export const NO_LINK = -1;

/**
 * Delivers a frame to the bridge, and floods it onwards unless its destination is local. Returns
 * true if the frame was for the local bridge only.
 * @param from The link that received the frame, or null for VXLAN frames and local ICMP errors.
 * @param isPrivate Whether the frame was end-to-end encrypted, and so must not be forwarded.
 */
export function writeFrame(
  modules: WriteModules,
  frame: Frame,
  source: PeerName,
  from: Link | null,
  nowMs: number,
  isPrivate = false,
): boolean {
  const { macs, forwarding } = modules;
  // Learn the source first, so that the frame is recognised if the bridge reflects it.
  macs.learnRemote(frame.sourceMac, source, nowMs);
  if (frame.bytes <= MAX_QUESTION_BYTES) modules.arp?.noteRemote(frame);
  const endsHere = forwarding.endsHere(frame.destinationMac);
  if (frame.mayBeOpen && !endsHere) {
    // Complete the checksum before the write. The TAP device may queue the frame without copying
    // it, and forwarding to a legacy peer would later modify it in place.
    forwarding.completeChecksum(frame);
  }
  const connId = from?.connId ?? NO_LINK;
  if (!endsHere && modules.loops.isLooping(frame, source, connId, nowMs)) {
    modules.counters.drop(DropReason.looping);
    return false;
  }
  if (endsHere || !isGroupMac(frame.destinationMac as Mac)) {
    writeToBridge(modules, frame.buffer, frame.offset, frame.bytes, frame.mayBeOpen);
  } else writeToGroup(modules, frame);
  if (endsHere) {
    modules.active.note(source, nowMs);
    return true;
  }
  if (!isPrivate) forwarding.broadcast(frame, source, from, nowMs);
  return false;
}

/** Writes a multicast frame to the bridge, with special handling for IGMP and MLD. */
function writeToGroup(modules: WriteModules, frame: Frame): void {
  const { buffer, offset, bytes, mayBeOpen } = frame;
  const kind = groupFrameKind(frame);
  if (kind === GroupFrame.report && !modules.groups.hearsReports) return;
  if (kind !== GroupFrame.router) {
    writeToBridge(modules, buffer, offset, bytes, mayBeOpen);
    return;
  }
  // Rewrite the destination to broadcast, because the bridge only snoops queries sent to multicast
  // addresses. After an MLD query the bridge would filter neighbour discovery, and after a
  // group-specific IGMP query, which may be forged, it would prune listeners that do not reply.
  const copy = buffer.slice(offset, offset + bytes);
  writeU48(copy, 0, BROADCAST_MAC);
  writeToBridge(modules, copy, 0, bytes, mayBeOpen);
}

/** Writes a frame to the TAP device and counts it, without learning its source address. */
export function writeToBridge(
  { tap, counters }: WriteModules,
  buffer: Uint8Array,
  offset: number,
  frameBytes: number,
  mayBeOpen: boolean,
): void {
  if (tap.write(buffer, offset, frameBytes, mayBeOpen)) counters.framesInjected += 1;
  else counters.drop(DropReason.tapRefused);
}
