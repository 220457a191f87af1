/**
 * Adjusts the CPU scheduling of threads: time slices and nice values. Source: sched_setattr(2),
 * sched(7).
 */
import { readFileSync, writeFileSync } from 'node:fs';
import { setPriority } from 'node:os';
import { errorCode } from '../core/errors.ts';
import { declareCFunction, type Pointer } from './libc.ts';
import { NativeMemory } from './native-memory.ts';

/** System call numbers of sched_setattr and sched_getattr, by architecture. */
const SYSCALLS: Readonly<Record<string, { readonly set: number; readonly get: number }>> = {
  x64: { set: 314, get: 315 },
  arm64: { set: 274, get: 275 },
};
/** Size and field offsets of the first version of `struct sched_attr`. */
const ATTR_BYTES = 48;
const POLICY_AT = 4;
const RUNTIME_AT = 24;
const SCHED_OTHER = 0;

const syscall = declareCFunction<
  (number: number, pid: number, attr: Pointer, bytesOrFlags: number, flags: number) => number
>('intptr_t syscall(intptr_t, intptr_t, void*, uintptr_t, uintptr_t)');

/**
 * Requests a short time slice for the calling thread, which needs no privilege. The thread's CPU
 * share is unchanged, but EEVDF schedules it sooner after a wakeup. Returns false if the call fails
 * or the thread's policy is not SCHED_OTHER. Kernels before 6.12 accept the request but ignore it.
 * @param nanoseconds The slice length, from 100,000 to 100,000,000.
 */
export function requestShortTimeSlice(nanoseconds: number): boolean {
  const numbers = SYSCALLS[process.arch];
  if (numbers === undefined) return false;
  const attr = new NativeMemory(ATTR_BYTES);
  // Read the current attributes first, because sched_setattr overwrites all of them, including the
  // nice value.
  if (syscall(numbers.get, 0, attr.bytes, ATTR_BYTES, 0) < 0) return false;
  if (attr.getInt(POLICY_AT) !== SCHED_OTHER) return false;
  attr.setInt(0, ATTR_BYTES);
  attr.setWord(RUNTIME_AT, nanoseconds);
  return syscall(numbers.set, 0, attr.bytes, 0, 0) === 0;
}

/**
 * Sets the calling thread's nice value, which new threads and child processes inherit. Returns an
 * error code, or null on success.
 * @param nice Negative values raise the priority and require CAP_SYS_NICE.
 */
export function setThreadNice(nice: number): string | null {
  try {
    setPriority(nice);
    return null;
  } catch (error) {
    return errorCode(error);
  }
}

/**
 * Sets the nice value of this process's scheduler autogroup. Returns null on success, or an error
 * code on failure.
 *
 * With autogrouping enabled, the kernel divides CPU time between sessions first, so a thread's own
 * nice value only matters within its session. The function does nothing unless this process is the
 * session leader. This avoids changing the priority of the user's shell.
 * Source: sched(7), "The autogroup feature".
 */
export function setAutogroupNice(nice: number): string | null {
  try {
    const stat = readFileSync('/proc/self/stat', 'utf8');
    // The session ID is the fourth field after the command name, which may itself contain spaces;
    // see proc(5).
    const session = stat.slice(stat.lastIndexOf(')') + 2).split(' ')[3];
    if (Number(session) === process.pid) writeFileSync('/proc/self/autogroup', `${nice}`);
    return null;
  } catch (error) {
    const code = errorCode(error);
    // ENOENT means that the kernel has no autogroup support, so there is nothing to do.
    return code === 'ENOENT' ? null : code;
  }
}

const schedYield = declareCFunction<() => number>('int sched_yield()');

/** Yields the CPU to other threads. Source: sched_yield(2). */
export function yieldCpu(): void {
  schedYield();
}

const usleep = declareCFunction<(microseconds: number) => number>('int usleep(uint)');

/** Blocks the calling thread. The kernel may add its timer slack, which is 50 µs by default. */
export function sleepMicroseconds(microseconds: number): void {
  usleep(microseconds);
}
