/**
 * Waits for input on several file descriptors without allocating. Unlike poll(2), a wait does not
 * have to register with every descriptor again. Source: epoll(7), epoll_wait(2).
 */
import { checkSyscall, declareCFunction, Errno, errno, libc, type Pointer } from './libc.ts';
import { NativeMemory } from './native-memory.ts';

const create = declareCFunction<(flags: number) => number>('int epoll_create1(int)');
const control = declareCFunction<(epoll: number, op: number, fd: number, event: Pointer) => number>(
  'int epoll_ctl(int, int, int, void*)',
);

const EPOLL_CLOEXEC = 0x80000;
const EPOLL_CTL_ADD = 1;
const EPOLLIN = 1;
/** The layout of `struct epoll_event`, which is packed on x86-64 only. */
const DATA_OFFSET = process.arch === 'x64' ? 4 : 8;
const EVENT_BYTES = DATA_OFFSET + 8;
const MAX_EVENTS = 8;

export class Epoll {
  readonly #fd = checkSyscall(create(EPOLL_CLOEXEC), 'epoll_create1');
  readonly #events = new NativeMemory(MAX_EVENTS * EVENT_BYTES);
  /** The flags of the descriptors that the last wait found readable or failed. */
  readyFlags = 0;

  /**
   * Watches a descriptor until it is closed.
   * @param flag The bit that stands for the descriptor in `readyFlags`.
   * @throws {SysError} If the descriptor is invalid or already watched.
   */
  add(fd: number, flag: number): void {
    this.#events.setInt(0, EPOLLIN);
    this.#events.setWord(DATA_OFFSET, flag);
    checkSyscall(control(this.#fd, EPOLL_CTL_ADD, fd, this.#events.bytes), 'epoll_ctl');
  }

  /**
   * Waits for input and returns the number of ready descriptors, or 0 after a timeout or signal.
   * @param timeoutMs The timeout in whole milliseconds.
   */
  wait(timeoutMs: number): number {
    const count = this.#events.epollWait(this.#fd, MAX_EVENTS, timeoutMs);
    this.readyFlags = 0;
    if (count < 0 && errno() !== Errno.EINTR) checkSyscall(count, 'epoll_wait');
    for (let i = 0; i < count; i++)
      this.readyFlags |= this.#events.getInt(i * EVENT_BYTES + DATA_OFFSET);
    return Math.max(0, count);
  }

  close(): void {
    libc.close(this.#fd);
  }
}
