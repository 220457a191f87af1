/** Summarises the access rules and the LAN routes for the dashboard. */
import type { AccessRuleSummary, LanRouteSummary } from '../api/network-overview.js';
import type { RouterStatusReport } from '../api/status-report.js';

export function summarizeRules({ WeaveNet: extras }: RouterStatusReport): AccessRuleSummary[] {
  const { rules = [], origins = {}, unmatched = [] } = extras?.rules ?? {};
  const reasons = new Map(unmatched.map(({ rule, reason }) => [rule, reason]));
  return rules.map((rule) => ({
    rule,
    origin: origins[rule] ?? '',
    unmatchedReason: reasons.get(rule) ?? null,
  }));
}

export const summarizeRoutes = ({ WeaveNet: extras }: RouterStatusReport): LanRouteSummary[] =>
  (extras?.routes ?? []).map(({ network, gateways, approvals, exceptions }) => ({
    network,
    gateways,
    notes: [
      ...approvals.flatMap(({ gateway, approvedBy }) =>
        approvedBy === null ? `${gateway} is waiting for approval` : [],
      ),
      ...exceptions,
    ],
  }));
