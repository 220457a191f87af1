/** Derives the problems with access rules from the report. */
import type { RouterStatusReport } from '../../api/status-report.js';
import type { Problem } from '../../core/problem.js';
import { RULE_UNMATCHED, RULES_NOT_ENFORCED } from './problems.js';

/** Maximum number of listed rules that protect nothing. `weave allow` lists all of them. */
const MAX_UNMATCHED_RULES = 5;

/**
 * A target that was never seen or is untrusted is a problem, because the intended workload may be
 * open. One that is stopped or unreachable is not, and an unmatched source opens nothing.
 */
export function findRuleProblems(report: RouterStatusReport): Problem[] {
  const { unenforced: gaps = [], unmatched: ends = [] } = report.WeaveNet?.rules ?? {};
  const unmatched = ends
    .filter(({ side, cause }) => side === 'target' && (cause === 'unseen' || cause === 'untrusted'))
    .map(({ rule, reason, fix }) => {
      const text = `the rule ${rule} protects nothing, because ${reason}`;
      return RULE_UNMATCHED.create(`rules/${rule}`, text, fix);
    });
  const total = `${unmatched.length} rules in total match nothing`;
  return [
    ...gaps.map((host) =>
      RULES_NOT_ENFORCED.create(`rules/${host}`, `rules are not enforced on ${host}`),
    ),
    ...unmatched.slice(0, MAX_UNMATCHED_RULES),
    ...(unmatched.length > MAX_UNMATCHED_RULES
      ? [RULE_UNMATCHED.create('rules', total, 'weave allow')]
      : []),
  ];
}
