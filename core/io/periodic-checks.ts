/** The checks that this program repeats: one list, and one timer for all. */
import type { Complaints } from '../complaints.js';
import { errorText } from '../errors.js';
import { Repetition } from './shared-ticks.js';

export class Checks {
  readonly #complaints: Complaints;
  readonly #repetitions = new Set<Repetition>();

  constructor(complaints: Complaints) {
    this.#complaints = complaints;
  }

  /**
   * No run begins before the last has ended.
   * @param intervalMs as for `Repetition`.
   * @param name what is checked, e.g. `the bridge`. If it fails twice in a row, the board says so.
   * @param isAtOnce the first run does not wait for the interval.
   * @returns ends it.
   */
  every(intervalMs: number, name: string, run: () => unknown, isAtOnce = false): () => void {
    let isRunning = false;
    let failures = 0;
    const check = async (): Promise<void> => {
      if (isRunning) return;
      isRunning = true;
      let fault: string | null = null;
      try {
        await run();
        failures = 0;
      } catch (error) {
        failures += 1;
        // A single one may come of what ends just then.
        if (failures > 1) fault = `the check of ${name} fails: ${errorText(error)}`;
      }
      isRunning = false;
      if (this.#repetitions.has(repetition)) this.#complaints.set(`check of ${name}`, fault);
    };
    const repetition = new Repetition(intervalMs, () => void check());
    this.#repetitions.add(repetition);
    if (isAtOnce) void check();
    return () => {
      repetition.stop();
      this.#repetitions.delete(repetition);
    };
  }

  stop(): void {
    for (const repetition of this.#repetitions) repetition.stop();
    this.#repetitions.clear();
  }
}
