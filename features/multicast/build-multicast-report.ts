/** Builds the multicast section of the status report. */

import type { MulticastStreamStats } from '../../fastdp/status.js';
import type { MulticastStatusReport, PortSecurityReport } from '../../lib/api/status-report.js';
import { formatMac, type Mac } from '../../lib/core/mac.js';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.js';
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

type GroupReport = MulticastStatusReport['Groups'][number];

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
    Peer: formatPeerName(peer),
    NickName: nicknameOf(peer),
  });
  const dropped = new Map(
    ports?.Dropped.flatMap(({ Port, Reason, Frames }) =>
      Reason === 'multicast-limit' ? [[Port, Frames]] : [],
    ),
  );
  const groups = new Map<string, { -readonly [K in keyof GroupReport]: GroupReport[K] }>(
    status.groups.map(({ group, listeners }) => [
      group,
      {
        Group: group,
        Listeners: listeners.map(({ host: peer, workloads: macs }) => ({
          ...host(peer),
          Workloads: macs.map(nameOf),
        })),
        Senders: [],
      },
    ]),
  );
  for (const stream of streams) {
    const { group, mac } = stream;
    const entry = groups.get(group) ?? { Group: group, Listeners: [], Senders: [] };
    const sender = {
      Workload: nameOf(mac),
      FramesPerSecond: stream.framesPerSecond,
      Frames: stream.frames,
      Copies: stream.copies,
      DroppedCopies: stream.droppedCopies,
      DroppedFrames: dropped.get(known.get(formatMac(mac))?.portName ?? '') ?? 0,
    };
    groups.set(group, { ...entry, Senders: [...entry.Senders, sender] });
  }
  return {
    Groups: [...groups.values()],
    FloodedHosts: status.hostsReceivingAllGroups.map(({ host: peer, reason }) => ({
      ...host(peer),
      Reason: reason,
    })),
  };
}
