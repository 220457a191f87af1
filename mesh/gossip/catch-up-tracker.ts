/**
 * Finds out when a router that has just started has the network's records and trust records.
 *
 *   behind ──the neighbours' digests match──▶ matched ──and no member is unknown──▶ complete
 *
 * A match alone proves little, because the neighbours may have just restarted too. So the router
 * must also have each neighbour's announcement (peer-presence-tracker.ts) to count as matched, and
 * each member's to count as complete. Running routers keep the announcements of absent members.
 *
 * A router that is alone, or has only Weave Net 2 neighbours, stays behind.
 */
import { announce, dependOn, OwnedFact } from '../../lib/core/facts.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';

/** How long a slow neighbour can delay the work that deletes nothing. */
const CATCH_UP_LIMIT_MS = 20_000;
/** The pause between comparisons, as a fraction of the time that has been spent on them. */
const BACKOFF_RATIO = 0.1;
const MAX_PAUSE_MS = 30_000;

export interface CatchUpDeps {
  /** Returns the neighbours that compare digests. */
  neighbours(): readonly PeerName[];
  members(): readonly { readonly name: PeerName }[];
  hasAnnouncement(host: PeerName): boolean;
  /** Returns true if the neighbours' digests have matched, and otherwise compares them again. */
  pollMatch(): boolean;
}

export class CatchUpTracker {
  readonly #deps: CatchUpDeps;
  readonly #phase = new OwnedFact<'behind' | 'overdue' | 'matched' | 'complete'>('behind');
  #startMs: number | null = null;
  #compareAtMs = 0;

  constructor(deps: CatchUpDeps) {
    this.#deps = deps;
  }

  /** Whether a record that this router lacks can be taken not to exist. It then stays true. */
  get isComplete(): boolean {
    return this.#phase.value === 'complete';
  }

  /** Whether records are expected from a neighbour. It is true for at most CATCH_UP_LIMIT_MS. */
  get isPending(): boolean {
    return this.#phase.value === 'behind' && this.isComparing;
  }

  /** Whether `poll` has work to do. */
  get isComparing(): boolean {
    if (this.isComplete) return false;
    dependOn(this);
    return this.#deps.neighbours().length > 0;
  }

  handleNeighboursChanged(): void {
    announce(this);
  }

  /** Call this twice a second while `isComparing`. */
  poll(nowMs: number): void {
    const { neighbours, members, hasAnnouncement, pollMatch } = this.#deps;
    if (!this.isComparing) return;
    this.#startMs ??= nowMs;
    const elapsedMs = nowMs - this.#startMs;
    if (this.#phase.value === 'behind' && elapsedMs >= CATCH_UP_LIMIT_MS)
      this.#phase.value = 'overdue';
    if (nowMs < this.#compareAtMs) return;
    this.#compareAtMs = nowMs + Math.min(elapsedMs * BACKOFF_RATIO, MAX_PAUSE_MS);
    const knowsMembers = members().every(({ name }) => hasAnnouncement(name));
    if (this.#phase.value === 'matched' && !knowsMembers) return;
    if (neighbours().every(hasAnnouncement) && pollMatch())
      this.#phase.value = knowsMembers ? 'complete' : 'matched';
  }
}
