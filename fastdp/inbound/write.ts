/**
 * Last inbound stage: a frame for this router goes to the bridge, and is passed on to the
 * neighbours that get the source's broadcasts from us. Source: docs/reference/wire-protocol.md 12.2
 * steps 2 to 4.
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

/** In place of a connection, for what came without one. */
export const NO_LINK = -1;

/**
 * @param from link it came over; null for an answer this router made itself.
 * @param isPrivate it was sealed for this host, and goes to nobody else.
 * @returns true if the frame was for our bridge alone.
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
  // Learnt before the bridge gets the frame, so that it is recognised as a reflection if it comes
  // back.
  macs.learnRemote(frame.sourceMac, source, nowMs);
  if (frame.bytes <= MAX_QUESTION_BYTES) modules.arp?.noteRemote(frame);
  const endsHere = forwarding.endsHere(frame.destinationMac);
  if (frame.mayBeOpen && !endsHere) {
    // The frame may wait in place to be written while it goes on to others, some of whom need a
    // complete checksum: it is completed before it is described to the device.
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

/** Reports and queries of other hosts concern workloads here in their own way. */
function writeToGroup(modules: WriteModules, frame: Frame): void {
  const { buffer, offset, bytes, mayBeOpen } = frame;
  const kind = groupFrameKind(frame);
  if (kind === GroupFrame.report && !modules.groups.hearsReports) return;
  if (kind !== GroupFrame.router) {
    writeToBridge(modules, buffer, offset, bytes, mayBeOpen);
    return;
  }
  // The bridge sees queries to group addresses only. It would filter neighbour discovery after one
  // for IPv6 groups, and cut off who doesn't answer one for an IPv4 group, which may be forged.
  const copy = buffer.slice(offset, offset + bytes);
  writeU48(copy, 0, BROADCAST_MAC);
  writeToBridge(modules, copy, 0, bytes, mayBeOpen);
}

/** For further frames of a run: their source address was learnt with the first one. */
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
