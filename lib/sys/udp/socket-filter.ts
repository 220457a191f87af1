/**
 * Attaches classic BPF programs to sockets, either to select a socket within an SO_REUSEPORT group
 * or to filter received packets. Source: socket(7), linux/filter.h, linux/bpf_common.h.
 */
import { checkSyscall, libc } from '../libc.ts';
import { NativeMemory } from '../native-memory.ts';
import { SO_ATTACH_REUSEPORT_CBPF, SOL_SOCKET } from '../socket-options.ts';

const INSTRUCTION_BYTES = 8;

/**
 * Classic BPF opcodes. A reuseport program sees the UDP payload, and a packet socket filter sees
 * the whole frame.
 */
export const ClassicBpfOpcode = {
  /** Big-endian loads at a fixed offset. If the packet is too short, the program returns 0. */
  loadWord: 0x20,
  loadHalf: 0x28,
  loadByte: 0x30,
  modulo: 0x94,
  jumpIfEqual: 0x15,
  returnConstant: 0x06,
} as const;

/** One classic BPF instruction, with the fields of `struct sock_filter`. */
export type ClassicBpfInstruction = readonly [
  code: number,
  jumpTrue: number,
  jumpFalse: number,
  operand: number,
];

/**
 * Attaches a classic BPF program to a socket. By default, the program applies to the whole
 * SO_REUSEPORT group and returns the index of the socket that should receive the packet. Sockets
 * are numbered in the order in which they were bound.
 * @param option With `SO_ATTACH_FILTER`, the program applies only to this socket and returns the
 *   number of bytes to keep, or 0 to drop the packet.
 */
export function attachSocketFilter(
  fd: number,
  instructions: readonly ClassicBpfInstruction[],
  option = SO_ATTACH_REUSEPORT_CBPF,
): void {
  const program = new NativeMemory(instructions.length * INSTRUCTION_BYTES);
  for (const [i, [code, jumpTrue, jumpFalse, operand]] of instructions.entries()) {
    const at = i * INSTRUCTION_BYTES;
    program.setShort(at, code);
    program.bytes[at + 2] = jumpTrue;
    program.bytes[at + 3] = jumpFalse;
    program.setInt(at + 4, operand);
  }
  // Build a `struct sock_fprog`, which holds the instruction count and a pointer to the
  // instructions.
  const argument = new NativeMemory(16);
  argument.setShort(0, instructions.length);
  argument.setPointer(8, program);
  const result = libc.setsockopt(fd, SOL_SOCKET, option, argument.bytes, argument.bytes.length);
  checkSyscall(result, 'setsockopt', `failed to attach a BPF filter with socket option ${option}`);
}
