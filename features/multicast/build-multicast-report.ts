/** Builds the multicast section of the status report. */

import type { MulticastStatusReport, PortSecurityReport } from '../../lib/api/status-report.js';
import { formatMac, type Mac } from '../../lib/core/mac.js';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.js';
import type { MulticastStreamStats } from '../../lib/core/protocol-status.js';
import { escapeUnprintable } from '../../lib/core/truncate-and-escape.js';
import type { MulticastStatus } from './multicast-table.js';

export interface MulticastReportInput {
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
    nickname: nicknameOf(peer),
  });
  const dropped = new Map(
    ports?.dropped.flatMap(({ port, reason, frames }) =>
      reason === 'multicast-limit' ? [[port, frames]] : [],
    ),
  );
  const groups = new Map<string, { -readonly [K in keyof GroupReport]: GroupReport[K] }>(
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
