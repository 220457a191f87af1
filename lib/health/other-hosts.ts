/**
 * Turns the answers of the survey into this router's view of the rest of the network. The words are
 * chosen here, and each finding names the host that claims it.
 */

import type { CheckState, ClaimedProblem, HostClaims } from '../api/host-survey.ts';
import type { NetworkOverview } from '../api/network-overview.ts';
import type { RouterStatusReport } from '../api/status-report.ts';
import { areaOf, compareSeverities, findMeaning, type Problem } from '../core/problem.ts';
import { ABSENT_STATES, type HostHealth } from './host-health.ts';
import { nameHosts, problemsOf, summarizeHealth } from './problem-list.ts';

/** A problem that another host reports, and that this host's own problems do not explain. */
interface ReportedProblem extends Problem {
  /** The index of the reporting host, and of the other end if the problem is one of a link. */
  readonly host: number;
  readonly otherHost: number | null;
}

export interface OtherHosts {
  /** The most severe first. */
  readonly problems: readonly ReportedProblem[];
  /** The state of each host, by index. It is null if the host is absent, or without a survey. */
  readonly checks: readonly (CheckState | null)[];
}

/** Returns each host's latest answer, by index. An absent host has none. */
export function listClaims(
  report: RouterStatusReport,
  hosts: readonly HostHealth[],
): (HostClaims | null)[] {
  const claims = new Map(report.survey?.map((host) => [host.peer, host.claims]));
  return hosts.map(({ name, state }) =>
    ABSENT_STATES.includes(state) ? null : (claims.get(name ?? '') ?? null),
  );
}

export function assessOtherHosts(
  report: RouterStatusReport,
  hosts: readonly HostHealth[],
): OtherHosts {
  const own = problemsOf(report);
  const indexOf = new Map(hosts.map(({ name }, index) => [name, index]));
  const workers = new Set(
    report.members?.hosts.flatMap((it) => (it.role === 'admin' ? [] : it.peer)),
  );
  // Every host reports a problem of the whole network, such as a rule that protects nothing.
  const shared = new Set(
    own.flatMap((it) => [it.subject, areaOf(it)].map((at) => `${it.code} ${at}`)),
  );
  const pairs = new Set<string>();
  const isNews = (host: number, other: number | null, claim: ClaimedProblem): boolean => {
    if (claim.peer === undefined) return !shared.has(`${claim.code} ${claim.subject}`);
    const ends = [hosts[host], hosts[other ?? -1]];
    const isExplained = (end?: HostHealth): boolean =>
      end === undefined || ABSENT_STATES.includes(end.state) || end.problem?.code === claim.code;
    const pair = `${claim.code} ${[host, other].sort()}`;
    return !ends.some(isExplained) && !pairs.has(pair) && Boolean(pairs.add(pair));
  };
  const problems = listClaims(report, hosts).flatMap((claims, host) =>
    (host === 0 ? [] : (claims?.problems ?? [])).flatMap((claim): ReportedProblem | [] => {
      const otherHost = indexOf.get(claim.peer ?? '') ?? null;
      if (!isNews(host, otherHost, claim)) return [];
      const { name, nickname } = hosts[host] as HostHealth;
      const verb = workers.has(name ?? '') ? 'this worker claims' : 'it reports';
      const what = otherHost === null ? claim.subject : `its link to ${hosts[otherHost]?.nickname}`;
      return {
        ...{ code: claim.code, severity: claim.severity, subject: `reported/${nickname}/${what}` },
        message: `${verb} a problem with ${what}: ${explain(claim.code)}`,
        fix: { text: `run 'weave status' on ${nickname} for the details`, command: null },
        ...{ host, otherHost },
      };
    }),
  );
  const states = new Map(report.survey?.map(({ peer, check }) => [peer, check]));
  return {
    problems: problems.sort((a, b) => compareSeverities(a.severity, b.severity)),
    checks: hosts.map(({ name, state }, index) => {
      if (index === 0 || report.survey === undefined || ABSENT_STATES.includes(state)) return null;
      return states.get(name ?? '') ?? 'unchecked';
    }),
  };
}

/** Returns this host's verdict, with what the others report and with those that it cannot judge. */
export function summarizeNetwork(
  report: RouterStatusReport,
  hosts: readonly HostHealth[],
  { problems, checks }: OtherHosts,
): NetworkOverview['summary'] {
  const own = summarizeHealth(hosts, problemsOf(report));
  const [first] = problems;
  const reporters = hosts.filter((_, index) => problems.some(({ host }) => host === index));
  const [silent = [], unchecked = []] = ['silent', 'unchecked'].map((state) =>
    hosts.filter(({ problem }, index) => checks[index] === state && problem?.severity !== 'fault'),
  );
  const clause = (list: readonly HostHealth[], one: string, many: string): string[] =>
    list.length === 0 ? [] : [`${nameHosts(list)} ${list.length === 1 ? one : many}`];
  const pair = hosts.filter((_, index) => index === first?.host || index === first?.otherHost);
  const clauses = [
    ...(problems.length === 1 && pair.length === 2
      ? [`there is a problem between ${nameHosts(pair)}`]
      : clause(reporters, 'reports a problem', 'report problems')),
    ...clause(silent, 'does not answer', 'do not answer'),
    ...clause(unchecked, 'was not checked', 'were not checked'),
  ];
  const levels = [
    own.level,
    first?.severity ?? 'ok',
    silent.length > 0 ? 'unknown' : 'ok',
  ] as const;
  const [level = 'ok'] = levels.toSorted(compareSeverities);
  return { level, text: [own.text, ...clauses].join('; ') };
}

/** Returns the first sentence of a code's meaning as a clause, or the code if it is unknown. */
function explain(code: string): string {
  const sentence = findMeaning(code)
    ?.replace(/\.( .*|$)/, '')
    .replaceAll('`', '')
    .replace(/\b([Tt])his host/g, '$1hat host');
  return sentence?.replace(/^[A-Z](?![A-Z])/, (first) => first.toLowerCase()) ?? code;
}
