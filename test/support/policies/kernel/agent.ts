/** An attacker, witness, client or server inside a pod: a process that runs `agent-main.ts`. */
import { spawn } from 'node:child_process';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import type { Writable } from 'node:stream';
import type { Lab } from '../../lab/lab.js';
import { projectRoot } from '../../vectors.js';
import type { Orders } from './agent-main.js';

const MAIN = join(projectRoot, 'dist/test/support/policies/kernel/agent-main.js');
/** Leaves a process of root nothing but what every user may do. */
const WITHOUT_RIGHTS = ['setpriv', '--bounding-set=-all', '--inh-caps=-all', '--no-new-privs'];

interface AgentOptions {
  /** On which it sends and watches frames. */
  readonly device?: string;
  /** On which it answers. */
  readonly ports?: readonly number[];
  readonly isUnprivileged?: boolean;
}

export class PodAgent {
  readonly ready: Promise<unknown>;
  readonly #input: Writable;
  /** BOUNDED by the orders of the test. */
  readonly #waiting = new Map<number, (result: never) => void>();
  #lastId = 0;

  constructor(lab: Pick<Lab, 'onClose'>, netns: string, options: AgentOptions) {
    const { device = '-', ports = [], isUnprivileged = false } = options;
    const program = [process.execPath, MAIN, device, ...ports.map(String)];
    const argv = ['netns', 'exec', netns, ...(isUnprivileged ? WITHOUT_RIGHTS : []), ...program];
    const child = spawn('ip', argv, { stdio: ['pipe', 'pipe', 'inherit'] });
    // It may be killed before the last order is written.
    this.#input = child.stdin.on('error', () => {});
    this.ready = new Promise((resolve) => this.#waiting.set(0, resolve));
    createInterface({ input: child.stdout }).on('line', (line) => {
      const [id, result] = JSON.parse(line) as [number, never];
      this.#waiting.get(id)?.(result);
      this.#waiting.delete(id);
    });
    // The lab ends it by SIGKILL. After a crash the test would wait forever for answers.
    child.on('exit', (code, signal) => {
      if (signal !== 'SIGKILL') throw new Error(`agent in ${netns} ended with ${code ?? signal}`);
    });
    lab.onClose(() => child.kill('SIGKILL'));
  }

  ask<Order extends keyof Orders>(
    order: Order,
    ...args: Parameters<Orders[Order]>
  ): Promise<Awaited<ReturnType<Orders[Order]>>> {
    const id = ++this.#lastId;
    this.#input.write(`${JSON.stringify([id, order, args])}\n`);
    return new Promise((resolve) => this.#waiting.set(id, resolve));
  }

  /** @returns how many the kernel took. */
  frames(frames: readonly Uint8Array[]): Promise<number> {
    const texts = frames.map((frame) => Buffer.from(frame).toString('base64'));
    return this.ask('frames', texts);
  }

  /** One for each mark, by an ordinary socket. @returns how many the kernel took. */
  datagrams(to: string, port: number, marks: readonly number[]): Promise<number> {
    return this.ask('datagrams', to, port, marks);
  }

  /** Marks of frames that others sent and that reached the device. */
  async seen(): Promise<ReadonlySet<number>> {
    return new Set(await this.ask('seen'));
  }
}
