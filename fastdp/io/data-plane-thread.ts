/**
 * The main thread's handle to the data plane thread. Sends commands, receives reports and checks
 * liveness.
 */
import {
  MessageChannel,
  type MessagePort,
  receiveMessageOnPort,
  Worker,
} from 'node:worker_threads';
import { errorText } from '../../core/errors.js';
import type { EventFd } from '../../sys/eventfd.js';
import type { DataPlaneWorkerData } from './data-plane.worker.js';
import { LoopLivenessTimestamp } from './loop-liveness-timestamp.js';
import { TcpBacklog } from './tcp-backlog.js';
import type {
  DataPlaneCommand,
  DataPlaneThreadMessage,
  DataPlaneThreadOptions,
} from './thread-messages.js';
import { ThreadStartBarrier } from './thread-start-barrier.js';

export interface DataPlaneThreadDeps {
  /** The eventfd that wakes the data plane thread. The caller retains ownership. */
  readonly wake: EventFd;
  readonly onReport: (report: DataPlaneThreadMessage) => void;
  /**
   * Called when the thread has exited and all of its reports have been delivered. `text` is the
   * error message, or null after a clean exit.
   */
  readonly onExit: (text: string | null) => void;
}

export class DataPlaneThread {
  /** Startup barrier. The thread starts immediately, but waits here before opening its devices. */
  readonly gate = new ThreadStartBarrier();
  readonly exited: Promise<void>;
  readonly #deps: DataPlaneThreadDeps;
  readonly #worker: Worker;
  readonly #port: MessagePort;
  readonly #liveness = new LoopLivenessTimestamp();
  readonly #tcpInbound = new TcpBacklog();
  readonly #tcpOutbound = new TcpBacklog();
  #hasEnded = false;
  #errorText: string | null = null;

  constructor(options: DataPlaneThreadOptions, deps: DataPlaneThreadDeps) {
    this.#deps = deps;
    const { port1, port2 } = new MessageChannel();
    this.#port = port1;
    const start: DataPlaneWorkerData = {
      options,
      port: port2,
      wakeFd: deps.wake.fd,
      liveness: this.#liveness.buffer,
      gate: this.gate.buffer,
      tcpInbound: this.#tcpInbound.buffer,
      tcpOutbound: this.#tcpOutbound.buffer,
    };
    this.#worker = new Worker(new URL('./data-plane.worker.js', import.meta.url), {
      name: 'data-plane',
      workerData: start,
      transferList: [port2],
      // Do not pass on the environment, which may contain secrets.
      env: {},
    });
    port1.on('message', (report: DataPlaneThreadMessage) => {
      if (report.type === 'event' && report.event.type === 'datagram')
        this.#tcpOutbound.remove(report.event.datagram);
      deps.onReport(report);
    });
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

  /**
   * Returns the time since the loop started its last iteration. This is under a second unless the
   * loop has hung.
   */
  ageMs(): number {
    return this.#liveness.ageMs();
  }

  /** The number of datagrams to or from TCP sessions that were dropped between the threads. */
  get tcpBacklogDrops(): number {
    return this.#tcpInbound.drops + this.#tcpOutbound.drops;
  }

  /** Sends a command to the thread. Does nothing if the thread has exited. */
  send(command: DataPlaneCommand): void {
    if (this.#hasEnded) return;
    if (command.type === 'datagram' && !this.#tcpInbound.tryAdd(command.datagram)) return;
    this.#port.postMessage(command);
    // Signal after posting, so that the worker finds the command when it wakes.
    this.#deps.wake.signal();
  }

  /** Forcibly terminates the thread. */
  async terminate(): Promise<void> {
    await this.#worker.terminate();
  }

  #handleExit(): void {
    // Drain any reports sent just before the exit, such as the reason for a failed start.
    let last = receiveMessageOnPort(this.#port);
    while (last !== undefined) {
      this.#deps.onReport(last.message as DataPlaneThreadMessage);
      last = receiveMessageOnPort(this.#port);
    }
    this.#hasEnded = true;
    this.#port.close();
    this.#deps.onExit(this.#errorText);
  }
}
