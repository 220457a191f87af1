/**
 * Assembles a static Linux executable from architecture-independent instructions.
 * Source: elf(5).
 */
import {
  type CpuArchitecture,
  INSTRUCTION_SETS,
  type InstructionSet,
  SYSCALLS,
  words,
} from './instruction-sets.js';

const CODE_ADDRESS = 0x40_0000;
const DATA_ADDRESS = 0x50_0000;
/** The size of the ELF header and three program headers. The data follows them in the file. */
const HEADER_BYTES = 64 + 3 * 56;
/** The alignment of segments, which is the largest page size of arm64. */
const PAGE_BYTES = 0x1_0000;
/** The address of a zero-filled buffer. Its pages use memory only once they are written. */
export const BUFFER_ADDRESS = DATA_ADDRESS + PAGE_BYTES;
/**
 * The size of the scratch buffer. It has room for a PATH entry and a command name, even if both
 * have the maximum string length that execve(2) accepts.
 */
const BUFFER_BYTES = 65 * PAGE_BYTES;
const [PT_LOAD, PT_GNU_STACK] = [1, 0x6474e551];
const [READ_EXECUTE, READ_WRITE] = [5, 6];

/** @template Variable The names of the program's variables. Each one occupies a register. */
export class Assembler<Variable extends string> {
  readonly #architecture: CpuArchitecture;
  readonly #cpu: InstructionSet;
  readonly #variables: Variable[] = [];
  readonly #code: number[] = [];
  readonly #data: number[] = [];
  readonly #labels = new Map<string, number>();
  /** Functions that fill in the jump distances once all labels are known. */
  readonly #fixups: (() => void)[] = [];

  constructor(architecture: CpuArchitecture) {
    this.#architecture = architecture;
    this.#cpu = INSTRUCTION_SETS[architecture];
  }

  /** Adds writable data, followed by at least one zero byte, and returns its address. */
  data(content: string | readonly number[]): number {
    const address = DATA_ADDRESS + HEADER_BYTES + this.#data.length;
    const bytes = Buffer.from(content);
    this.#data.push(...bytes, ...Buffer.alloc(8 - (bytes.length % 8)));
    return address;
  }

  label(name: string): void {
    this.#labels.set(name, this.#code.length);
  }

  set(target: Variable, source: Variable | number): void {
    this.#move(this.#register(target), source);
  }

  setToStackAddress(target: Variable, offset: number): void {
    this.#code.push(...this.#cpu.add(this.#register(target), this.#cpu.stackPointer, offset));
  }

  add(target: Variable, value: number): void {
    this.#code.push(...this.#cpu.add(this.#register(target), this.#register(target), value));
  }

  loadPointer(target: Variable, address: Variable): void {
    this.#code.push(...this.#cpu.loadPointer(this.#register(target), this.#register(address)));
  }

  /** Loads the byte at `cursor`, and advances the cursor. */
  readByte(target: Variable, cursor: Variable): void {
    this.#code.push(...this.#cpu.loadByte(this.#register(target), this.#register(cursor)));
    this.add(cursor, 1);
  }

  /** Stores a byte at `cursor`, and advances the cursor. */
  writeByte(source: Variable, cursor: Variable): void {
    this.#code.push(...this.#cpu.storeByte(this.#register(source), this.#register(cursor)));
    this.add(cursor, 1);
  }

  jump(label: string): void {
    this.#jumpTo(label, (distance) => this.#cpu.jump(distance));
  }

  jumpIf(variable: Variable, test: '==' | '!=', value: number, label: string): void {
    const register = this.#register(variable);
    this.#jumpTo(label, (distance) => this.#cpu.branch(register, test === '==', value, distance));
  }

  /** Jumps if `flag`, which must be a power of two, is set in the variable. */
  jumpIfFlag(variable: Variable, flag: number, label: string): void {
    const register = this.#register(variable);
    this.#jumpTo(label, (distance) => this.#cpu.branchIfBit(register, Math.log2(flag), distance));
  }

  /** Makes a system call. If the call fails, `result` receives the negated error number. */
  syscall(
    name: keyof typeof SYSCALLS,
    args: readonly (Variable | number)[],
    result?: Variable,
  ): void {
    const cpu = this.#cpu;
    for (const [index, register] of cpu.syscallArguments.entries()) {
      this.#move(register, args[index] ?? 0);
    }
    this.#move(cpu.syscallNumber, SYSCALLS[name][this.#architecture]);
    this.#code.push(...cpu.syscall);
    if (result) this.#code.push(...cpu.add(this.#register(result), cpu.syscallResult, 0));
  }

  /**
   * Resolves the jumps and returns the ELF executable. Its program headers map the file twice: once
   * as code, and once as writable data.
   */
  link(): Buffer {
    for (const fixup of this.#fixups) fixup();
    const codeOffset = HEADER_BYTES + this.#data.length;
    const size = codeOffset + this.#code.length;
    const longs = (...values: number[]) => values.flatMap((value) => words(value, 0));
    const shorts = (...values: number[]) => values.flatMap((value) => words(value).slice(0, 2));
    const segment = (flags: number, address: number, memoryBytes: number) => [
      ...words(PT_LOAD, flags),
      ...longs(0, address, address, size, memoryBytes, PAGE_BYTES),
    ];
    return Buffer.from([
      ...Buffer.from('\x7fELF\x02\x01\x01'.padEnd(16, '\0')), // 64-bit, little-endian, version 1
      ...shorts(2, this.#cpu.elfMachine), // ET_EXEC, e_machine
      ...words(1), // e_version
      ...longs(CODE_ADDRESS + codeOffset, 64, 0), // e_entry, e_phoff, e_shoff
      ...words(0), // e_flags
      ...shorts(64, 56, 3, 0, 0, 0), // e_ehsize, e_phentsize, e_phnum, and no sections
      ...segment(READ_EXECUTE, CODE_ADDRESS, size),
      ...segment(READ_WRITE, DATA_ADDRESS, PAGE_BYTES + BUFFER_BYTES),
      ...words(PT_GNU_STACK, READ_WRITE),
      ...longs(0, 0, 0, 0, 0, 0),
      ...this.#data,
      ...this.#code,
    ]);
  }

  #register(variable: Variable): number {
    if (!this.#variables.includes(variable)) this.#variables.push(variable);
    const register = this.#cpu.variables[this.#variables.indexOf(variable)];
    if (register === undefined) throw new Error(`no register is free for "${variable}"`);
    return register;
  }

  #move(register: number, source: Variable | number): void {
    if (typeof source === 'number') this.#code.push(...this.#cpu.constant(register, source));
    else this.#code.push(...this.#cpu.add(register, this.#register(source), 0));
  }

  #jumpTo(label: string, encode: (distance: number) => readonly number[]): void {
    const start = this.#code.length;
    this.#code.push(...encode(0));
    this.#fixups.push(() => {
      const target = this.#labels.get(label);
      if (target === undefined) throw new Error(`the label "${label}" is not defined`);
      const bytes = encode(target - start);
      this.#code.splice(start, bytes.length, ...bytes);
    });
  }
}
