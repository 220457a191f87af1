/**
 * Looks at samples of the frames between this host and others, as many as cost little: all of them
 * while there are few, and one of thousands at full speed.
 */
import type { Env } from '../../core/env.js';
import { errorText } from '../../core/errors.js';
import { FrameSamples, type FrameSamplesOptions } from '../../sys/frame-samples.js';
import { type Flow, FlowTable } from './flow-table.js';

const READ_INTERVAL_MS = 100;
/** In one interval. More reduce the share of frames that is taken, a quarter doubles it. */
const MANY_SAMPLES = 50;
const SHOWN_FLOWS = 20;
/** A device that was deleted is made anew within seconds. */
const REOPEN_AFTER = 20;

interface Source {
  readonly options: FrameSamplesOptions;
  /** null: the device is gone. */
  samples: FrameSamples | null;
  oneOf: number;
  /** Intervals since it was lost. */
  idle: number;
  /** Why it can't be sampled. */
  fault: string | null;
}

export class FlowSampler {
  readonly #env: Env;
  readonly #sources: readonly Source[];
  /** null: switched off. */
  #running: { readonly table: FlowTable; readonly timer: NodeJS.Timeout } | null = null;

  /** @param devices which together see each frame once. */
  constructor(devices: readonly FrameSamplesOptions[], env: Env) {
    this.#env = env;
    this.#sources = devices.map((options) => ({
      options,
      samples: null,
      oneOf: 1,
      idle: 0,
      fault: null,
    }));
  }

  /** The largest ones of the last seconds; null: switched off. */
  get flows(): readonly Flow[] | null {
    return this.#running?.table.largest(SHOWN_FLOWS) ?? null;
  }

  /** Idempotent, like `stop`. */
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
        if (++source.idle >= REOPEN_AFTER) this.#open(source);
        continue;
      }
      try {
        const { oneOf } = source;
        const count = source.samples.receive((head) => table.note(head, oneOf));
        if (count > MANY_SAMPLES) source.oneOf *= 2 ** Math.ceil(Math.log2(count / MANY_SAMPLES));
        else if (count < MANY_SAMPLES / 4 && oneOf > 1) source.oneOf /= 2;
        if (source.oneOf !== oneOf) source.samples.takeOneOf(source.oneOf);
      } catch {
        // The device is down or gone, which the log tells by itself.
        this.#close(source);
      }
    }
    table.handleTimeout(this.#env.clock.nowMs());
  }

  #open(source: Source): void {
    source.idle = 0;
    source.oneOf = 1;
    try {
      source.samples = new FrameSamples(source.options);
      source.fault = null;
    } catch (error) {
      const { interfaceName } = source.options;
      source.fault = `who talks to whom over ${interfaceName} is not seen: ${errorText(error)}`;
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
