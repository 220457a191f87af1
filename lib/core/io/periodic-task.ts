/**
 * Runs all periodic tasks of a thread from a single timer. Sharing the timer reduces the wakeups of
 * an idle router from about ten per second to two. This matters because waking up costs more CPU
 * time than most of the tasks do.
 */
export const TICK_MS = 500;

const tasks = new Set<PeriodicTask>();
let timer: NodeJS.Timeout | null = null;
let isOddTick = false;

/** A periodic task, like `setInterval`, that does not keep the process alive. */
export class PeriodicTask {
  readonly #intervalTicks: number;
  readonly #work: () => void;
  #ticksLeft: number;

  /**
   * Starts the task. The interval is rounded up to a multiple of 500 ms, and the first run may be
   * up to a second early.
   */
  constructor(intervalMs: number, work: () => void) {
    this.#intervalTicks = Math.ceil(intervalMs / TICK_MS);
    // Tasks with intervals of whole seconds share the even ticks, so that they find the CPU's
    // caches warm.
    this.#ticksLeft = this.#intervalTicks - (isOddTick ? 1 : 0);
    this.#work = work;
    tasks.add(this);
    timer ??= setInterval(tick, TICK_MS).unref();
  }

  /** Stops every task of this thread, for tests that share a process. */
  static stopAll(): void {
    for (const task of tasks) task.stop();
  }

  stop(): void {
    tasks.delete(this);
    if (tasks.size > 0 || timer === null) return;
    clearInterval(timer);
    timer = null;
    isOddTick = false;
  }

  tick(): void {
    this.#ticksLeft -= 1;
    if (this.#ticksLeft > 0) return;
    this.#ticksLeft = this.#intervalTicks;
    this.#work();
  }
}

function tick(): void {
  isOddTick = !isOddTick;
  // Iterate over a copy, because a task may start or stop other tasks. New tasks wait for the next
  // tick.
  for (const task of [...tasks]) {
    try {
      if (tasks.has(task)) task.tick();
    } catch (error) {
      // Rethrow the error on the next event loop iteration. It still crashes the process as an
      // uncaught exception, but the remaining tasks get to run first.
      setImmediate(() => {
        throw error;
      });
    }
  }
}
