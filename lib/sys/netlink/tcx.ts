/**
 * Attaches eBPF programs to interfaces with TCX (Linux 6.6 and later), which has less per-packet
 * overhead than tc filters. Programs stay attached after this process exits. TCX is used only if
 * this process has CAP_SYS_ADMIN, because that capability is needed to identify the programs that
 * are already attached.
 * Source: linux/bpf.h, kernel/bpf/tcx.c.
 */
import {
  BpfAttr,
  BpfCommand,
  bpf,
  getBpfProgramName,
  openBpfObjectById,
  tryBpfSyscall,
} from '../bpf/bpf.ts';
import { Errno, errno, libc } from '../libc.ts';
import { NativeMemory } from '../native-memory.ts';
import { hasErrno } from './netlink.ts';

/** The attach point on an interface: `in` for ingress or `out` for egress. */
export type TcDirection = keyof typeof ATTACH_TYPES;

export interface AttachedProgram {
  readonly id: number;
  readonly name: string;
}

export interface LoadedProgram {
  readonly fd: number;
  readonly name: string;
}

/** The attach types `BPF_TCX_INGRESS` and `BPF_TCX_EGRESS`. */
const ATTACH_TYPES = { in: 46, out: 47 } as const;
const BPF_F_REPLACE = 4;
/** The kernel's limit on the number of programs per attach point. */
const MAX_PROGRAMS = 64;

/**
 * Attaches a program, replacing any program with the same name. Returns false if the kernel lacks
 * TCX or this process lacks CAP_SYS_ADMIN.
 */
export function attachTcx(device: number, direction: TcDirection, program: LoadedProgram): boolean {
  if (!isTcxPermitted()) return false;
  const attribute = new BpfAttr().setUint32s(0, device, program.fd, ATTACH_TYPES[direction]);
  const before = listTcxPrograms(device, direction).find(({ name }) => name === program.name);
  if (before === undefined) {
    if (tryBpfSyscall(BpfCommand.attach, attribute) >= 0) return true;
    if (errno() === Errno.EINVAL) return false;
    bpf(BpfCommand.attach, attribute, `attach program ${program.name}`);
    return true;
  }
  using stack = new DisposableStack();
  const old = stack.adopt(
    openBpfObjectById(BpfCommand.programById, before.id, 'program'),
    libc.close,
  );
  try {
    bpf(
      BpfCommand.attach,
      attribute.setUint32s(12, BPF_F_REPLACE, old),
      `replace program ${program.name}`,
    );
  } catch (error) {
    // The kernel refuses to replace a program with itself.
    if (!hasErrno(error, Errno.EEXIST)) throw error;
  }
  return true;
}

/** Detaches the program with the given name, if it is attached. */
export function detachTcx(device: number, direction: TcDirection, name: string): void {
  for (const program of listTcxPrograms(device, direction)) {
    if (program.name !== name) continue;
    using stack = new DisposableStack();
    const fd = stack.adopt(
      openBpfObjectById(BpfCommand.programById, program.id, 'program'),
      libc.close,
    );
    const attribute = new BpfAttr().setUint32s(0, device, fd, ATTACH_TYPES[direction]);
    bpf(BpfCommand.detach, attribute, `detach program ${name}`);
  }
}

/** Returns the ID and name of each attached program, in execution order. */
export function listTcxPrograms(device: number, direction: TcDirection): AttachedProgram[] {
  const ids = new NativeMemory(MAX_PROGRAMS * 4);
  const attribute = new BpfAttr()
    .setUint32s(0, device, ATTACH_TYPES[direction])
    .setPointer(16, ids)
    .setUint32s(24, MAX_PROGRAMS);
  // The query fails on kernels without TCX.
  if (tryBpfSyscall(BpfCommand.query, attribute) < 0) return [];
  const found = [];
  for (let i = 0; i < attribute.memory.getInt(24); i++) {
    const id = ids.getInt(i * 4);
    const fd = tryBpfSyscall(BpfCommand.programById, new BpfAttr().setUint32s(0, id));
    // Skip programs that this process may not open, or that have just been unloaded.
    if (fd < 0) continue;
    found.push({ id, name: getBpfProgramName(fd) });
    libc.close(fd);
  }
  return found;
}

/**
 * Returns whether this process has CAP_SYS_ADMIN. The check tries to open the eBPF program with ID
 * 0, which never exists. The call fails with ENOENT if the process has the capability, and with
 * EPERM if it does not.
 */
function isTcxPermitted(): boolean {
  tryBpfSyscall(BpfCommand.programById, new BpfAttr());
  return errno() === Errno.ENOENT;
}
