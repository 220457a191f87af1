/** The main thread's end of the data plane's thread: commands, reports, liveness. */
import {
  MessageChannel,
  type MessagePort,
  receiveMessageOnPort,
  Worker,
} from 'node:worker_threads';
import { errorText } from '../../core/errors.js';
import type { EventFd } from '../../sys/eventfd.js';
import type { WorkerStart } from './data-plane.worker.js';
import { LoopLiveness } from './loop-liveness.js';
import type { Command, Report, SleeveOptions } from './messages.js';
import { Gate } from './thread-gate.js';

export interface ThreadModules {
  /** Wakes this thread; stays the caller's. */
  readonly wake: EventFd;
  readonly onReport: (report: Report) => void;
  /** @param text why it ended, or null if nothing went wrong. All reports have come by then. */
  readonly onExit: (text: string | null) => void;
}

export class DataPlaneThread {
  /** The thread starts at once, but opens its devices only when this is open. */
  readonly gate = new Gate();
  readonly exited: Promise<void>;
  readonly #modules: ThreadModules;
  readonly #worker: Worker;
  readonly #port: MessagePort;
  readonly #liveness = new LoopLiveness();
  #hasEnded = false;
  #errorText: string | null = null;

  constructor(options: SleeveOptions, modules: ThreadModules) {
    this.#modules = modules;
    const { port1, port2 } = new MessageChannel();
    this.#port = port1;
    const start: WorkerStart = {
      options,
      port: port2,
      wakeFd: modules.wake.fd,
      liveness: this.#liveness.buffer,
      gate: this.gate.buffer,
    };
    this.#worker = new Worker(new URL('./data-plane.worker.js', import.meta.url), {
      name: 'data-plane',
      workerData: start,
      transferList: [port2],
      // Ours may be secret.
      env: {},
    });
    port1.on('message', modules.onReport);
    this.#worker.on('error', (error) => {
      this.#errorText = errorText(error);
    });
    this.exited = new Promise((resolve) => {
      this.#worker.once('exit', () => {
        this.#handleExit();
        resolve();
      });
    });
  }

  /** Since its loop began its last round: below a second unless it hangs. */
  ageMs(): number {
    return this.#liveness.ageMs();
  }

  /** Nothing happens if the thread has ended. */
  send(command: Command): void {
    if (this.#hasEnded) return;
    this.#port.postMessage(command);
    // In this order, so that the worker finds the command when it wakes up.
    this.#modules.wake.signal();
  }

  /** Ends it by force. */
  async terminate(): Promise<void> {
    await this.#worker.terminate();
  }

  #handleExit(): void {
    // Reports sent just before the end may still be in the port, such as the reason of a failed
    // start.
    let last = receiveMessageOnPort(this.#port);
    while (last !== undefined) {
      this.#modules.onReport(last.message as Report);
      last = receiveMessageOnPort(this.#port);
    }
    this.#hasEnded = true;
    this.#port.close();
    this.#modules.onExit(this.#errorText);
  }
}
