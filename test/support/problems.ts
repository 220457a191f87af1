/** Helpers for tests of the list of problems. */

import { fromServedReport } from '../../lib/api/report-layout.ts';
import type { HealthTracker } from '../../lib/core/health-tracker.ts';
import {
  defineFault,
  defineWarning,
  type Fix,
  formatProblem,
  type Problem,
} from '../../lib/core/problem.ts';
import { assembleProblems } from '../../lib/health/problem-list.ts';
import type { ServedReport } from './served-report.ts';

/** Returns a tracker's problems as `weave status --full` prints them. */
export const problemLines = (health: HealthTracker): string[] => health.list().map(formatProblem);

/** Completes a partial report with the list of problems that a router would assemble. */
export function withProblems(
  report: ServedReport,
  reported: readonly Problem[] = [],
): ServedReport {
  if (report.WeaveNet === undefined) return report;
  return {
    ...report,
    WeaveNet: {
      ...report.WeaveNet,
      problems: assembleProblems(fromServedReport(report), reported),
    },
  };
}

/** Returns a function that makes up problems, for tests of the code that shows them. */
const madeUp =
  (define: typeof defineFault) =>
  (code: string, subject: string, message: string, fix?: Fix | string): Problem => {
    const problem = define(code, { meaning: '', advice: '' }).create(subject, message, fix);
    return fix === undefined ? { ...problem, fix: null } : problem;
  };

export const createFault = madeUp(defineFault);
export const createWarning = madeUp(defineWarning);
