/**
 * A minimal eBPF assembler with labels. Each instruction is 8 bytes: opcode, registers (destination
 * in the low nibble), 16-bit offset and 32-bit immediate.
 * Source: Documentation/bpf/standardization/instruction-set.rst of the kernel.
 *
 * R1 to R5 hold call arguments and are clobbered by calls. R0 holds the result, and R6 to R9 are
 * preserved. R10 is the frame pointer of the 512-byte stack. On entry, R1 points to the packet
 * context.
 */
import { WeaveError } from '../../core/errors.ts';

export type Register = 0 | 1 | 2 | 3 | 4 | 5 | 6 | 7 | 8 | 9 | 10;
/** Size of a load or store in bytes. */
export type BpfAccessWidth = 1 | 2 | 4 | 8;
/**
 * The condition of an eBPF conditional jump. Comparisons are unsigned and use 64 bits. The
 * condition `bits` (BPF_JSET) is true if the bitwise AND of the operands is not zero.
 */
export type BpfJumpCondition = '==' | '!=' | '>' | '>=' | '<' | '<=' | 'bits';

export const BPF_INSTRUCTION_BYTES = 8;
const STACK_POINTER: Register = 10;

const CONDITIONS: Readonly<Record<BpfJumpCondition, number>> = {
  '==': 0x10,
  '>': 0x20,
  '>=': 0x30,
  bits: 0x40,
  '!=': 0x50,
  '<': 0xa0,
  '<=': 0xb0,
};
const WIDTHS: Readonly<Record<BpfAccessWidth, number>> = { 4: 0x00, 2: 0x08, 1: 0x10, 8: 0x18 };
/**
 * The following constants are parts of eBPF opcodes. They are combined with bitwise OR to form an
 * opcode.
 */
const LOAD = 0x61;
const STORE_CONSTANT = 0x62;
const STORE = 0x63;
const ATOMIC = 0xc3;
const JUMP = 0x05;
const MATH = 0x07;
const BY_REGISTER = 0x08;
/** BPF_PSEUDO_MAP_FD: the immediate of a 16-byte load instruction is a map's file descriptor. */
const PSEUDO_MAP = 1;

interface BpfInstruction {
  readonly opcode: number;
  readonly registers: number;
  readonly offset: number;
  readonly constant: number;
  /** For a jump instruction, the label to jump to. `assemble` converts the label to an offset. */
  readonly jumpLabel: string | undefined;
}

export class BpfAssembler {
  readonly #instructions: BpfInstruction[] = [];
  readonly #labels = new Map<string, number>();

  /**
   * Defines a label at the next instruction, so that jumps can refer to that instruction by name.
   */
  label(name: string): this {
    if (this.#labels.has(name)) throw assemblyError(`duplicate label "${name}" in eBPF program`);
    this.#labels.set(name, this.#instructions.length);
    return this;
  }

  copy(to: Register, from: Register): this {
    return this.#emit(0xb0 | MATH | BY_REGISTER, to, from, 0, 0);
  }

  /** Loads a signed 32-bit constant, sign-extended to 64 bits. */
  set(to: Register, constant: number): this {
    return this.#emit(0xb0 | MATH, to, 0, 0, constant);
  }

  add(to: Register, from: Register): this {
    return this.#emit(MATH | BY_REGISTER, to, from, 0, 0);
  }

  addConstant(to: Register, constant: number): this {
    return this.#emit(MATH, to, 0, 0, constant);
  }

  multiply(to: Register, constant: number): this {
    return this.#emit(0x20 | MATH, to, 0, 0, constant);
  }

  modulo(to: Register, by: Register): this {
    return this.#emit(0x90 | MATH | BY_REGISTER, to, by, 0, 0);
  }

  xor(to: Register, from: Register): this {
    return this.#emit(0xa0 | MATH | BY_REGISTER, to, from, 0, 0);
  }

  and(to: Register, constant: number): this {
    return this.#emit(0x50 | MATH, to, 0, 0, constant);
  }

  shiftLeft(to: Register, bits: number): this {
    return this.#emit(0x60 | MATH, to, 0, 0, bits);
  }

  shiftRight(to: Register, bits: number): this {
    return this.#emit(0x70 | MATH, to, 0, 0, bits);
  }

  shiftRightBy(to: Register, bits: Register): this {
    return this.#emit(0x70 | MATH | BY_REGISTER, to, bits, 0, 0);
  }

  /**
   * Converts the low bits of a register between host and network byte order, and clears the
   * remaining bits.
   */
  networkOrder(register: Register, bits: 16 | 32 | 64): this {
    return this.#emit(0xdc, register, 0, 0, bits);
  }

  load(width: BpfAccessWidth, to: Register, base: Register, offset: number): this {
    return this.#emit(LOAD | WIDTHS[width], to, base, offset, 0);
  }

  store(width: BpfAccessWidth, base: Register, offset: number, from: Register): this {
    return this.#emit(STORE | WIDTHS[width], base, from, offset, 0);
  }

  storeConstant(width: BpfAccessWidth, base: Register, offset: number, constant: number): this {
    return this.#emit(STORE_CONSTANT | WIDTHS[width], base, 0, offset, constant);
  }

  /** Atomically adds a register to a 4- or 8-byte value in memory. */
  atomicAdd(width: 4 | 8, base: Register, offset: number, from: Register): this {
    return this.#emit(ATOMIC | WIDTHS[width], base, from, offset, 0);
  }

  /**
   * Loads the address of a stack slot. `offset` is relative to the frame pointer and must be
   * negative.
   */
  stackAddress(to: Register, offset: number): this {
    return this.copy(to, STACK_POINTER).addConstant(to, offset);
  }

  /**
   * Emits an instruction that loads a reference to the eBPF map `fd` into a register. The map's
   * descriptor must stay open until the program has been loaded into the kernel.
   */
  loadMap(to: Register, fd: number): this {
    this.#emit(0x18, to, PSEUDO_MAP, 0, fd);
    return this.#emit(0, 0, 0, 0, 0);
  }

  /** Calls a kernel helper function, identified by its number in linux/bpf.h. */
  call(helper: number): this {
    return this.#emit(0x80 | JUMP, 0, 0, 0, helper);
  }

  /** Exits the program, returning the value in R0. */
  exit(): this {
    return this.#emit(0x90 | JUMP, 0, 0, 0, 0);
  }

  jump(jumpLabel: string): this {
    return this.#emit(JUMP, 0, 0, 0, 0, jumpLabel);
  }

  jumpIf(
    register: Register,
    condition: BpfJumpCondition,
    constant: number,
    jumpLabel: string,
  ): this {
    return this.#emit(JUMP | CONDITIONS[condition], register, 0, 0, constant, jumpLabel);
  }

  jumpIfRegister(a: Register, condition: BpfJumpCondition, b: Register, jumpLabel: string): this {
    return this.#emit(JUMP | CONDITIONS[condition] | BY_REGISTER, a, b, 0, 0, jumpLabel);
  }

  /**
   * Resolves the labels and returns the bytecode.
   * @throws {WeaveError} If a jump refers to an undefined label.
   */
  assemble(): Uint8Array {
    const bytes = new Uint8Array(this.#instructions.length * BPF_INSTRUCTION_BYTES);
    const view = new DataView(bytes.buffer);
    for (const [index, instruction] of this.#instructions.entries()) {
      const at = index * BPF_INSTRUCTION_BYTES;
      view.setUint8(at, instruction.opcode);
      view.setUint8(at + 1, instruction.registers);
      view.setInt16(at + 2, this.#offsetOf(instruction, index), true);
      view.setInt32(at + 4, instruction.constant, true);
    }
    return bytes;
  }

  #offsetOf({ offset, jumpLabel }: BpfInstruction, index: number): number {
    if (jumpLabel === undefined) return offset;
    const place = this.#labels.get(jumpLabel);
    if (place === undefined) throw assemblyError(`undefined label "${jumpLabel}" in eBPF program`);
    return place - index - 1;
  }

  #emit(
    opcode: number,
    destination: Register,
    source: number,
    offset: number,
    constant: number,
    jumpLabel?: string,
  ): this {
    const registers = destination | (source << 4);
    this.#instructions.push({ opcode, registers, offset, constant: constant | 0, jumpLabel });
    return this;
  }
}

const assemblyError = (text: string): WeaveError => new WeaveError('bpf-assembly', text);
