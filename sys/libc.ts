/**
 * Bindings to the C library, through koffi. Pointers are declared as `uintptr_t` and passed as
 * plain numbers, so calls do not allocate and a buffer's address is looked up only once. Symbols
 * are resolved in the running process, so both glibc and musl work.
 *
 * Structures are laid out by hand for 64-bit little-endian Linux. x86-64 and arm64 use the same
 * constants.
 */
import koffi from 'koffi';
import { SysError } from '../core/errors.js';

const self = koffi.load(null);

/** Binds a C function. The type argument must match the C prototype. */
export function declareCFunction<T>(prototype: string): T {
  return self.func(prototype) as unknown as T;
}

type Fd = number;
type Address = number;

/**
 * The libc functions. Most return −1 on failure, and `errno()` holds the cause until the next call.
 * Variadic functions are declared with only the arguments that are used.
 */
export const libc = {
  open: declareCFunction<(path: string, flags: number) => Fd>('int open(const char*, int)'),
  close: declareCFunction<(fd: Fd) => number>('int close(int)'),
  dup2: declareCFunction<(fd: Fd, other: Fd) => number>('int dup2(int, int)'),
  flock: declareCFunction<(fd: Fd, operation: number) => number>('int flock(int, int)'),
  read: declareCFunction<(fd: Fd, address: Address, bytes: number) => number>(
    'intptr_t read(int, uintptr_t, size_t)',
  ),
  lseek: declareCFunction<(fd: Fd, offset: number, from: number) => number>(
    'intptr_t lseek(int, intptr_t, int)',
  ),
  write: declareCFunction<(fd: Fd, address: Address, bytes: number) => number>(
    'intptr_t write(int, uintptr_t, size_t)',
  ),
  writev: declareCFunction<(fd: Fd, pieces: Address, count: number) => number>(
    'intptr_t writev(int, uintptr_t, int)',
  ),
  getrandom: declareCFunction<(address: Address, bytes: number, flags: number) => number>(
    'intptr_t getrandom(uintptr_t, size_t, uint)',
  ),
  ioctl: declareCFunction<(fd: Fd, request: number, argument: Address) => number>(
    'int ioctl(int, ulong, uintptr_t)',
  ),
  poll: declareCFunction<(fds: Address, count: number, timeoutMs: number) => number>(
    'int poll(uintptr_t, ulong, int)',
  ),
  eventfd: declareCFunction<(initial: number, flags: number) => Fd>('int eventfd(uint, int)'),
  unshare: declareCFunction<(kinds: number) => number>('int unshare(int)'),
  setns: declareCFunction<(fd: Fd, kind: number) => number>('int setns(int, int)'),
  socket: declareCFunction<(family: number, type: number, protocol: number) => Fd>(
    'int socket(int, int, int)',
  ),
  bind: declareCFunction<(fd: Fd, address: Address, bytes: number) => number>(
    'int bind(int, uintptr_t, uint)',
  ),
  connect: declareCFunction<(fd: Fd, address: Address, bytes: number) => number>(
    'int connect(int, uintptr_t, uint)',
  ),
  getsockname: declareCFunction<(fd: Fd, address: Address, bytes: Address) => number>(
    'int getsockname(int, uintptr_t, uintptr_t)',
  ),
  setsockopt: declareCFunction<
    (fd: Fd, level: number, option: number, value: Address, bytes: number) => number
  >('int setsockopt(int, int, int, uintptr_t, uint)'),
  getsockopt: declareCFunction<
    (fd: Fd, level: number, option: number, value: Address, bytes: Address) => number
  >('int getsockopt(int, int, int, uintptr_t, uintptr_t)'),
  sendto: declareCFunction<
    (
      fd: Fd,
      data: Address,
      bytes: number,
      flags: number,
      address: Address,
      addressBytes: number,
    ) => number
  >('intptr_t sendto(int, uintptr_t, size_t, int, uintptr_t, uint)'),
  sendmmsg: declareCFunction<(fd: Fd, messages: Address, count: number, flags: number) => number>(
    'int sendmmsg(int, uintptr_t, uint, int)',
  ),
  recvmmsg: declareCFunction<
    (fd: Fd, messages: Address, count: number, flags: number, timeout: Address) => number
  >('int recvmmsg(int, uintptr_t, uint, int, uintptr_t)'),
  ifNameToIndex: declareCFunction<(name: string) => number>('uint if_nametoindex(const char*)'),
} as const;

/** Returns the errno of the last failed call on this thread. */
export function errno(): number {
  return koffi.errno();
}

/** The errno values that the code checks for. They are the same on all supported architectures. */
export const Errno = {
  EPERM: 1,
  ENOENT: 2,
  EINTR: 4,
  EINPROGRESS: 115,
  EIO: 5,
  ENXIO: 6,
  EAGAIN: 11,
  ENOMEM: 12,
  EACCES: 13,
  EBUSY: 16,
  EEXIST: 17,
  ENODEV: 19,
  EINVAL: 22,
  EPIPE: 32,
  ENOSYS: 38,
  EXFULL: 54,
  ETIME: 62,
  EPROTO: 71,
  EBADFD: 77,
  EMSGSIZE: 90,
  EOPNOTSUPP: 95,
  EADDRINUSE: 98,
  EADDRNOTAVAIL: 99,
  ENETDOWN: 100,
  ENETUNREACH: 101,
  ENOBUFS: 105,
} as const;

const ERRNO_NAMES = new Map<number, string>();
for (const [name, value] of Object.entries(koffi.os.errno)) {
  // Some numbers have two names, such as EWOULDBLOCK and EAGAIN. The name in `Errno` takes
  // precedence.
  if (!ERRNO_NAMES.has(value)) ERRNO_NAMES.set(value, name);
}
for (const [name, value] of Object.entries(Errno)) ERRNO_NAMES.set(value, name);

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
