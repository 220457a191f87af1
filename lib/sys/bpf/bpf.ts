/**
 * Creates eBPF maps and loads eBPF programs with the bpf(2) system call. A map or program exists
 * while a process holds its descriptor or while the program is attached (see traffic-control.ts).
 * Source: bpf(2), linux/bpf.h (`union bpf_attr`).
 */
import { type SysError, WeaveError } from '../../core/errors.ts';
import { declareCFunction, Errno, errno, libc, type Pointer, sysError } from '../libc.ts';
import { NativeMemory } from '../native-memory.ts';
import { BPF_INSTRUCTION_BYTES } from './bpf-assembler.ts';

const BPF_SYSCALL: Readonly<Record<string, number>> = { x64: 321, arm64: 280 };
export const BpfCommand = {
  createMap: 0,
  lookup: 1,
  update: 2,
  delete: 3,
  nextKey: 4,
  loadProgram: 5,
  attach: 8,
  detach: 9,
  testRun: 10,
  programById: 13,
  mapById: 14,
  info: 15,
  query: 16,
  lookupBatch: 24,
} as const;
const MAP_TYPES = { hash: 1, array: 2 } as const;
/** Allocates hash map entries on demand instead of up front. */
const BPF_F_NO_PREALLOC = 1;
const PROGRAM_TYPES = { 'socket-filter': 1, 'traffic-control': 3 } as const;
/** Maximum length of a map or program name, excluding the terminating NUL. */
const NAME_BYTES = 15;
/**
 * Size of the `bpf_attr` buffer. It covers every field used here, and the unused bytes stay zero.
 */
const ATTRIBUTE_BYTES = 128;
const INFO_BYTES = 256;
const LOG_BYTES = 1 << 18;
const LOG_LINES = 25;
const MAX_MAPS = 16;
/** Extra output space for headers that a program adds during a test run. */
const TEST_GROWTH_BYTES = 256;
const RLIMIT_MEMLOCK = 8;
/**
 * Maximum number of attempts for one bpf(2) call. Retries are needed because the kernel's eBPF
 * verifier aborts whenever the process receives a signal, such as SIGCHLD.
 */
const MAX_TRIES = 50;

const syscall = declareCFunction<
  (number: number, command: number, at: Pointer, bytes: number) => number
>('intptr_t syscall(intptr_t, intptr_t, void*, size_t)');
const setrlimit = declareCFunction<(resource: number, limits: Pointer) => number>(
  'int setrlimit(int, void*)',
);

export interface BpfMapSpec {
  readonly type: keyof typeof MAP_TYPES;
  readonly keyBytes: number;
  readonly valueBytes: number;
  readonly maxEntries: number;
}

/** The `bpf_attr` argument of a bpf(2) call. */
export class BpfAttr {
  readonly memory = new NativeMemory(ATTRIBUTE_BYTES);

  /** Writes consecutive 32-bit fields, starting at `offset`. */
  setUint32s(offset: number, ...values: readonly number[]): this {
    for (const [i, value] of values.entries()) this.memory.setInt(offset + i * 4, value);
    return this;
  }

  setPointer(offset: number, to: NativeMemory): this {
    this.memory.setPointer(offset, to);
    return this;
  }

  setName(offset: number, text: string): this {
    this.memory.setText(offset, text.slice(0, NAME_BYTES));
    return this;
  }
}

/** An eBPF map whose keys and values are raw bytes. All methods throw `SysError` on failure. */
export class BpfMap {
  readonly fd: number;
  readonly name: string;
  readonly spec: BpfMapSpec;
  readonly #keyBuffer: NativeMemory;
  readonly #nextKeyBuffer: NativeMemory;
  readonly #valueBuffer: NativeMemory;
  /** Preallocated `bpf_attr` arguments for lookups and updates, deletions, and key iteration. */
  readonly #elementAttr: BpfAttr;
  readonly #deleteAttr: BpfAttr;
  readonly #nextKeyAttr: BpfAttr;

  /** Wraps a map that is already open. */
  constructor(fd: number, name: string, shape: BpfMapSpec) {
    this.fd = fd;
    this.name = name;
    this.spec = shape;
    this.#keyBuffer = new NativeMemory(shape.keyBytes);
    this.#nextKeyBuffer = new NativeMemory(shape.keyBytes);
    this.#valueBuffer = new NativeMemory(shape.valueBytes);
    this.#elementAttr = new BpfAttr()
      .setUint32s(0, fd)
      .setPointer(8, this.#keyBuffer)
      .setPointer(16, this.#valueBuffer);
    this.#deleteAttr = new BpfAttr().setUint32s(0, fd).setPointer(8, this.#keyBuffer);
    this.#nextKeyAttr = new BpfAttr().setUint32s(0, fd).setPointer(16, this.#nextKeyBuffer);
  }

  /**
   * Creates a map.
   * @param name The name shown by `bpftool`: up to 15 letters, digits and underscores.
   */
  static create(name: string, shape: BpfMapSpec): BpfMap {
    const { type, keyBytes, valueBytes, maxEntries } = shape;
    const flags = type === 'hash' ? BPF_F_NO_PREALLOC : 0;
    const attribute = new BpfAttr()
      .setUint32s(0, MAP_TYPES[type], keyBytes, valueBytes, maxEntries, flags)
      .setName(28, name);
    return new BpfMap(bpf(BpfCommand.createMap, attribute, `map ${name}`), name, shape);
  }

  /** Returns a copy of the value, or null if the key is absent. */
  get(key: Uint8Array): Uint8Array | null {
    this.#keyBuffer.bytes.set(key);
    if (tryBpfSyscall(BpfCommand.lookup, this.#elementAttr) >= 0)
      return this.#valueBuffer.bytes.slice();
    this.#throwUnlessAbsent('look up in');
    return null;
  }

  /**
   * Returns all values of an array map, concatenated in index order. On Linux 5.6 and later, a
   * single system call reads all values. Older kernels need one call per entry.
   */
  values(): Uint8Array {
    const { keyBytes, valueBytes, maxEntries } = this.spec;
    const values = new NativeMemory(maxEntries * valueBytes);
    const attribute = new BpfAttr()
      .setPointer(8, this.#nextKeyBuffer)
      .setPointer(16, new NativeMemory(maxEntries * keyBytes))
      .setPointer(24, values)
      .setUint32s(32, maxEntries, this.fd);
    const isWhole = tryBpfSyscall(BpfCommand.lookupBatch, attribute) >= 0;
    for (let index = 0; !isWhole && index < maxEntries; index++) {
      const value = this.get(new Uint8Array(Uint32Array.of(index).buffer));
      if (value !== null) values.bytes.set(value, index * valueBytes);
    }
    return values.bytes;
  }

  set(key: Uint8Array, value: Uint8Array): void {
    this.#keyBuffer.bytes.set(key);
    this.#valueBuffer.bytes.set(value);
    bpf(BpfCommand.update, this.#elementAttr, `write to map ${this.name}`);
  }

  /** Deletes an entry. Returns false if the key was absent. */
  delete(key: Uint8Array): boolean {
    this.#keyBuffer.bytes.set(key);
    if (tryBpfSyscall(BpfCommand.delete, this.#deleteAttr) >= 0) return true;
    this.#throwUnlessAbsent('delete from');
    return false;
  }

  /**
   * Returns copies of all keys in arbitrary order. The list may be incomplete if entries are
   * deleted concurrently.
   */
  keys(): Uint8Array[] {
    const keys: Uint8Array[] = [];
    // A null key pointer requests the first key.
    this.#nextKeyAttr.memory.setWord(8, 0);
    while (
      keys.length < this.spec.maxEntries &&
      tryBpfSyscall(BpfCommand.nextKey, this.#nextKeyAttr) >= 0
    ) {
      keys.push(this.#nextKeyBuffer.bytes.slice());
      this.#keyBuffer.bytes.set(this.#nextKeyBuffer.bytes);
      this.#nextKeyAttr.setPointer(8, this.#keyBuffer);
    }
    return keys;
  }

  close(): void {
    libc.close(this.fd);
  }

  #throwUnlessAbsent(description: string): void {
    if (errno() !== Errno.ENOENT) throw sysError('bpf', `${description} map ${this.name}`);
  }
}

/** A loaded eBPF program that processes packets. */
export class BpfProgram {
  readonly fd: number;
  readonly name: string;

  private constructor(fd: number, name: string) {
    this.fd = fd;
    this.name = name;
  }

  /**
   * Loads a program into the kernel.
   * @param code Bytecode from BpfAssembler.
   * @throws {WeaveError} `bpf-refused`, with the end of the verifier log.
   * @throws {SysError} If this process cannot load programs at all.
   */
  static load(
    name: string,
    code: Uint8Array,
    type: keyof typeof PROGRAM_TYPES = 'traffic-control',
  ): BpfProgram {
    const license = new NativeMemory(4);
    license.setText(0, 'GPL');
    const attribute = new BpfAttr()
      .setUint32s(0, PROGRAM_TYPES[type], code.length / BPF_INSTRUCTION_BYTES)
      .setPointer(8, new NativeMemory(code))
      .setPointer(16, license)
      .setName(48, name);
    let fd = tryBpfSyscall(BpfCommand.loadProgram, attribute);
    if (fd >= 0) return new BpfProgram(fd, name);
    // Loading failed, so retry with the verifier log enabled to find out why. The first attempt
    // runs without the log, because logging is slow and a log overflow makes the load fail.
    const log = new NativeMemory(LOG_BYTES);
    attribute.setUint32s(24, 1, LOG_BYTES).setPointer(32, log);
    fd = tryBpfSyscall(BpfCommand.loadProgram, attribute);
    if (fd >= 0) return new BpfProgram(fd, name);
    const error = lastBpfError(`load program ${name}`);
    const lines = log.getText(0, LOG_BYTES).trimEnd().split('\n').slice(-LOG_LINES).join('\n');
    if (lines === '') throw error;
    throw new WeaveError('bpf-refused', `${error.message}; eBPF verifier log:\n${lines}`);
  }

  /**
   * Runs the program on one packet with BPF_PROG_TEST_RUN.
   * @throws {SysError} On kernels before 4.12, or if the packet is shorter than an Ethernet header.
   */
  testRun(packet: Uint8Array): { readonly result: number; readonly packet: Uint8Array } {
    const changed = new NativeMemory(packet.length + TEST_GROWTH_BYTES);
    const attribute = new BpfAttr()
      .setUint32s(0, this.fd, 0, packet.length, changed.bytes.length)
      .setPointer(16, new NativeMemory(packet))
      .setPointer(24, changed)
      .setUint32s(32, 1);
    bpf(BpfCommand.testRun, attribute, `test program ${this.name}`);
    const { memory } = attribute;
    return { result: memory.getInt(4), packet: changed.bytes.slice(0, memory.getInt(12)) };
  }

  close(): void {
    libc.close(this.fd);
  }

  [Symbol.dispose](): void {
    this.close();
  }
}

/**
 * Opens the maps that a loaded program uses. The caller must close them. Requires CAP_SYS_ADMIN.
 * @param programId A program ID from `listAttachedPrograms`.
 * @throws {SysError} `EPERM` or `ENOENT`.
 */
export function openProgramMaps(programId: number): BpfMap[] {
  using stack = new DisposableStack();
  const program = stack.adopt(
    openBpfObjectById(BpfCommand.programById, programId, 'program'),
    libc.close,
  );
  const ids = new NativeMemory(MAX_MAPS * 4);
  const info = new NativeMemory(INFO_BYTES);
  info.setInt(52, MAX_MAPS);
  info.setPointer(56, ids);
  readInfo(program, info);
  const count = Math.min(info.getInt(52), MAX_MAPS);
  const maps: BpfMap[] = [];
  for (let i = 0; i < count; i++) maps.push(openMap(ids.getInt(i * 4)));
  return maps;
}

/** Returns the name of the program with the given descriptor. */
export function getBpfProgramName(fd: number): string {
  const info = new NativeMemory(INFO_BYTES);
  readInfo(fd, info);
  return info.getText(64, NAME_BYTES + 1);
}

function openMap(id: number): BpfMap {
  const fd = openBpfObjectById(BpfCommand.mapById, id, 'map');
  const info = new NativeMemory(INFO_BYTES);
  try {
    readInfo(fd, info);
  } catch (error) {
    libc.close(fd);
    throw error;
  }
  const type = info.getInt(0) === MAP_TYPES.array ? 'array' : 'hash';
  return new BpfMap(fd, info.getText(24, 16), {
    type,
    keyBytes: info.getInt(8),
    valueBytes: info.getInt(12),
    maxEntries: info.getInt(16),
  });
}

/** Opens a program or map by ID and returns its descriptor. Requires CAP_SYS_ADMIN. */
export function openBpfObjectById(command: number, id: number, description: string): number {
  return bpf(command, new BpfAttr().setUint32s(0, id), `open ${description} ${id}`);
}

function readInfo(fd: number, info: NativeMemory): void {
  bpf(BpfCommand.info, new BpfAttr().setUint32s(0, fd, INFO_BYTES).setPointer(8, info), 'describe');
}

/** Calls bpf(2), and throws a SysError if it fails. */
export function bpf(command: number, attribute: BpfAttr, description: string): number {
  const result = tryBpfSyscall(command, attribute);
  if (result < 0) throw lastBpfError(description);
  return result;
}

/**
 * Creates the error for the last bpf(2) call. For EPERM, the message names the required
 * capabilities.
 */
function lastBpfError(description: string): SysError {
  const forbidden = errno() === Errno.EPERM;
  return sysError(
    'bpf',
    forbidden ? `${description}: requires CAP_BPF and CAP_NET_ADMIN` : description,
  );
}

let limitRaised = false;

/**
 * Calls bpf(2), retrying if it is interrupted. Returns −1 on failure, with the cause in `errno()`.
 */
export function tryBpfSyscall(command: number, attribute: BpfAttr): number {
  const number = BPF_SYSCALL[process.arch];
  if (number === undefined) {
    throw new WeaveError('bpf-architecture', `eBPF is not supported on ${process.arch}`);
  }
  if (!limitRaised) raiseMemoryLimit();
  for (let tries = 1; ; tries++) {
    const result = syscall(number, command, attribute.memory.bytes, ATTRIBUTE_BYTES);
    const isInterrupted = result < 0 && (errno() === Errno.EAGAIN || errno() === Errno.EINTR);
    if (!isInterrupted || tries === MAX_TRIES) return result;
  }
}

/**
 * Sets this process's RLIMIT_MEMLOCK to unlimited. Kernels before 5.11 count the memory of eBPF
 * maps against this limit, and the default limit is low.
 */
function raiseMemoryLimit(): void {
  limitRaised = true;
  // The result is ignored. An unprivileged process cannot raise RLIMIT_MEMLOCK, and Linux 5.11 and
  // later do not apply the limit to eBPF maps.
  setrlimit(RLIMIT_MEMLOCK, new Uint8Array(16).fill(0xff));
}
