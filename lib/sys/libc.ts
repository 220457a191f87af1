/**
 * Bindings to the C library, through koffi. Symbols are resolved in the running process, so both
 * glibc and musl work.
 *
 * Structures have explicit offsets for 64-bit little-endian Linux. x86-64 and arm64 use the same
 * constants.
 */
import { constants } from 'node:os';
import { promisify } from 'node:util';
import koffi from 'koffi';
import { SysError } from '../core/errors.ts';

const self = koffi.load(null);

/** Binds a C function. The type argument must match the C prototype. */
export function declareCFunction<T>(prototype: string): T {
  return self.func(prototype) as unknown as T;
}

/** The arguments of the calls that are running on the thread pool. koffi does not retain them. */
const argumentsInUse = new Set<unknown>();

/** Binds a C function that runs on the thread pool. Its errno is not available to the caller. */
export function declareAsyncCFunction<Args extends unknown[]>(
  prototype: string,
): (...args: Args) => Promise<number> {
  const call = promisify(self.func(prototype).async);
  return (...args) => {
    argumentsInUse.add(args);
    return call(...args).finally(() => argumentsInUse.delete(args));
  };
}

type Fd = number;
/**
 * The argument for a `void*` parameter. It is never a number, because a number would not keep its
 * buffer alive until the call returns.
 */
export type Pointer = Uint8Array | null;

/**
 * The libc functions. Most return −1 on failure, and `errno()` holds the cause until the next call.
 * Variadic functions are declared with only the arguments that are used.
 */
export const libc = {
  open: declareCFunction<(path: string, flags: number) => Fd>('int open(const char*, int)'),
  close: declareCFunction<(fd: Fd) => number>('int close(int)'),
  dup2: declareCFunction<(fd: Fd, other: Fd) => number>('int dup2(int, int)'),
  flock: declareCFunction<(fd: Fd, operation: number) => number>('int flock(int, int)'),
  read: declareCFunction<(fd: Fd, data: Pointer, bytes: number) => number>(
    'intptr_t read(int, void*, size_t)',
  ),
  lseek: declareCFunction<(fd: Fd, offset: number, from: number) => number>(
    'intptr_t lseek(int, intptr_t, int)',
  ),
  write: declareCFunction<(fd: Fd, data: Pointer, bytes: number) => number>(
    'intptr_t write(int, void*, size_t)',
  ),
  getrandom: declareCFunction<(data: Pointer, bytes: number, flags: number) => number>(
    'intptr_t getrandom(void*, size_t, uint)',
  ),
  ioctl: declareCFunction<(fd: Fd, request: number, argument: Pointer) => number>(
    'int ioctl(int, ulong, void*)',
  ),
  /** An ioctl whose argument is an integer rather than a pointer. */
  ioctlWithValue: declareCFunction<(fd: Fd, request: number, value: number) => number>(
    'int ioctl(int, ulong, ulong)',
  ),
  poll: declareCFunction<(fds: Pointer, count: number, timeoutMs: number) => number>(
    'int poll(void*, ulong, int)',
  ),
  eventfd: declareCFunction<(initial: number, flags: number) => Fd>('int eventfd(uint, int)'),
  unshare: declareCFunction<(kinds: number) => number>('int unshare(int)'),
  setns: declareCFunction<(fd: Fd, kind: number) => number>('int setns(int, int)'),
  socket: declareCFunction<(family: number, type: number, protocol: number) => Fd>(
    'int socket(int, int, int)',
  ),
  bind: declareCFunction<(fd: Fd, address: Pointer, bytes: number) => number>(
    'int bind(int, void*, uint)',
  ),
  connect: declareCFunction<(fd: Fd, address: Pointer, bytes: number) => number>(
    'int connect(int, void*, uint)',
  ),
  getsockname: declareCFunction<(fd: Fd, address: Pointer, bytes: Pointer) => number>(
    'int getsockname(int, void*, void*)',
  ),
  setsockopt: declareCFunction<
    (fd: Fd, level: number, option: number, value: Pointer, bytes: number) => number
  >('int setsockopt(int, int, int, void*, uint)'),
  getsockopt: declareCFunction<
    (fd: Fd, level: number, option: number, value: Pointer, bytes: Pointer) => number
  >('int getsockopt(int, int, int, void*, void*)'),
  sendto: declareCFunction<
    (
      fd: Fd,
      data: Pointer,
      bytes: number,
      flags: number,
      address: Pointer,
      addressBytes: number,
    ) => number
  >('intptr_t sendto(int, void*, size_t, int, void*, uint)'),
  ifNameToIndex: declareCFunction<(name: string) => number>('uint if_nametoindex(const char*)'),
} as const;

/** Returns the errno of the last failed call on this thread. */
export function errno(): number {
  return koffi.errno();
}

/** Errno values by name. Node lacks the last two, which are the same on x86-64 and arm64. */
export const Errno = { ...constants.errno, EXFULL: 54, EBADFD: 77 } as const;

const ERRNO_NAMES = new Map<number, string>();
for (const [name, value] of Object.entries(koffi.os.errno)) {
  // These are the less common names of EAGAIN, EOPNOTSUPP and EDEADLK.
  if (!['EWOULDBLOCK', 'ENOTSUP', 'EDEADLOCK'].includes(name)) ERRNO_NAMES.set(value, name);
}

/** Returns the name of an errno, such as `EMSGSIZE`, or `errno-N` if it is unknown. */
export function errnoName(value: number): string {
  return ERRNO_NAMES.get(value) ?? `errno-${value}`;
}

/** Creates a SysError for a call that has just failed. `detail` adds context to the message. */
export function sysError(syscall: string, detail = '', value = errno()): SysError {
  return new SysError(syscall, value, errnoName(value), detail);
}

/** Returns a system call's result, or throws a SysError if the result is negative. */
export function checkSyscall(result: number, syscall: string, detail = ''): number {
  if (result < 0) throw sysError(syscall, detail);
  return result;
}
