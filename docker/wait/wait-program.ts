/**
 * Generates `/w/w`, the entry point of containers that are created through the API proxy. It waits
 * until the router has marked the container's interface as ready, and then executes its arguments.
 *
 * An image may contain neither a shell nor a C library, so the program is a static executable that
 * only makes system calls. It is assembled at run time, like the router's eBPF programs.
 * Source: netdevice(7), sigtimedwait(2), execvp(3).
 */
import { constants } from 'node:os';
import { WORKLOAD_INTERFACE_NAME, WORKLOAD_READY_FLAG } from '../../host/linux/interface-names.js';
import { Assembler, BUFFER_ADDRESS } from './assembler.js';
import { type CpuArchitecture, words } from './instruction-sets.js';

type Program = Assembler<'argv' | 'envp' | 'path' | 'from' | 'to' | 'value' | 'polls' | 'socket'>;

const POLL_INTERVAL_MS = 20;
const NOTICE_AFTER_MS = 10_000;
const NOTICE = `Weave Net: waiting for the router to attach this container; run "weave status" on the host\n`;

const { SIGINT, SIGTERM } = constants.signals;
const { EACCES, ENOENT, ENOTDIR } = constants.errno;
const [AF_INET, SOCK_DGRAM, SOCK_CLOEXEC] = [2, 2, 0x8_0000];
const [SIG_BLOCK, SIG_SETMASK, SIGSET_BYTES] = [0, 2, 8];
const [SIOCGIFFLAGS, IFREQ_BYTES, IFREQ_FLAGS_OFFSET] = [0x8913, 40, 16];
const STDERR = 2;
const POINTER_BYTES = 8;

const ascii = (character: string): number => character.charCodeAt(0);

/**
 * Assembles the `/w/w` program, and returns the contents of its ELF file.
 * @param waits If false, the program executes its arguments immediately.
 */
export function buildWaitProgram(architecture: CpuArchitecture, waits: boolean): Buffer {
  const program: Program = new Assembler(architecture);
  if (waits) waitForInterface(program);
  readArguments(program);
  executeCommand(program);
  return program.link();
}

function waitForInterface(p: Program): void {
  const request = p.data(WORKLOAD_INTERFACE_NAME.padEnd(IFREQ_BYTES, '\0'));
  const interval = p.data(words(0, 0, POLL_INTERVAL_MS * 1e6, 0));
  const signals = p.data(words((1 << (SIGINT - 1)) | (1 << (SIGTERM - 1)), 0));
  const previousMask = p.data(words(0, 0));
  // The kernel discards unhandled signals for PID 1 unless they are blocked. Block them and wait
  // for them, so that `docker stop` works promptly.
  p.syscall('sigprocmask', [SIG_BLOCK, signals, previousMask, SIGSET_BYTES]);
  p.syscall('socket', [AF_INET, SOCK_DGRAM | SOCK_CLOEXEC], 'socket');
  p.set('polls', 0);

  p.label('poll');
  // While the interface does not exist, the call fails and the flags remain zero.
  p.syscall('ioctl', ['socket', SIOCGIFFLAGS, request]);
  p.set('from', request + IFREQ_FLAGS_OFFSET);
  p.readByte('value', 'from');
  p.jumpIfFlag('value', WORKLOAD_READY_FLAG, 'ready');
  p.syscall('sigtimedwait', [signals, 0, interval, SIGSET_BYTES], 'value');
  p.jumpIf('value', '==', SIGINT, 'interrupted');
  p.jumpIf('value', '==', SIGTERM, 'interrupted');
  p.add('polls', 1);
  p.jumpIf('polls', '!=', NOTICE_AFTER_MS / POLL_INTERVAL_MS, 'poll');
  print(p, NOTICE);
  p.jump('poll');

  p.label('interrupted');
  p.add('value', 128);
  p.syscall('exit', ['value']);

  p.label('ready');
  p.syscall('sigprocmask', [SIG_SETMASK, previousMask, 0, SIGSET_BYTES]);
}

/** Points `argv` to the command, `envp` to the environment, and `path` to the value of PATH. */
function readArguments(p: Program): void {
  // The stack holds argc, this program's name, its arguments, NULL, the environment and NULL.
  p.setToStackAddress('argv', 2 * POINTER_BYTES);
  p.set('envp', 'argv');
  p.loadPointer('value', 'argv');
  p.jumpIf('value', '!=', 0, 'skip argument');
  print(p, 'No command specified\n');
  p.syscall('exit', [127]);

  p.label('skip argument');
  p.loadPointer('value', 'envp');
  p.add('envp', POINTER_BYTES);
  p.jumpIf('value', '!=', 0, 'skip argument');

  p.set('path', p.data('/usr/bin:/bin'));
  p.set('to', 'envp');
  p.label('next variable');
  p.loadPointer('from', 'to');
  p.add('to', POINTER_BYTES);
  p.jumpIf('from', '==', 0, 'end of environment');
  for (const character of 'PATH=') {
    p.readByte('value', 'from');
    p.jumpIf('value', '!=', ascii(character), 'next variable');
  }
  p.set('path', 'from');
  p.label('end of environment');
}

/** Executes the command, searching PATH unless its name contains a slash. */
function executeCommand(p: Program): void {
  p.loadPointer('from', 'argv');
  p.label('find slash');
  p.readByte('value', 'from');
  p.jumpIf('value', '==', 0, 'next directory');
  p.jumpIf('value', '!=', ascii('/'), 'find slash');
  p.loadPointer('from', 'argv');
  p.syscall('execve', ['from', 'argv', 'envp'], 'value');
  p.jump('failed');

  p.label('next directory');
  p.jumpIf('path', '==', 0, 'not in path');
  buildNextCandidate(p);
  p.syscall('execve', [BUFFER_ADDRESS, 'argv', 'envp'], 'value');
  for (const errno of [ENOENT, ENOTDIR, EACCES]) p.jumpIf('value', '==', -errno, 'next directory');

  p.label('failed');
  p.jumpIf('value', '==', -ENOENT, 'missing');
  p.jumpIf('value', '==', -EACCES, 'denied');
  // The exit codes are the same as those of `docker run`.
  fail(p, 'other error', 'cannot execute the file; check its format and architecture', 126);
  fail(p, 'denied', 'permission denied', 126);
  fail(p, 'missing', 'no such file or directory', 127);
  fail(p, 'not in path', 'executable file not found in $PATH', 127);
}

/**
 * Emits code that writes `DIRECTORY/COMMAND` to the buffer, using the next directory in PATH. The
 * code advances `path` to the following entry, or sets it to 0 after the last entry.
 */
function buildNextCandidate(p: Program): void {
  p.set('to', BUFFER_ADDRESS);
  // An empty PATH entry means the working directory, so no slash is appended to it.
  p.set('from', 0);
  p.label('copy directory');
  p.readByte('value', 'path');
  p.jumpIf('value', '==', ascii(':'), 'append slash');
  p.jumpIf('value', '==', 0, 'last directory');
  p.writeByte('value', 'to');
  p.set('from', ascii('/'));
  p.jump('copy directory');
  p.label('last directory');
  p.set('path', 0);
  p.label('append slash');
  p.jumpIf('from', '==', 0, 'append command');
  p.writeByte('from', 'to');
  p.label('append command');
  p.loadPointer('from', 'argv');
  p.label('copy command');
  p.readByte('value', 'from');
  p.writeByte('value', 'to');
  p.jumpIf('value', '!=', 0, 'copy command');
}

/** Defines a label at which the program prints `exec: "COMMAND": REASON` and exits. */
function fail(p: Program, label: string, reason: string, exitCode: number): void {
  p.label(label);
  print(p, 'exec: "');
  p.loadPointer('from', 'argv');
  p.label(`${label}: command`);
  p.set('to', 'from');
  p.readByte('value', 'from');
  p.jumpIf('value', '==', 0, `${label}: reason`);
  p.syscall('write', [STDERR, 'to', 1]);
  p.jump(`${label}: command`);
  p.label(`${label}: reason`);
  print(p, `": ${reason}\n`);
  p.syscall('exit', [exitCode]);
}

function print(p: Program, text: string): void {
  p.syscall('write', [STDERR, p.data(text), text.length]);
}
