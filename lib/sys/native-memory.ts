/**
 * Buffers for C functions and system calls. This is the only module that knows a buffer's address,
 * and it never returns one. Optimised code drops an object after its last use, so the garbage
 * collector could free a buffer while its address is still in a variable or in a C structure.
 *
 * There are three ways to hand a buffer to C code, and each of them keeps the buffer alive:
 *
 * - Pass `bytes`, or any other byte array, as the argument.
 * - On the packet path, use a method such as `read`. Passing an array would cost 20 ns more, and
 *   creating a view at an offset another 50 ns.
 * - Store a pointer in another buffer with `setPointer`.
 */
import koffi from 'koffi';
import { SocketAddress } from '../core/socket-address.ts';
import { checkSyscall, declareCFunction } from './libc.ts';
import { systemRandom } from './random.ts';

const mmap = declareCFunction<
  (address: number, bytes: number, prot: number, flags: number, fd: number, at: number) => number
>('intptr_t mmap(uintptr_t, size_t, int, int, int, intptr_t)');
const munmap = declareCFunction<(address: number, bytes: number) => number>(
  'int munmap(uintptr_t, size_t)',
);
const mprotect = declareCFunction<(address: number, bytes: number, protection: number) => number>(
  'int mprotect(uintptr_t, size_t, int)',
);
const madvise = declareCFunction<(address: number, bytes: number, advice: number) => number>(
  'int madvise(uintptr_t, size_t, int)',
);
const read = declareCFunction<(fd: number, address: number, bytes: number) => number>(
  'intptr_t read(int, uintptr_t, size_t)',
);
const writev = declareCFunction<(fd: number, iovecs: bigint, count: number) => number>(
  'intptr_t writev(int, void*, int)',
);
const sendmmsg = declareCFunction<
  (fd: number, messages: number, count: number, flags: number) => number
>('int sendmmsg(int, uintptr_t, uint, int)');
const recvmmsg = declareCFunction<
  (fd: number, messages: bigint, count: number, flags: number, timeout: 0) => number
>('int recvmmsg(int, void*, uint, int, uintptr_t)');
const epollWait = declareCFunction<
  (fd: number, events: bigint, count: number, timeoutMs: number) => number
>('int epoll_wait(int, void*, int, int)');
const MADV_DONTNEED = 4;
const PROT_NONE = 0;
const PROT_READ_WRITE = 3;
const PROT_READ_EXECUTE = 5;
const MAP_PRIVATE_ANONYMOUS = 0x22;
const MAP_SHARED_FIXED = 0x11;
const MIN_PAGE_BYTES = 4096;
/** The largest page size of any supported architecture. */
const PAGE_BYTES = 65536;
/** A multiple of every supported page size, and more than any 16-bit length can skip. */
const GUARD_BYTES = 2 * PAGE_BYTES;

const TWO_32 = 0x1_0000_0000;
const AF_INET = 2;
const AF_INET6 = 10;
export const SOCKADDR_IN_BYTES = 16;
const SOCKADDR_IN6_BYTES = 28;
/** Size of a buffer that can hold an IPv4 or IPv6 socket address. */
export const SOCKADDR_BYTES = SOCKADDR_IN6_BYTES;

/**
 * Reserves inaccessible pages at a random address, and returns that address. The kernel alone would
 * place all mappings next to each other, so that one leaked address would reveal the others.
 */
function reserveRandomPages(bytes: number): number {
  const reserve = (hint: number): number =>
    checkSyscall(mmap(hint, bytes, PROT_NONE, MAP_PRIVATE_ANONYMOUS, -1, 0), 'mmap');
  // The kernel's own choice is near the top of the address space, which has 39 to 48 bits.
  const top = reserve(0);
  munmap(top, bytes);
  // Leave the upper half in one piece, for the stack and V8's large reservations. The kernel
  // chooses another address if the range is in use.
  return reserve(Math.floor((systemRandom.float() * top) / 2 / MIN_PAGE_BYTES) * MIN_PAGE_BYTES);
}

declare const machineCode: unique symbol;
/** A C function `void (void *data, long count)`. Only `loadMachineCode` can create one. */
export type MachineCode = ((data: bigint, count: number) => void) & { [machineCode]: true };

/** Maps machine code permanently. Returns null if this process may not create executable memory. */
export function loadMachineCode(code: Uint8Array): MachineCode | null {
  const address = reserveRandomPages(code.length);
  checkSyscall(mprotect(address, code.length, PROT_READ_WRITE), 'mprotect');
  new Uint8Array(koffi.view(address, code.length)).set(code);
  // The page is never writable and executable at the same time. On arm64, mprotect also
  // synchronises the instruction cache.
  if (mprotect(address, code.length, PROT_READ_EXECUTE) !== 0) return null;
  return koffi.decode(BigInt(address), koffi.proto('void (void*, intptr_t)')) as MachineCode;
}

const unmap = new FinalizationRegistry(({ address, bytes }: { address: number; bytes: number }) =>
  munmap(address, bytes),
);
/**
 * The objects that have stored pointers in each ArrayBuffer. A C call retains only the array that
 * it was given, and this map extends that to the buffers that the array points to.
 */
const pointerHolders = new WeakMap<ArrayBufferLike, NativeMemory[]>();
/** The buffer of the latest call on the packet path, which this reference keeps alive. */
const inUse: { memory: NativeMemory | null } = { memory: null };

const NO_HALVES: Int32Array = new Int32Array(new ArrayBuffer(0));

export class NativeMemory {
  readonly bytes: Uint8Array;
  readonly view: DataView;
  readonly #address: number;
  /** The address as a BigInt, which V8 can pass to a C function without allocating. */
  readonly #bigAddress: bigint;
  /** The buffer that each 8-byte word points to, or last pointed to. */
  readonly #targets: (NativeMemory | null)[] = [];
  /** The 32-bit halves of the words, which `setPointer` writes faster than through `view`. */
  #halves = NO_HALVES;

  /** Allocates the given number of zero bytes, or wraps an array without copying it. */
  constructor(source: number | Uint8Array) {
    this.bytes = typeof source === 'number' ? new Uint8Array(new ArrayBuffer(source)) : source;
    // Reading `buffer` moves a small array off the JavaScript heap, where V8 could relocate it.
    this.view = new DataView(this.bytes.buffer, this.bytes.byteOffset, this.bytes.length);
    this.#bigAddress = koffi.address(this.bytes);
    this.#address = Number(this.#bigAddress);
  }

  /**
   * Maps memory at a random address, between inaccessible pages. An access beyond its first or last
   * page raises SIGSEGV, or fails with EFAULT in a system call. The memory is unmapped when it is
   * garbage-collected.
   * @param fd A file whose content to share. Without one, the memory is private and zero-filled.
   * @throws {SysError} If the memory cannot be mapped.
   */
  static map(byteLength: number, fd?: number): NativeMemory {
    const bytes = byteLength + 2 * GUARD_BYTES;
    const address = reserveRandomPages(bytes);
    const start = address + GUARD_BYTES;
    if (fd === undefined) checkSyscall(mprotect(start, byteLength, PROT_READ_WRITE), 'mprotect');
    else checkSyscall(mmap(start, byteLength, PROT_READ_WRITE, MAP_SHARED_FIXED, fd, 0), 'mmap');
    const buffer = koffi.view(start, byteLength);
    unmap.register(buffer, { address, bytes });
    return new NativeMemory(new Uint8Array(buffer));
  }

  /** Returns a part of this memory, without copying it. */
  subarray(offset: number, byteLength: number): NativeMemory {
    return new NativeMemory(this.bytes.subarray(offset, offset + byteLength));
  }

  // The calls of the packet path. They return the C function's result. Each has its own method,
  // because V8 takes a slow path at a call site that sees several C functions.

  /** Calls read(2), with the destination at `offset`. */
  read(fd: number, offset: number, bytes: number): number {
    inUse.memory = this;
    return read(fd, this.#address + offset, bytes);
  }

  /** Calls writev(2) on the iovec array in this memory. */
  writev(fd: number, count: number): number {
    inUse.memory = this;
    return writev(fd, this.#bigAddress, count);
  }

  /** Calls sendmmsg(2) on the mmsghdr array at `offset`. */
  sendmmsg(fd: number, offset: number, count: number, flags: number): number {
    inUse.memory = this;
    return sendmmsg(fd, this.#address + offset, count, flags);
  }

  /** Calls recvmmsg(2) on the mmsghdr array in this memory, without a timeout. */
  recvmmsg(fd: number, count: number, flags: number): number {
    inUse.memory = this;
    return recvmmsg(fd, this.#bigAddress, count, flags, 0);
  }

  /** Calls epoll_wait(2), which stores the events in this memory. */
  epollWait(fd: number, count: number, timeoutMs: number): number {
    inUse.memory = this;
    return epollWait(fd, this.#bigAddress, count, timeoutMs);
  }

  /** Runs machine code with this memory as its data. */
  execute(code: MachineCode, count: number): void {
    inUse.memory = this;
    code(this.#bigAddress, count);
  }

  /**
   * Writes a pointer to `targetOffset` in `target`. The target stays alive for as long as these
   * bytes do, or until another pointer is written at the same offset.
   * @param offset A multiple of 8.
   */
  setPointer(offset: number, target: NativeMemory, targetOffset = 0): void {
    if (this.#targets[offset >> 3] !== target) this.#retain(offset >> 3, target);
    // Passing the address to `setWord` would allocate a heap number whenever V8 does not inline it.
    const address = target.#address + targetOffset;
    this.#halves[offset >> 2] = address;
    this.#halves[(offset >> 2) + 1] = address / TWO_32;
  }

  #retain(word: number, target: NativeMemory): void {
    if (this.#targets.length === 0) {
      const { buffer, byteOffset, length } = this.bytes;
      this.#halves = new Int32Array(buffer, byteOffset, length >> 2);
      pointerHolders.set(buffer, [this, ...(pointerHolders.get(buffer) ?? [])]);
    }
    // V8 would turn an array with a large gap into a dictionary, and slow down every `setPointer`.
    while (this.#targets.length < word) this.#targets.push(null);
    this.#targets[word] = target;
  }

  /** Returns the whole pages after `offset` to the kernel. They read as zeros afterwards. */
  discardFrom(offset: number): void {
    const start = Math.ceil((this.#address + offset) / PAGE_BYTES) * PAGE_BYTES;
    const end = Math.floor((this.#address + this.bytes.length) / PAGE_BYTES) * PAGE_BYTES;
    if (end > start) madvise(start, end - start, MADV_DONTNEED);
  }

  /** Writes an unsigned 64-bit integer in host byte order. Values up to 2^53 are exact. */
  setWord(offset: number, value: number): void {
    this.view.setUint32(offset, value >>> 0, true);
    this.view.setUint32(offset + 4, value < TWO_32 ? 0 : value / TWO_32, true);
  }

  setInt(offset: number, value: number): void {
    this.view.setInt32(offset, value, true);
  }

  getInt(offset: number): number {
    return this.view.getInt32(offset, true);
  }

  setShort(offset: number, value: number): void {
    this.view.setUint16(offset, value, true);
  }

  getShort(offset: number): number {
    return this.view.getUint16(offset, true);
  }

  /** Writes a UTF-8 string without a terminating NUL. The following byte must already be zero. */
  setText(offset: number, text: string): void {
    this.bytes.set(Buffer.from(text, 'utf8'), offset);
  }

  /** Reads a NUL-terminated string of at most `limit` bytes. */
  getText(offset: number, limit: number): string {
    const slice = this.bytes.subarray(offset, offset + limit);
    const end = slice.indexOf(0);
    return Buffer.from(end < 0 ? slice : slice.subarray(0, end)).toString('utf8');
  }

  /**
   * Writes a `struct sockaddr_in` or `struct sockaddr_in6` at `offset`, and returns its length in
   * bytes. The IPv6 scope ID is always 0, because peers are never dialled at link-local addresses.
   * The layouts are as follows, with byte offsets:
   *
   *   IPv4 (16 bytes): 0 family, 2 port, 4 address
   *   IPv6 (28 bytes): 0 family, 2 port, 4 flow label, 8 address, 24 scope ID
   */
  setSocketAddress(offset: number, address: SocketAddress): number {
    const { view } = this;
    view.setUint16(offset + 2, address.port);
    if (address.family === 4) {
      this.setShort(offset, AF_INET);
      view.setInt32(offset + 4, address.word0);
      return SOCKADDR_IN_BYTES;
    }
    this.setShort(offset, AF_INET6);
    view.setInt32(offset + 4, 0);
    this.setIpv6(offset + 8, address);
    this.setInt(offset + 24, 0);
    return SOCKADDR_IN6_BYTES;
  }

  /** Writes the 16 bytes of an IPv6 address. */
  setIpv6(offset: number, { word0, word1, word2, word3 }: SocketAddress): void {
    this.view.setInt32(offset, word0);
    this.view.setInt32(offset + 4, word1);
    this.view.setInt32(offset + 8, word2);
    this.view.setInt32(offset + 12, word3);
  }

  getSocketAddress(offset: number): SocketAddress {
    const { view } = this;
    const port = view.getUint16(offset + 2);
    if (this.getShort(offset) !== AF_INET6) {
      return new SocketAddress(4, port, view.getInt32(offset + 4));
    }
    const word = (index: number): number => view.getInt32(offset + 8 + index * 4);
    return new SocketAddress(6, port, word(0), word(1), word(2), word(3));
  }

  /** Returns whether the sockaddr at `offset` equals `address`, without allocating. */
  hasSocketAddress(offset: number, address: SocketAddress): boolean {
    const { view } = this;
    if (view.getUint16(offset + 2) !== address.port) return false;
    if (this.getShort(offset) !== AF_INET6) {
      return address.family === 4 && view.getInt32(offset + 4) === address.word0;
    }
    return (
      address.family === 6 &&
      view.getInt32(offset + 20) === address.word3 &&
      view.getInt32(offset + 16) === address.word2 &&
      view.getInt32(offset + 12) === address.word1 &&
      view.getInt32(offset + 8) === address.word0
    );
  }
}

const wrappers = new WeakMap<Uint8Array, NativeMemory>();

/** Wraps byte arrays that are used repeatedly, and is fastest for the same array as last time. */
export class NativeMemoryCache {
  #last = new NativeMemory(0);

  wrap(bytes: Uint8Array): NativeMemory {
    if (bytes === this.#last.bytes) return this.#last;
    let memory = wrappers.get(bytes);
    if (memory === undefined) {
      memory = new NativeMemory(bytes);
      wrappers.set(bytes, memory);
    }
    this.#last = memory;
    return memory;
  }
}
