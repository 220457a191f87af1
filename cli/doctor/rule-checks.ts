/** Implements the `weave doctor` checks for access rules. */
import {
  createFindingFromFaultCode,
  createOkFinding,
  createSkippedFinding,
  createWarningFinding,
  type DiagnosticFinding,
  diagnoseUnmatchedRules,
} from '../../api/findings.js';
import { joinLabels } from '../../api/host-labels.js';
import type { RouterStatusReport } from '../../api/report.js';
import { formatDeniedTraffic, type RuleTargetProbeResult } from '../../api/rules.js';
import type { DoctorDataSources } from './sources.js';

/** Maximum number of findings of one kind. `weave allow` prints the full lists. */
const MAX_SHOWN = 5;

/** Reports hosts that do not enforce the rules, rules that match nothing, and denied traffic. */
export function diagnoseRules(report: RouterStatusReport): DiagnosticFinding[] {
  const { Unenforced: gaps = [], Denied: refused = [] } = report.WeaveNet?.Rules ?? {};
  return [
    ...gaps.map((host) => createWarningFinding('rules', `not enforced on ${host}`)),
    ...diagnoseUnmatchedRules(report),
    ...refused
      .slice(0, MAX_SHOWN)
      .map((one) => createOkFinding('rules', `denied ${formatDeniedTraffic(one)}`)),
  ];
}

/**
 * Asks the router to test that the access rules are enforced. For each local workload or host that
 * the rules protect, the router sends a packet that should be denied, and verifies that the kernel
 * drops it.
 */
export async function checkRuleTargets(
  sources: DoctorDataSources,
  report: RouterStatusReport,
): Promise<DiagnosticFinding[]> {
  if (report.WeaveNet?.Rules === undefined) return [];
  const results = await sources.probeRuleTargets();
  const withOutcome = (wanted: RuleTargetProbeResult['outcome']) =>
    results.filter(({ outcome }) => outcome === wanted);
  const [accepted, unknown] = [withOutcome('accepted'), withOutcome('unknown')];
  if (results.length > 0 && accepted.length + unknown.length === 0) {
    const text = `the kernel correctly drops unauthorised test packets sent to ${listTargets(results)}`;
    return [createOkFinding('rules', text)];
  }
  const faults = accepted.map(({ target, from, to, port }) =>
    createFindingFromFaultCode('fault', 'rules', 'rule-not-enforced', {
      before: `${target} (${to}) accepts tcp/${port} from ${from}, `,
    }),
  );
  const text = `not checked: could not determine whether the kernel dropped the test packets sent to ${listTargets(unknown)}`;
  return [...faults, ...(unknown.length === 0 ? [] : [createSkippedFinding('rules', text)])];
}

const listTargets = (results: readonly RuleTargetProbeResult[]): string =>
  joinLabels(results.map(({ target }) => target).sort(), MAX_SHOWN);
