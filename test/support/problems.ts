/** Helpers for tests of the list of problems. */

import type { RouterStatusReport } from '../../lib/api/status-report.js';
import type { HealthTracker } from '../../lib/core/health-tracker.js';
import { formatProblem, type Problem } from '../../lib/core/problem.js';
import { assembleProblems } from '../../lib/health/problem-list.js';

/** Returns a tracker's problems as `weave status --full` prints them. */
export const problemLines = (health: HealthTracker): string[] => health.list().map(formatProblem);

/** Completes a handwritten report with the list of problems that a router would assemble. */
export function withProblems(
  report: RouterStatusReport,
  reported: readonly Problem[] = [],
): RouterStatusReport {
  if (report.WeaveNet === undefined) return report;
  return {
    ...report,
    WeaveNet: { ...report.WeaveNet, Problems: assembleProblems(report, reported) },
  };
}
