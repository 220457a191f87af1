/**
 * Samples the frames between this host and its peers to find the busiest flows. The sampling rate
 * adapts to keep the cost low: every frame under light load, and one in thousands at full speed.
 */

import type { FlowReport } from '../../lib/api/status-report.ts';
import type { Env } from '../../lib/core/env.ts';
import { errorText } from '../../lib/core/errors.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import {
  FrameSamplingSocket,
  type FrameSamplingSocketOptions,
} from '../../lib/sys/frame-sampling-socket.ts';
import { FlowTable } from './flow-table.ts';

const READ_INTERVAL_MS = 100;
/**
 * The target number of samples per read interval. The sampling rate is lowered if more samples
 * arrive, and is doubled if fewer than a quarter of the target arrive.
 */
const TARGET_SAMPLES = 50;
const SHOWN_FLOWS = 20;
/**
 * The delay before retrying a network interface that could not be sampled, as a multiple of
 * READ_INTERVAL_MS. A retry is worthwhile because the router recreates a deleted interface within
 * seconds.
 */
const REOPEN_AFTER = 20;

interface SampledDevice {
  readonly options: FrameSamplingSocketOptions;
  /** The sampling socket, or null while the device is unavailable. */
  socket: FrameSamplingSocket | null;
  framesPerSample: number;
  /**
   * How long the sampling socket has been closed, as a multiple of READ_INTERVAL_MS. When this
   * count reaches REOPEN_AFTER, the sampler tries to reopen the socket.
   */
  intervalsSinceClose: number;
  /** The reason why the device cannot be sampled, or null if sampling works. */
  error: string | null;
}

export class FlowSampler {
  readonly #env: Env;
  readonly #devices: readonly SampledDevice[];
  /** The flow table and the timer that fills it, or null while sampling is disabled. */
  #activeSampling: { readonly table: FlowTable; readonly timer: NodeJS.Timeout } | null = null;

  /**
   * Creates a sampler. Each frame must pass through exactly one of the given devices, or it is
   * counted twice.
   */
  constructor(devices: readonly FrameSamplingSocketOptions[], env: Env) {
    this.#env = env;
    this.#devices = devices.map((options) => ({
      options,
      socket: null,
      framesPerSample: 1,
      intervalsSinceClose: 0,
      error: null,
    }));
    env.health.watch(() =>
      this.#devices.flatMap(({ options: { interfaceName: name }, error }) =>
        error === null || this.#activeSampling === null
          ? []
          : OPERATION_FAILED.create(
              `flows/sampling/${name}`,
              `cannot sample flows on ${name}: ${error}`,
            ),
      ),
    );
  }

  /** The busiest flows of the last few seconds, or null while sampling is disabled. */
  get flows(): readonly FlowReport[] | null {
    return this.#activeSampling?.table.busiestFlows(SHOWN_FLOWS) ?? null;
  }

  /** Starts sampling. Both `start` and `stop` are idempotent. */
  start(): void {
    if (this.#activeSampling !== null) return;
    const table = new FlowTable(this.#env.clock.nowMs());
    for (const source of this.#devices) this.#openSocket(source);
    const timer = setInterval(() => this.#readSamples(table), READ_INTERVAL_MS).unref();
    this.#activeSampling = { table, timer };
  }

  stop(): void {
    clearInterval(this.#activeSampling?.timer);
    this.#activeSampling = null;
    for (const source of this.#devices) this.#closeSocket(source);
  }

  #readSamples(table: FlowTable): void {
    for (const source of this.#devices) {
      if (source.socket === null) {
        if (++source.intervalsSinceClose >= REOPEN_AFTER) this.#openSocket(source);
        continue;
      }
      try {
        const { framesPerSample } = source;
        const count = source.socket.receive((head) => table.addSample(head, framesPerSample));
        if (count > TARGET_SAMPLES)
          source.framesPerSample *= 2 ** Math.ceil(Math.log2(count / TARGET_SAMPLES));
        else if (count < TARGET_SAMPLES / 4 && framesPerSample > 1) source.framesPerSample /= 2;
        if (source.framesPerSample !== framesPerSample)
          source.socket.setSamplingRate(source.framesPerSample);
      } catch {
        // The interface is down or was deleted, which is logged elsewhere. Close the socket now,
        // and try to reopen it later.
        this.#closeSocket(source);
      }
    }
    table.handleTimeout(this.#env.clock.nowMs());
  }

  #openSocket(source: SampledDevice): void {
    source.intervalsSinceClose = 0;
    source.framesPerSample = 1;
    try {
      source.socket = new FrameSamplingSocket(source.options);
      source.error = null;
    } catch (error) {
      source.error = errorText(error);
    }
  }

  #closeSocket(source: SampledDevice): void {
    source.socket?.close();
    source.socket = null;
  }
}
