/** Implements the `weave doctor` checks for access rules. */

import {
  formatDeniedTraffic,
  type RuleTargetProbeResult,
} from '../../lib/api/allow-and-route-endpoints.js';
import type { RouterStatusReport } from '../../lib/api/status-report.js';
import { createPassedCheck, createSkippedCheck, type Problem } from '../../lib/core/problem.js';
import { joinLabels } from '../../lib/core/truncate-and-escape.js';
import { RULE_BYPASSED } from '../../lib/health/rules/problems.js';
import type { DoctorDataSources } from './data-sources.js';

/** Maximum number of entries of one kind. `weave allow` prints the full lists. */
const MAX_SHOWN = 5;

/** Lists the rules that are idle without being a problem, and the denied traffic. */
export function describeRules(report: RouterStatusReport): Problem[] {
  const { unmatched = [], denied = [] } = report.WeaveNet?.rules ?? {};
  const idle = unmatched
    .filter(({ side, cause }) => side === 'source' || ['stopped', 'unreachable'].includes(cause))
    .map(({ rule, side, reason, fix }) => {
      const effect = side === 'source' ? 'restricts its target, but allows nothing' : 'is idle';
      return `the rule ${rule} ${effect}: ${reason}${fix ? `; ${fix}` : ''}`;
    });
  const flows = denied.map((traffic) => `denied ${formatDeniedTraffic(traffic)}`);
  return [idle, flows]
    .flatMap((notes) => notes.slice(0, MAX_SHOWN))
    .map((text) => createPassedCheck('rules', text));
}

/**
 * Asks the router to test that the access rules are enforced. For each local workload or host that
 * the rules protect, the router sends a packet that should be denied, and verifies that the kernel
 * drops it.
 */
export async function checkRuleTargets(
  sources: DoctorDataSources,
  report: RouterStatusReport,
): Promise<Problem[]> {
  if (report.WeaveNet?.rules === undefined) return [];
  const results = await sources.probeRuleTargets();
  const withOutcome = (wanted: RuleTargetProbeResult['outcome']) =>
    results.filter(({ outcome }) => outcome === wanted);
  const accepted = withOutcome('accepted');
  const unknown = withOutcome('unknown');
  if (results.length > 0 && accepted.length + unknown.length === 0) {
    const text = `the kernel correctly drops unauthorised test packets sent to ${listTargets(results)}`;
    return [createPassedCheck('rules', text)];
  }
  const faults = accepted.map(({ target, from, to, port }) =>
    RULE_BYPASSED.create(
      `rules/${target} ${to}`,
      `${target} (${to}) accepts tcp/${port} from ${from}, although no rule allows it; the cause is unknown`,
    ),
  );
  const text = `not checked: could not determine whether the kernel dropped the test packets sent to ${listTargets(unknown)}`;
  return [...faults, ...(unknown.length === 0 ? [] : [createSkippedCheck('rules', text)])];
}

const listTargets = (results: readonly RuleTargetProbeResult[]): string =>
  joinLabels(results.map(({ target }) => target).sort(), MAX_SHOWN);
