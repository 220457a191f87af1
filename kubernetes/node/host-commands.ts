/**
 * Runs programs as the host would: with its files and libraries, though from this container. The
 * host's processes are mounted, and the root of the first one is that of the host.
 */
import { spawn } from 'node:child_process';
import { existsSync } from 'node:fs';
import { open } from 'node:fs/promises';
import { join } from 'node:path';
import { WeaveError } from '../../core/errors.js';

const TIMEOUT_MS = 30_000;
const PATH = '/usr/sbin:/usr/bin:/sbin:/bin';
/** Of what a program says; the rules of kube-proxy take some megabytes. */
const MAX_CHARS = 64 * 1024 * 1024;
const MAX_ERROR_CHARS = 500;

export interface HostCommandInput {
  readonly env?: Readonly<Record<string, string>>;
  readonly stdin?: string;
}

export class HostCommands {
  /** That of the host, as seen from here. */
  readonly root: string;

  /** @param procPath the host's /proc as mounted here. */
  constructor(procPath: string) {
    this.root = join(procPath, '1/root');
  }

  /** False if the container has no access to the host's processes. */
  get canRun(): boolean {
    return existsSync(this.root);
  }

  /**
   * Runs a program that has no path on the host, by a file descriptor.
   * @throws {WeaveError} `host-command-failed` with what the program said.
   */
  async runFile(path: string, input: HostCommandInput): Promise<void> {
    const file = await open(path, 'r');
    try {
      await this.#run(['/proc/self/fd/3'], input, file.fd);
    } finally {
      await file.close();
    }
  }

  /** @returns its output. @throws {WeaveError} `host-command-failed` with what it said. */
  run(argv: readonly string[], input: HostCommandInput = {}): Promise<string> {
    return this.#run(argv, input, 'ignore');
  }

  #run(
    argv: readonly string[],
    { env, stdin = '' }: HostCommandInput,
    file: number | 'ignore',
  ): Promise<string> {
    return new Promise((resolve, reject) => {
      const child = spawn('chroot', [this.root, ...argv], {
        env: { PATH, ...env },
        stdio: ['pipe', 'pipe', 'pipe', file],
        timeout: TIMEOUT_MS,
        killSignal: 'SIGKILL',
      });
      // It may end without reading.
      child.stdin?.on('error', () => {}).end(stdin);
      let said = '';
      for (const stream of [child.stdout, child.stderr]) {
        stream?.setEncoding('utf8').on('data', (text: string) => {
          said = (said + text).slice(0, MAX_CHARS);
        });
      }
      const fail = (text: string): void => reject(new WeaveError('host-command-failed', text));
      child.once('error', (error) => fail(error.message));
      child.once('close', (code, signal) => {
        const words = [signal ?? `exit code ${code}`, said.trim().slice(0, MAX_ERROR_CHARS)];
        if (code === 0) resolve(said);
        else fail(words.filter(Boolean).join(': '));
      });
    });
  }
}
