/**
 * Blocks data traffic from a previously isolated host until its addresses have been checked for
 * conflicts.
 *
 * While a host is isolated, other hosts may allocate the addresses that it is using. They may have
 * created a separate IPAM ring, or taken over the isolated host's ranges.
 *
 * When the host connects, it checks for such conflicts before it sends any frames. It replaces
 * every local address that another peer owns (a "stray"). If a conflict is found between hosts that
 * are already connected, no addresses are replaced, and both hosts report the conflict. The
 * exception is an ephemeral host, which repeats the check whenever it loses a range that it uses.
 *
 *    alone ── peer connects ──> meeting ── one ring, ranges confirmed, strays resolved ──> joined
 *      ^                                                                                    │
 *      └─────────────────────────────────── no peers left ──────────────────────────────────┘
 */

/**
 * How long a newly connected host waits for its peers to confirm that it owns its address ranges.
 * The timeout is needed because a peer with IPAM disabled never sends a confirmation.
 */
const CONFIRM_TIMEOUT_MS = 1_000;
/**
 * How long an ephemeral host waits for a permanent host's confirmation. Hosts that expired together
 * have the same outdated ring, so they confirm each other's ranges.
 */
const PERMANENT_PEER_TIMEOUT_MS = 5_000;
/**
 * How long to wait for another peer to transfer ownership of addresses that this host is using.
 * That peer does not reply if a different host also uses the addresses. The timeout is deliberately
 * long, because the affected workloads are given new addresses when it expires.
 */
const TRANSFER_TIMEOUT_MS = 5_000;
/**
 * How long to wait for the connected peers to agree on which IPAM ring to use. After this timeout,
 * traffic is unblocked and the conflict is reported.
 */
const AGREE_TIMEOUT_MS = 60_000;

export interface AddressConflictCheckInputs {
  /** Number of other peers in the topology. */
  readonly otherPeerCount: number;
  /**
   * Returns whether the choice of IPAM ring is final. This is true if all connected peers use the
   * same ring, or if the other peers will adopt this host's ring. It is false during a vote on this
   * host's ranges.
   */
  readonly isRingAgreed: () => boolean;
  readonly isConfirmed: boolean;
  /** Whether this host is ephemeral, and no permanent host has confirmed its ranges. */
  readonly needsPermanentPeer: boolean;
  /**
   * Number of addresses in use on this host that are waiting for their owning peer to transfer
   * them. Addresses that the owner has already refused to transfer are not counted.
   */
  readonly pendingTransferCount: number;
}

export class AddressConflictCheck {
  #phase: 'alone' | 'meeting' | 'joined' = 'alone';
  #startedAtMs = 0;
  /**
   * The time at which the first stage of the conflict check finished or timed out, or null if it is
   * still running. In that stage, peers agree on one IPAM ring and confirm this host's address
   * ranges.
   */
  #firstStageEndedAtMs: number | null = null;
  /** Time of the next timeout, or null if none is pending. */
  #nextCheckAtMs: number | null = null;

  get isFinished(): boolean {
    return this.#phase === 'joined';
  }

  /** Makes the next `update` start a new check, unless one is running. */
  reopen(): void {
    if (this.#phase === 'joined') this.#phase = 'alone';
  }

  /**
   * Advances the address conflict check. Returns true if this call completed the check, and false
   * if the check is unfinished or had already completed.
   */
  update(inputs: AddressConflictCheckInputs, nowMs: number): boolean {
    const { otherPeerCount, isRingAgreed, needsPermanentPeer, pendingTransferCount } = inputs;
    this.#nextCheckAtMs = null;
    if (otherPeerCount === 0) {
      this.#phase = 'alone';
      return false;
    }
    if (this.#phase === 'joined') return false;
    if (this.#phase === 'alone') {
      this.#phase = 'meeting';
      this.#startedAtMs = nowMs;
      this.#firstStageEndedAtMs = null;
    }
    // Compare the clock with the same deadlines that the timer is set to. With fractional times,
    // `(since + timeout) - since` can be less than `timeout`, and the timer would fire forever.
    const confirmByMs =
      this.#startedAtMs + (needsPermanentPeer ? PERMANENT_PEER_TIMEOUT_MS : CONFIRM_TIMEOUT_MS);
    const isConfirmed = inputs.isConfirmed && !needsPermanentPeer;
    const agreeByMs = this.#startedAtMs + AGREE_TIMEOUT_MS;
    const isSettled =
      ((isConfirmed || nowMs >= confirmByMs) && isRingAgreed()) || nowMs >= agreeByMs;
    if (!isSettled) {
      this.#firstStageEndedAtMs = null;
      this.#nextCheckAtMs = nowMs < confirmByMs ? confirmByMs : agreeByMs;
      return false;
    }
    this.#firstStageEndedAtMs ??= nowMs;
    const transferByMs = this.#firstStageEndedAtMs + TRANSFER_TIMEOUT_MS;
    if (pendingTransferCount > 0 && nowMs < transferByMs) {
      this.#nextCheckAtMs = transferByMs;
      return false;
    }
    this.#phase = 'joined';
    return true;
  }

  nextTimeoutMs(): number {
    return this.#nextCheckAtMs ?? Infinity;
  }
}
