/** Runs an external program in a network namespace, with limits on time and output. */
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { closeSync } from 'node:fs';
import { WeaveError } from '../../lib/core/errors.ts';
import { openMemoryFile } from '../../lib/sys/memory-file.ts';
import { type NetnsHandle, runInsideNetns } from './netns-manager.ts';

export interface ProgramResult {
  readonly exitCode: number;
  readonly stdout: string;
  /** The standard error output, with surrounding whitespace removed. */
  readonly stderr: string;
}

interface RunProgramOptions {
  readonly program: string;
  readonly args: readonly string[];
  readonly netns: NetnsHandle;
  readonly input?: string | undefined;
  /**
   * The Debian package that provides the program. If the program is missing, the error message
   * suggests installing this package.
   */
  readonly debianPackage: string;
  readonly onStart?: (pid: number) => void;
}

/**
 * The timeout for an external program. It is generous because another process may hold the nftables
 * lock, and large rulesets take seconds to load on a busy host. A shorter timeout would not help,
 * because the retry would be just as slow.
 */
const PROGRAM_TIMEOUT_MS = 120_000;
/**
 * The maximum size of a program's output. It is enough for a detailed listing of several thousand
 * interfaces.
 */
const MAX_OUTPUT_BYTES = 64 * 1024 * 1024;

/**
 * Runs a program in a network namespace, with limits on time and output. Returns its result, even
 * if the exit code is non-zero.
 * @throws {WeaveError} `tool-missing`, `tool-timeout`, `tool-output-too-long` or `tool-failed`.
 */
export async function runProgram(run: RunProgramOptions): Promise<ProgramResult> {
  const child = spawnProgram(run);
  if (child.pid !== undefined) run.onStart?.(child.pid);
  let failure: WeaveError | undefined;
  const kill = (code: string, message: string): void => {
    failure ??= new WeaveError(code, message);
    child.kill('SIGKILL');
  };
  const collect = (stream: NodeJS.ReadableStream | null): (() => string) => {
    const chunks: Buffer[] = [];
    let size = 0;
    stream?.on('data', (chunk: Buffer) => {
      size += chunk.length;
      if (size <= MAX_OUTPUT_BYTES) chunks.push(chunk);
      else kill('tool-output-too-long', `the output of "${run.program}" exceeded the size limit`);
    });
    return () => Buffer.concat(chunks).toString('utf8');
  };
  const stdout = collect(child.stdout);
  const stderr = collect(child.stderr);
  // The `timeout` option of `spawn` would leave its timer running if the program cannot be started.
  const timer = setTimeout(() => {
    kill('tool-timeout', `"${run.program}" did not finish within ${PROGRAM_TIMEOUT_MS / 1000} s`);
  }, PROGRAM_TIMEOUT_MS);
  try {
    await once(child, 'close');
  } catch (error) {
    throw startError(run, error as NodeJS.ErrnoException);
  } finally {
    clearTimeout(timer);
  }
  if (failure !== undefined) throw failure;
  if (child.exitCode === null) {
    throw new WeaveError('tool-failed', `"${run.program}" was killed by ${child.signalCode}`);
  }
  return { exitCode: child.exitCode, stdout: stdout(), stderr: stderr().trim() };
}

/** Spawns the program. The child inherits the network namespace of the calling thread. */
function spawnProgram({ program, args, netns, input }: RunProgramOptions): ChildProcess {
  const path = `${process.env['PATH'] ?? ''}:/usr/sbin:/sbin:/usr/bin:/bin`;
  const env = { PATH: path, LC_ALL: 'C' };
  using stack = new DisposableStack();
  const stdin = input === undefined ? 'ignore' : stack.adopt(openMemoryFile(input), closeSync);
  return runInsideNetns(netns, () => spawn(program, args, { env, stdio: [stdin, 'pipe', 'pipe'] }));
}

function startError(
  { program, debianPackage }: RunProgramOptions,
  error: NodeJS.ErrnoException,
): Error {
  if (error.code !== 'ENOENT') {
    return new WeaveError('tool-failed', `cannot run "${program}": ${error.message}`);
  }
  return new WeaveError(
    'tool-missing',
    `the program "${program}" was not found; install it (Debian and Ubuntu: package ` +
      `${debianPackage})`,
  );
}
