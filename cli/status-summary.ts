/**
 * Formats the summary that `weave status` prints on a terminal: the overall health, the hosts, and
 * the problems. It shows the same data as the web dashboard.
 */

import { formatLocalRole } from '../lib/api/host-labels.ts';
import type { HostStatusSummary, NetworkOverview } from '../lib/api/network-overview.ts';
import {
  formatHostState,
  formatLatency,
  formatOpenSubnet,
  formatVerdict,
  HOST_STATE_LABELS,
} from '../lib/api/overview-format.ts';
import { formatPlaces } from '../lib/api/placement-endpoints.ts';
import type { RouterStatusReport } from '../lib/api/status-report.ts';
import { formatPublication } from '../lib/api/status-report.ts';
import { compareSeverities } from '../lib/core/problem.ts';
import { escapeUnprintable, joinLabels } from '../lib/core/untrusted-text.ts';
import { formatProblemLines } from '../lib/health/problem-list.ts';
import { joinLines } from './command-interface.ts';
import { formatTable } from './format-table.ts';

/** Maximum number of hosts to list, so that the summary of a healthy network fits in 24 lines. */
const MAX_HOST_ROWS = 10;
const MAX_PROBLEMS = 5;
const MAX_NETWORK_ROWS = 10;
const MAX_HOSTS_PER_NETWORK = 3;
/**
 * Maximum displayed length of a nickname. Nicknames can be 255 bytes long, which would make every
 * table row wrap.
 */
const MAX_NICKNAME_CHARS = 48;
const COLUMNS = ['HOST', 'ADDRESS', 'STATE', 'RTT'] as const;

/**
 * @param probedRttsMs The RTTs that the command has just measured, by peer name. A router that has
 *   not been restarted since an upgrade may supply none.
 */
export function formatStatusSummary(
  overview: NetworkOverview,
  report: RouterStatusReport,
  probedRttsMs: Record<string, number> = {},
): string {
  const sections = [
    [formatVerdict(overview.summary)],
    hostTable(overview, probedRttsMs),
    networkTable(overview),
    formatProblemList(overview, MAX_PROBLEMS),
    settingLines(report, overview),
    ["'weave status --full' shows all services. 'weave doctor' also tests this host."],
  ];
  // Escape control characters in every line, because nicknames and error texts come from other
  // hosts and are untrusted.
  return sections
    .filter((lines) => lines.length > 0)
    .map((lines) => joinLines(lines.map(escapeUnprintable)))
    .join('\n');
}

/**
 * Formats the host table, with this host first and then the hosts that need attention. Hosts that
 * do not fit are summarised in a final line.
 */
function hostTable({ hosts }: NetworkOverview, probedRttsMs: Record<string, number>): string[] {
  const isConnected = ({ state, check }: HostStatusSummary): number =>
    Number(state === 'connected' && check !== 'silent');
  const others = hosts
    .slice(1)
    .sort((a, b) => compareSeverities(a.level, b.level) || isConnected(a) - isConnected(b));
  const sorted = [...hosts.slice(0, 1), ...others];
  const table = formatTable(
    COLUMNS,
    sorted.slice(0, MAX_HOST_ROWS).map((host) => hostCells(host, probedRttsMs[host.name ?? ''])),
  );
  const omitted = sorted.slice(MAX_HOST_ROWS).map(({ state }) => HOST_STATE_LABELS[state]);
  if (omitted.length === 0) return table;
  const counts = [...new Set(omitted)].map(
    (state) => `${omitted.filter((other) => other === state).length} ${state}`,
  );
  return [...table, `… and ${omitted.length} more: ${counts.join(', ')}`];
}

function hostCells(host: HostStatusSummary, probedRttMs?: number): string[] {
  const { nickname, address, state, path } = host;
  const isLong = nickname.length > MAX_NICKNAME_CHARS;
  // A relayed host may also have a link that is avoided, whose RTT would be misleading.
  const rttMs = (state === 'relayed' ? null : path?.roundTripMs) ?? probedRttMs;
  return [
    isLong ? `${nickname.slice(0, MAX_NICKNAME_CHARS - 1)}…` : nickname,
    address ?? '-',
    formatHostState(host),
    rttMs === undefined ? '-' : formatLatency(rttMs),
  ];
}

function networkTable({ dockerNetworks = [] }: NetworkOverview): string[] {
  const rows = dockerNetworks
    .slice(0, MAX_NETWORK_ROWS)
    .map(({ name, subnet, containers, hosts }) => [
      name,
      subnet,
      `${containers.length}`,
      joinLabels(hosts, MAX_HOSTS_PER_NETWORK) || '-',
    ]);
  const omitted = dockerNetworks.length - rows.length;
  if (omitted > 0) rows.push([`… and ${omitted} more`]);
  return rows.length === 0 ? [] : formatTable(['NETWORK', 'SUBNET', 'CONTAINERS', 'HOSTS'], rows);
}

/** Formats the worst problems with their advice, and says so if there are more than `limit`. */
export function formatProblemList({ problems, hosts }: NetworkOverview, limit: number): string[] {
  const lines = problems
    .slice(0, limit)
    .flatMap((problem) =>
      formatProblemLines(problem, problem.host === 0 ? undefined : hosts[problem.host]?.nickname),
    );
  return problems.length > limit
    ? [...lines, "… and more problems; run 'weave status --full'"]
    : lines;
}

function settingLines(report: RouterStatusReport, { encryption }: NetworkOverview): string[] {
  const { version, ipam, dns, members } = report;
  const range = [ipam?.range, ipam?.summary].filter(Boolean).join(', ');
  return [
    `Version:     ${version}`,
    `Encryption:  ${encryption ?? (report.encryption ? 'enabled' : 'disabled')}`,
    ...(members ? [`Role:        ${formatLocalRole(members)}`] : []),
    `IPAM:        ${range || 'disabled'}`,
    `DNS:         ${dns == null ? 'disabled' : dns.domain.replace(/\.$/, '')}`,
    ...(report.openAddresses ?? []).map((cidr) => `Exposed:     ${formatOpenSubnet(cidr)}`),
    ...[report.lanRoutes ?? [], report.exitNodes?.summary ?? []]
      .flat()
      .map((route) => `Route:       ${route}`),
    ...(report.publications ?? []).map((each) => `Published:   ${formatPublication(each)}`),
    ...(report.placements ?? []).map(
      ({ project, places }) => `Project:     ${project}: ${formatPlaces(places).join(' ')}`,
    ),
  ];
}
