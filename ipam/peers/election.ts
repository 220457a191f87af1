/**
 * Runs the Paxos vote that decides the initial split of the allocation range. Source:
 * docs/reference/ipam.md 9.3, 9.5, 9.6.
 *
 * The quorum is a majority of the largest electorate seen so far. That is the configured peer count
 * (or else the connection targets plus this peer), or the number of known voters if larger. The
 * quorum is recomputed at each step and never lowered, so that majorities overlap even when peers
 * start with different target lists.
 */
import type { PeerName } from '../../core/peer-name.js';
import type { IpamInitMode } from '../interfaces.js';
import { MAX_PAXOS_VOTERS, PaxosNode, type PaxosNodeEntry } from '../ring/paxos.js';
import { decodeIpamState, encodePaxosVotes } from './codec.js';

export interface RangeDivisionConsensusOptions {
  readonly localPeer: PeerName;
  readonly init: IpamInitMode;
}

export interface RangeDivisionConsensusDeps {
  /** Returns the number of connection targets, from which the peer count is estimated. */
  readonly targetCount: () => number;
  /** Called when the local Paxos claims change. They must be persisted and then broadcast. */
  readonly onClaims: () => void;
  /**
   * Called to broadcast the local IPAM state. If this peer is an observer, the broadcast prompts
   * other peers to send their ring.
   */
  readonly onAsk: () => void;
  readonly onAgreed: (peers: readonly PeerName[]) => void;
  readonly onGuess: (quorum: number) => void;
  /** Returns the monotonic time in milliseconds. */
  readonly nowMs: () => number;
}

/**
 * Initial delay before the Paxos state is rebroadcast for peers that connected late. The delay
 * doubles each time. A rebroadcast does not start a new proposal. New proposals are only made on
 * the allocator's periodic tick.
 */
const FIRST_REPEAT_MS = 250;

export class RangeDivisionConsensus {
  readonly #options: RangeDivisionConsensusOptions;
  readonly #deps: RangeDivisionConsensusDeps;
  /** The Paxos instance, or null if this peer is an observer. */
  #consensus: PaxosNode | null = null;
  #awaiting = false;
  /** Peers known to take part in the vote. BOUNDED by MAX_PAXOS_VOTERS. */
  readonly #electors = new Set<PeerName>();
  /** The largest number of eligible voters seen so far. */
  #electorate = 0;
  #over = false;
  #repeat = { atMs: Number.POSITIVE_INFINITY, pauseMs: FIRST_REPEAT_MS };

  constructor(options: RangeDivisionConsensusOptions, deps: RangeDivisionConsensusDeps) {
    this.#options = options;
    this.#deps = deps;
  }

  /**
   * Initialises the Paxos voter. Call this once, before handling any votes.
   * @param uid The voter UID under which the stored promises were made.
   * @param votes The promises and votes that the previous run stored, or null if there are none.
   * @throws {DecodeError} If `votes` is malformed.
   */
  begin(uid: bigint, votes: string | null): void {
    const { localPeer, init } = this.#options;
    if (init.mode === 'observer') return;
    const stored = votes === null ? [] : (decodeIpamState(Buffer.from(votes, 'hex')).paxos ?? []);
    this.#electors.add(localPeer);
    this.#consensus = new PaxosNode({ name: localPeer, uid });
    this.#consensus.restore(stored);
  }

  /** Whether this peer needs a ring and is waiting for consensus. */
  get awaiting(): boolean {
    return this.#awaiting;
  }

  get isElector(): boolean {
    return this.#consensus !== null;
  }

  get quorum(): number {
    return this.#consensus?.quorum ?? 0;
  }

  get knownNodes(): number {
    return this.#consensus?.knownNodes ?? 0;
  }

  /** The Paxos state to gossip while there is no ring, or null if this peer is an observer. */
  get knowledge(): readonly PaxosNodeEntry[] | null {
    return this.#consensus?.knowledge ?? null;
  }

  /**
   * The local promises and votes, hex-encoded for storage, or null if there is nothing to store.
   */
  get votes(): string | null {
    const own = this.#consensus?.ownEntry ?? null;
    if (this.#over || own === null) return null;
    return Buffer.from(encodePaxosVotes([own])).toString('hex');
  }

  /** Starts the vote, unless it is already running or has finished. */
  start(): void {
    if (this.#over || this.#awaiting) return;
    this.#awaiting = true;
    this.#updateQuorum();
    this.#repeat = { atMs: this.#deps.nowMs() + FIRST_REPEAT_MS, pauseMs: FIRST_REPEAT_MS };
    this.#propose();
  }

  /** Time of the next rebroadcast, or Infinity if none is scheduled. */
  get nextRepeatMs(): number {
    return this.#awaiting ? this.#repeat.atMs : Number.POSITIVE_INFINITY;
  }

  handleTimeout(nowMs: number): void {
    if (nowMs < this.nextRepeatMs) return;
    const pauseMs = this.#repeat.pauseMs * 2;
    this.#repeat = { atMs: nowMs + pauseMs, pauseMs };
    this.#deps.onAsk();
  }

  /** Proposes again, in case the last proposal was lost or superseded. */
  repeat(): void {
    if (this.#awaiting) this.#propose();
  }

  /** Merges Paxos state received from a peer. The sender also counts as an eligible voter. */
  handleVotes(entries: readonly PaxosNodeEntry[], from: PeerName): void {
    if (this.#over || this.#consensus === null) return;
    for (const peer of [from, ...entries.map(({ node }) => node.name)]) {
      if (this.#electors.size < MAX_PAXOS_VOTERS) this.#electors.add(peer);
    }
    this.#updateQuorum();
    const { learnt, changed } = this.#consensus.merge(entries);
    if (changed) this.#deps.onClaims();
    if (learnt) this.#conclude();
  }

  /** Ends the vote because a ring now exists. */
  end(): void {
    this.#awaiting = false;
    this.#over = true;
  }

  #propose(): void {
    if (this.#consensus === null) {
      this.#deps.onAsk();
      return;
    }
    this.#updateQuorum();
    this.#consensus.propose();
    this.#deps.onClaims();
    this.#conclude();
  }

  #conclude(): void {
    const agreed = this.#consensus?.agreed() ?? null;
    if (agreed !== null && agreed.value.length > 0) this.#deps.onAgreed(agreed.value);
  }

  /**
   * Raises the quorum if the number of eligible voters has grown. This is skipped on a peer that
   * has not made a proposal, because only proposers need a quorum.
   */
  #updateQuorum(): void {
    if (this.#consensus === null || !this.#awaiting) return;
    const { init } = this.#options;
    const given = init.mode === 'consensus' ? (init.peers ?? 0) : 0;
    const expected = given > 0 ? given : 1 + this.#deps.targetCount();
    const electorate = Math.max(this.#electorate, expected, this.#electors.size);
    if (electorate === this.#electorate) return;
    this.#electorate = electorate;
    const quorum = Math.floor(electorate / 2) + 1;
    this.#consensus.setQuorum(quorum);
    if (given === 0) this.#deps.onGuess(quorum);
  }
}
