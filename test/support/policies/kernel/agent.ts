/**
 * Controls an `agent-main.ts` process inside a pod, which acts as attacker, observer, client or
 * server.
 */
import { spawn } from 'node:child_process';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import type { Writable } from 'node:stream';
import type { Lab } from '../../lab/lab.ts';
import { projectRoot } from '../../vectors.ts';
import type { Orders } from './agent-main.ts';

const MAIN = join(projectRoot, 'test/support/policies/kernel/agent-main.ts');
/** Command prefix that drops all capabilities. */
const DROP_CAPABILITIES = ['setpriv', '--bounding-set=-all', '--inh-caps=-all', '--no-new-privs'];

interface AgentOptions {
  /** Interface on which the agent sends and captures raw frames. */
  readonly device?: string;
  /** Ports on which the agent listens. */
  readonly ports?: readonly number[];
  readonly isUnprivileged?: boolean;
}

export class PodAgent {
  readonly ready: Promise<unknown>;
  readonly #input: Writable;
  /** Callbacks for pending commands. BOUNDED by the number of commands that the test sends. */
  readonly #waiting = new Map<number, (result: never) => void>();
  #lastId = 0;

  constructor(lab: Pick<Lab, 'onClose'>, netns: string, options: AgentOptions) {
    const { device = '-', ports = [], isUnprivileged = false } = options;
    const program = [process.execPath, MAIN, device, ...ports.map(String)];
    const argv = ['netns', 'exec', netns, ...(isUnprivileged ? DROP_CAPABILITIES : []), ...program];
    const child = spawn('ip', argv, { stdio: ['pipe', 'pipe', 'inherit'] });
    // Ignore write errors, because the agent may be killed before the last command is written.
    this.#input = child.stdin.on('error', () => {});
    this.ready = new Promise((resolve) => this.#waiting.set(0, resolve));
    createInterface({ input: child.stdout }).on('line', (line) => {
      const [id, result] = JSON.parse(line) as [number, never];
      this.#waiting.get(id)?.(result);
      this.#waiting.delete(id);
    });
    // The lab stops the agent with SIGKILL. Throw on any other exit, or the test would wait
    // forever.
    child.on('exit', (code, signal) => {
      if (signal !== 'SIGKILL') throw new Error(`agent in ${netns} exited with ${code ?? signal}`);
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

  /** Sends raw frames and returns how many the kernel accepted. */
  frames(frames: readonly Uint8Array[]): Promise<number> {
    const texts = frames.map((frame) => Buffer.from(frame).toString('base64'));
    return this.ask('frames', texts);
  }

  /**
   * Sends one UDP datagram per mark from a normal socket, and returns how many the kernel accepted.
   */
  datagrams(to: string, port: number, marks: readonly number[]): Promise<number> {
    return this.ask('datagrams', to, port, marks);
  }

  /** Returns the marks of the frames received from other senders. */
  async seen(): Promise<ReadonlySet<number>> {
    return new Set(await this.ask('seen'));
  }
}
