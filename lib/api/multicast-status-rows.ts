/** Summarises the multicast report for `weave status multicast` and the dashboard. */
import type { MulticastStatusReport } from './status-report.js';

type Group = MulticastStatusReport['groups'][number];

/**
 * Returns the table rows for status output, with the local senders and the receiving hosts of each
 * group.
 */
export function buildMulticastStatusRows(multicast: MulticastStatusReport | undefined): {
  readonly group: string;
  readonly from: readonly string[];
  readonly to: readonly string[];
}[] {
  const { groups = [], floodedHosts: everything = [] } = multicast ?? {};
  const hostOf = ({ peer, nickname }: { readonly peer: string; readonly nickname: string }) =>
    nickname || peer;
  const isInUse = ({ senders, listeners }: Group): boolean =>
    listeners.length > 0 || senders.some(({ framesPerSecond }) => framesPerSecond > 0);
  const rows = groups.filter(isInUse).map(({ group, senders, listeners }) => ({
    group,
    from: senders.map((sender) => `${sender.workload}, ${sender.framesPerSecond} frames/s`),
    to: listeners.map((host) =>
      host.workloads.length === 0 ? hostOf(host) : `${hostOf(host)} (${host.workloads.join(', ')})`,
    ),
  }));
  const reasons = [...new Set(everything.map(({ reason }) => reason))];
  const floods = reasons.map((reason) => {
    const hosts = everything.filter((host) => host.reason === reason).map(hostOf);
    return `${hosts.join(', ')}: ${reason}`;
  });
  return floods.length === 0 ? rows : [...rows, { group: 'every group', from: [], to: floods }];
}
