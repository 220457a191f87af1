/** Derives the warnings of `weave status` from the status of the allocator. */
import { convertIpamProblemsToFindings, formatFinding } from '../../api/findings.js';
import type { HealthTracker } from '../../core/health.js';
import { escapeUnprintable } from '../../core/text.js';
import { formatIpamStoreError } from '../../ipam/io/runner.js';
import type { IpamReportInput } from './report.js';

export function updateIpamWarnings(
  health: HealthTracker,
  { status, store, findings, renumbered }: IpamReportInput,
): void {
  health.set('IPAM storage', store.error && formatIpamStoreError(store.error));
  const list = renumbered.map(escapeUnprintable).join(', ');
  health.set(
    'renumbered workloads',
    list === ''
      ? null
      : `local workloads were renumbered because their addresses conflicted with other hosts: ${list}`,
  );
  health.set(
    'ring',
    status.conflicts.map(({ reason }) => reason),
  );
  health.set(
    'duplicate addresses',
    convertIpamProblemsToFindings(findings.filter(({ code }) => code === 'used-twice')).map(
      formatFinding,
    ),
  );
}
