/** Shortens a failing scenario by delta debugging (Zeller and Hildebrandt, 2002). */

/**
 * Removes ever smaller runs of steps for as long as the failure remains.
 * @param attempt Runs the steps. Returns those that led to the failure, or null if it didn't occur.
 * @param hasTime Reduction stops early once this returns false.
 */
export async function reduceSteps<Step>(
  failing: readonly Step[],
  attempt: (steps: readonly Step[]) => Promise<readonly Step[] | null>,
  hasTime: () => boolean,
): Promise<readonly Step[]> {
  let steps = failing;
  for (let size = Math.ceil(steps.length / 2); size >= 1; size = Math.floor(size / 2)) {
    // Start before the last step, which is the one that failed.
    for (let end = steps.length - 1; end > 0 && hasTime();) {
      const start = Math.max(end - size, 0);
      steps = (await attempt(steps.toSpliced(start, end - start))) ?? steps;
      end = Math.min(start, steps.length - 1);
    }
  }
  return steps;
}
