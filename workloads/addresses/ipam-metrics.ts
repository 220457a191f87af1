/**
 * The Prometheus metrics of the allocator. They are omitted while IPAM is disabled, because values
 * of 0 would trigger alerts. Source: docs/weave-net-2/metrics.md 2, 4.
 */

import type { RouterStatusReport } from '../../lib/api/status-report.js';
import type { ReportMetrics } from '../../lib/core/metrics.js';

const HELD_REASONS = ['starting', 'checking', 'isolated', 'cloned'];

export function registerIpamMetrics(metrics: ReportMetrics<RouterStatusReport>): void {
  metrics.addGauge({
    name: 'weave_ips',
    help: 'Number of IP addresses in use on this peer.',
    labelNames: ['state'],
    read: ({ IPAM: ipam }) => ipam && { 'local-used': ipam.ActiveIPs },
  });
  metrics.addGauge({
    name: 'weave_max_ips',
    help: 'Total number of IP addresses in the allocation range.',
    read: (report) => report.IPAM?.RangeNumIPs,
  });
  metrics.addGauge({
    name: 'weave_ipam_unreachable_peers',
    help: 'Number of unreachable peers that own IP ranges.',
    read: (report) => unreachable(report)?.peers,
  });
  metrics.addGauge({
    name: 'weave_ipam_unreachable_ratio',
    help: 'Fraction of the allocation range owned by unreachable peers, from 0 to 1.',
    read: (report) => unreachable(report)?.share,
  });
  // Weave Net 2's metric names, which do not follow the Prometheus naming conventions.
  metrics.addGauge({
    name: 'weave_ipam_unreachable_count',
    help: 'Deprecated: use weave_ipam_unreachable_peers.',
    read: (report) => unreachable(report)?.peers,
  });
  metrics.addGauge({
    name: 'weave_ipam_unreachable_percentage',
    help: 'Deprecated: use weave_ipam_unreachable_ratio.',
    read: (report) => unreachable(report)?.percentage,
  });
  metrics.addGauge({
    name: 'weave_ipam_pending_allocates',
    help: 'Number of pending requests to allocate an IP address.',
    read: ({ IPAM: ipam }) => ipam && (ipam.PendingAllocates?.length ?? 0),
  });
  metrics.addGauge({
    name: 'weave_ipam_pending_claims',
    help: 'Number of pending requests to claim a specific IP address.',
    read: ({ IPAM: ipam }) => ipam && (ipam.PendingClaims?.length ?? 0),
  });
  metrics.addGauge({
    name: 'weave_ipam_conflicts',
    help: 'Number of IP ranges that are claimed by more than one peer.',
    read: ({ WeaveNet: extras }) => extras?.ipam?.conflicts,
  });
  metrics.addGauge({
    name: 'weave_ipam_stranded',
    help: "Number of locally used IP addresses that belong to another peer's range.",
    read: ({ WeaveNet: extras }) => extras?.ipam?.stranded,
  });
  metrics.addGauge({
    name: 'weave_ipam_duplicates',
    help: 'Number of IP addresses in use on both this peer and another peer.',
    read: ({ WeaveNet: extras }) => extras?.ipam?.duplicates,
  });
  metrics.addGauge({
    name: 'weave_ipam_held',
    help: 'Whether address allocation is paused, by reason; see weave ipam check.',
    labelNames: ['reason'],
    read: ({ WeaveNet: extras }) =>
      extras?.ipam &&
      HELD_REASONS.map((reason) => [{ reason }, Number(extras.ipam?.pauseReason === reason)]),
  });
  metrics.addGauge({
    name: 'weave_ipam_ring_entries',
    help: 'Number of entries in the IPAM ring, which records the owner of each IP range.',
    read: ({ IPAM: ipam }) => ipam && (ipam.Entries?.length ?? 0),
  });
  metrics.addCounter({
    name: 'weave_ipam_events_total',
    help: 'Address allocator events, by type.',
    labelNames: ['event'],
    read: ({ WeaveNet: extras }) => extras?.ipam?.counters,
  });
  metrics.addCounter({
    name: 'weave_ipam_saves_total',
    help: 'Writes of the allocator state to disk, by result.',
    labelNames: ['result'],
    read: ({ WeaveNet: extras }) =>
      extras?.ipam && { ok: extras.ipam.saves, failed: extras.ipam.saveFailures },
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
