/** Builds the multicast section of the status report. */
import type { MulticastStatusReport, PortSecurityReport } from '../api/report.js';
import { formatMac, type Mac } from '../core/mac.js';
import { formatPeerName, type PeerName } from '../core/peer-name.js';
import { escapeUnprintable } from '../core/text.js';
import type { MulticastStreamStats } from '../fastdp/status.js';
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

type Group = MulticastStatusReport['Groups'][number];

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
  const groups = new Map<string, { -readonly [K in keyof Group]: Group[K] }>(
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
      Bytes: stream.bytes,
      Copies: stream.copies,
      FloodedCopies: stream.unaskedCopies,
      DroppedCopies: stream.droppedCopies,
      DroppedFrames: dropped.get(known.get(formatMac(mac))?.portName ?? '') ?? 0,
    };
    groups.set(group, { ...entry, Senders: [...entry.Senders, sender] });
  }
  return {
    Groups: [...groups.values()],
    FloodedHosts: status.everything.map(({ host: peer, reason }) => ({
      ...host(peer),
      Reason: reason,
    })),
  };
}

/**
 * Returns the table rows for status output, with the local senders and the receiving hosts of each
 * group.
 */
export function buildMulticastStatusRows(multicast: MulticastStatusReport | undefined): {
  readonly group: string;
  readonly from: readonly string[];
  readonly to: readonly string[];
}[] {
  const { Groups: groups = [], FloodedHosts: everything = [] } = multicast ?? {};
  const hostOf = ({ Peer, NickName }: { readonly Peer: string; readonly NickName: string }) =>
    NickName || Peer;
  const isInUse = ({ Senders, Listeners }: Group): boolean =>
    Listeners.length > 0 || Senders.some(({ FramesPerSecond }) => FramesPerSecond > 0);
  const rows = groups
    .filter(isInUse)
    .map(({ Group: group, Senders: senders, Listeners: listeners }) => ({
      group,
      from: senders.map((sender) => `${sender.Workload}, ${sender.FramesPerSecond} frames/s`),
      to: listeners.map((host) =>
        host.Workloads.length === 0
          ? hostOf(host)
          : `${hostOf(host)} (${host.Workloads.join(', ')})`,
      ),
    }));
  const reasons = [...new Set(everything.map(({ Reason }) => Reason))];
  const floods = reasons.map((reason) => {
    const hosts = everything.filter(({ Reason }) => Reason === reason).map(hostOf);
    return `${hosts.join(', ')}: ${reason}`;
  });
  return floods.length === 0 ? rows : [...rows, { group: 'every group', from: [], to: floods }];
}
