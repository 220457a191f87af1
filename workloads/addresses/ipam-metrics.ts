/**
 * The Prometheus metrics of the allocator. They are omitted while IPAM is disabled, because values
 * of 0 would trigger alerts. Source: docs/weave-net-2/metrics.md 2, 4.
 */

import { Counter, Gauge, type Registry } from 'prom-client';
import type { RouterStatusReport } from '../../lib/api/status-report.js';
import { buildLabelledSamples, type CollectorFactory } from '../../lib/core/metrics.js';

const HELD_REASONS = ['starting', 'checking', 'isolated', 'cloned'];

export function registerIpamMetrics(
  registry: Registry,
  fromReport: CollectorFactory<RouterStatusReport>,
): void {
  const registers = [registry];
  new Gauge({
    name: 'weave_ips',
    help: 'Number of IP addresses in use on this peer.',
    labelNames: ['state'],
    registers,
    collect: fromReport(({ IPAM: ipam }) =>
      ipam == null ? [] : buildLabelledSamples('state', { 'local-used': ipam.ActiveIPs }),
    ),
  });
  new Gauge({
    name: 'weave_max_ips',
    help: 'Total number of IP addresses in the allocation range.',
    registers,
    collect: fromReport((report) => report.IPAM?.RangeNumIPs),
  });
  new Gauge({
    name: 'weave_ipam_unreachable_peers',
    help: 'Number of unreachable peers that own IP ranges.',
    registers,
    collect: fromReport((report) => unreachable(report)?.peers),
  });
  new Gauge({
    name: 'weave_ipam_unreachable_ratio',
    help: 'Fraction of the allocation range owned by unreachable peers, from 0 to 1.',
    registers,
    collect: fromReport((report) => unreachable(report)?.share),
  });
  // Weave Net 2's metric names, which do not follow the Prometheus naming conventions.
  new Gauge({
    name: 'weave_ipam_unreachable_count',
    help: 'Deprecated: use weave_ipam_unreachable_peers.',
    registers,
    collect: fromReport((report) => unreachable(report)?.peers),
  });
  new Gauge({
    name: 'weave_ipam_unreachable_percentage',
    help: 'Deprecated: use weave_ipam_unreachable_ratio.',
    registers,
    collect: fromReport((report) => unreachable(report)?.percentage),
  });
  new Gauge({
    name: 'weave_ipam_pending_allocates',
    help: 'Number of pending requests to allocate an IP address.',
    registers,
    collect: fromReport(({ IPAM: ipam }) => ipam && (ipam.PendingAllocates?.length ?? 0)),
  });
  new Gauge({
    name: 'weave_ipam_pending_claims',
    help: 'Number of pending requests to claim a specific IP address.',
    registers,
    collect: fromReport(({ IPAM: ipam }) => ipam && (ipam.PendingClaims?.length ?? 0)),
  });
  new Gauge({
    name: 'weave_ipam_conflicts',
    help: 'Number of IP ranges that are claimed by more than one peer.',
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.Ipam?.Conflicts.length),
  });
  new Gauge({
    name: 'weave_ipam_stranded',
    help: "Number of locally used IP addresses that belong to another peer's range.",
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.Ipam?.Stranded.length),
  });
  new Gauge({
    name: 'weave_ipam_duplicates',
    help: 'Number of IP addresses in use on both this peer and another peer.',
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.Ipam?.Duplicates.length),
  });
  new Gauge({
    name: 'weave_ipam_held',
    help: 'Whether address allocation is paused, by reason; see weave ipam check.',
    labelNames: ['reason'],
    registers,
    collect: fromReport(({ WeaveNet: extras }) => {
      const ipam = extras?.Ipam;
      return ipam == null
        ? []
        : HELD_REASONS.map((reason) => [{ reason }, ipam.PausedReason === reason ? 1 : 0]);
    }),
  });
  new Gauge({
    name: 'weave_ipam_ring_entries',
    help: 'Number of entries in the IPAM ring, which records the owner of each IP range.',
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.Ipam?.RingEntries),
  });
  new Counter({
    name: 'weave_ipam_events_total',
    help: 'Address allocator events, by type.',
    labelNames: ['event'],
    registers,
    collect: fromReport(({ WeaveNet: extras }) =>
      buildLabelledSamples('event', extras?.Ipam?.Counters),
    ),
  });
  new Counter({
    name: 'weave_ipam_saves_total',
    help: 'Writes of the allocator state to disk, by result.',
    labelNames: ['result'],
    registers,
    collect: fromReport(({ WeaveNet: extras }) => {
      const ipam = extras?.Ipam;
      return buildLabelledSamples('result', ipam && { ok: ipam.Saves, failed: ipam.SaveFailures });
    }),
  });
}

/**
 * Returns the number of unreachable peers that own addresses, and the fraction of the whole
 * allocation range that those peers own.
 */
function unreachable({ IPAM: ipam }: RouterStatusReport) {
  if (ipam == null) return null;
  const lost = (ipam.Entries ?? []).filter((entry) => !entry.IsKnownPeer);
  const share = lost.reduce((sum, entry) => sum + entry.Size, 0) / ipam.RangeNumIPs;
  return { peers: new Set(lost.map((entry) => entry.Peer)).size, share, percentage: 100 * share };
}
