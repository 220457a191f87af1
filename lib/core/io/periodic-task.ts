/**
 * Runs all periodic tasks of a thread from a single timer, which sleeps until the next task is due.
 * Waking up costs more CPU time than most of the tasks do, so they are due only on common ticks.
 */
import { outsideRequests } from './commit-barrier.ts';

export const TICK_MS = 500;

/** The tick on which each task is due next. */
const dueTicks = new Map<PeriodicTask, number>();
/** The tick on which the current sleep began, and its time. */
let last = { tick: 0, atMs: 0 };
let sleep: { readonly ticks: number; readonly timer: NodeJS.Timeout } | null = null;

/** A periodic task, like `setInterval`, that does not keep the process alive. */
export class PeriodicTask {
  /** Called with the lateness of the timer, each time it fires. */
  static onWake: (lateMs: number) => void = () => {};
  readonly #intervalTicks: number;
  readonly #work: () => void;

  /**
   * Starts the task. The interval is rounded up to a multiple of 500 ms, and the first run may be
   * up to a second early.
   */
  constructor(intervalMs: number, work: () => void) {
    this.#intervalTicks = Math.max(1, Math.ceil(intervalMs / TICK_MS));
    this.#work = work;
    const sleptTicks = Math.floor((performance.now() - last.atMs) / TICK_MS);
    const tick = sleep === null ? 0 : last.tick + Math.min(sleptTicks, sleep.ticks - 1);
    // Tasks with intervals of whole seconds share the even ticks.
    const dueTick = tick + this.#intervalTicks - (this.#intervalTicks % 2 === 0 ? tick % 2 : 0);
    dueTicks.set(this, dueTick);
    if (sleep === null || dueTick < last.tick + sleep.ticks) PeriodicTask.#sleep(tick, dueTick);
  }

  /** Stops every task of this thread, for tests that share a process. */
  static stopAll(): void {
    for (const task of dueTicks.keys()) task.stop();
  }

  stop(): void {
    dueTicks.delete(this);
    if (dueTicks.size > 0) return;
    clearInterval(sleep?.timer);
    sleep = null;
  }

  static #sleep(tick: number, untilTick: number): void {
    clearInterval(sleep?.timer);
    const ticks = untilTick - tick;
    last = { tick, atMs: performance.now() };
    // A request may start a task, but the timer then runs the tasks of the whole router.
    const wake = (): void => outsideRequests(() => PeriodicTask.#wake(ticks));
    sleep = { ticks, timer: setInterval(wake, ticks * TICK_MS).unref() };
  }

  static #wake(ticks: number): void {
    const [tick, atMs] = [last.tick + ticks, performance.now()];
    PeriodicTask.onWake(atMs - last.atMs - ticks * TICK_MS);
    last = { tick, atMs };
    const due: PeriodicTask[] = [];
    let nextTick = Infinity;
    dueTicks.forEach((dueTick, task) => {
      if (dueTick <= tick) {
        due.push(task);
        dueTick = tick + task.#intervalTicks;
        dueTicks.set(task, dueTick);
      }
      nextTick = Math.min(nextTick, dueTick);
    });
    // The next sleep begins first, because a task may start or stop other tasks.
    if (nextTick !== tick + ticks) PeriodicTask.#sleep(tick, nextTick);
    for (const task of due) {
      try {
        if (dueTicks.has(task)) task.#work();
      } catch (error) {
        // Rethrow the error on the next event loop iteration. It still counts as an uncaught
        // exception, but the remaining tasks get to run first.
        setImmediate(() => {
          throw error;
        });
      }
    }
  }
}
