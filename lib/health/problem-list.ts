/**
 * Assembles the router's list of problems, `problems` in the report. `weave status`, the
 * dashboard and the metrics show that list, and `weave doctor` adds the results of its probes.
 */

import type { UnmatchedRule } from '../api/allow-and-route-endpoints.ts';
import type { NetworkOverview } from '../api/network-overview.ts';
import type { RouterStatusReport } from '../api/status-report.ts';
import {
  areaOf,
  compareSeverities,
  identifyProblem,
  type Problem,
  removeDuplicateProblems,
} from '../core/problem.ts';
import { sh } from '../core/shell.ts';
import { joinLabels, truncateText } from '../core/untrusted-text.ts';
import { explainLocalMemberStatus, explainNetworkRejection } from './connection-problems.ts';
import { removeExplainedDrops } from './drop-monitor.ts';
import {
  assessHostHealth,
  countHosts,
  HOST_AREA,
  type HostHealth,
  levelOf,
} from './host-health.ts';
import {
  NOT_A_MEMBER,
  NOT_READY,
  RULE_UNMATCHED,
  RULES_NOT_ENFORCED,
  TRAFFIC_LIMITED,
} from './problems.ts';
import { findRulesAcrossSubnets } from './shared-subnets.ts';

/** Maximum number of listed rules that protect nothing. `weave allow` lists all of them. */
const MAX_UNMATCHED_RULES = 5;
const MAX_HEADLINE_AREAS = 3;
/** The headline names at most this many hosts, and shortens their nicknames to this length. */
const MAX_HEADLINE_HOSTS = 2;
const MAX_HEADLINE_NAME_CHARS = 32;

/**
 * The allocator's problems that are only symptoms if this host reaches no other host. A delayed
 * allocation is not among them, because an isolated host can normally start workloads.
 */
const SYMPTOMS_OF_ISOLATION: ReadonlySet<string> = new Set(['cut-off', 'no-owners', 'owner-gone']);

/**
 * Returns all problems of a router, most severe first.
 * @param reported The problems that the router's features have reported.
 */
export function assembleProblems(
  report: RouterStatusReport,
  reported: readonly Problem[],
): Problem[] {
  const hosts = assessHostHealth(report);
  // If the network rejects this host, every failed connection has that same cause.
  const rejection = findNetworkRejection(report, reported);
  const hidesSymptoms = isCutOff(report, hosts);
  const problems = removeDuplicateProblems([
    ...(rejection === null ? hosts.flatMap(({ problem }) => problem ?? []) : [rejection]),
    ...reported.filter(({ code }) => !(hidesSymptoms && SYMPTOMS_OF_ISOLATION.has(code))),
    ...findRuleProblems(report),
    ...findRulesAcrossSubnets(report),
    ...findMulticastProblems(report),
  ]);
  return removeExplainedDrops(problems).sort((a, b) => compareSeverities(a.severity, b.severity));
}

/** Returns the problems in a report. A Weave Net 2 router lists none, so they are derived here. */
export const problemsOf = (report: RouterStatusReport): readonly Problem[] =>
  report.problems ?? assembleProblems(report, []);

export const explainNotReady = (reason: string): Problem =>
  NOT_READY.create('router', `not ready: ${reason.trim()}`);

/** Returns what to print in front of a problem's message. */
export function labelProblem(problem: Problem): string {
  const area = areaOf(problem);
  return area === HOST_AREA ? `to ${problem.subject.slice(area.length + 1)}` : area;
}

/** Formats a problem for a terminal: its label and message, and its fix on a second line. */
export const formatProblemLines = (problem: Problem, label = labelProblem(problem)): string[] => [
  `${label}: ${problem.message}`,
  ...(problem.fix === null ? [] : [`  -> ${problem.fix.text}`]),
];

/**
 * Appends to a command's finding about a host what `weave status` says about that host, so that all
 * commands give the same advice.
 */
export function appendHostProblem(
  text: string,
  peer: string | null,
  report: RouterStatusReport,
): string {
  const problem =
    problemsOf(report).find(({ code }) => code === NOT_A_MEMBER.code) ??
    assessHostHealth(report).find(({ name }) => name !== null && name === peer)?.problem;
  return problem == null
    ? `${text}; run 'weave doctor'`
    : [text, ...formatProblemLines(problem)].join('\n');
}

/** Returns whether there are other hosts, and none of them can be reached. */
const isIsolated = ([, ...others]: readonly HostHealth[]): boolean =>
  others.some((host) => levelOf(host) === 'fault') &&
  others.every((host) => levelOf(host) === 'fault' || ['absent', 'stopped'].includes(host.state));

/** Returns whether this host is isolated, or rejected by the network. */
export const isCutOff = (report: RouterStatusReport, hosts = assessHostHealth(report)): boolean =>
  isIsolated(hosts) || findNetworkRejection(report) !== null;

function findNetworkRejection(
  report: RouterStatusReport,
  reported: readonly Problem[] = [],
): Problem | null {
  const { status = 'member', role = 'worker', isEphemeral = false } = report.members ?? {};
  // A clone that has switched to a new peer name has no member to replace.
  const hasNewName = reported.some(({ code }) => code === 'peer-name-changed');
  const former = hasNewName ? undefined : { peer: report.localPeer, role };

  return (
    explainLocalMemberStatus({ status, isEphemeral }, former) ??
    explainNetworkRejection(report.connections, isEphemeral, former)
  );
}

/**
 * Returns the command that changes the MTU of the bridge and its workloads, and saves the setting
 * for later starts.
 */
export const formatSetMtuCommand = (mtu: number): string =>
  sh`weave launch --take-over --mtu=${mtu}`;

/**
 * Returns a warning for each workload whose multicast traffic is being dropped. The warning names
 * the group to which the workload sends the most frames.
 */
function findMulticastProblems(report: RouterStatusReport): Problem[] {
  const streams = (report.multicast?.groups ?? [])
    .flatMap(({ senders }) => senders)
    .sort((a, b) => b.framesPerSecond - a.framesPerSecond);
  const busiest = new Map(streams.toReversed().map((stream) => [stream.workload, stream]));
  return [...busiest.values()].flatMap((stream) => {
    const { group, workload: name, framesPerSecond: rate, droppedFrames, droppedCopies } = stream;
    const text = `${name} sends ${rate} frames per second to ${group}`;
    if (rate === 0) return [];
    if (droppedFrames > 0) {
      return TRAFFIC_LIMITED.create(
        `multicast/${name}`,
        `${text}; ${droppedFrames} frames were dropped by the multicast rate limit`,
        'send fewer, larger packets, or spread the traffic across several workloads',
      );
    }
    if (droppedCopies === 0) return [];
    return TRAFFIC_LIMITED.create(
      `multicast/${name}`,
      `${text}, and ${droppedCopies} frames were dropped while being flooded to hosts that receive all multicast groups`,
      "run 'weave status multicast' to see which hosts receive all groups, and why",
    );
  });
}

/**
 * A target that was never seen or is untrusted is a problem, because the intended workload may be
 * open. One that is stopped or unreachable is not, and an unmatched source opens nothing.
 */
export const mayLeaveTargetOpen = ({ side, cause }: UnmatchedRule): boolean =>
  side === 'target' && (cause === 'unseen' || cause === 'untrusted');

export function findRuleProblems(report: RouterStatusReport): Problem[] {
  const { unenforced: gaps = [], unmatched: ends = [] } = report.rules ?? {};
  const unmatched = ends.filter(mayLeaveTargetOpen).map(({ rule, reason, fix }) => {
    const text = `the rule ${rule} protects nothing, because ${reason}`;
    return RULE_UNMATCHED.create(`rules/${rule}`, text, fix);
  });
  const total = `${unmatched.length} rules in total match nothing`;
  return [
    ...gaps.map((host) =>
      RULES_NOT_ENFORCED.create(`rules/${host}`, `rules are not enforced on ${host}`),
    ),
    ...unmatched.slice(0, MAX_UNMATCHED_RULES),
    ...(unmatched.length > MAX_UNMATCHED_RULES
      ? [RULE_UNMATCHED.create('rules', total, 'weave allow')]
      : []),
  ];
}

/**
 * Returns a short sentence that names the hosts with the most severe problem, and the areas of the
 * other problems. Error messages appear only in the problem list.
 * @param problems All problems, most severe first.
 */
export function summarizeHealth(
  hosts: readonly HostHealth[],
  problems: readonly Problem[],
): NetworkOverview['summary'] {
  const isReady = !problems.some(({ code }) => code === 'not-ready');
  const ofHosts = new Set(
    hosts.flatMap(({ problem }) => (problem === null ? [] : identifyProblem(problem))),
  );
  const others = problems.filter(
    (problem) => problem.code !== 'not-ready' && !ofHosts.has(identifyProblem(problem)),
  );
  const areas = new Set(
    others.map((problem) => (areaOf(problem) === HOST_AREA ? 'connections' : areaOf(problem))),
  );
  const suffix =
    areas.size === 0
      ? ''
      : `; there are problems with ${joinLabels([...areas], MAX_HEADLINE_AREAS)}`;
  return {
    level: levelOf({ problem: problems[0] ?? null }),
    text: `${summarizeHosts(hosts, isReady)}${suffix}`,
  };
}

/** Formats a list of hosts, such as `host2 and host3` or `host2, host3 and 5 more`. */
export function nameHosts(hosts: readonly HostHealth[]): string {
  const names = hosts
    .slice(0, MAX_HEADLINE_HOSTS)
    .map(({ nickname }) => truncateText(nickname, MAX_HEADLINE_NAME_CHARS));
  const more = hosts.length - names.length;
  return more === 0 ? names.join(' and ') : `${names.join(', ')} and ${more} more`;
}

function summarizeHosts(hosts: readonly HostHealth[], isReady: boolean): string {
  const others = hosts.slice(1);
  const self = nameHosts(hosts.slice(0, 1));
  const unreachable = others.filter((host) => levelOf(host) === 'fault');
  const degraded = others.filter((host) => levelOf(host) === 'warning');
  const count = hosts.length;
  if (isIsolated(hosts)) {
    const total = countHosts(others);
    const whom = total === 1 ? nameHosts(others.slice(0, 1)) : `any of the ${total} other hosts`;
    return `${self} can't reach ${whom}`;
  }
  if (!isReady) return `${self} isn't ready`;
  if (unreachable.length > 0) return `${nameHosts(unreachable)} can't be reached`;
  if (degraded.length > 0) {
    return degraded.every(({ state }) => state === 'connecting')
      ? `Connecting to ${nameHosts(degraded)}`
      : `${nameHosts(degraded)} ${degraded.length === 1 ? 'has' : 'have'} a degraded connection`;
  }
  if (count === 1) return 'Ready; no other hosts have joined yet';
  // A host in the `stopped` state was shut down deliberately, so it does not count as a problem.
  const stopped = others.filter(({ state }) => state === 'stopped').length;
  const absent = others.filter(({ state }) => state === 'absent').length;
  const running = count - stopped - absent;
  if (absent > 0) {
    return `${running} of ${count} hosts connected; ${absent} ephemeral ${absent === 1 ? 'host is' : 'hosts are'} absent`;
  }
  if (running === 1) {
    return stopped === 1 ? 'The other host is stopped' : `The ${stopped} other hosts are stopped`;
  }
  if (stopped > 0) return `${running} of ${count} hosts are running and connected`;
  return `${count === 2 ? 'Both' : `All ${count}`} hosts are connected`;
}
