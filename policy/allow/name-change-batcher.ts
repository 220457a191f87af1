/**
 * Decides which changes to the name table can wait for the rule enforcer's periodic check. A router
 * that joins a large network learns thousands of names, and would otherwise rebuild its nftables
 * rules nonstop. Only new names of remote hosts and workloads wait, so a rule may admit them
 * slightly later. Deletions, local names and names from `weave dns-add` restrict access, so they
 * never wait.
 */
import type { PeerName } from '../../core/peer-name.js';
import type { DnsNameEntry } from '../../dns/name-entry.js';
import { isStaticEntry } from './target-names.js';

/** Names are postponed if more than this many have arrived in the current or previous interval. */
const MAX_PROMPT_NAMES = 100;

export class NameChangeBatcher {
  #currentCount = 0;
  #previousCount = 0;

  /**
   * Counts a change, and returns whether it waits for the end of the interval.
   * @param added The new entry, or null if an entry was deleted.
   */
  postpone(added: DnsNameEntry | null, localPeer: PeerName | null): boolean {
    if (added === null || added.origin === localPeer || isStaticEntry(added)) return false;
    this.#currentCount++;
    return this.#isFlooded;
  }

  /** Starts a new interval. Returns whether changes were postponed, and must now be applied. */
  endInterval(): boolean {
    const hasPostponed = this.#isFlooded && this.#currentCount > 0;
    this.#previousCount = this.#currentCount;
    this.#currentCount = 0;
    return hasPostponed;
  }

  get #isFlooded(): boolean {
    return Math.max(this.#currentCount, this.#previousCount) > MAX_PROMPT_NAMES;
  }
}
