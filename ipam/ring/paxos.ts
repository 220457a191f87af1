/**
 * Implements single-decree Paxos over gossip, to agree on the peers that initially divide the
 * range. Every message carries the sender's complete state. Paxos is only used until a ring exists.
 *
 *   propose ──> others promise ──> proposer accepts a value ──> others accept ──> agreed
 *
 * Source: spec/weave-net-2/ipam.md 9.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';

/**
 * Identifies a voter. A peer that loses its state gets a new UID, because it can no longer keep its
 * old promises.
 */
export interface PaxosNodeId {
  readonly name: PeerName;
  readonly uid: bigint;
}

export interface PaxosProposalId {
  /** The Paxos round number. A value of 0 means that there is no proposal. */
  readonly round: bigint;
  readonly proposer: PaxosNodeId;
}

export interface PaxosAcceptedValue {
  /**
   * The value being voted on: the peers among which to divide the allocation range, in any order.
   */
  readonly value: readonly PeerName[];
  /** The proposal in which this value was first proposed. */
  readonly origin: PaxosProposalId;
}

/** A node's latest promise and accepted proposal. */
export interface PaxosAcceptorState {
  readonly promise: PaxosProposalId;
  readonly accepted: PaxosProposalId;
  readonly acceptedValue: PaxosAcceptedValue;
}

export interface PaxosNodeEntry {
  readonly node: PaxosNodeId;
  readonly claims: PaxosAcceptorState;
}

/** Maximum number of voters. Any further voters are ignored. */
export const MAX_PAXOS_VOTERS = 4096;
const MAX_ROUND = 2n ** 63n;

const NO_NODE: PaxosNodeId = { name: 0 as PeerName, uid: 0n };
const NO_PROPOSAL: PaxosProposalId = { round: 0n, proposer: NO_NODE };
const NO_VALUE: PaxosAcceptedValue = { value: [], origin: NO_PROPOSAL };
const NO_CLAIMS: PaxosAcceptorState = {
  promise: NO_PROPOSAL,
  accepted: NO_PROPOSAL,
  acceptedValue: NO_VALUE,
};

function compare(a: PaxosProposalId, b: PaxosProposalId): number {
  if (a.round !== b.round) return a.round < b.round ? -1 : 1;
  const byName = a.proposer.name - b.proposer.name;
  if (byName !== 0) return byName;
  if (a.proposer.uid === b.proposer.uid) return 0;
  return a.proposer.uid < b.proposer.uid ? -1 : 1;
}

const keyOf = (node: PaxosNodeId): string => `${node.name} ${node.uid}`;

export class PaxosNode {
  readonly #localNodeId: PaxosNodeId;
  /** The quorum size, or 0 if this node has not made a proposal. */
  #quorum = 0;
  /**
   * The latest promise and accepted proposal of each node, keyed by name and UID. Holds at most
   * MAX_PAXOS_VOTERS entries.
   */
  readonly #nodes = new Map<string, PaxosNodeEntry>();

  readonly #selectPeers: (known: readonly PeerName[]) => readonly PeerName[];

  /** @param selectPeers Chooses which of the known nodes this node proposes. */
  constructor(self: PaxosNodeId, selectPeers = (known: readonly PeerName[]) => known) {
    this.#selectPeers = selectPeers;
    this.#localNodeId = self;
  }

  /** The latest promises and accepted proposals of all known nodes. */
  get entries(): readonly PaxosNodeEntry[] {
    return [...this.#nodes.values()];
  }

  /** This node's latest promise and accepted proposal, or null if it has neither. */
  get ownEntry(): PaxosNodeEntry | null {
    return this.#nodes.get(keyOf(this.#localNodeId)) ?? null;
  }

  get knownNodeCount(): number {
    return this.#nodes.size;
  }

  get quorum(): number {
    return this.#quorum;
  }

  /** Sets the quorum size, which must be at least 1. */
  setQuorum(quorum: number): void {
    this.#quorum = quorum;
  }

  /**
   * Makes a new Paxos proposal, with a round number higher than any seen so far. The caller must
   * then gossip this node's state to the other nodes.
   */
  propose(): void {
    let round = 0n;
    for (const { claims } of this.#nodes.values()) {
      if (claims.promise.round > round) round = claims.promise.round;
      if (claims.accepted.round > round) round = claims.accepted.round;
    }
    this.#storeOwnState({
      ...this.#ownAcceptorState(),
      promise: { round: round + 1n, proposer: this.#localNodeId },
    });
    if (this.#quorum === 1) this.#updateAcceptorState();
  }

  /**
   * Merges Paxos state that was received from another node. In the result, `learnt` is true if the
   * state contained anything new. `changed` is true if this node's own promise or accepted proposal
   * changed, in which case the caller must gossip it.
   */
  merge(entries: readonly PaxosNodeEntry[]): {
    readonly learnt: boolean;
    readonly changed: boolean;
  } {
    let learnt = false;
    for (const entry of entries) if (this.#mergeEntry(entry)) learnt = true;
    return { learnt, changed: learnt && this.#updateAcceptorState() };
  }

  /**
   * Returns the agreed value, or null if there is no agreement yet or this node has not proposed.
   */
  agreedValue(): PaxosAcceptedValue | null {
    if (this.#quorum === 0) return null;
    const votes = new Map<string, { count: number; value: PaxosAcceptedValue }>();
    for (const { claims } of this.#nodes.values()) {
      if (claims.accepted.round === 0n) continue;
      const { origin } = claims.acceptedValue;
      const key = `${origin.round} ${keyOf(origin.proposer)}`;
      const vote = votes.getOrInsertComputed(key, () => ({
        count: 0,
        value: claims.acceptedValue,
      }));
      vote.count++;
      if (vote.count >= this.#quorum) return vote.value;
    }
    return null;
  }

  /** Restores the Paxos promises and accepted proposals that were saved before a restart. */
  restore(entries: readonly PaxosNodeEntry[]): void {
    for (const entry of entries) this.#mergeEntry(entry, true);
  }

  #ownAcceptorState(): PaxosAcceptorState {
    return this.#nodes.get(keyOf(this.#localNodeId))?.claims ?? NO_CLAIMS;
  }

  #storeOwnState(claims: PaxosAcceptorState): void {
    this.#nodes.set(keyOf(this.#localNodeId), { node: this.#localNodeId, claims });
  }

  #mergeEntry({ node, claims }: PaxosNodeEntry, restoring = false): boolean {
    const key = keyOf(node);
    const known = this.#nodes.get(key)?.claims;
    // Reject round numbers near the 64-bit limit, because they would leave no higher numbers for
    // later proposals.
    if (claims.promise.round >= MAX_ROUND || claims.accepted.round >= MAX_ROUND) return false;
    if (known === undefined) {
      // Ignore a received entry about this node itself if this node has no record of having voted.
      if (key === keyOf(this.#localNodeId) && !restoring) return false;
      if (this.#nodes.size >= MAX_PAXOS_VOTERS) return false;
      this.#nodes.set(key, { node, claims });
      return true;
    }
    const laterPromise = compare(claims.promise, known.promise) > 0;
    const laterAccepted = compare(claims.accepted, known.accepted) > 0;
    if (!laterPromise && !laterAccepted) return false;
    const { accepted, acceptedValue } = laterAccepted ? claims : known;
    const promise = laterPromise ? claims.promise : known.promise;
    this.#nodes.set(key, { node, claims: { promise, accepted, acceptedValue } });
    return true;
  }

  /**
   * Updates this node's promise and accepted proposal based on those of the other nodes. Returns
   * whether either changed.
   */
  #updateAcceptorState(): boolean {
    const before = this.#ownAcceptorState();
    let claims = before;
    for (const other of this.#nodes.values()) {
      if (compare(other.claims.promise, claims.promise) > 0) {
        claims = { ...claims, promise: other.claims.promise };
      }
    }
    const { promise } = claims;
    if (keyOf(promise.proposer) === keyOf(this.#localNodeId)) claims = this.#chooseValue(claims);
    for (const other of this.#nodes.values()) {
      if (promise.round === 0n || compare(other.claims.accepted, promise) !== 0) continue;
      const { accepted, acceptedValue } = other.claims;
      claims = { ...claims, accepted, acceptedValue };
    }
    this.#storeOwnState(claims);
    return (
      compare(before.promise, claims.promise) !== 0 ||
      compare(before.accepted, claims.accepted) !== 0 ||
      compare(before.acceptedValue.origin, claims.acceptedValue.origin) !== 0
    );
  }

  /**
   * Chooses the value for this node's Paxos proposal, once a quorum of nodes has promised to
   * support the proposal. If any of those nodes has already accepted a value, the most recent such
   * value is used. Otherwise, the value is a selection of the known nodes.
   */
  #chooseValue(claims: PaxosAcceptorState): PaxosAcceptorState {
    const { promise } = claims;
    let count = 0;
    let latest = NO_CLAIMS;
    const nodes = new Map(this.#nodes);
    nodes.set(keyOf(this.#localNodeId), { node: this.#localNodeId, claims });
    for (const { claims: theirs } of nodes.values()) {
      if (compare(theirs.promise, promise) !== 0) continue;
      count++;
      if (compare(theirs.accepted, latest.accepted) > 0) latest = theirs;
    }
    if (this.#quorum === 0 || count < this.#quorum) return claims;
    const names = this.#selectPeers([...nodes.values()].map(({ node }) => node.name));
    const acceptedValue =
      latest.accepted.round > 0n ? latest.acceptedValue : { value: names, origin: promise };
    return { ...claims, accepted: promise, acceptedValue };
  }
}
