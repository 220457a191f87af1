/** Runs code in the network namespace of a handle. */
import { withNetns } from '../../sys/netns.js';
import type { NetnsHandle } from './host-modules.js';

/** @param work must be synchronous: the calling thread is in the namespace for that long. */
export const insideNetns = <T>(netns: NetnsHandle, work: () => T): T =>
  netns.path === null ? work() : withNetns(netns.path, work);
