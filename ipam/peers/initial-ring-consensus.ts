/**
 * Runs the Paxos vote that first divides the allocation range among peers.
 *
 * The quorum is a majority of the expected number of peers. The expected number is set with
 * `--ipalloc-init`. By default, it is the number of hosts that this router was told to connect to,
 * plus one for this router. The quorum is raised if more voters appear than expected. The quorum is
 * never lowered. This reduces the risk that routers with different lists of peers form separate
 * quorums, but two groups can still divide the range independently if they expect too few peers.
 * Source: spec/weave-net-2/ipam.md 9.3, 9.5, 9.6.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { IpamActionQueue } from '../action-queue.ts';
import type { IpamOptions } from '../allocator-types.ts';
import { MAX_PAXOS_VOTERS, PaxosNode, type PaxosNodeEntry } from '../ring/paxos.ts';
import { decodeIpamState, encodePaxosVotes } from './message-codec.ts';
import type { IpamPeerTable } from './peer-table.ts';

export interface InitialRingConsensusDeps {
  readonly peers: IpamPeerTable;
  readonly outbox: IpamActionQueue;
  readonly onAgreed: (peers: readonly PeerName[]) => void;
  /** Returns the monotonic time in milliseconds. */
  readonly nowMs: () => number;
}

/**
 * Delay before the Paxos state is first rebroadcast, for the benefit of peers that connected late.
 * The delay doubles after each rebroadcast. A rebroadcast only repeats the current state, and does
 * not start a new proposal.
 */
const FIRST_REPEAT_MS = 250;

export class InitialRingConsensus {
  readonly #options: IpamOptions;
  readonly #deps: InitialRingConsensusDeps;
  /** The local Paxos node, or null if this peer is in observer mode and does not vote. */
  #paxosNode: PaxosNode | null = null;
  #isAwaitingResult = false;
  /** Peers known to take part in the vote. Holds at most MAX_PAXOS_VOTERS entries. */
  readonly #electors = new Set<PeerName>();
  /** The largest number of eligible voters seen so far. */
  #voterCount = 0;
  #isFinished = false;
  #retrySchedule = { atMs: Number.POSITIVE_INFINITY, pauseMs: FIRST_REPEAT_MS };

  constructor(options: IpamOptions, deps: InitialRingConsensusDeps) {
    this.#options = options;
    this.#deps = deps;
  }

  /**
   * Initialises the local Paxos node. Call this once, before handling any votes.
   * @param uid The ID that identifies this peer in Paxos. It must match the ID in `votes`.
   * @param votes The Paxos state that was saved before the router restarted, or null if there is
   *   none.
   * @throws {DecodeError} If `votes` is malformed.
   */
  initPaxosNode(uid: bigint, votes: string | null): void {
    const { localPeer, init } = this.#options;
    if (init.mode === 'observer') return;
    const stored = votes === null ? [] : (decodeIpamState(Buffer.from(votes, 'hex')).paxos ?? []);
    this.#electors.add(localPeer);
    this.#paxosNode = new PaxosNode({ name: localPeer, uid }, (voters) =>
      this.#deps.peers.preferPermanent(voters),
    );
    this.#paxosNode.restore(stored);
  }

  /**
   * Whether this peer has started the vote on dividing the allocation range and is waiting for the
   * result.
   */
  get isAwaitingResult(): boolean {
    return this.#isAwaitingResult;
  }

  get isElector(): boolean {
    return this.#paxosNode !== null;
  }

  get quorum(): number {
    return this.#paxosNode?.quorum ?? 0;
  }

  get knownNodeCount(): number {
    return this.#paxosNode?.knownNodeCount ?? 0;
  }

  /**
   * The Paxos state to gossip to other peers until the allocation range has been divided. Null if
   * this peer is in observer mode and does not vote.
   */
  get paxosEntries(): readonly PaxosNodeEntry[] | null {
    return this.#paxosNode?.entries ?? null;
  }

  /**
   * The local promises and votes, hex-encoded for storage, or null if there is nothing to store.
   */
  get encodedVotes(): string | null {
    const localEntry = this.#paxosNode?.ownEntry ?? null;
    if (this.#isFinished || localEntry === null) return null;
    return encodePaxosVotes([localEntry]).toHex();
  }

  /** Starts the vote, unless it is already running or has finished. */
  start(): void {
    if (this.#isFinished || this.#isAwaitingResult) return;
    this.#isAwaitingResult = true;
    this.#updateQuorum();
    this.#retrySchedule = { atMs: this.#deps.nowMs() + FIRST_REPEAT_MS, pauseMs: FIRST_REPEAT_MS };
    this.#propose();
  }

  /** Time of the next rebroadcast, or Infinity if none is scheduled. */
  get nextRepeatMs(): number {
    return this.#isAwaitingResult ? this.#retrySchedule.atMs : Number.POSITIVE_INFINITY;
  }

  handleTimeout(nowMs: number): void {
    if (nowMs < this.nextRepeatMs) return;
    const pauseMs = this.#retrySchedule.pauseMs * 2;
    this.#retrySchedule = { atMs: nowMs + pauseMs, pauseMs };
    this.#deps.outbox.broadcast();
  }

  /** Proposes again, in case the last proposal was lost or superseded. */
  proposeAgain(): void {
    if (this.#isAwaitingResult) this.#propose();
  }

  /** Merges Paxos state received from a peer. The sender also counts as an eligible voter. */
  handleVotes(entries: readonly PaxosNodeEntry[], from: PeerName): void {
    if (this.#isFinished || this.#paxosNode === null) return;
    for (const peer of [from, ...entries.map(({ node }) => node.name)]) {
      if (this.#electors.size < MAX_PAXOS_VOTERS) this.#electors.add(peer);
    }
    this.#updateQuorum();
    const { learnt, changed } = this.#paxosNode.merge(entries);
    if (changed) this.#announceVote();
    if (learnt) this.#conclude();
  }

  /**
   * Ends the vote. Call this once the allocation range has been divided, whether by this peer or by
   * others.
   */
  end(): void {
    this.#isAwaitingResult = false;
    this.#isFinished = true;
  }

  #propose(): void {
    if (this.#paxosNode === null) {
      // An observer does not vote. Its broadcast prompts other peers to send their IPAM ring.
      this.#deps.outbox.broadcast();
      return;
    }
    this.#updateQuorum();
    this.#paxosNode.propose();
    this.#announceVote();
    this.#conclude();
  }

  /** Saves the local acceptor state, which must be on disk before it is broadcast. */
  #announceVote(): void {
    this.#deps.outbox.requestSave();
    this.#deps.outbox.broadcast();
  }

  #conclude(): void {
    const agreed = this.#paxosNode?.agreedValue() ?? null;
    if (agreed !== null && agreed.value.length > 0) this.#deps.onAgreed(agreed.value);
  }

  /**
   * Raises the quorum if the number of eligible voters has grown. This is skipped on a peer that
   * has not made a proposal, because only proposers need a quorum.
   */
  #updateQuorum(): void {
    if (this.#paxosNode === null || !this.#isAwaitingResult) return;
    const { init } = this.#options;
    const given = init.mode === 'consensus' ? (init.peers ?? 0) : 0;
    const expected = given > 0 ? given : 1 + this.#deps.peers.targetCount();
    const electorate = Math.max(this.#voterCount, expected, this.#electors.size);
    if (electorate === this.#voterCount) return;
    this.#voterCount = electorate;
    const quorum = Math.floor(electorate / 2) + 1;
    this.#paxosNode.setQuorum(quorum);
    if (given === 0) this.#deps.outbox.log('info', 'assuming quorum', { quorum });
  }
}
