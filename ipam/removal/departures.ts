/**
 * Ranges that change hands as a whole: those of dead peers become ours, and ours become an heir's
 * when we leave for good.
 */
import { formatDuration } from '../../core/duration.js';
import { DecodeError } from '../../core/errors.js';
import { formatPeerName, type PeerName, parsePeerName } from '../../core/peer-name.js';
import type { Random } from '../../core/random.js';
import type { Holdings } from '../allocation/holdings.js';
import type { RemovalOptions, RequestId } from '../interfaces.js';
import type { Outbox } from '../outbox.js';
import type { Ballot } from '../peers/codec.js';
import type { Peers } from '../peers/peers.js';
import { type Doubt, doubtAbout, MIN_ABSENCE_MS } from '../peers/rmpeer-check.js';
import type { Ring } from '../ring/ring.js';
import { HAND_OVER_INCREMENT } from '../ring/ring.js';
import { sizeOf } from '../space/range.js';
import { TakeOver } from './take-over-ranges.js';

export interface DeparturesOptions {
  readonly localPeer: PeerName;
  /** Of versions, at a take-over. */
  readonly takeOverIncrement: number;
}

export interface DeparturesModules {
  readonly peers: Peers;
  readonly holdings: Holdings;
  readonly outbox: Outbox;
  readonly random: Random;
  /** It has a key, and was not removed. */
  readonly isMember: (peer: PeerName) => boolean;
  readonly send: (to: PeerName, ballot: Ballot) => void;
  /** Ranges became ours without their owner. */
  readonly onTaken: () => void;
  /** All of ours passed to an heir, who must hear what is still in use before it hands it out. */
  readonly onLeft: () => void;
}

export class Departures {
  readonly #options: DeparturesOptions;
  readonly #modules: DeparturesModules;
  readonly #takeOver: TakeOver;

  constructor(options: DeparturesOptions, modules: DeparturesModules) {
    this.#options = options;
    this.#modules = modules;
    this.#takeOver = new TakeOver(options.localPeer, {
      peers: modules.peers,
      random: modules.random,
      isMember: modules.isMember,
      owners: () => modules.holdings.ring.owners(),
      rangesOf: (peer) => modules.holdings.ring.rangesOf(peer),
      send: modules.send,
      onAgreed: (target, request) => this.#takeRanges(target, request),
      onRefused: (target, request, why) => this.#reportRefusal(target, request, why),
    });
  }

  /** @param text nickname or name in text form */
  takeOver(text: string, request: RequestId, options: RemovalOptions, nowMs: number): void {
    const { peers, holdings, outbox } = this.#modules;
    const { force, isDeleted = false } = options;
    const found = resolvePeer(text, peers, holdings.ring);
    if (found.kind === 'ambiguous') {
      this.#refuse(request, found.text);
      return;
    }
    if (found.kind === 'unknown' || found.peer === this.#options.localPeer) {
      outbox.complete(request, { status: 'granted', request: 'take-over', addresses: 0 });
      return;
    }
    const { peer } = found;
    const isOpen = isDeleted || peers.known.has(peer);
    const view = { peers, owners: holdings.ring.owners() };
    const doubt = isOpen ? null : doubtAbout(peer, view, force, nowMs);
    if (doubt === null) this.#takeOver.begin(peer, request, force, nowMs);
    else this.#reportRefusal(peer, request, formatDoubt(doubt, formatPeerName(peer)));
  }

  /** Nobody is about to take over the ranges of this peer, as far as we have promised. */
  mayConfirm(peer: PeerName): boolean {
    return this.#takeOver.maySettle(peer);
  }

  handleBallot(from: PeerName, ballot: Ballot, nowMs: number): void {
    this.#takeOver.handleBallot(from, ballot, nowMs);
  }

  handleTick(nowMs: number): void {
    this.#takeOver.handleTick(nowMs);
  }

  /** Our ranges pass to an heir, if there is one. */
  leave(): void {
    const { localPeer } = this.#options;
    const { peers, holdings, outbox, onLeft } = this.#modules;
    const { ring } = holdings;
    const heir = chooseHeir(localPeer, peers, ring);
    // Without an heir the ring stays as it is: started again, we go on as before.
    if (heir === null || !ring.hasOwner(localPeer)) return;
    ring.transfer(localPeer, heir, HAND_OVER_INCREMENT);
    holdings.followRing();
    outbox.save();
    onLeft();
    outbox.broadcast();
    outbox.log('info', 'our ranges passed to another peer', { peer: peers.describe(heir) });
  }

  #takeRanges(target: PeerName, request: RequestId | null): void {
    const { peers, holdings, outbox, onTaken } = this.#modules;
    const { localPeer, takeOverIncrement } = this.#options;
    const taken = holdings.ring.transfer(target, localPeer, takeOverIncrement);
    const addresses = taken.reduce((sum, range) => sum + sizeOf(range), 0);
    if (addresses > 0) {
      holdings.followRing();
      onTaken();
      outbox.broadcast();
    }
    const fields = { peer: peers.describe(target), addresses };
    outbox.log('info', 'took over the ranges of a peer', fields);
    if (request === null) return;
    outbox.complete(request, { status: 'granted', request: 'take-over', addresses });
  }

  #reportRefusal(target: PeerName, request: RequestId | null, why: string): void {
    const { peers, outbox } = this.#modules;
    const peer = peers.describe(target);
    if (request === null) outbox.log('info', 'ranges not taken over', { peer, why });
    else this.#refuse(request, `the ranges of ${peer} are not taken over: ${why}`);
  }

  #refuse(request: RequestId, text: string): void {
    const failure = { status: 'failed', code: 'ipam-take-over-refused', text } as const;
    this.#modules.outbox.complete(request, failure);
  }
}

/** With what to do, and what the user risks who knows better. */
function formatDoubt(doubt: Doubt, name: string): string {
  const risk =
    `If you are sure that it is dead, and not only its network, run 'weave rmpeer --force ${name}': ` +
    'if it runs after all, two workloads will have the same address';
  switch (doubt.kind) {
    case 'alone':
      return (
        'this host reaches no other host, so the fault is probably here. Check its cable ' +
        `('ip -br link'), route ('ip route') and firewall ('weave doctor'). ${risk}`
      );
    case 'recent':
      return (
        `this host has missed it for ${formatDuration(doubt.absentMs)} only, and it may come back; a ` +
        `dead host can be removed after ${formatDuration(MIN_ABSENCE_MS)}`
      );
    case 'minority':
      return (
        `this host reaches only ${doubt.reached} of the ${doubt.owners} hosts that own addresses; the ` +
        `others may run, cut off from here. Repair the connection first. ${risk}`
      );
  }
}

/**
 * First found: an owner that is there, in the order of the ring; another peer that is there; any
 * other owner; anybody. Source: docs/reference/ipam.md 12.2.
 */
function chooseHeir(localPeer: PeerName, peers: Peers, ring: Ring): PeerName | null {
  const others = (list: Iterable<PeerName>): PeerName[] =>
    [...list].filter((peer) => peer !== localPeer && peer !== 0);
  const owners = others(ring.owners());
  const named = others(peers.nicknames.keys());
  const isHere = (peer: PeerName): boolean => peers.known.has(peer);
  return owners.find(isHere) ?? named.find(isHere) ?? owners[0] ?? named[0] ?? null;
}

type FoundPeer =
  | { readonly kind: 'found'; readonly peer: PeerName }
  | { readonly kind: 'unknown' }
  | { readonly kind: 'ambiguous'; readonly text: string };

/** A nickname, or a name in text form; peers that own nothing are unknown. */
function resolvePeer(text: string, peers: Peers, ring: Ring): FoundPeer {
  const named = peers.byNickname(text);
  const owning = named.filter((peer) => ring.hasOwner(peer));
  if (owning.length > 1) {
    const list = owning.map(formatPeerName).join(', ');
    return {
      kind: 'ambiguous',
      text: `several peers have the nickname ${text}: ${list}; give the name of the one you mean`,
    };
  }
  if (owning[0] !== undefined) return { kind: 'found', peer: owning[0] };
  try {
    const peer = parsePeerName(text);
    return ring.hasOwner(peer) ? { kind: 'found', peer } : { kind: 'unknown' };
  } catch (error) {
    if (error instanceof DecodeError) return { kind: 'unknown' };
    throw error;
  }
}
