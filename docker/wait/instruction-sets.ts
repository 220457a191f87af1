/**
 * Encodes the few x86-64 and arm64 instructions that the wait program needs.
 * Source: Intel SDM volume 2; Arm Architecture Reference Manual, C6.2; syscall(2).
 */

export type CpuArchitecture = 'x64' | 'arm64';
type Bytes = readonly number[];

/** Linux system call numbers. */
export const SYSCALLS = {
  write: { x64: 1, arm64: 64 },
  ioctl: { x64: 16, arm64: 29 },
  socket: { x64: 41, arm64: 198 },
  execve: { x64: 59, arm64: 221 },
  exit: { x64: 60, arm64: 93 },
  sigprocmask: { x64: 14, arm64: 135 },
  sigtimedwait: { x64: 128, arm64: 137 },
} as const;

/**
 * An instruction encoder. Registers are given by hardware number. Jump distances are in bytes
 * from the start of the returned code, and do not affect its length.
 */
export interface InstructionSet {
  readonly elfMachine: number;
  /** The registers available for program variables. System calls do not overwrite them. */
  readonly variables: readonly number[];
  readonly syscallArguments: readonly number[];
  readonly syscallNumber: number;
  readonly syscallResult: number;
  readonly stackPointer: number;
  readonly syscall: Bytes;
  /** Loads a constant from 0 to 2^31 - 1. */
  constant(target: number, value: number): Bytes;
  /** Computes `target = source + value`, for a value from 0 to 4095. */
  add(target: number, source: number, value: number): Bytes;
  loadPointer(target: number, address: number): Bytes;
  loadByte(target: number, address: number): Bytes;
  storeByte(source: number, address: number): Bytes;
  jump(distance: number): Bytes;
  /**
   * Compares a register with a value from -4095 to 4095. Jumps on equality if `isEqual` is true,
   * and on inequality otherwise.
   */
  branch(register: number, isEqual: boolean, value: number, distance: number): Bytes;
  /** Jumps if the bit with the given index, from 0 to 30, is set. */
  branchIfBit(register: number, bit: number, distance: number): Bytes;
}

/** Encodes 32-bit words in little-endian byte order. */
export const words = (...values: readonly number[]): Bytes =>
  values.flatMap((value) => [0, 8, 16, 24].map((shift) => (value >>> shift) & 0xff));

/** Returns the REX prefix for 64-bit operands. */
const rex = (reg: number, rm: number): number => 0x48 | ((reg >> 3) << 2) | (rm >> 3);

/** Encodes an x86-64 instruction whose operands are a register and a 32-bit immediate. */
function withImmediate(opcode: number, extension: number, rm: number, value: number): Bytes {
  return [rex(0, rm), opcode, 0xc0 | (extension << 3) | (rm & 7), ...words(value)];
}

/** Encodes an x86-64 instruction whose operands are a register and `[base + offset]`. */
function withMemory(opcode: Bytes, reg: number, base: number, offset = 0): Bytes {
  const [modRm, sib] = [0x84 | ((reg & 7) << 3), 0x20 | (base & 7)];
  return [rex(reg, base), ...opcode, modRm, sib, ...words(offset)];
}

/** Appends the displacement of an x86-64 jump, which counts from the end of the instruction. */
function withDistance(code: Bytes, distance: number): Bytes {
  return [...code, ...words(distance - code.length - 4)];
}

const JE = [0x0f, 0x84];
const JNE = [0x0f, 0x85];

const x64: InstructionSet = {
  elfMachine: 62,
  variables: [3, 5, 8, 9, 12, 13, 14, 15], // rbx, rbp, r8, r9, r12 to r15
  syscallArguments: [7, 6, 2, 10], // rdi, rsi, rdx, r10
  syscallNumber: 0, // rax
  syscallResult: 0,
  stackPointer: 4,
  syscall: [0x0f, 0x05],
  constant: (target, value) => withImmediate(0xc7, 0, target, value), // mov
  add: (target, source, value) => withMemory([0x8d], target, source, value), // lea
  loadPointer: (target, address) => withMemory([0x8b], target, address), // mov
  loadByte: (target, address) => withMemory([0x0f, 0xb6], target, address), // movzx
  storeByte: (source, address) => withMemory([0x88], source, address), // mov
  jump: (distance) => withDistance([0xe9], distance), // jmp
  branch(register, isEqual, value, distance) {
    const cmp = withImmediate(0x81, 7, register, value);
    return withDistance([...cmp, ...(isEqual ? JE : JNE)], distance);
  },
  branchIfBit(register, bit, distance) {
    const test = withImmediate(0xf7, 0, register, 1 << bit);
    return withDistance([...test, ...JNE], distance);
  },
};

/** Converts a distance in bytes to an arm64 branch offset of the given width. */
const branchOffset = (distance: number, bits: number): number => (distance >> 2) & (2 ** bits - 1);

const arm64: InstructionSet = {
  elfMachine: 183,
  variables: [19, 20, 21, 22, 23, 24, 25, 26],
  syscallArguments: [0, 1, 2, 3],
  syscallNumber: 8,
  syscallResult: 0,
  stackPointer: 31,
  syscall: words(0xd4000001), // svc 0
  constant: (target, value) =>
    words(
      0xd2800000 | ((value & 0xffff) << 5) | target, // movz
      0xf2a00000 | ((value >>> 16) << 5) | target, // movk, lsl 16
    ),
  add: (target, source, value) => words(0x91000000 | (value << 10) | (source << 5) | target),
  loadPointer: (target, address) => words(0xf9400000 | (address << 5) | target), // ldr
  loadByte: (target, address) => words(0x39400000 | (address << 5) | target), // ldrb
  storeByte: (source, address) => words(0x39000000 | (address << 5) | source), // strb
  jump: (distance) => words(0x14000000 | branchOffset(distance, 26)), // b
  branch: (register, isEqual, value, distance) =>
    words(
      (value < 0 ? 0xb100001f : 0xf100001f) | (Math.abs(value) << 10) | (register << 5), // cmn, cmp
      0x54000000 | (branchOffset(distance - 4, 19) << 5) | (isEqual ? 0 : 1), // b.eq, b.ne
    ),
  branchIfBit: (register, bit, distance) =>
    words(0x37000000 | (bit << 19) | (branchOffset(distance, 14) << 5) | register), // tbnz
};

export const INSTRUCTION_SETS: Readonly<Record<CpuArchitecture, InstructionSet>> = { x64, arm64 };
