/**
 * The Prometheus metrics of the allocator. They are omitted while IPAM is disabled, because values
 * of 0 would trigger alerts. Source: docs/reference/metrics.md 2, 4.
 */
import type { RouterStatusReport } from '../../api/report.js';
import { buildLabelledSamples, counter, gauge, type MetricFamily } from '../../core/metrics.js';

const HELD_REASONS = ['starting', 'checking', 'isolated', 'cloned'];

export const ipamMetrics: readonly MetricFamily<RouterStatusReport>[] = [
  gauge('weave_ips', 'Number of IP addresses in use on this peer.', ({ IPAM: ipam }) =>
    ipam == null ? [] : buildLabelledSamples('state', { 'local-used': ipam.ActiveIPs }),
  ),
  gauge(
    'weave_max_ips',
    'Total number of IP addresses in the allocation range.',
    (report) => report.IPAM?.RangeNumIPs,
  ),
  gauge(
    'weave_ipam_unreachable_peers',
    'Number of unreachable peers that own IP ranges.',
    (report) => unreachable(report)?.peers,
  ),
  gauge(
    'weave_ipam_unreachable_ratio',
    'Fraction of the allocation range owned by unreachable peers, from 0 to 1.',
    (report) => unreachable(report)?.share,
  ),
  // Weave Net 2's metric names, which do not follow the Prometheus naming conventions.
  gauge(
    'weave_ipam_unreachable_count',
    'Deprecated: use weave_ipam_unreachable_peers.',
    (report) => unreachable(report)?.peers,
  ),
  gauge(
    'weave_ipam_unreachable_percentage',
    'Deprecated: use weave_ipam_unreachable_ratio.',
    (report) => unreachable(report)?.percentage,
  ),
  gauge(
    'weave_ipam_pending_allocates',
    'Number of pending requests to allocate an IP address.',
    ({ IPAM: ipam }) => ipam && (ipam.PendingAllocates?.length ?? 0),
  ),
  gauge(
    'weave_ipam_pending_claims',
    'Number of pending requests to claim a specific IP address.',
    ({ IPAM: ipam }) => ipam && (ipam.PendingClaims?.length ?? 0),
  ),
  gauge(
    'weave_ipam_conflicts',
    'Number of IP ranges that are claimed by more than one peer.',
    ({ WeaveNet: extras }) => extras?.Ipam?.Conflicts.length,
  ),
  gauge(
    'weave_ipam_stranded',
    "Number of locally used IP addresses that belong to another peer's range.",
    ({ WeaveNet: extras }) => extras?.Ipam?.Stranded.length,
  ),
  gauge(
    'weave_ipam_duplicates',
    'Number of IP addresses in use on both this peer and another peer.',
    ({ WeaveNet: extras }) => extras?.Ipam?.Duplicates.length,
  ),
  gauge(
    'weave_ipam_held',
    'Whether address allocation is paused, by reason; see weave ipam check.',
    ({ WeaveNet: extras }) => {
      const ipam = extras?.Ipam;
      return ipam == null
        ? []
        : HELD_REASONS.map((reason) => [{ reason }, ipam.PausedReason === reason ? 1 : 0]);
    },
  ),
  gauge(
    'weave_ipam_ring_entries',
    'Number of entries in the IPAM ring, which records the owner of each IP range.',
    ({ WeaveNet: extras }) => extras?.Ipam?.RingEntries,
  ),
  counter('weave_ipam_events_total', 'Address allocator events, by type.', ({ WeaveNet: extras }) =>
    buildLabelledSamples('event', extras?.Ipam?.Counters),
  ),
  counter(
    'weave_ipam_saves_total',
    'Writes of the allocator state to disk, by result.',
    ({ WeaveNet: extras }) => {
      const ipam = extras?.Ipam;
      return buildLabelledSamples('result', ipam && { ok: ipam.Saves, failed: ipam.SaveFailures });
    },
  ),
];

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
