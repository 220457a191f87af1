/**
 * Samples the frames between this host and its peers to find the busiest flows. The sampling rate
 * adapts to keep the cost low: every frame under light load, and one in thousands at full speed.
 */

import type { Env } from '../../core/env.js';
import { errorText } from '../../core/errors.js';
import { createWarning, type Problem } from '../../core/problem.js';
import {
  FrameSamplingSocket,
  type FrameSamplingSocketOptions,
} from '../../sys/frame-sampling-socket.js';
import { type Flow, FlowTable } from './flow-table.js';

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

interface Source {
  readonly options: FrameSamplingSocketOptions;
  /** The sampling socket, or null while the device is unavailable. */
  samples: FrameSamplingSocket | null;
  framesPerSample: number;
  /**
   * How long the sampling socket has been closed, as a multiple of READ_INTERVAL_MS. When this
   * count reaches REOPEN_AFTER, the sampler tries to reopen the socket.
   */
  closedIntervals: number;
  /** The reason why the device cannot be sampled, or null if sampling works. */
  fault: Problem | null;
}

export class FlowSampler {
  readonly #env: Env;
  readonly #sources: readonly Source[];
  /** The flow table and the timer that fills it, or null while sampling is disabled. */
  #running: { readonly table: FlowTable; readonly timer: NodeJS.Timeout } | null = null;

  /**
   * Creates a sampler. Each frame must pass through exactly one of the given devices, or it is
   * counted twice.
   */
  constructor(devices: readonly FrameSamplingSocketOptions[], env: Env) {
    this.#env = env;
    this.#sources = devices.map((options) => ({
      options,
      samples: null,
      framesPerSample: 1,
      closedIntervals: 0,
      fault: null,
    }));
  }

  /** The busiest flows of the last few seconds, or null while sampling is disabled. */
  get flows(): readonly Flow[] | null {
    return this.#running?.table.largest(SHOWN_FLOWS) ?? null;
  }

  /** Starts sampling. Both `start` and `stop` are idempotent. */
  start(): void {
    if (this.#running !== null) return;
    const table = new FlowTable(this.#env.clock.nowMs());
    for (const source of this.#sources) this.#open(source);
    const timer = setInterval(() => this.#read(table), READ_INTERVAL_MS).unref();
    this.#running = { table, timer };
  }

  stop(): void {
    clearInterval(this.#running?.timer);
    this.#running = null;
    for (const source of this.#sources) this.#close(source);
    this.#env.health.set('flows', null);
  }

  #read(table: FlowTable): void {
    for (const source of this.#sources) {
      if (source.samples === null) {
        if (++source.closedIntervals >= REOPEN_AFTER) this.#open(source);
        continue;
      }
      try {
        const { framesPerSample } = source;
        const count = source.samples.receive((head) => table.addSample(head, framesPerSample));
        if (count > TARGET_SAMPLES)
          source.framesPerSample *= 2 ** Math.ceil(Math.log2(count / TARGET_SAMPLES));
        else if (count < TARGET_SAMPLES / 4 && framesPerSample > 1) source.framesPerSample /= 2;
        if (source.framesPerSample !== framesPerSample)
          source.samples.setSamplingRate(source.framesPerSample);
      } catch {
        // The interface is down or was deleted, which is logged elsewhere. Close the socket now,
        // and try to reopen it later.
        this.#close(source);
      }
    }
    table.handleTimeout(this.#env.clock.nowMs());
  }

  #open(source: Source): void {
    source.closedIntervals = 0;
    source.framesPerSample = 1;
    try {
      source.samples = new FrameSamplingSocket(source.options);
      source.fault = null;
    } catch (error) {
      const { interfaceName } = source.options;
      source.fault = createWarning(
        'flow-sampling-failed',
        `flows/${interfaceName}`,
        `cannot sample flows on ${interfaceName}: ${errorText(error)}`,
      );
    }
    this.#env.health.set(
      'flows',
      this.#sources.flatMap(({ fault }) => fault ?? []),
    );
  }

  #close(source: Source): void {
    source.samples?.close();
    source.samples = null;
  }
}
