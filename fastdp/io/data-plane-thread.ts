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
import { errorText } from '../../lib/core/errors.ts';
import type { EventFd } from '../../lib/sys/eventfd.ts';
import type { DataPlaneWorkerData } from './data-plane.worker.ts';
import { LoopLivenessTimestamp } from './loop-liveness-timestamp.ts';
import { TcpBacklog } from './tcp-backlog.ts';
import type {
  DataPlaneCommand,
  DataPlaneThreadMessage,
  DataPlaneThreadOptions,
} from './thread-messages.ts';
import { ThreadStartBarrier } from './thread-start-barrier.ts';

export interface DataPlaneThreadDeps {
  /** The eventfd that wakes the data plane thread. The caller retains ownership. */
  readonly wakeEventFd: EventFd;
  readonly onReport: (report: DataPlaneThreadMessage) => void;
  /**
   * Called when the thread has exited and all of its reports have been delivered. `text` is the
   * error message, or null after a clean exit.
   */
  readonly onExit: (text: string | null) => void;
}

export class DataPlaneThread {
  /** Startup barrier. The thread starts immediately, but waits here before opening its devices. */
  readonly startBarrier = new ThreadStartBarrier();
  readonly exited: Promise<void>;
  readonly #deps: DataPlaneThreadDeps;
  readonly #worker: Worker;
  readonly #messagePort: MessagePort;
  readonly #loopTimestamp = new LoopLivenessTimestamp();
  readonly #inboundTcpBacklog = new TcpBacklog();
  readonly #outboundTcpBacklog = new TcpBacklog();
  #hasEnded = false;
  #errorText: string | null = null;

  constructor(options: DataPlaneThreadOptions, deps: DataPlaneThreadDeps) {
    this.#deps = deps;
    const { port1, port2 } = new MessageChannel();
    this.#messagePort = port1;
    const start: DataPlaneWorkerData = {
      options,
      messagePort: port2,
      wakeFd: deps.wakeEventFd.fd,
      loopTimestamp: this.#loopTimestamp.buffer,
      startBarrier: this.startBarrier.buffer,
      inboundTcpBacklog: this.#inboundTcpBacklog.buffer,
      outboundTcpBacklog: this.#outboundTcpBacklog.buffer,
    };
    this.#worker = new Worker(new URL('./data-plane.worker.ts', import.meta.url), {
      name: 'data-plane',
      workerData: start,
      transferList: [port2],
      // Do not pass on the environment, which may contain secrets.
      env: {},
    });
    port1.on('message', (report: DataPlaneThreadMessage) => {
      if (report.type === 'event' && report.event.type === 'datagram')
        this.#outboundTcpBacklog.remove(report.event.datagram);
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
  loopAgeMs(): number {
    return this.#loopTimestamp.ageMs();
  }

  /** The number of datagrams to or from TCP sessions that were dropped between the threads. */
  get tcpBacklogDrops(): number {
    return this.#inboundTcpBacklog.drops + this.#outboundTcpBacklog.drops;
  }

  /** Sends a command to the thread. Does nothing if the thread has exited. */
  send(command: DataPlaneCommand): void {
    if (this.#hasEnded) return;
    if (command.type === 'datagram' && !this.#inboundTcpBacklog.tryAdd(command.datagram)) return;
    this.#messagePort.postMessage(command);
    // Signal after posting, so that the worker finds the command when it wakes.
    this.#deps.wakeEventFd.signal();
  }

  /** Forcibly terminates the thread. */
  async terminate(): Promise<void> {
    await this.#worker.terminate();
  }

  #handleExit(): void {
    // Drain any reports sent just before the exit, such as the reason for a failed start.
    let last = receiveMessageOnPort(this.#messagePort);
    while (last !== undefined) {
      this.#deps.onReport(last.message as DataPlaneThreadMessage);
      last = receiveMessageOnPort(this.#messagePort);
    }
    this.#hasEnded = true;
    this.#messagePort.close();
    this.#deps.onExit(this.#errorText);
  }
}
