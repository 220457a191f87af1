/** Summarises the access rules, the LAN routes and their problems for the dashboard. */
import { diagnoseUnmatchedRules } from '../api/findings.js';
import { joinLabels } from '../api/host-labels.js';
import type { AccessRuleSummary, LanRouteSummary } from '../api/overview.js';
import type { RouterStatusReport } from '../api/report.js';
import type { LocalProblem } from './find-problems.js';

export function summarizeRules({ WeaveNet: extras }: RouterStatusReport): AccessRuleSummary[] {
  const { Rules = [], Origins = {}, Unmatched = [] } = extras?.Rules ?? {};
  const reasons = new Map(Unmatched.map(({ Rule, Reason }) => [Rule, Reason]));
  return Rules.map((rule) => ({
    rule,
    origin: Origins[rule] ?? '',
    unmatchedReason: reasons.get(rule) ?? null,
  }));
}

export const summarizeRoutes = ({ WeaveNet: extras }: RouterStatusReport): LanRouteSummary[] =>
  (extras?.Routes ?? []).map(({ network, gateways, approvals, exceptions }) => ({
    network,
    gateways,
    notes: [
      ...approvals.flatMap(({ gateway, approvedBy }) =>
        approvedBy === null ? `${gateway} is waiting for approval` : [],
      ),
      ...exceptions,
    ],
  }));

/** Returns the problems with rules and routes, most urgent first. */
export function findRuleAndRouteProblems(report: RouterStatusReport): LocalProblem[] {
  const { Rules: rules, Routes: routes = [] } = report.WeaveNet ?? {};
  const { Unenforced: gaps = [], Unmatched: unmatched = [] } = rules ?? {};
  const gapHosts = gaps.map((gap) => gap.replace(/ \(.*/s, ''));
  const unenforced = gaps.map((gap) => ({
    headline: `Rules aren't fully enforced on ${joinLabels(gapHosts, 2)}`,
    text: `rules are not enforced on ${gap}`,
    fix: null,
  }));
  const blocked = routes.flatMap(({ network, gateways, approvals }) => {
    const approved = approvals.flatMap((one) => (one.approvedBy === null ? [] : one.gateway));
    if (gateways.length > 0 || approved.length === 0) return [];
    return {
      headline: `${network} can't be reached through ${joinLabels(approved, 2)}`,
      text: `traffic to ${network} is blocked, because no approved gateway is available`,
      fix: 'weave route',
    };
  });
  const count = unmatched.filter(({ Side }) => Side === 'target').length;
  const headline = count === 1 ? '1 rule protects nothing' : `${count} rules protect nothing`;
  const ineffective = diagnoseUnmatchedRules(report)
    .filter(({ state }) => state !== 'ok')
    .map(({ text, fix }) => ({ headline, text, fix }));
  return [...unenforced, ...blocked, ...ineffective];
}
