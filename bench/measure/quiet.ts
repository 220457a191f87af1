/** Whether the machine is idle: other work would make an overlay look slow. */
import { readFileSync } from 'node:fs';
import { availableParallelism } from 'node:os';
import { setTimeout as delay } from 'node:timers/promises';
import { parseBusySeconds, parseStolenSeconds } from './parse.js';

const WINDOW_MS = 400;
/** What a machine at rest does besides. */
export const QUIET_SHARE = 0.1;

/** @returns what tells the share of all processors, 0 to 1, that the seconds have had since now. */
function startShare(parse: (stat: string) => number): () => number {
  const read = (): number => parse(readFileSync('/proc/stat', 'utf8'));
  const [beganMs, before] = [performance.now(), read()];
  return () => {
    const seconds = (performance.now() - beganMs) / 1000;
    return Math.min(1, Math.max(0, (read() - before) / seconds / availableParallelism()));
  };
}

/** What other guests of the same host take shows only while this machine has work. */
export const startStolenShare = (): (() => number) => startShare(parseStolenSeconds);

async function busyShare(): Promise<number> {
  const share = startShare(parseBusySeconds);
  await delay(WINDOW_MS);
  return share();
}

/**
 * Waits until the machine is idle, at most `limitMs`.
 * To be called while nothing of the benchmark runs. @returns the share that was busy at the end.
 */
export async function waitQuiet(limitMs: number): Promise<number> {
  const endMs = performance.now() + limitMs;
  let share = await busyShare();
  while (share > QUIET_SHARE && performance.now() < endMs) share = await busyShare();
  return share;
}
