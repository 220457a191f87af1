/**
 * Transfers all of a peer's address ranges in one step. This happens in two cases: when this peer
 * takes over the ranges of a dead or revoked peer, and when it leaves the network permanently.
 */

import { formatDuration } from '../../lib/core/duration.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../lib/core/peer-name.ts';
import { sh } from '../../lib/core/shell.ts';
import { parseOrNull } from '../../lib/core/untrusted-text.ts';
import type { IpamActionQueue } from '../action-queue.ts';
import type { AllocationState } from '../allocation/allocation-state.ts';
import type { IpamRequestId, PeerRemovalOptions } from '../allocator-types.ts';
import type { IpamPeerTable } from '../peers/peer-table.ts';
import {
  findReasonToRefusePeerRemoval,
  MIN_DOWNTIME_BEFORE_REMOVAL_MS,
  type PeerRemovalRefusalReason,
} from '../peers/rmpeer-check.ts';
import {
  PEER_LEAVE_VERSION_INCREMENT,
  RELEASE_VERSION_INCREMENT,
  type RingView,
} from '../ring/ring.ts';
import { rangeSize } from '../space/address-range.ts';
import { RangeTakeover, type RangeTakeoverDeps } from './range-takeover.ts';
import { RevokedRangeReleaser } from './revoked-range-releaser.ts';

export interface PeerDepartureHandlerOptions {
  readonly localPeer: PeerName;
  /**
   * The amount that is added to the version of each IPAM ring entry that is taken over from a dead
   * peer.
   */
  readonly takeoverVersionIncrement: number;
}

export interface PeerDepartureHandlerDeps
  extends Pick<RangeTakeoverDeps, 'peers' | 'random' | 'signatures' | 'sender'> {
  readonly allocationState: AllocationState;
  readonly outbox: IpamActionQueue;
  /** Called after the local peer has taken over ranges, which changes the IPAM ring. */
  readonly onRangesTakenOver: () => void;
}

export class PeerDepartureHandler {
  readonly #options: PeerDepartureHandlerOptions;
  readonly #deps: PeerDepartureHandlerDeps;
  /** The votes on taking over the ranges of absent peers. */
  readonly votes: RangeTakeover;
  readonly releaser: RevokedRangeReleaser;

  constructor(options: PeerDepartureHandlerOptions, deps: PeerDepartureHandlerDeps) {
    this.#options = options;
    this.#deps = deps;
    this.votes = new RangeTakeover(options.localPeer, {
      ...deps,
      ring: deps.allocationState.ring,
      onAgreed: (target, request) => this.#takeRanges(target, request),
      onRefused: (target, request, why) => this.#reportRefusal(target, request, why),
    });
    this.releaser = new RevokedRangeReleaser(options.localPeer, deps.peers, this.votes);
  }

  /**
   * Starts a takeover requested by the user. `text` is the target's nickname or formatted peer
   * name.
   */
  takeOver(text: string, request: IpamRequestId, options: PeerRemovalOptions, nowMs: number): void {
    const { peers, allocationState, outbox } = this.#deps;
    const { force, isDeleted = false } = options;
    // A peer name takes precedence, because any text can be announced as a nickname.
    const given = parseOrNull(parsePeerName, text);
    const owners = [...allocationState.ring.owners()].filter((owner) =>
      given === null ? peers.nicknameOf(owner) === text : owner === given,
    );
    if (owners.length > 1) {
      const list = owners.map(formatPeerName).join(', ');
      this.#refuse(
        request,
        `several peers have the nickname ${text}: ${list}; specify the peer name instead`,
      );
      return;
    }
    const [peer] = owners;
    if (peer === undefined || peer === this.#options.localPeer) {
      outbox.completeRequest(request, { status: 'granted', request: 'take-over', addresses: 0 });
      return;
    }
    const skipsChecks = isDeleted || peers.knownPeers.has(peer) || peers.isRevoked(peer);
    const view = { peers, rangeOwners: allocationState.ring.owners() };
    const objection = skipsChecks ? null : findReasonToRefusePeerRemoval(peer, view, force, nowMs);
    if (objection === null) this.votes.begin(peer, request, force, nowMs);
    else this.#reportRefusal(peer, request, formatObjection(objection, formatPeerName(peer)));
  }

  /** Transfers this peer's address ranges to another peer. Returns that peer, or null for none. */
  leave(nowMs: number, mayInherit: (peer: PeerName) => boolean = () => true): PeerName | null {
    this.votes.abandonAll(nowMs);
    const { localPeer } = this.#options;
    const { peers, allocationState } = this.#deps;
    const { ring } = allocationState;
    const successor = chooseSuccessor(localPeer, peers, ring, mayInherit);
    // Without a successor, leave the IPAM ring unchanged so that this peer can resume if it is
    // started again.
    if (successor === null || !ring.hasOwner(localPeer)) return null;
    allocationState.transferAll(localPeer, successor, PEER_LEAVE_VERSION_INCREMENT);
    return successor;
  }

  #takeRanges(target: PeerName, request: IpamRequestId | null): void {
    const { peers, allocationState, outbox, onRangesTakenOver } = this.#deps;
    const { localPeer, takeoverVersionIncrement } = this.#options;
    const increment = peers.isRevoked(target)
      ? RELEASE_VERSION_INCREMENT
      : takeoverVersionIncrement;
    const taken = allocationState.transferAll(target, localPeer, increment);
    const addresses = taken.reduce((sum, range) => sum + rangeSize(range), 0);
    if (addresses > 0) {
      onRangesTakenOver();
      outbox.broadcast();
    }
    const fields = { peer: peers.describe(target), addresses };
    outbox.log('info', 'took over IP ranges from an unreachable peer', fields);
    if (request === null) return;
    outbox.completeRequest(request, { status: 'granted', request: 'take-over', addresses });
  }

  #reportRefusal(target: PeerName, request: IpamRequestId | null, why: string): void {
    const { peers, outbox } = this.#deps;
    const peer = peers.describe(target);
    if (request === null)
      outbox.log('info', 'automatic takeover of IP ranges failed', { peer, why });
    else this.#refuse(request, `cannot take over the IP ranges of ${peer}: ${why}`);
  }

  #refuse(request: IpamRequestId, text: string): void {
    this.#deps.outbox.failRequest(request, 'ipam-take-over-refused', text);
  }
}

/** Explains why a peer was not removed, what to do next, and the risk of forcing the removal. */
function formatObjection(objection: PeerRemovalRefusalReason, name: string): string {
  const risk = sh`If you are sure that the host is permanently down and not just disconnected, run 'weave rmpeer --force ${name}'. If it is still running, this can cause duplicate addresses`;
  switch (objection.kind) {
    case 'alone':
      return `this host cannot reach any other host, so the problem is probably local. Check its link ('ip -br link'), routes ('ip route') and firewall ('weave doctor'). ${risk}`;
    case 'recent':
      return `the peer has only been unreachable for ${formatDuration(objection.absentMs)} and may come back; a dead host can be removed after ${formatDuration(MIN_DOWNTIME_BEFORE_REMOVAL_MS)}`;
    case 'minority':
      return `this host can reach only ${objection.reached} of ${objection.owners} range owners, and the others may still be running behind a network partition. Restore connectivity first. ${risk}`;
  }
}

/**
 * Chooses the peer that inherits this peer's address ranges when it leaves the network. Connected
 * peers are preferred to disconnected peers. Within each group, permanent peers are preferred, and
 * then those that own the most addresses, so that free space collects in one place. Returns null if
 * no other peer is known. Source: spec/weave-net-2/ipam.md 12.2.
 */
function chooseSuccessor(
  localPeer: PeerName,
  peers: IpamPeerTable,
  ring: RingView,
  mayInherit: (peer: PeerName) => boolean,
): PeerName | null {
  const others = (list: Iterable<PeerName>): PeerName[] =>
    [...list].filter((peer) => peer !== localPeer && peer !== 0 && mayInherit(peer));
  const sizeOf = (peer: PeerName): number =>
    ring.rangesOf(peer).reduce((sum, range) => sum + rangeSize(range), 0);
  const owners = others(ring.owners()).sort((a, b) => sizeOf(b) - sizeOf(a));
  const named = others(peers.nicknames.keys());
  const all = [...owners, ...named];
  const connected = all.filter((peer) => peers.knownPeers.has(peer));
  return peers.preferPermanent(connected.length > 0 ? connected : all)[0] ?? null;
}
