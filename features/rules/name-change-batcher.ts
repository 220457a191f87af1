/**
 * Batches DNS name changes, so that the nftables access rules are not rebuilt for each one. A
 * router that joins a large network learns thousands of names in a short time.
 *
 * Only new names of remote hosts and workloads are deferred until the next periodic check, so at
 * worst their traffic is allowed slightly late. Deletions, local names and names from
 * `weave dns-add` can restrict access, so they are always applied immediately.
 */

import type { DnsNameEntry } from '../../dns/name-entry.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import { isStaticEntry } from './target-record-trust.js';

/**
 * The batching threshold. Rule updates are deferred if more than this many new DNS names have
 * arrived in the current or the previous interval.
 */
const MAX_PROMPT_NAMES = 100;

export class NameChangeBatcher {
  #currentCount = 0;
  #previousCount = 0;

  /**
   * Records a DNS name change. Returns true if the rule update should be deferred until the end of
   * the interval.
   * @param added The new entry, or null if an entry was deleted.
   */
  shouldPostpone(added: DnsNameEntry | null, localPeer: PeerName | null): boolean {
    if (added === null || added.origin === localPeer || isStaticEntry(added)) return false;
    this.#currentCount++;
    return this.#isFlooded;
  }

  /** Starts a new batching interval. Returns true if there are deferred DNS changes to apply. */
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
