/** Builds the multicast section of the status report, and the metrics that follow from it. */
import type {
  MulticastStatusReport,
  PortSecurityReport,
  RouterStatusReport,
} from '../../lib/api/status-report.ts';
import { formatMac, type Mac } from '../../lib/core/mac.ts';
import type { MetricSample, ReportMetrics } from '../../lib/core/metrics.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import type { MulticastStreamStats } from '../../lib/core/protocol-status.ts';
import { escapeUnprintable } from '../../lib/core/untrusted-text.ts';
import type { MulticastStatus } from './multicast-table.ts';

interface MulticastReportInput {
  readonly status: MulticastStatus;
  /** The workloads on this host. */
  readonly workloads: readonly {
    /** MAC address in colon-separated hexadecimal. */
    readonly mac: string;
    readonly name: string;
    /** Name of the workload's bridge port. */
    readonly portName: string;
  }[];
}

type GroupReport = MulticastStatusReport['groups'][number];

export function buildMulticastReport(
  { status, workloads }: MulticastReportInput,
  streams: readonly MulticastStreamStats[],
  ports: PortSecurityReport | null,
  nicknameOf: (peer: PeerName) => string,
): MulticastStatusReport {
  const known = new Map(workloads.map((workload) => [workload.mac, workload]));
  const nameOf = (mac: Mac): string =>
    escapeUnprintable(known.get(formatMac(mac))?.name ?? formatMac(mac));
  const host = (peer: PeerName) => ({
    peer: formatPeerName(peer),
    nickname: escapeUnprintable(nicknameOf(peer)),
  });
  const dropped = new Map(
    ports?.dropped.flatMap(({ port, reason, frames }) =>
      reason === 'multicast-limit' ? [[port, frames]] : [],
    ),
  );
  const groups = new Map<string, GroupReport>(
    status.groups.map(({ group, listeners }) => [
      group,
      {
        group,
        listeners: listeners.map(({ host: peer, workloads: macs }) => ({
          ...host(peer),
          workloads: macs.map(nameOf),
        })),
        senders: [],
      },
    ]),
  );
  for (const { mac, ...stream } of streams) {
    const { group } = stream;
    const entry = groups.get(group) ?? { group, listeners: [], senders: [] };
    const sender = {
      workload: nameOf(mac),
      ...stream,
      droppedFrames: dropped.get(known.get(formatMac(mac))?.portName ?? '') ?? 0,
    };
    groups.set(group, { ...entry, senders: [...entry.senders, sender] });
  }
  return {
    groups: [...groups.values()],
    floodedHosts: status.hostsReceivingAllGroups.map(({ host: peer, reason }) => ({
      ...host(peer),
      reason,
    })),
  };
}

export function registerMulticastMetrics(metrics: ReportMetrics<RouterStatusReport>): void {
  metrics.addGauge({
    name: 'weave_multicast_groups',
    help: 'Number of multicast groups that have listeners.',
    read: (report) => groupsOf(report).filter(({ listeners }) => listeners.length > 0).length,
  });
  metrics.addGauge({
    name: 'weave_multicast_flooded_hosts',
    help: 'Number of hosts that receive all multicast groups.',
    read: (report) => report.multicast?.floodedHosts.length ?? 0,
  });
  metrics.addCounter({
    name: 'weave_multicast_frames_total',
    help: 'Multicast frames sent by local workloads, by workload and group.',
    labelNames: ['workload', 'group'],
    read: perStream(({ frames }) => frames),
  });
  metrics.addCounter({
    name: 'weave_multicast_copies_total',
    help: 'Copies of multicast frames sent to other hosts, by workload and group.',
    labelNames: ['workload', 'group'],
    read: perStream(({ copies }) => copies),
  });
  metrics.addCounter({
    name: 'weave_multicast_copies_dropped_total',
    help: 'Multicast frame copies dropped by the flooding rate limit, by workload and group.',
    labelNames: ['workload', 'group'],
    read: perStream(({ droppedCopies }) => droppedCopies),
  });
}

type GroupSenderReport = GroupReport['senders'][number];

function groupsOf(report: RouterStatusReport): MulticastStatusReport['groups'] {
  return report.multicast?.groups ?? [];
}

function perStream(read: (sender: GroupSenderReport) => number) {
  return (report: RouterStatusReport): MetricSample[] =>
    groupsOf(report).flatMap(({ group, senders }) =>
      senders.map((sender) => [{ workload: sender.workload, group }, read(sender)]),
    );
}
