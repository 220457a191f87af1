#!/usr/bin/env node
/**
 * Fuzzes every decoder that handles untrusted input. The run fails on a crash, on memory growth, or
 * if an input takes longer than 50 ms. Each crash is printed with a seed that reproduces it.
 *
 *   node test/fuzz/run.ts [--inputs 1000000] [--seed 1] [--target TEXT] [--list]
 */
import { fork } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { availableParallelism, tmpdir } from 'node:os';
import { join } from 'node:path';
import { parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { loadTargets } from './load-targets.ts';
import type { FuzzJob, FuzzResult } from './run-target.ts';

const HANG_LIMIT_MS = 50;
/** A target that makes no progress for this long is assumed to be in an infinite loop. */
const STUCK_LIMIT_MS = 10_000;
const WATCH_INTERVAL_MS = 1_000;
/**
 * The allowed memory growth. It covers caches and JIT code, but a small leak per input soon exceeds
 * it.
 */
const ALLOWED_GROWTH_BYTES = 6 * 1024 * 1024;
const TARGET_HEAP_MB = 512;

const { values: options } = parseProgramOptions({
  options: {
    inputs: { type: 'string', default: '1000000' },
    seed: { type: 'string', default: '1' },
    target: { type: 'string', default: '' },
    list: { type: 'boolean', default: false },
  },
});

function positive(name: string, text: string): number {
  const value = Number(text);
  if (Number.isSafeInteger(value) && value > 0) return value;
  console.error(`--${name}: expected a positive integer, got "${text}"`);
  process.exit(2);
}

interface Outcome {
  readonly target: string;
  readonly result: FuzzResult | null;
  /** The failure messages, or an empty list if the target passed. */
  readonly failures: readonly string[];
}

const megabytes = (bytes: number): string => (bytes / 1024 / 1024).toFixed(1);

/**
 * Returns the growth in live memory from the end of the warm-up (the first quarter) to the last
 * sample.
 */
function memoryGrowth(memory: readonly number[]): number {
  const warm = memory[Math.floor(memory.length / 4)] ?? 0;
  return (memory.at(-1) ?? 0) - warm;
}

function findFailures(result: FuzzResult): string[] {
  const failures: string[] = [];
  if (result.crash !== null) {
    const { seed, error, hex } = result.crash;
    failures.push(`crash at seed ${seed}: ${error}\n  input ${hex}`);
  }
  if (result.slowestMs > HANG_LIMIT_MS) {
    failures.push(`seed ${result.slowestSeed} took ${result.slowestMs.toFixed(1)} ms`);
  }
  const growth = memoryGrowth(result.memory);
  if (growth > ALLOWED_GROWTH_BYTES) {
    const course = result.memory.map(megabytes).join(' ');
    failures.push(`memory grew by ${megabytes(growth)} MB: ${course}`);
  }
  return failures;
}

function fuzz(target: string, firstSeed: number, inputs: number): Promise<Outcome> {
  const progressPath = join(progressDirectory, encodeURIComponent(target));
  writeFileSync(progressPath, String(firstSeed));
  const currentSeed = (): string => readFileSync(progressPath, 'utf8');
  const job: FuzzJob = { target, firstSeed, inputs, progressPath };
  const child = fork(new URL('./run-target.ts', import.meta.url), [JSON.stringify(job)], {
    execArgv: [`--max-old-space-size=${TARGET_HEAP_MB}`],
  });
  return new Promise((resolve) => {
    let seen = '';
    let stuckMs = 0;
    const finish = (result: FuzzResult | null, failures: readonly string[]): void => {
      clearInterval(watch);
      resolve({ target, result, failures });
      child.removeAllListeners('close').kill('SIGKILL');
    };
    const watch = setInterval(() => {
      const now = currentSeed();
      stuckMs = now === seen ? stuckMs + WATCH_INTERVAL_MS : 0;
      seen = now;
      if (stuckMs >= STUCK_LIMIT_MS) finish(null, [`timed out at seed ${now}`]);
    }, WATCH_INTERVAL_MS);
    child.on('message', (result: FuzzResult) => finish(result, findFailures(result)));
    child.on('close', (code, signal) =>
      finish(null, [`${signal ?? `exit code ${code}`} at seed ${currentSeed()}`]),
    );
  });
}

function report({ target, result, failures }: Outcome): void {
  const verdict = failures.length === 0 ? 'ok  ' : 'FAIL';
  const facts =
    result === null
      ? ''
      : `${String(result.inputs).padStart(9)} inputs, slowest ${result.slowestMs.toFixed(2)} ms, ` +
        `memory ${megabytes(memoryGrowth(result.memory))} MB`;
  console.log(`${verdict} ${target.padEnd(36)} ${facts}`);
  for (const failure of failures) console.log(`     ${failure}`);
}

const inputs = positive('inputs', options.inputs);
const seed = positive('seed', options.seed);
const selected = (await loadTargets()).filter(({ name }) => name.includes(options.target));
for (const { name, skip } of selected) if (skip) console.error(`skip ${name}: ${skip}`);
const names = selected.filter(({ skip }) => !skip).map(({ name }) => name);
if (options.list || names.length === 0) {
  console.log(names.length === 0 ? `no fuzz target matches "${options.target}"` : names.join('\n'));
  process.exit(names.length === 0 ? 2 : 0);
}

const progressDirectory = mkdtempSync(join(tmpdir(), 'weave-fuzz-'));
const startedMs = performance.now();
const share = Math.ceil(inputs / names.length);
const waiting = [...names];
const outcomes: Outcome[] = [];
async function runQueuedTargets(): Promise<void> {
  for (let name = waiting.shift(); name !== undefined; name = waiting.shift()) {
    const outcome = await fuzz(name, seed, share);
    report(outcome);
    outcomes.push(outcome);
  }
}
await Promise.all(Array.from({ length: availableParallelism() }, runQueuedTargets));
rmSync(progressDirectory, { recursive: true });

const failed = outcomes.filter(({ failures }) => failures.length > 0).length;
const total = outcomes.reduce((sum, { result }) => sum + (result?.inputs ?? 0), 0);
const slowest = Math.max(0, ...outcomes.map(({ result }) => result?.slowestMs ?? 0));
const seconds = ((performance.now() - startedMs) / 1000).toFixed(0);
console.log(
  `${total} inputs over ${names.length} targets in ${seconds} s, seed ${seed}: ${failed} failed, ` +
    `slowest input ${slowest.toFixed(2)} ms`,
);
process.exitCode = failed > 0 ? 1 : 0;
