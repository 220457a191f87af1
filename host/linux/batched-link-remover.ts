/**
 * Deletes interfaces in batches without blocking the event loop. The kernel needs several
 * milliseconds for each batch, regardless of its size. Requests that arrive while one batch is
 * being deleted are therefore collected into the next batch.
 */
import { randomInt } from 'node:crypto';
import { Errno } from '../../lib/sys/libc.ts';
import { hasErrno } from '../../lib/sys/netlink/netlink.ts';
import { ignoreMissingLink, type RouteNetlink } from '../../lib/sys/netlink/rtnetlink.ts';
import { WORKLOAD_INTERFACE_GROUP } from './interface-names.ts';

/** The netlink operations needed to delete interfaces. */
type LinkRemovalOperations = Pick<RouteNetlink, 'setGroup' | 'deleteGroup'> & Disposable;

/**
 * The lowest interface group number to use for deleting interfaces. A batch of interfaces is
 * deleted by moving them into one group and then deleting that group. The number must be above the
 * groups that bridge ports use.
 */
const FIRST_GROUP = WORKLOAD_INTERFACE_GROUP + 1;
const GROUPS_END = 2 ** 31;

export class BatchedLinkRemover {
  readonly #openNetlink: () => LinkRemovalOperations;
  /** The indexes of the interfaces that will be deleted in the next batch. */
  #queuedIndexes = new Set<number>();
  #nextBatch: Promise<void> | null = null;
  #runningBatch: Promise<void> = Promise.resolve();

  /**
   * Creates the batch remover.
   * @param open Opens a netlink socket for one batch.
   */
  constructor(open: () => LinkRemovalOperations) {
    this.#openNetlink = open;
  }

  /**
   * Deletes an interface. This also succeeds if the interface is already gone.
   * @throws {SysError} If the deletion fails.
   */
  async remove(index: number): Promise<void> {
    this.#queuedIndexes.add(index);
    if (this.#nextBatch === null) {
      this.#nextBatch = this.#runningBatch.then(() => this.#removeQueued());
      // Ignore the error here, so that the next batch still runs. The callers that are waiting for
      // this batch receive the error through `#nextBatch`.
      this.#runningBatch = this.#nextBatch.catch(() => {});
    }
    await this.#nextBatch;
  }

  async #removeQueued(): Promise<void> {
    const indexes = this.#queuedIndexes;
    this.#queuedIndexes = new Set();
    this.#nextBatch = null;
    // Put each batch into a random interface group. If a fixed group were reused, deleting it would
    // also delete interfaces that were left in it by a failed batch.
    const group = randomInt(FIRST_GROUP, GROUPS_END);
    using netlink = this.#openNetlink();
    try {
      for (const index of indexes) ignoreMissingLink(() => netlink.setGroup(index, group));
      await netlink.deleteGroup(group);
    } catch (error) {
      if (!hasErrno(error, Errno.ENODEV)) throw error;
    }
  }
}
