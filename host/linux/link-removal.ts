/**
 * Deletes interfaces in batches, without blocking other work. A deletion takes the kernel some
 * milliseconds, regardless of the number of interfaces, so those that are requested while one is
 * running are deleted together afterwards.
 */
import { randomInt } from 'node:crypto';
import { Errno } from '../../sys/libc.js';
import { failedWith } from '../../sys/netlink/netlink.js';
import type { RouteNetlink } from '../../sys/netlink/rtnetlink.js';
import { WORKLOAD_PORT_GROUP } from './interface-names.js';

/** The calls used of a netlink socket in the namespace of the interfaces. */
export type RemovalNetlink = Pick<RouteNetlink, 'setGroup' | 'deleteGroup' | 'close'>;

/** After those that ports are in. */
const FIRST_GROUP = WORKLOAD_PORT_GROUP + 1;
const GROUPS_END = 2 ** 31;

export class LinkRemoval {
  readonly #open: () => RemovalNetlink;
  /** Interface indexes for the next deletion. BOUNDED by the interfaces of the host. */
  #waiting = new Set<number>();
  #next: Promise<void> | null = null;
  #running: Promise<void> = Promise.resolve();

  /** @param open a socket for one batch. */
  constructor(open: () => RemovalNetlink) {
    this.#open = open;
  }

  /** Resolves when the interface is gone, whoever removed it. @throws {SysError} */
  async remove(index: number): Promise<void> {
    this.#waiting.add(index);
    if (this.#next === null) {
      this.#next = this.#running.then(() => this.#removeWaiting());
      // A failure is reported to the callers of this batch only.
      this.#running = this.#next.catch(() => {});
    }
    await this.#next;
  }

  async #removeWaiting(): Promise<void> {
    const indexes = this.#waiting;
    this.#waiting = new Set();
    this.#next = null;
    // A new group each time, so that leftovers of a failed deletion are not deleted with the next.
    const group = randomInt(FIRST_GROUP, GROUPS_END);
    const netlink = this.#open();
    try {
      for (const index of indexes) ifThere(() => netlink.setGroup(index, group));
      await netlink.deleteGroup(group);
    } catch (error) {
      if (!failedWith(error, Errno.ENODEV)) throw error;
    } finally {
      netlink.close();
    }
  }
}

/** Ignores a missing interface: one end of a pair disappears with the namespace of the other. */
function ifThere(work: () => void): void {
  try {
    work();
  } catch (error) {
    if (!failedWith(error, Errno.ENODEV)) throw error;
  }
}
