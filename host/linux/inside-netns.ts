/** Runs code inside a given network namespace. */
import { withNetns } from '../../sys/netns.js';
import type { NetnsHandle } from './host-modules.js';

/**
 * Runs `work` in the namespace. It must be synchronous, because the calling thread switches
 * namespace for the duration.
 */
export const insideNetns = <T>(netns: NetnsHandle, work: () => T): T =>
  netns.path === null ? work() : withNetns(netns.path, work);
