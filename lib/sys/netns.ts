/**
 * Switches the calling thread between network namespaces. A socket or TAP device stays in the
 * namespace in which it was opened, so the thread needs to enter a namespace only briefly. Source:
 * setns(2), namespaces(7), ip-netns(8).
 */
import { WeaveError } from '../core/errors.ts';
import { checkSyscall, libc } from './libc.ts';

const CLONE_NEWNET = 0x40000000;
const O_RDONLY_CLOEXEC = 0x80000;
/** Path of the calling thread's network namespace. setns affects only the calling thread. */
const OWN_NETNS = '/proc/thread-self/ns/net';

/**
 * Runs `work` inside a network namespace. `work` must be synchronous, because other code would
 * otherwise run in the wrong namespace. If the thread cannot switch back, the process aborts rather
 * than send host traffic into a workload's network.
 * @throws {SysError} If the namespace cannot be entered.
 */
export function withNetns<T>(path: string, work: () => T): T {
  return runInNamespace(() => enterNetns(path), work);
}

/**
 * Runs `work` like `withNetns`, but in a new anonymous namespace. The namespace is destroyed when
 * its last socket or device is closed.
 * @throws {SysError} If the namespace cannot be created.
 */
export function withNewNetns<T>(work: () => T): T {
  return runInNamespace(
    () => checkSyscall(libc.unshare(CLONE_NEWNET), 'unshare', 'network namespace'),
    work,
  );
}

function runInNamespace<T>(enter: () => void, work: () => T): T {
  using stack = new DisposableStack();
  const originalNetns = stack.adopt(openNamespace(OWN_NETNS), libc.close);
  enter();
  try {
    const result = work();
    if (result instanceof Promise) {
      throw new WeaveError(
        'netns-async',
        'the callback passed to withNetns or withNewNetns must be synchronous, but it returned a promise',
      );
    }
    return result;
  } finally {
    if (libc.setns(originalNetns, CLONE_NEWNET) < 0) process.abort();
  }
}

/**
 * Moves the calling thread into a network namespace permanently. Only worker threads may call this;
 * the main thread must use `withNetns`.
 */
export function enterNetns(path: string): void {
  using stack = new DisposableStack();
  const target = stack.adopt(openNamespace(path), libc.close);
  checkSyscall(libc.setns(target, CLONE_NEWNET), 'setns', path);
}

function openNamespace(path: string): number {
  return checkSyscall(libc.open(path, O_RDONLY_CLOEXEC), 'open', path);
}
