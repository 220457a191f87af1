/** Derives the warnings of `weave status` from the status of the allocator. */
import { aboutAddresses, inOneLine } from '../../api/findings.js';
import type { Health } from '../../core/health.js';
import { printable } from '../../core/text.js';
import { storeSentence } from '../../ipam/io/runner.js';
import type { IpamReportInput } from './report.js';

export function reviewAddresses(
  health: Health,
  { status, store, findings, renumbered }: IpamReportInput,
): void {
  health.set('IPAM storage', store.fault && storeSentence(store.fault));
  const list = renumbered.map(printable).join(', ');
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
    aboutAddresses(findings.filter(({ code }) => code === 'used-twice')).map(inOneLine),
  );
}
