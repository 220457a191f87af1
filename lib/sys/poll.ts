/** Waits for several file descriptors without allocating. Source: poll(2). */
import { checkSyscall, Errno, errno, libc } from './libc.ts';
import { NativeMemory } from './native-memory.ts';

export const POLLIN = 1;
export const POLLOUT = 4;
/** The size of `struct pollfd`. */
export const POLL_ENTRY_BYTES = 8;

/**
 * A fixed-size pollfd array. Each slot watches one descriptor, or is unused if the descriptor is
 * −1.
 */
export class PollSet {
  readonly #memory: NativeMemory;
  readonly #slotCount: number;

  constructor(fds: readonly number[]) {
    this.#slotCount = fds.length;
    this.#memory = new NativeMemory(fds.length * POLL_ENTRY_BYTES);
    for (let slot = 0; slot < fds.length; slot++) this.setSlot(slot, fds[slot] as number);
  }

  /** Sets the descriptor and events of a slot. A descriptor of −1 disables the slot. */
  setSlot(slot: number, fd: number, events: number = POLLIN): void {
    this.#memory.setInt(slot * POLL_ENTRY_BYTES, fd);
    this.#memory.setShort(slot * POLL_ENTRY_BYTES + 4, events);
    this.#memory.setShort(slot * POLL_ENTRY_BYTES + 6, 0);
  }

  /**
   * Waits for events and returns the number of ready slots, or 0 after a timeout or signal.
   * @param timeoutMs The timeout in whole milliseconds, or −1 to wait indefinitely.
   */
  wait(timeoutMs: number): number {
    const ready = libc.poll(this.#memory.bytes, this.#slotCount, timeoutMs);
    if (ready >= 0) return ready;
    if (errno() !== Errno.EINTR) checkSyscall(ready, 'poll');
    for (let slot = 0; slot < this.#slotCount; slot++) {
      this.#memory.setShort(slot * POLL_ENTRY_BYTES + 6, 0);
    }
    return 0;
  }

  /** Returns the events (`revents`) that the last wait reported for a slot. */
  readyEvents(slot: number): number {
    return this.#memory.getShort(slot * POLL_ENTRY_BYTES + 6);
  }
}
