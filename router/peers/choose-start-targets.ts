/**
 * Chooses the peers to dial at startup: either the configured peers or the previous run's targets.
 * Source: docs/reference/cli.md 4 "launch", 6 "restart.sentinel".
 */

export interface InitialPeerSelectionInput {
  /** The peers from the command line or the configuration file. */
  readonly given: readonly string[];
  /** Whether `--resume` is set. */
  readonly resume: boolean;
  /**
   * The peers that were configured for the previous run, and the connection targets at the time
   * that run stopped.
   */
  readonly stored: {
    readonly given: readonly string[];
    readonly targets: readonly string[];
  };
}

/**
 * Returns the peers to dial at startup. If the configured peers are unchanged, earlier `weave
 * connect` and `weave forget` commands stay in effect. Weave Net 2 discarded these changes after
 * `weave stop`.
 */
export function chooseInitialPeers(input: InitialPeerSelectionInput): readonly string[] {
  return shouldReuseStoredPeers(input) ? input.stored.targets : input.given;
}

/**
 * Returns whether the router should reuse the previous run's connection targets. If the configured
 * peers have changed, the host may have been moved to another mesh and must not dial its old
 * neighbours.
 */
export function shouldReuseStoredPeers({
  given,
  resume,
  stored,
}: InitialPeerSelectionInput): boolean {
  const same =
    given.length === stored.given.length && given.every((text, i) => text === stored.given[i]);
  return resume || same;
}
