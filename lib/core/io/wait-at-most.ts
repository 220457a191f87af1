/** Limits how long to wait for a promise. */

/**
 * Waits until `work` settles or the timeout expires, without cancelling `work`. Unlike a race with
 * a plain delay, it leaves no timer behind that would keep the process alive.
 */
export async function waitAtMost(work: Promise<unknown>, timeoutMs: number): Promise<void> {
  let timer: NodeJS.Timeout | undefined;
  const timeout = new Promise((resolve) => {
    timer = setTimeout(resolve, timeoutMs);
  });
  await Promise.race([work, timeout]).finally(() => clearTimeout(timer));
}
