/** Keeps the memory of this process out of core dumps. Source: core(5), prctl(2). */
import { checkSyscall, declareCFunction } from './libc.ts';

const PR_SET_DUMPABLE = 4;
const RLIMIT_CORE = 4;

const prctl = declareCFunction<(option: number, ...args: number[]) => number>(
  'int prctl(int, uintptr_t, uintptr_t, uintptr_t, uintptr_t)',
);
const setrlimit = declareCFunction<(resource: number, limits: BigUint64Array) => number>(
  'int setrlimit(int, const void*)',
);

/**
 * Disables core dumps. The size limit, which child processes inherit, is not enough, because the
 * kernel does not enforce it when `kernel.core_pattern` pipes dumps to a program. The process is
 * therefore also marked as not dumpable. Other processes then need CAP_SYS_PTRACE to inspect it.
 * @throws {SysError} If the kernel refuses either setting.
 */
export function disableCoreDumps(): void {
  checkSyscall(setrlimit(RLIMIT_CORE, BigUint64Array.of(0n, 0n)), 'setrlimit', 'RLIMIT_CORE');
  checkSyscall(prctl(PR_SET_DUMPABLE, 0, 0, 0, 0), 'prctl', 'PR_SET_DUMPABLE');
}
