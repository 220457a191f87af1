/** Formatting helpers for the network status that `weave top` and the web dashboard display. */

import type {
  HostState,
  HostStatusSummary,
  NetworkEvent,
  NetworkOverview,
} from './network-overview.ts';
import type { MulticastStatusReport } from './status-report.ts';

export const HOST_STATE_LABELS: Readonly<Record<HostState, string>> = {
  self: 'this host',
  connected: 'connected',
  unencrypted: 'not encrypted',
  relayed: 'relayed',
  slow: 'slow',
  lossy: 'lossy',
  undelivered: 'no delivery',
  connecting: 'connecting',
  stopped: 'stopped',
  absent: 'absent',
  unreachable: 'unreachable',
};

const CHECK_NOTES = { checked: '', silent: ', no answer', unchecked: ', not checked' };

export const formatHostState = ({ state, check }: HostStatusSummary): string =>
  HOST_STATE_LABELS[state] + CHECK_NOTES[check ?? 'checked'];

/** Formats the first line of `weave status`, such as `OK: Both hosts are connected`. */
export const formatVerdict = ({ level, text }: NetworkOverview['summary']): string =>
  `${level.toUpperCase()}: ${text}`;

/** Describes a host address whose subnet `weave expose` has opened to the underlay. */
export const formatOpenSubnet = (cidr: string): string =>
  `the subnet of ${cidr} is open to every machine that can route through this host`;

/** Formats an event, such as `host2 is back` or `db.shop stopped on host2`. */
export function formatEvent({ host, workload, text, others }: NetworkEvent): string {
  const line = workload === undefined ? `${host} ${text}` : `${workload} ${text} ${host}`;
  const noun = workload === undefined ? 'hosts' : 'workloads';
  return others === undefined ? line : `${line}, like ${others} other ${noun}`;
}

/** Formats a Unix time in the local time zone, such as `2026-12-23 06:41`. */
export function formatLocalTime(timeMs: number): string {
  const shifted = new Date(timeMs - 60_000 * new Date(timeMs).getTimezoneOffset());
  return shifted.toISOString().slice(0, 16).replace('T', ' ');
}

const SHOWN_NAMES = 3;

/** Formats a short list of hosts, such as `node-4, node-17 and 2 more`. */
export function formatHostList({ hosts }: NetworkOverview, indexes: readonly number[]): string {
  const names = indexes.slice(0, SHOWN_NAMES).map((index) => hosts[index]?.nickname ?? 'unknown');
  const more = indexes.length - names.length;
  return more === 0 ? names.join(', ') : `${names.join(', ')} and ${more} more`;
}

export function formatBitRate(bitsPerSecond: number): string {
  if (bitsPerSecond >= 1e9) return `${(bitsPerSecond / 1e9).toFixed(1)} Gbit/s`;
  if (bitsPerSecond >= 1e6) return `${(bitsPerSecond / 1e6).toFixed(1)} Mbit/s`;
  return `${(bitsPerSecond / 1e3).toFixed(bitsPerSecond < 1e4 ? 1 : 0)} kbit/s`;
}

/**
 * Formats a latency with about three significant digits, so that a live display does not flicker.
 */
export const formatLatency = (ms: number): string =>
  `${ms.toFixed(ms < 10 ? 2 : ms < 100 ? 1 : 0)} ms`;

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
