/** Builds the IPAM section of the report, and the metrics that are read from it. */
import type { IpamStatus } from '../../ipam/allocator-types.ts';
import type { IpamStoreStatus } from '../../ipam/io/ipam-runner.ts';
import type { IpamStatusReport, RouterStatusReport } from '../../lib/api/status-report.ts';
import type { ReportMetrics } from '../../lib/core/metrics.ts';
import { formatIpv4, formatIpv4Cidr } from '../../lib/core/numeric-ipv4.ts';
import { withFormattedPeer } from '../../lib/core/peer-name.ts';
import { toSortedDictionary } from '../../lib/core/report-json.ts';
import { escapeUnprintable } from '../../lib/core/untrusted-text.ts';

const HELD_REASONS = ['starting', 'checking', 'isolated', 'cloned', 'unverified'];

export interface IpamReportInput {
  readonly status: IpamStatus;
  readonly store: IpamStoreStatus;
  readonly counters: Readonly<Record<string, number>>;
  /** Recent renumberings in the form `NAME: OLD -> NEW`. See workload-renumberer.ts. */
  readonly renumbered: readonly string[];
  /** The prefix of the workloads' IPv6 addresses, or null if IPv6 is disabled. */
  readonly ipv6Range: string | null;
}

export function buildIpamReport(input: IpamReportInput): IpamStatusReport {
  const { status, store, counters, renumbered } = input;
  return {
    vote: status.vote,
    range: formatIpv4Cidr(status.universe),
    rangeAddresses: status.universeAddresses,
    activeAddresses: status.activeAddresses,
    defaultSubnet: formatIpv4Cidr(status.defaultSubnet),
    entries: status.entries.map((entry) => ({
      ...withFormattedPeer(entry),
      token: formatIpv4(entry.token),
      nickname: escapeUnprintable(entry.nickname),
    })),
    pendingClaims: status.pendingClaims.map(({ ident, cidr }) => ({
      ident: escapeUnprintable(ident),
      cidr: { ...cidr, address: formatIpv4(cidr.address) },
    })),
    pendingAllocates: status.pendingAllocates.map(
      ({ ident, subnet }) => `${escapeUnprintable(ident)} ${formatIpv4Cidr(subnet)}`,
    ),
    summary: status.summary,
    ipv6Range: input.ipv6Range,
    owners: status.owners.map((owner) => ({
      ...withFormattedPeer(owner),
      nickname: escapeUnprintable(owner.nickname),
    })),
    conflicts: status.conflicts.length,
    stranded: status.stranded.length,
    duplicates: status.duplicates.length,
    renumbered: renumbered.map(escapeUnprintable),
    pauseReason: status.pauseReason,
    saves: store.saves,
    saveFailures: store.failures,
    counters: toSortedDictionary(counters),
  };
}

/**
 * The Prometheus metrics of the allocator. They are omitted while IPAM is disabled, because values
 * of 0 would trigger alerts. Source: spec/weave-net-2/metrics.md 2, 4.
 */
export function registerIpamMetrics(metrics: ReportMetrics<RouterStatusReport>): void {
  metrics.addGauge({
    name: 'weave_ips',
    help: 'Number of IP addresses in use on this peer.',
    labelNames: ['state'],
    read: ({ ipam }) => ipam && { 'local-used': ipam.activeAddresses },
  });
  metrics.addGauge({
    name: 'weave_max_ips',
    help: 'Total number of IP addresses in the allocation range.',
    read: (report) => report.ipam?.rangeAddresses,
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
    read: ({ ipam }) => ipam?.pendingAllocates.length,
  });
  metrics.addGauge({
    name: 'weave_ipam_pending_claims',
    help: 'Number of pending requests to claim a specific IP address.',
    read: ({ ipam }) => ipam?.pendingClaims.length,
  });
  metrics.addGauge({
    name: 'weave_ipam_conflicts',
    help: 'Number of IP ranges that are claimed by more than one peer.',
    read: (report) => report.ipam?.conflicts,
  });
  metrics.addGauge({
    name: 'weave_ipam_stranded',
    help: "Number of locally used IP addresses that belong to another peer's range.",
    read: (report) => report.ipam?.stranded,
  });
  metrics.addGauge({
    name: 'weave_ipam_duplicates',
    help: 'Number of IP addresses in use on both this peer and another peer.',
    read: (report) => report.ipam?.duplicates,
  });
  metrics.addGauge({
    name: 'weave_ipam_held',
    help: 'Whether address allocation is paused, by reason; see weave ipam check.',
    labelNames: ['reason'],
    read: ({ ipam }) =>
      ipam && HELD_REASONS.map((reason) => [{ reason }, Number(ipam.pauseReason === reason)]),
  });
  metrics.addGauge({
    name: 'weave_ipam_ring_entries',
    help: 'Number of entries in the IPAM ring, which records the owner of each IP range.',
    read: ({ ipam }) => ipam?.entries.length,
  });
  metrics.addCounter({
    name: 'weave_ipam_events_total',
    help: 'Address allocator events, by type.',
    labelNames: ['event'],
    read: (report) => report.ipam?.counters,
  });
  metrics.addCounter({
    name: 'weave_ipam_saves_total',
    help: 'Writes of the allocator state to disk, by result.',
    labelNames: ['result'],
    read: ({ ipam }) => ipam && { ok: ipam.saves ?? 0, failed: ipam.saveFailures ?? 0 },
  });
}

/**
 * Returns the number of unreachable peers that own addresses, and the fraction of the whole
 * allocation range that those peers own.
 */
function unreachable({ ipam }: RouterStatusReport) {
  if (ipam == null) return null;
  const lost = ipam.owners?.filter(({ reachable }) => !reachable) ?? [];
  const share = lost.reduce((sum, { addresses }) => sum + addresses, 0) / ipam.rangeAddresses;
  return { peers: lost.length, share, percentage: 100 * share };
}
