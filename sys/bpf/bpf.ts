/**
 * eBPF in the kernel: maps, which programs and this process share, and programs for packets. Both
 * live as long as somebody has a descriptor or, for programs, as long as they are attached; see
 * traffic-control.ts for that. Source: bpf(2), linux/bpf.h (`union bpf_attr`).
 */
import { type SysError, WeaveError } from '../../core/errors.js';
import { declare, Errno, errno, libc, sysError } from '../libc.js';
import { Memory } from '../memory.js';
import { INSTRUCTION_BYTES } from './bpf-assembler.js';

const BPF_SYSCALL: Readonly<Record<string, number>> = { x64: 321, arm64: 280 };
export const Command = {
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
/** Memory is taken by the entry, not for all of them at once. */
const BPF_F_NO_PREALLOC = 1;
const PROGRAM_TYPES = { 'socket-filter': 1, 'traffic-control': 3 } as const;
/** Longest name, without the final zero. */
const NAME_BYTES = 15;
/** More than any field used here, of kernels old and new: the rest is zero. */
const ATTRIBUTE_BYTES = 128;
const INFO_BYTES = 256;
const LOG_BYTES = 1 << 18;
const LOG_LINES = 25;
const MAX_MAPS = 16;
/** What a program may put before a packet. */
const TEST_GROWTH_BYTES = 256;
const RLIMIT_MEMLOCK = 8;
/** The kernel stops checking a program when a signal arrives, such as that of a child's end. */
const MAX_TRIES = 50;

const syscall = declare<(number: number, command: number, at: number, bytes: number) => number>(
  'intptr_t syscall(intptr_t, intptr_t, uintptr_t, uintptr_t)',
);
const setrlimit = declare<(resource: number, limits: number) => number>(
  'int setrlimit(int, uintptr_t)',
);

export interface MapShape {
  readonly type: keyof typeof MAP_TYPES;
  readonly keyBytes: number;
  readonly valueBytes: number;
  readonly maxEntries: number;
}

/** The argument of one call. It keeps the memory that it points to from being collected. */
export class Attribute {
  readonly memory = new Memory(ATTRIBUTE_BYTES);
  readonly #pointedTo: Memory[] = [];

  /** Numbers of 32 bits, from an offset on. */
  set(offset: number, ...values: readonly number[]): this {
    for (const [i, value] of values.entries()) this.memory.setInt(offset + i * 4, value);
    return this;
  }

  point(offset: number, to: Memory): this {
    this.memory.setWord(offset, to.address);
    this.#pointedTo.push(to);
    return this;
  }

  name(offset: number, text: string): this {
    this.memory.setText(offset, text.slice(0, NAME_BYTES));
    return this;
  }
}

/** A table in the kernel. Keys and values are plain bytes. All methods throw `SysError`. */
export class BpfMap {
  readonly fd: number;
  readonly name: string;
  readonly shape: MapShape;
  readonly #key: Memory;
  readonly #next: Memory;
  readonly #value: Memory;
  /** Arguments, made once: key and value, key alone, key and the next one. */
  readonly #element: Attribute;
  readonly #place: Attribute;
  readonly #list: Attribute;

  private constructor(fd: number, name: string, shape: MapShape) {
    this.fd = fd;
    this.name = name;
    this.shape = shape;
    this.#key = new Memory(shape.keyBytes);
    this.#next = new Memory(shape.keyBytes);
    this.#value = new Memory(shape.valueBytes);
    this.#element = new Attribute().set(0, fd).point(8, this.#key).point(16, this.#value);
    this.#place = new Attribute().set(0, fd).point(8, this.#key);
    this.#list = new Attribute().set(0, fd).point(16, this.#next);
  }

  /** @param name at most 15 letters, digits, underscores; for `bpftool`. @throws {SysError} */
  static create(name: string, shape: MapShape): BpfMap {
    const { type, keyBytes, valueBytes, maxEntries } = shape;
    const flags = type === 'hash' ? BPF_F_NO_PREALLOC : 0;
    const attribute = new Attribute()
      .set(0, MAP_TYPES[type], keyBytes, valueBytes, maxEntries, flags)
      .name(28, name);
    return new BpfMap(bpf(Command.createMap, attribute, `map ${name}`), name, shape);
  }

  /** One that exists, of this process or another. @param fd stays the caller's on failure. */
  static adopt(fd: number, name: string, shape: MapShape): BpfMap {
    return new BpfMap(fd, name, shape);
  }

  /** @returns a copy of the value, or null. */
  get(key: Uint8Array): Uint8Array | null {
    this.#key.bytes.set(key);
    if (tryBpf(Command.lookup, this.#element) >= 0) return this.#value.bytes.slice();
    this.#expectAbsent('look up in');
    return null;
  }

  /** All values of an array, one behind the other; by one call since Linux 5.6. */
  values(): Uint8Array {
    const { keyBytes, valueBytes, maxEntries } = this.shape;
    const values = new Memory(maxEntries * valueBytes);
    const attribute = new Attribute()
      .point(8, this.#next)
      .point(16, new Memory(maxEntries * keyBytes))
      .point(24, values)
      .set(32, maxEntries, this.fd);
    const isWhole = tryBpf(Command.lookupBatch, attribute) >= 0;
    for (let index = 0; !isWhole && index < maxEntries; index++) {
      const value = this.get(new Uint8Array(Uint32Array.of(index).buffer));
      if (value !== null) values.bytes.set(value, index * valueBytes);
    }
    return values.bytes;
  }

  set(key: Uint8Array, value: Uint8Array): void {
    this.#key.bytes.set(key);
    this.#value.bytes.set(value);
    bpf(Command.update, this.#element, `write to map ${this.name}`);
  }

  /** @returns false if there was none. */
  delete(key: Uint8Array): boolean {
    this.#key.bytes.set(key);
    if (tryBpf(Command.delete, this.#place) >= 0) return true;
    this.#expectAbsent('delete from');
    return false;
  }

  /** Copies of all keys, in no order. Deletions by others meanwhile may end the list early. */
  keys(): Uint8Array[] {
    const keys: Uint8Array[] = [];
    // Without a key before it, the first.
    this.#list.memory.setWord(8, 0);
    while (keys.length < this.shape.maxEntries && tryBpf(Command.nextKey, this.#list) >= 0) {
      keys.push(this.#next.bytes.slice());
      this.#key.bytes.set(this.#next.bytes);
      this.#list.memory.setWord(8, this.#key.address);
    }
    return keys;
  }

  close(): void {
    libc.close(this.fd);
  }

  #expectAbsent(what: string): void {
    if (errno() !== Errno.ENOENT) throw sysError('bpf', `${what} map ${this.name}`);
  }
}

/** A program that looks at packets and says what becomes of them. */
export class BpfProgram {
  readonly fd: number;
  readonly name: string;

  private constructor(fd: number, name: string) {
    this.fd = fd;
    this.name = name;
  }

  /**
   * @param code from BpfAssembler.
   * @throws {WeaveError} `bpf-refused` with the end of the verifier's log
   * @throws {SysError} where programs may not be loaded at all
   */
  static load(
    name: string,
    code: Uint8Array,
    type: keyof typeof PROGRAM_TYPES = 'traffic-control',
  ): BpfProgram {
    const instructions = new Memory(code.length);
    instructions.bytes.set(code);
    const license = new Memory(4);
    license.setText(0, 'GPL');
    const attribute = new Attribute()
      .set(0, PROGRAM_TYPES[type], code.length / INSTRUCTION_BYTES)
      .point(8, instructions)
      .point(16, license)
      .name(48, name);
    let fd = tryBpf(Command.loadProgram, attribute);
    if (fd >= 0) return new BpfProgram(fd, name);
    // The log takes time, and fails a program if it is too long: only asked for when it is wanted.
    const log = new Memory(LOG_BYTES);
    attribute.set(24, 1, LOG_BYTES).point(32, log);
    fd = tryBpf(Command.loadProgram, attribute);
    if (fd >= 0) return new BpfProgram(fd, name);
    const error = refusal(`load program ${name}`);
    const lines = log.getText(0, LOG_BYTES).trimEnd().split('\n').slice(-LOG_LINES).join('\n');
    if (lines === '') throw error;
    throw new WeaveError('bpf-refused', `${error.message}; the verifier says:\n${lines}`);
  }

  /**
   * Runs it over one packet without a network. @throws {SysError} for kernels before 4.12, or if
   * the packet is shorter than an Ethernet header.
   */
  test(packet: Uint8Array): { readonly result: number; readonly packet: Uint8Array } {
    const sent = new Memory(packet.length);
    sent.bytes.set(packet);
    const changed = new Memory(packet.length + TEST_GROWTH_BYTES);
    const attribute = new Attribute()
      .set(0, this.fd, 0, packet.length, changed.bytes.length)
      .point(16, sent)
      .point(24, changed)
      .set(32, 1);
    bpf(Command.testRun, attribute, `test program ${this.name}`);
    const { memory } = attribute;
    return { result: memory.getInt(4), packet: changed.bytes.slice(0, memory.getInt(12)) };
  }

  close(): void {
    libc.close(this.fd);
  }
}

/**
 * The maps that a loaded program uses, by name; the caller closes them. It takes CAP_SYS_ADMIN.
 * @param programId as traffic-control.ts tells it.
 * @throws {SysError} `EPERM`, `ENOENT`
 */
export function mapsOfProgram(programId: number): BpfMap[] {
  const program = openById(Command.programById, programId, 'program');
  try {
    const ids = new Memory(MAX_MAPS * 4);
    const info = new Memory(INFO_BYTES);
    info.setInt(52, MAX_MAPS);
    info.setWord(56, ids.address);
    readInfo(program, info);
    const count = Math.min(info.getInt(52), MAX_MAPS);
    const maps: BpfMap[] = [];
    for (let i = 0; i < count; i++) maps.push(openMap(ids.getInt(i * 4)));
    return maps;
  } finally {
    libc.close(program);
  }
}

/** @param fd of a program. */
export function programName(fd: number): string {
  const info = new Memory(INFO_BYTES);
  readInfo(fd, info);
  return info.getText(64, NAME_BYTES + 1);
}

function openMap(id: number): BpfMap {
  const fd = openById(Command.mapById, id, 'map');
  const info = new Memory(INFO_BYTES);
  try {
    readInfo(fd, info);
  } catch (error) {
    libc.close(fd);
    throw error;
  }
  const type = info.getInt(0) === MAP_TYPES.array ? 'array' : 'hash';
  return BpfMap.adopt(fd, info.getText(24, 16), {
    type,
    keyBytes: info.getInt(8),
    valueBytes: info.getInt(12),
    maxEntries: info.getInt(16),
  });
}

/** @returns a descriptor. It takes CAP_SYS_ADMIN. @throws {SysError} */
export function openById(command: number, id: number, what: string): number {
  return bpf(command, new Attribute().set(0, id), `open ${what} ${id}`);
}

function readInfo(fd: number, info: Memory): void {
  bpf(Command.info, new Attribute().set(0, fd, INFO_BYTES).point(8, info), 'describe');
}

/** @throws {SysError} */
export function bpf(command: number, attribute: Attribute, what: string): number {
  const result = tryBpf(command, attribute);
  if (result < 0) throw refusal(what);
  return result;
}

/** The error of the last call, with what may be missing. */
function refusal(what: string): SysError {
  const forbidden = errno() === Errno.EPERM;
  return sysError('bpf', forbidden ? `${what}: it takes CAP_BPF and CAP_NET_ADMIN` : what);
}

let limitRaised = false;

/** @returns −1 on failure, with the reason in `errno()`. */
export function tryBpf(command: number, attribute: Attribute): number {
  const number = BPF_SYSCALL[process.arch];
  if (number === undefined) {
    throw new WeaveError('bpf-architecture', `eBPF is not supported here on ${process.arch}`);
  }
  if (!limitRaised) raiseMemoryLimit();
  for (let tries = 1; ; tries++) {
    const result = syscall(number, command, attribute.memory.address, ATTRIBUTE_BYTES);
    const isInterrupted = result < 0 && (errno() === Errno.EAGAIN || errno() === Errno.EINTR);
    if (!isInterrupted || tries === MAX_TRIES) return result;
  }
}

/** Kernels before 5.11 count maps as locked memory, of which little is allowed by default. */
function raiseMemoryLimit(): void {
  limitRaised = true;
  const limits = new Memory(16);
  limits.bytes.fill(0xff);
  // Without the right to do so it stays as it is, which newer kernels don't mind.
  setrlimit(RLIMIT_MEMLOCK, limits.address);
}
