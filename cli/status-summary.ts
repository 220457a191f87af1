/**
 * Formats the summary that `weave status` prints on a terminal: the overall health, the hosts, and
 * their problems. The overall health is normally the same as in the web dashboard. It can be worse,
 * because the summary also checks the access rules and IPAM (see `diagnoseRulesAndIpam`).
 */
import type { DiagnosticFinding } from '../api/findings.js';
import { HEALTH_LEVELS, type HealthLevel } from '../api/host-health.js';
import { formatLocalRole } from '../api/host-labels.js';
import type { HostStatusSummary, NetworkOverview } from '../api/overview.js';
import { formatHostList, formatLatency, HOST_STATE_LABELS } from '../api/overview-format.js';
import type { RouterStatusReport } from '../api/report.js';
import { escapeUnprintable } from '../core/text.js';
import { joinLines } from './command-interface.js';
import { formatTable } from './table.js';

/** Maximum number of hosts to list, so that the summary of a healthy network fits in 24 lines. */
const MAX_HOST_ROWS = 10;
const MAX_PROBLEMS = 5;
/**
 * Maximum displayed length of a nickname. Nicknames can be 255 bytes long, which would make every
 * table row wrap.
 */
const MAX_NICKNAME_CHARS = 48;
const COLUMNS = ['HOST', 'ADDRESS', 'STATE', 'RTT'] as const;
const LABELS: Readonly<Record<HealthLevel, string>> = {
  ok: 'OK',
  warning: 'WARNING',
  fault: 'FAULT',
};

/**
 * A problem with a host or with one of the router's services. `subject` names the host or service.
 */
interface Problem extends Pick<DiagnosticFinding, 'subject' | 'text' | 'fix'> {
  readonly level: HealthLevel;
}

/**
 * Formats the status summary for a terminal.
 * @param findings The results of `diagnoseRulesAndIpam`.
 */
export function formatStatusSummary(
  overview: NetworkOverview,
  report: RouterStatusReport,
  findings: readonly DiagnosticFinding[],
): string {
  const hostProblems = overview.problems.map(({ hosts, ...problem }) => ({
    ...problem,
    subject: formatHostList(overview, hosts),
  }));
  const serviceProblems = findings
    .filter(({ state }) => state !== 'ok')
    .map(
      ({ state, ...rest }): Problem => ({ ...rest, level: state === 'fault' ? state : 'warning' }),
    );
  // A problem with a service, such as IPAM, may also appear among the router's own warnings. Drop
  // the warning in that case, so that the problem is shown only once.
  const otherProblems = hostProblems.filter(
    ({ text }) => !serviceProblems.some((problem) => text.includes(problem.text)),
  );
  const sections = [
    [verdict(overview.summary, serviceProblems)],
    hostTable(overview),
    problemLines([...otherProblems, ...serviceProblems]),
    settingLines(report),
    ["'weave status --full' shows all services. 'weave doctor' also tests this host."],
  ];
  // Escape control characters in every line, because nicknames and error texts come from other
  // hosts and are untrusted.
  return sections
    .filter((lines) => lines.length > 0)
    .map((lines) => joinLines(lines.map(escapeUnprintable)))
    .join('\n');
}

const worstFirst = (a: { level: HealthLevel }, b: { level: HealthLevel }): number =>
  HEALTH_LEVELS.indexOf(b.level) - HEALTH_LEVELS.indexOf(a.level);

function verdict(summary: NetworkOverview['summary'], serviceProblems: readonly Problem[]): string {
  const [worst = summary] = [summary, ...serviceProblems].sort(worstFirst);
  const services = [...new Set(serviceProblems.map(({ subject }) => subject))].join(' and ');
  const suffix = services === '' ? '' : `; there are problems with ${services}`;
  return `${LABELS[worst.level]}: ${summary.text}${suffix}`;
}

/**
 * Formats the host table, with this host first and then the hosts that need attention. Hosts that
 * do not fit are summarised in a final line.
 */
function hostTable({ hosts }: NetworkOverview): string[] {
  const isConnected = ({ state }: HostStatusSummary): number => Number(state === 'connected');
  const others = hosts.slice(1).sort((a, b) => worstFirst(a, b) || isConnected(a) - isConnected(b));
  const sorted = [...hosts.slice(0, 1), ...others];
  const table = formatTable(COLUMNS, sorted.slice(0, MAX_HOST_ROWS).map(hostCells));
  const omitted = sorted.slice(MAX_HOST_ROWS).map(({ state }) => HOST_STATE_LABELS[state]);
  if (omitted.length === 0) return table;
  const counts = [...new Set(omitted)].map(
    (state) => `${omitted.filter((other) => other === state).length} ${state}`,
  );
  return [...table, `… and ${omitted.length} more: ${counts.join(', ')}`];
}

function hostCells({ nickname, address, state, path }: HostStatusSummary): string[] {
  const isLong = nickname.length > MAX_NICKNAME_CHARS;
  const rttMs = path?.milliseconds ?? null;
  return [
    isLong ? `${nickname.slice(0, MAX_NICKNAME_CHARS - 1)}…` : nickname,
    address ?? '-',
    HOST_STATE_LABELS[state],
    rttMs === null ? '-' : formatLatency(rttMs),
  ];
}

function problemLines(problems: readonly Problem[]): string[] {
  const lines = problems
    .toSorted(worstFirst)
    .slice(0, MAX_PROBLEMS)
    .flatMap(({ subject, text, fix }) => [
      `${subject}: ${text}`,
      ...(fix === null ? [] : [`  -> ${fix}`]),
    ]);
  return problems.length > MAX_PROBLEMS
    ? [...lines, "… and more problems; run 'weave doctor'"]
    : lines;
}

function settingLines({ Version, Router, IPAM, DNS, WeaveNet }: RouterStatusReport): string[] {
  const range = [IPAM?.Range, WeaveNet?.Ipam?.Summary].filter(Boolean).join(', ');
  return [
    `Version:     ${Version}`,
    `Encryption:  ${Router.Encryption ? 'enabled' : 'disabled'}`,
    ...(WeaveNet?.Members ? [`Role:        ${formatLocalRole(WeaveNet.Members)}`] : []),
    `IPAM:        ${range || 'disabled'}`,
    `DNS:         ${DNS == null ? 'disabled' : DNS.Domain.replace(/\.$/, '')}`,
    ...[WeaveNet?.LanRoutes ?? [], WeaveNet?.ExitNodes?.Summary ?? []]
      .flat()
      .map((route) => `Route:       ${route}`),
  ];
}
