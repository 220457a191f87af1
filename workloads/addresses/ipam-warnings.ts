/** Passes the allocator's lasting problems to the health tracker, which logs them. */

import type { HealthTracker } from '../../lib/core/health-tracker.js';
import { createWarning } from '../../lib/core/problem.js';
import { escapeUnprintable } from '../../lib/core/truncate-and-escape.js';
import type { IpamReportInput } from './ipam-report.js';

const LOGGED_CODES = new Set(['save-failed', 'range-disputed', 'used-twice']);

export function updateIpamWarnings(
  health: HealthTracker,
  { problems, renumbered }: IpamReportInput,
): void {
  health.set(
    'IPAM',
    problems.filter(({ code }) => LOGGED_CODES.has(code)),
  );
  const list = renumbered.map(escapeUnprintable).join(', ');
  const text = `local workloads were renumbered because their addresses conflicted with other hosts: ${list}`;
  health.set(
    'renumbered workloads',
    list === '' ? null : createWarning('renumbered', 'addresses', text),
  );
}
