/**
 * Runs one fuzz target in a child process, so that the runner survives a hang, heap exhaustion or a
 * segmentation fault, and can report the input that caused it.
 */
import { openSync, writeSync } from 'node:fs';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { loadTargets } from './load-targets.ts';
import { Mutator } from './mutator.ts';

/** Inputs slower than this are run again and the fastest time is used, to rule out GC pauses. */
const SUSPECT_MS = 5;
const SLOW_REPEATS = 3;
const MEMORY_SAMPLES = 20;

export interface FuzzJob {
  readonly target: string;
  readonly firstSeed: number;
  readonly inputs: number;
  /** The file to which the seed of the current input is written, in decimal. */
  readonly progressPath: string;
}

export interface FuzzResult {
  readonly inputs: number;
  readonly slowestMs: number;
  readonly slowestSeed: number;
  /** Live memory in bytes after a full GC, sampled at regular intervals during the run. */
  readonly memory: readonly number[];
  readonly crash: { readonly seed: number; readonly error: string; readonly hex: string } | null;
}

setFlagsFromString('--expose-gc');
const collect = runInNewContext('gc') as () => void;

function liveBytes(): number {
  collect();
  const { heapUsed, external } = process.memoryUsage();
  return heapUsed + external;
}

/**
 * Returns the milliseconds that `run` took. Elapsed time includes other processes, and CPU time
 * includes V8's helper threads, so the lower of the two is closer.
 */
function timeOf(run: () => void): number {
  const [startedMs, usageBefore] = [performance.now(), process.cpuUsage()];
  run();
  const { user, system } = process.cpuUsage(usageBefore);
  return Math.min(performance.now() - startedMs, (user + system) / 1000);
}

async function work(job: FuzzJob): Promise<FuzzResult> {
  const target = (await loadTargets()).find(({ name }) => name === job.target);
  if (target === undefined) throw new Error(`unknown fuzz target ${job.target}`);
  const progress = openSync(job.progressPath, 'r+');
  const mutator = new Mutator(target.seeds);
  const sampleEvery = Math.max(1, Math.floor(job.inputs / MEMORY_SAMPLES));
  const memory: number[] = [];
  let slowestMs = 0;
  let slowestSeed = job.firstSeed;
  for (let count = 0; count < job.inputs; count += 1) {
    const seed = job.firstSeed + count;
    const input = mutator.make(seed);
    writeSync(progress, String(seed), 0);
    // Targets may modify their input, so pass a copy to each run.
    const once = (): void => target.run(input.slice());
    try {
      let ms = timeOf(once);
      for (let again = 0; ms > SUSPECT_MS && again < SLOW_REPEATS; again += 1) {
        ms = Math.min(ms, timeOf(once));
      }
      if (ms > slowestMs) {
        slowestMs = ms;
        slowestSeed = seed;
      }
    } catch (error) {
      const text = error instanceof Error ? (error.stack ?? error.message) : String(error);
      const crash = { seed, error: text, hex: input.toHex() };
      return { inputs: count + 1, slowestMs, slowestSeed, memory, crash };
    }
    if ((count + 1) % sampleEvery === 0) memory.push(liveBytes());
  }
  return { inputs: job.inputs, slowestMs, slowestSeed, memory, crash: null };
}

process.send?.(await work(JSON.parse(process.argv[2] as string) as FuzzJob));
