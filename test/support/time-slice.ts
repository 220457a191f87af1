/** Reads the scheduler's settings for the calling thread. Source: sched_getattr(2). */
import { declareCFunction, type Pointer } from '../../lib/sys/libc.ts';
import { NativeMemory } from '../../lib/sys/native-memory.ts';

const SCHED_GETATTR = process.arch === 'x64' ? 315 : 275;
const ATTR_BYTES = 48;
const RUNTIME_AT = 24;

const syscall = declareCFunction<
  (number: number, pid: number, attr: Pointer, bytes: number, flags: number) => number
>('intptr_t syscall(intptr_t, intptr_t, void*, uintptr_t, uintptr_t)');

/** Returns the thread's time slice, or 0 if the kernel does not report it. */
export function getTimeSliceNanoseconds(): number {
  const attr = new NativeMemory(ATTR_BYTES);
  return syscall(SCHED_GETATTR, 0, attr.bytes, ATTR_BYTES, 0) < 0 ? 0 : attr.getInt(RUNTIME_AT);
}
