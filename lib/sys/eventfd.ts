/** Wraps eventfd(2), which is used to wake a thread that is blocked in poll. */
import { checkSyscall, libc } from './libc.ts';
import { NativeMemory } from './native-memory.ts';

const EFD_NONBLOCK = 0x800;
const EFD_CLOEXEC = 0x80000;

/**
 * A handle to an eventfd. To use one eventfd from several threads, create an `EventFd` object with
 * the same descriptor in each thread.
 */
export class EventFd {
  readonly fd: number;
  readonly #memory = new NativeMemory(16);

  /** Wraps an existing eventfd descriptor. */
  constructor(fd: number) {
    this.fd = fd;
    this.#memory.setWord(0, 1);
  }

  /** Creates a non-blocking eventfd. */
  static create(): EventFd {
    return new EventFd(checkSyscall(libc.eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC), 'eventfd'));
  }

  /**
   * Wakes the waiting thread. Errors are ignored, because a full counter means that a wakeup is
   * already pending.
   */
  signal(): void {
    libc.write(this.fd, this.#memory.bytes, 8);
  }

  /** Resets the counter so that the descriptor is no longer readable. */
  clear(): void {
    this.#memory.read(this.fd, 8, 8);
  }

  close(): void {
    libc.close(this.fd);
  }
}
