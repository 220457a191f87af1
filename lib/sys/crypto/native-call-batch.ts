/**
 * Batches many C function calls into one FFI call. Each call through koffi (the FFI library) costs
 * about 100 ns, which matters when every datagram needs two calls. JavaScript writes function
 * addresses and arguments to a list, and a small machine code trampoline executes the list. If the
 * process may not create executable memory, each function is called through koffi instead.
 *
 * Each list entry consists of twelve 8-byte words. Word 0 is the function address, words 1 to 10
 * are the arguments, and word 11 receives the result.
 * Source: System V ABI 3.2.3 for x86-64, AAPCS64 6.8 for arm64.
 */
import koffi from 'koffi';
import { MAX_BATCH_DATAGRAMS } from '../../core/crypto/datagram-ciphers.ts';
import { declareCFunction } from '../libc.ts';
import { loadMachineCode, type MachineCode, NativeMemory } from '../native-memory.ts';

const ENTRY_WORDS = 12;
/** Maximum number of calls in one batch. ChaCha20-Poly1305 needs three for each datagram. */
const MAX_NATIVE_CALLS_PER_BATCH = 3 * MAX_BATCH_DATAGRAMS;
const RTLD_NOW = 2;
const TWO_32 = 0x1_0000_0000;

/**
 * The x86-64 machine code of the trampoline, whose C signature is `void run(entry *list, long
 * count)`. It calls the function in each list entry with ten integer or pointer arguments, and
 * stores the result in the entry.
 */
const RUN_X64 = Uint8Array.of(
  ...[0x53, 0x55, 0x41, 0x54], // push rbx, rbp, r12
  ...[0x48, 0x89, 0xfb, 0x48, 0x89, 0xf5], // rbx = list, rbp = count
  ...[0x48, 0x85, 0xed, 0x74, 0x37], // Loop start: exit if rbp == 0.
  ...[0xff, 0x73, 0x50, 0xff, 0x73, 0x48], // push arguments 10 and 9
  ...[0xff, 0x73, 0x40, 0xff, 0x73, 0x38], // push arguments 8 and 7
  ...[0x48, 0x8b, 0x7b, 0x08, 0x48, 0x8b, 0x73, 0x10], // rdi, rsi = arguments 1, 2
  ...[0x48, 0x8b, 0x53, 0x18, 0x48, 0x8b, 0x4b, 0x20], // rdx, rcx = arguments 3, 4
  ...[0x4c, 0x8b, 0x43, 0x28, 0x4c, 0x8b, 0x4b, 0x30], // r8, r9 = arguments 5, 6
  ...[0xff, 0x13, 0x48, 0x89, 0x43, 0x58], // call the function, store rax
  ...[0x48, 0x83, 0xc4, 0x20, 0x48, 0x83, 0xc3, 0x60], // rsp += 32, rbx += 96
  ...[0x48, 0xff, 0xcd, 0xeb, 0xc4], // rbp -= 1; jump to loop start
  ...[0x41, 0x5c, 0x5d, 0x5b, 0xc3], // exit: pop r12, rbp, rbx; return
);
const RUN_ARM64 = Uint32Array.of(
  ...[0xa9be7bfd, 0xa90153f3], // push x29, x30, x19, x20
  ...[0xaa0003f3, 0xaa0103f4], // x19 = list, x20 = count
  ...[0xb40001d4], // Loop start: exit if x20 == 0.
  ...[0xa9448660, 0xa9bf07e0], // push arguments 9 and 10
  ...[0xa9408660, 0xa9418e62, 0xa9429664, 0xa9439e66], // x0 to x7 = arguments 1 to 8
  ...[0xf9400268, 0xd63f0100, 0xf9002e60], // call the function, store x0
  ...[0x910043ff, 0x91018273], // sp += 16, x19 += 96
  ...[0xd1000694, 0x17fffff3], // x20 -= 1; jump to loop start
  ...[0xa94153f3, 0xa8c27bfd, 0xd65f03c0], // exit: pop x19, x20, x29, x30; return
);
const RUN = process.arch === 'x64' ? RUN_X64 : new Uint8Array(RUN_ARM64.buffer);

const libdl = {
  open: declareCFunction<(name: string, flags: number) => number>(
    'uintptr_t dlopen(const char*, int)',
  ),
  symbol: declareCFunction<(library: number, name: string) => number>(
    'uintptr_t dlsym(uintptr_t, const char*)',
  ),
};

/** Returns the address of a C function. Throws if the library or the symbol is not found. */
export function findNativeFunctionAddress(name: string, library: string | null = null): number {
  const handle = library === null ? 0 : libdl.open(library, RTLD_NOW);
  const address = library !== null && handle === 0 ? 0 : libdl.symbol(handle, name);
  if (address === 0) throw new Error(`C function ${name} was not found`);
  return address;
}

/** The trampoline: undefined until first use, and null if executable memory is unavailable. */
let runner: MachineCode | null | undefined;

/** A generic ten-argument prototype. The callee ignores any surplus arguments. */
const ANY_FUNCTION = koffi.proto(`int (${new Array(10).fill('uintptr_t').join(', ')})`);
type AnyFunction = (...words: bigint[]) => number;

export class NativeCallBatch {
  /** The trampoline, or null if each function is called through koffi. */
  readonly #trampoline: MachineCode | null;
  /**
   * The koffi wrapper for each C function, keyed by the function's address. The wrappers are used
   * only if the machine code trampoline is unavailable.
   */
  readonly #functions = new Map<bigint, AnyFunction>();
  readonly #memory = NativeMemory.map(MAX_NATIVE_CALLS_PER_BATCH * ENTRY_WORDS * 8);
  readonly #int32View = new Int32Array(this.#memory.bytes.buffer);
  /**
   * For each entry in the call list, the ID of the caller that used it last. If the same caller
   * uses the entry again, that caller does not have to rewrite its constant arguments.
   */
  readonly #ownerIdByCall = new Float64Array(MAX_NATIVE_CALLS_PER_BATCH);
  #ownerCount = 0;

  /** Creates an empty list. Passing false for `hasRunner` disables the trampoline, for tests. */
  constructor(hasRunner = true) {
    if (runner === undefined) runner = loadMachineCode(RUN);
    this.#trampoline = hasRunner ? runner : null;
  }

  /**
   * Returns a new caller ID to pass to `claimCall`. The ID lets a caller find out whether its
   * arguments from an earlier batch are still in the call list.
   */
  allocateOwnerId(): number {
    this.#ownerCount += 1;
    return this.#ownerCount;
  }

  /**
   * Marks entry `call` of the call list as used by `owner`. Returns true if a different caller used
   * the entry last. In that case, the current caller must write all of its arguments again.
   */
  claimCall(call: number, owner: number): boolean {
    if (this.#ownerIdByCall[call] === owner) return false;
    this.#ownerIdByCall[call] = owner;
    return true;
  }

  /**
   * Sets one 8-byte word of entry `call` in the call list.
   * @param word 0 for the function address, or 1 to 10 for an argument.
   * @param value A non-negative integer, or an address that belongs to a C library.
   */
  setCallWord(call: number, word: number, value: number): void {
    const at = (call * ENTRY_WORDS + word) * 2;
    this.#int32View[at] = value;
    this.#int32View[at + 1] = value < TWO_32 ? 0 : value / TWO_32;
  }

  /** Sets argument `word` of entry `call` to a pointer, and retains the target. */
  setCallPointer(call: number, word: number, target: NativeMemory, offset: number): void {
    this.#memory.setPointer((call * ENTRY_WORDS + word) * 8, target, offset);
  }

  /** Executes the first `count` calls in order. */
  run(count: number): void {
    if (this.#trampoline !== null) this.#memory.execute(this.#trampoline, count);
    else for (let call = 0; call < count; call++) this.#callThroughKoffi(call);
  }

  #callThroughKoffi(call: number): void {
    const words = Array.from({ length: ENTRY_WORDS - 1 }, (_, word) =>
      this.#memory.view.getBigUint64((call * ENTRY_WORDS + word) * 8, true),
    );
    const address = words.shift() as bigint;
    let run = this.#functions.get(address);
    if (run === undefined) {
      run = koffi.decode(address, ANY_FUNCTION) as unknown as AnyFunction;
      this.#functions.set(address, run);
    }
    this.#int32View[(call * ENTRY_WORDS + 11) * 2] = run(...words);
  }

  /** Returns a call's result as a C `int`. */
  result(call: number): number {
    return this.#int32View[(call * ENTRY_WORDS + 11) * 2] as number;
  }
}
