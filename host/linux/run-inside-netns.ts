/** Runs code inside a given network namespace. */
import { withNetns } from '../../lib/sys/netns.js';

/**
 * An open handle to a network namespace. It keeps the namespace alive, and is not affected by PID
 * reuse.
 */
export interface NetnsHandle {
  /**
   * A path for `setns` that is valid while the handle is open, or null for the router's own
   * namespace.
   */
  readonly path: string | null;
  /** The namespace's 32-bit inode number, which is unique among existing namespaces. */
  readonly inode: number;
  /** Closes the handle. Idempotent. */
  close(): void;
}

/**
 * Runs `work` inside the network namespace. `work` must be synchronous, because the calling thread
 * returns to its previous namespace as soon as `work` returns.
 */
export const runInsideNetns = <T>(netns: NetnsHandle, work: () => T): T =>
  netns.path === null ? work() : withNetns(netns.path, work);
