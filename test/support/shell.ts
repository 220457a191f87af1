/** Runs commands for end-to-end tests and benchmarks, with captured output and a timeout. */
import { execFile, spawnSync } from 'node:child_process';
import { generousTimeoutMs } from './wait.ts';

const DEFAULT_TIMEOUT_MS = 60_000;
const MAX_OUTPUT_BYTES = 16 * 1024 * 1024;

export interface RunResult {
  /** The exit code, or null if the process was killed by a signal or timed out. */
  readonly code: number | null;
  readonly stdout: string;
  readonly stderr: string;
}

export interface RunOptions {
  /** Timeout on an idle machine. It is scaled up under load. */
  readonly timeoutMs?: number;
  readonly env?: Readonly<Record<string, string>>;
  readonly input?: string;
}

/** Runs a command and waits for it to exit. A non-zero exit code is returned, not thrown. */
export function run(argv: readonly string[], options: RunOptions = {}): Promise<RunResult> {
  const [program, ...args] = argv as [string, ...string[]];
  const { timeoutMs = DEFAULT_TIMEOUT_MS, env = {}, input } = options;
  return new Promise((resolve) => {
    const child = execFile(
      program,
      args,
      {
        timeout: generousTimeoutMs(timeoutMs),
        killSignal: 'SIGKILL',
        maxBuffer: MAX_OUTPUT_BYTES,
        env: { ...process.env, ...env },
      },
      (_error, stdout, stderr) => resolve({ code: child.exitCode, stdout, stderr }),
    );
    child.stdin?.on('error', () => {});
    child.stdin?.end(input ?? '');
  });
}

/** Runs a command and returns its stdout. Throws with the command line and output if it fails. */
export async function runOk(argv: readonly string[], options: RunOptions = {}): Promise<string> {
  const result = await run(argv, options);
  if (result.code !== 0) {
    throw new Error(
      `${argv.join(' ')} exited with ${result.code}: ${result.stderr}${result.stdout}`,
    );
  }
  return result.stdout;
}

/** Runs a setup command synchronously and returns its stdout. Throws if it fails. */
export function runSync(argv: readonly string[], input = ''): string {
  const [program, ...args] = argv as [string, ...string[]];
  const result = spawnSync(program, args, {
    encoding: 'utf8',
    input,
    timeout: generousTimeoutMs(DEFAULT_TIMEOUT_MS),
    maxBuffer: 256 * 1024 * 1024,
  });
  if (result.status !== 0) {
    const why = result.error?.message ?? result.stderr;
    throw new Error(`${argv.join(' ')} exited with ${result.status}: ${why}${input}`);
  }
  return result.stdout;
}
