/**
 * Runs commands from this container with the host's binaries and libraries. The host's /proc is
 * mounted in the container, so commands can chroot into the root directory of PID 1. A command that
 * looks up its own PID in that /proc, as the reference CNI plugins do, needs a pod with `hostPID`.
 */
import { spawn } from 'node:child_process';
import { existsSync } from 'node:fs';
import { open } from 'node:fs/promises';
import { join } from 'node:path';
import { WeaveError } from '../../../lib/core/errors.ts';

const TIMEOUT_MS = 30_000;
const PATH = '/usr/sbin:/usr/bin:/sbin:/bin';
/** Maximum amount of output to capture. A dump of kube-proxy's rules can take several megabytes. */
const MAX_CHARS = 64 * 1024 * 1024;
const MAX_ERROR_CHARS = 500;

export interface HostCommandInput {
  readonly env?: Readonly<Record<string, string>>;
  readonly stdin?: string;
  /** A file descriptor that the command inherits as number 3. */
  readonly fd3?: number;
}

export class HostCommandRunner {
  /** The path of the host's root directory inside this container. */
  readonly root: string;

  /** Creates a runner. `procPath` is the mount point of the host's /proc in this container. */
  constructor(procPath: string) {
    this.root = join(procPath, '1/root');
  }

  /** Whether the container has access to the host's root directory. */
  get canRun(): boolean {
    return existsSync(this.root);
  }

  /**
   * Runs an executable from this container in the host's file system, using chroot. The
   * executable's path does not exist after the chroot, so the file is opened first and executed
   * through its file descriptor.
   * @throws {WeaveError} `host-command-failed`, with the command's output.
   */
  async runFile(path: string, input: HostCommandInput): Promise<void> {
    await using file = await open(path, 'r');
    await this.run(['/proc/self/fd/3'], { ...input, fd3: file.fd });
  }

  /**
   * Runs a command on the host, and returns its combined stdout and stderr.
   * @throws {WeaveError} `host-command-failed`, with the command's output.
   */
  run(argv: readonly string[], { env, stdin = '', fd3 }: HostCommandInput = {}): Promise<string> {
    return new Promise((resolve, reject) => {
      const child = spawn('chroot', [this.root, ...argv], {
        env: { PATH, ...env },
        stdio: ['pipe', 'pipe', 'pipe', fd3 ?? 'ignore'],
        timeout: TIMEOUT_MS,
        killSignal: 'SIGKILL',
      });
      // Ignore EPIPE, because the command may exit without reading its input.
      child.stdin?.on('error', () => {}).end(stdin);
      let output = '';
      for (const stream of [child.stdout, child.stderr]) {
        stream?.setEncoding('utf8').on('data', (text: string) => {
          output = (output + text).slice(0, MAX_CHARS);
        });
      }
      const fail = (text: string): void => reject(new WeaveError('host-command-failed', text));
      child.once('error', (error) => fail(error.message));
      child.once('close', (code, signal) => {
        const parts = [signal ?? `exit code ${code}`, output.trim().slice(0, MAX_ERROR_CHARS)];
        if (code === 0) resolve(output);
        else fail(parts.filter(Boolean).join(': '));
      });
    });
  }
}
