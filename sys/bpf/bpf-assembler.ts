/**
 * Writes eBPF programs instruction by instruction, with labels for jumps. Each instruction is
 * 8 bytes: opcode, registers (destination in the low half), 16-bit offset, 32-bit constant.
 * Source: Documentation/bpf/standardization/instruction-set.rst of the kernel.
 *
 * R1 to R5 hold arguments and are lost by each call, R0 the result; R6 to R9 survive calls. R10
 * points behind the 512 bytes of stack. R1 is the packet's context when the program starts.
 */
import { WeaveError } from '../../core/errors.js';

export type Register = 0 | 1 | 2 | 3 | 4 | 5 | 6 | 7 | 8 | 9 | 10;
/** Bytes of a load or store. */
export type Width = 1 | 2 | 4 | 8;
/** Comparisons of 64-bit numbers without a sign; `bits` is true if both have a bit in common. */
export type Condition = '==' | '!=' | '>' | '>=' | '<' | '<=' | 'bits';

export const INSTRUCTION_BYTES = 8;
const STACK_POINTER: Register = 10;

const CONDITIONS: Readonly<Record<Condition, number>> = {
  '==': 0x10,
  '>': 0x20,
  '>=': 0x30,
  bits: 0x40,
  '!=': 0x50,
  '<': 0xa0,
  '<=': 0xb0,
};
const WIDTHS: Readonly<Record<Width, number>> = { 4: 0x00, 2: 0x08, 1: 0x10, 8: 0x18 };
/** Classes of instructions, and modes of memory access. */
const LOAD = 0x61;
const STORE_CONSTANT = 0x62;
const STORE = 0x63;
const ATOMIC = 0xc3;
const JUMP = 0x05;
const MATH = 0x07;
const BY_REGISTER = 0x08;
/** The constant of a 16-byte load is the descriptor of a map. */
const PSEUDO_MAP = 1;

interface Instruction {
  readonly opcode: number;
  readonly registers: number;
  readonly offset: number;
  readonly constant: number;
  /** Instead of the offset. */
  readonly target?: string;
}

export class BpfAssembler {
  readonly #instructions: Instruction[] = [];
  readonly #labels = new Map<string, number>();

  /** What follows can be jumped to. The verifier wants forward jumps only. */
  label(name: string): this {
    if (this.#labels.has(name)) throw assemblyError(`label "${name}" is there twice`);
    this.#labels.set(name, this.#instructions.length);
    return this;
  }

  copy(to: Register, from: Register): this {
    return this.#put(0xb0 | MATH | BY_REGISTER, to, from, 0, 0);
  }

  /** A signed 32-bit constant, extended to 64 bits. */
  set(to: Register, constant: number): this {
    return this.#put(0xb0 | MATH, to, 0, 0, constant);
  }

  add(to: Register, from: Register): this {
    return this.#put(MATH | BY_REGISTER, to, from, 0, 0);
  }

  addConstant(to: Register, constant: number): this {
    return this.#put(MATH, to, 0, 0, constant);
  }

  multiply(to: Register, constant: number): this {
    return this.#put(0x20 | MATH, to, 0, 0, constant);
  }

  modulo(to: Register, by: Register): this {
    return this.#put(0x90 | MATH | BY_REGISTER, to, by, 0, 0);
  }

  xor(to: Register, from: Register): this {
    return this.#put(0xa0 | MATH | BY_REGISTER, to, from, 0, 0);
  }

  and(to: Register, constant: number): this {
    return this.#put(0x50 | MATH, to, 0, 0, constant);
  }

  shiftLeft(to: Register, bits: number): this {
    return this.#put(0x60 | MATH, to, 0, 0, bits);
  }

  shiftRight(to: Register, bits: number): this {
    return this.#put(0x70 | MATH, to, 0, 0, bits);
  }

  shiftRightBy(to: Register, bits: Register): this {
    return this.#put(0x70 | MATH | BY_REGISTER, to, bits, 0, 0);
  }

  /** Between the machine's order and that of the network; the rest of the register becomes 0. */
  networkOrder(register: Register, bits: 16 | 32 | 64): this {
    return this.#put(0xdc, register, 0, 0, bits);
  }

  load(width: Width, to: Register, base: Register, offset: number): this {
    return this.#put(LOAD | WIDTHS[width], to, base, offset, 0);
  }

  store(width: Width, base: Register, offset: number, from: Register): this {
    return this.#put(STORE | WIDTHS[width], base, from, offset, 0);
  }

  storeConstant(width: Width, base: Register, offset: number, constant: number): this {
    return this.#put(STORE_CONSTANT | WIDTHS[width], base, 0, offset, constant);
  }

  /** Adds to a number of 4 or 8 bytes in memory that other processors change, too. */
  atomicAdd(width: 4 | 8, base: Register, offset: number, from: Register): this {
    return this.#put(ATOMIC | WIDTHS[width], base, from, offset, 0);
  }

  /** The address of a place on the stack, `offset` below its end: negative. */
  stackAddress(to: Register, offset: number): this {
    return this.copy(to, STACK_POINTER).addConstant(to, offset);
  }

  /** @param fd descriptor of a map; it need not stay open once the program is loaded. */
  loadMap(to: Register, fd: number): this {
    this.#put(0x18, to, PSEUDO_MAP, 0, fd);
    return this.#put(0, 0, 0, 0, 0);
  }

  /** @param helper its number in linux/bpf.h. */
  call(helper: number): this {
    return this.#put(0x80 | JUMP, 0, 0, 0, helper);
  }

  /** Ends the program with the value of R0. */
  exit(): this {
    return this.#put(0x90 | JUMP, 0, 0, 0, 0);
  }

  jump(target: string): this {
    return this.#put(JUMP, 0, 0, 0, 0, target);
  }

  jumpIf(register: Register, condition: Condition, constant: number, target: string): this {
    return this.#put(JUMP | CONDITIONS[condition], register, 0, 0, constant, target);
  }

  jumpIfRegister(a: Register, condition: Condition, b: Register, target: string): this {
    return this.#put(JUMP | CONDITIONS[condition] | BY_REGISTER, a, b, 0, 0, target);
  }

  /** The program as the kernel takes it. @throws {WeaveError} for a jump to nowhere. */
  assemble(): Uint8Array {
    const bytes = new Uint8Array(this.#instructions.length * INSTRUCTION_BYTES);
    const view = new DataView(bytes.buffer);
    for (const [index, instruction] of this.#instructions.entries()) {
      const at = index * INSTRUCTION_BYTES;
      view.setUint8(at, instruction.opcode);
      view.setUint8(at + 1, instruction.registers);
      view.setInt16(at + 2, this.#offsetOf(instruction, index), true);
      view.setInt32(at + 4, instruction.constant, true);
    }
    return bytes;
  }

  #offsetOf({ offset, target }: Instruction, index: number): number {
    if (target === undefined) return offset;
    const place = this.#labels.get(target);
    if (place === undefined) throw assemblyError(`there is no label "${target}"`);
    return place - index - 1;
  }

  #put(
    opcode: number,
    destination: Register,
    source: number,
    offset: number,
    constant: number,
    target?: string,
  ): this {
    const registers = destination | (source << 4);
    const jump = target === undefined ? {} : { target };
    this.#instructions.push({ opcode, registers, offset, constant: constant | 0, ...jump });
    return this;
  }
}

const assemblyError = (text: string): WeaveError => new WeaveError('bpf-assembly', text);
