/** Reports the results of a node's periodic checks. */

import { errorText } from '../../../lib/core/errors.js';
import type { HealthTracker } from '../../../lib/core/health-tracker.js';
import type { Problem } from '../../../lib/core/problem.js';
import { OPERATION_FAILED } from '../../../lib/core/problems.js';

export type NodeCheck = () => Promise<Problem | null>;

/**
 * Returns a function that runs a check, and never rejects. Each run replaces the previous run's
 * problem, even if the check throws.
 * @param health The tracker of the run of the router that schedules the check.
 * @param name What the check does, for example `check the CNI files`.
 */
export function watchCheck(
  health: HealthTracker,
  name: string,
  check: NodeCheck,
): () => Promise<void> {
  let problem: Problem | null = null;
  health.watch(() => problem);
  return async () => {
    const before = problem;
    problem = await check().catch((error: unknown) =>
      OPERATION_FAILED.create(`pods/${name}`, `failed to ${name}: ${errorText(error)}`),
    );
    // Log the change now, because users of Kubernetes read the pod's log first.
    if (problem?.code !== before?.code) health.list();
  };
}
