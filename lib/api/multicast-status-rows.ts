/** Summarises the multicast report for `weave status multicast` and the dashboard. */
import type { MulticastStatusReport } from './status-report.js';

type Group = MulticastStatusReport['Groups'][number];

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
