/** Runs code inside a given network namespace. */
import { withNetns } from '../../lib/sys/netns.js';
import type { NetnsHandle } from './host-deps.js';

/**
 * Runs `work` inside the network namespace. `work` must be synchronous, because the calling thread
 * returns to its previous namespace as soon as `work` returns.
 */
export const runInsideNetns = <T>(netns: NetnsHandle, work: () => T): T =>
  netns.path === null ? work() : withNetns(netns.path, work);
