/**
 * Assembles the router's list of problems, `WeaveNet.problems` in the report. `weave status`, the
 * dashboard and the metrics show that list, and `weave doctor` adds the results of its probes.
 */

import type { RouterStatusReport } from '../api/status-report.js';
import {
  areaOf,
  compareSeverities,
  type Problem,
  removeDuplicateProblems,
} from '../core/problem.js';
import { explainLocalMemberStatus, explainNetworkRejection } from './connection-problems.js';
import { assessHostHealth, HOST_AREA, type HostHealth, levelOf } from './host-health.js';
import { listConnections } from './list-connections.js';
import { MULTICAST_DROPPED, NOT_A_MEMBER, NOT_READY } from './problems.js';
import { findRuleProblems } from './rules/find-rule-problems.js';
import { findRulesAcrossSubnets } from './shared-subnets.js';

/** The allocator's problems that are only symptoms if this host reaches no other host. */
const SYMPTOMS_OF_ISOLATION: ReadonlySet<string> = new Set([
  'allocation-delayed',
  'cut-off',
  'no-owners',
  'owner-gone',
]);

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
  return removeDuplicateProblems([
    ...(rejection === null ? hosts.flatMap(({ problem }) => problem ?? []) : [rejection]),
    ...reported.filter(({ code }) => !(hidesSymptoms && SYMPTOMS_OF_ISOLATION.has(code))),
    ...findRuleProblems(report),
    ...findRulesAcrossSubnets(report),
    ...findMulticastProblems(report),
  ]).sort((a, b) => compareSeverities(a.severity, b.severity));
}

/** Returns the problems in a report. A Weave Net 2 router lists none, so they are derived here. */
export const problemsOf = (report: RouterStatusReport): readonly Problem[] =>
  report.WeaveNet?.problems ?? assembleProblems(report, []);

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
export const isIsolated = ([, ...others]: readonly HostHealth[]): boolean =>
  others.some((host) => levelOf(host) === 'fault') &&
  others.every((host) => levelOf(host) === 'fault' || host.state === 'absent');

/** Returns whether this host is isolated, or rejected by the network. */
export const isCutOff = (report: RouterStatusReport, hosts = assessHostHealth(report)): boolean =>
  isIsolated(hosts) || findNetworkRejection(report) !== null;

function findNetworkRejection(
  report: RouterStatusReport,
  reported: readonly Problem[] = [],
): Problem | null {
  const { Router: router, WeaveNet: extras } = report;
  const connections = listConnections(report).map(({ state, errorCode: code = null }) => ({
    state,
    code,
  }));
  // A clone that has switched to a new peer name has no member to replace.
  const hasNewName = reported.some(({ code }) => code === 'peer-name-changed');
  const former = hasNewName
    ? undefined
    : { peer: router.Name, role: extras?.members?.role ?? 'worker' };
  const status = extras?.members?.status ?? 'member';
  const isEphemeral = extras?.members?.isEphemeral === true;
  return (
    explainLocalMemberStatus({ status, isEphemeral }, former) ??
    explainNetworkRejection(connections, isEphemeral, former)
  );
}

/**
 * Returns the command that changes the MTU of the bridge and its workloads, and saves the setting
 * for later starts.
 */
export const formatSetMtuCommand = (mtu: number): string => `weave launch --take-over --mtu=${mtu}`;

/**
 * Returns a warning for each workload whose multicast traffic is being dropped. The warning names
 * the group to which the workload sends the most frames.
 */
function findMulticastProblems({ WeaveNet: extras }: RouterStatusReport): Problem[] {
  const streams = (extras?.multicast?.groups ?? [])
    .flatMap(({ senders }) => senders)
    .sort((a, b) => b.framesPerSecond - a.framesPerSecond);
  const busiest = new Map(streams.toReversed().map((stream) => [stream.workload, stream]));
  return [...busiest.values()].flatMap((stream) => {
    const { group, workload: name, framesPerSecond: rate, droppedFrames, droppedCopies } = stream;
    const text = `${name} sends ${rate} frames per second to ${group}`;
    if (rate === 0) return [];
    if (droppedFrames > 0) {
      return MULTICAST_DROPPED.create(
        `multicast/${name}`,
        `${text}; ${droppedFrames} frames were dropped by the multicast rate limit`,
      );
    }
    if (droppedCopies === 0) return [];
    return MULTICAST_DROPPED.create(
      `multicast/${name}`,
      `${text}, and ${droppedCopies} frames were dropped while being flooded to hosts that receive all multicast groups`,
      "run 'weave status multicast' to see which hosts receive all groups, and why",
    );
  });
}
