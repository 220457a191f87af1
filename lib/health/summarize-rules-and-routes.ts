/** Summarises the access rules and the LAN routes for the dashboard. */
import type { AccessRuleSummary, LanRouteSummary } from '../api/network-overview.js';
import type { RouterStatusReport } from '../api/status-report.js';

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
