/** Measures the per-packet cost of a function in nanoseconds, as the median of many short runs. */

import { median } from '../report/statistics.ts';
import type { DataPathStageCost } from './run.ts';

export interface BenchmarkStage {
  readonly name: string;
  /** The number of packets that one call to `run` processes. */
  readonly packets: number;
  /** Untimed setup that runs before each call to `run`. */
  readonly prepare?: () => void;
  readonly run: () => void;
}

const WARM_UP_MS = 200;
const SAMPLES = 31;
/**
 * The duration of each sample, in nanoseconds. It is well above the clock resolution, but short
 * enough that the process is rarely preempted.
 */
const SAMPLE_NS = 2_000_000n;

function sample(stage: BenchmarkStage): number {
  let spent = 0n;
  let packets = 0;
  while (spent < SAMPLE_NS) {
    stage.prepare?.();
    const began = process.hrtime.bigint();
    stage.run();
    spent += process.hrtime.bigint() - began;
    packets += stage.packets;
  }
  return Number(spent) / packets;
}

export function measureStageCost(stage: BenchmarkStage): DataPathStageCost {
  const endMs = performance.now() + WARM_UP_MS;
  while (performance.now() < endMs) {
    stage.prepare?.();
    stage.run();
  }
  const nanoseconds = median(Array.from({ length: SAMPLES }, () => sample(stage))) as number;
  return { stage: stage.name, nanoseconds };
}
