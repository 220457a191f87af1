/**
 * Executes a command as if the kernel had been booted with `ipv6.disable=1`: creating IPv6 sockets
 * fails, and the IPv6 sysctls are hidden.
 *
 *   node without-ipv6.ts PROGRAM ARGUMENT...
 *
 * Source: seccomp(2), "The sock_fprog structure"; linux/bpf_common.h.
 */

import { declareCFunction } from '../../../lib/sys/libc.ts';
import { loadFilter } from './load-filter.ts';

const SET_FD_FLAGS = 2;
const SOCKET_CALL = process.arch === 'arm64' ? 198 : 41;
const AF_INET6 = 10;
const REFUSE = 0x0005_0000 | 97;
const ALLOW = 0x7fff_0000;

const LOAD = 0x20;
const JUMP_IF_EQUAL = 0x15;
const RETURN = 0x06;
/** Classic BPF program. Each instruction is: opcode, jump if true, jump if false, operand. */
const FILTER = [
  [LOAD, 0, 0, 0],
  [JUMP_IF_EQUAL, 0, 3, SOCKET_CALL],
  [LOAD, 0, 0, 16],
  [JUMP_IF_EQUAL, 0, 1, AF_INET6],
  [RETURN, 0, 0, REFUSE],
  [RETURN, 0, 0, ALLOW],
] as const;

const fcntl = declareCFunction<(fd: number, command: number, flags: number) => number>(
  'int fcntl(int, int, int)',
);
const execvp = declareCFunction<(file: string, argv: readonly (string | null)[]) => number>(
  'int execvp(const char*, const char**)',
);

const code = new DataView(new ArrayBuffer(8 * FILTER.length));
for (const [i, [operation, ifTrue, ifFalse, operand]] of FILTER.entries()) {
  code.setUint16(8 * i, operation, true);
  code.setUint8(8 * i + 2, ifTrue);
  code.setUint8(8 * i + 3, ifFalse);
  code.setUint32(8 * i + 4, operand, true);
}
loadFilter(new Uint8Array(code.buffer));

// Clear the close-on-exec flag that Node sets on the standard streams.
for (const fd of [0, 1, 2]) fcntl(fd, SET_FD_FLAGS, 0);
const hide = 'mount -t tmpfs none /proc/sys/net/ipv6; exec "$@"';
const argv = ['unshare', '-m', '--propagation=slave', 'sh', '-c', hide, 'sh'];
execvp('unshare', [...argv, ...process.argv.slice(2), null]);
throw new Error('failed to start unshare');
