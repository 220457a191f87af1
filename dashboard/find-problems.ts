/** Summarises the health of the network and lists its problems. */
import { HEALTH_LEVELS, type HealthLevel, type HostHealth } from '../api/host-health.js';
import {
  type NetworkOverview,
  type NetworkProblemSummary,
  OverviewLinkState,
} from '../api/overview.js';
import { truncateText } from '../core/text.js';

/**
 * Maximum number of problems reported. Without a limit, a network partition could produce one
 * problem per link.
 */
const MAX_PROBLEMS = 20;
/** The headline names at most this many hosts, and shortens their nicknames to this length. */
const [MAX_HEADLINE_HOSTS, MAX_HEADLINE_NAME_CHARS] = [2, 32];

/** A problem that this host has found with a feature, rather than with a connection. */
export interface LocalProblem extends Pick<NetworkProblemSummary, 'text' | 'fix'> {
  /** A short sentence that becomes the headline if there is no more severe problem. */
  readonly headline: string;
}

/**
 * Returns up to MAX_PROBLEMS of the network's problems, most severe first. Hosts with the same
 * error share one entry.
 * @param links The links between hosts, encoded as in `NetworkOverview.links`.
 * @param warnings This host's health warnings. Their text already includes a suggested fix.
 * @param notReadyReason The reason why this host cannot carry traffic, or null if it is ready.
 */
export function findNetworkProblems(
  hosts: readonly HostHealth[],
  links: readonly number[],
  warnings: readonly string[],
  notReadyReason: string | null = null,
  localProblems: readonly LocalProblem[] = [],
): NetworkProblemSummary[] {
  const problems = new Map<string, NetworkProblemSummary & { readonly hosts: number[] }>();
  const add = (
    level: HealthLevel,
    host: readonly number[],
    text: string,
    fix: string | null,
  ): void => {
    const known = problems.get(text);
    if (known === undefined) problems.set(text, { level, hosts: [...host], text, fix });
    else known.hosts.push(...host);
  };
  for (const [index, { level, problem: fault, fix }] of hosts.entries()) {
    if (level !== 'ok') add(level, [index], fault, fix);
  }
  // If no other host is reachable, the connection faults already explain why this host isn't ready.
  if (notReadyReason !== null && !isIsolated(hosts)) add('fault', [0], notReadyReason.trim(), null);
  for (const [from, to] of oneWayLinks(links)) {
    const text = `one-way connection to ${hosts[to]?.nickname}`;
    add('warning', [from], text, `run 'weave doctor' on ${hosts[from]?.nickname}`);
  }
  for (const { text, fix } of localProblems) add('warning', [0], text, fix);
  for (const text of warnings) add('warning', [0], text, null);
  return [...problems.values()]
    .sort((a, b) => HEALTH_LEVELS.indexOf(b.level) - HEALTH_LEVELS.indexOf(a.level))
    .slice(0, MAX_PROBLEMS);
}

/**
 * Returns a short sentence that names the hosts with the most severe problem. Error messages appear
 * only in the problem list.
 * @param notReadyReason The reason why this host cannot carry traffic, or null if it is ready.
 * @param warnings The number of local warnings.
 */
export function summarizeHealth(
  hosts: readonly HostHealth[],
  links: readonly number[],
  notReadyReason: string | null,
  warnings: number,
  [localProblem]: readonly LocalProblem[] = [],
): NetworkOverview['summary'] {
  const network = summarizeNetwork(hosts, links, notReadyReason);
  if (network.level !== 'ok') return network;
  if (localProblem !== undefined) return { level: 'warning', text: localProblem.headline };
  if (warnings === 0) return network;
  const count = warnings === 1 ? '1 warning' : `${warnings} warnings`;
  return {
    level: 'warning',
    text: `${network.text}; ${nameHosts(hosts.slice(0, 1))} has ${count}`,
  };
}

const isIsolated = ([, ...others]: readonly HostHealth[]): boolean =>
  others.length > 0 && others.every(({ level }) => level === 'fault');

/** Formats a list of hosts, such as `host2 and host3` or `host2, host3 and 5 more`. */
function nameHosts(hosts: readonly HostHealth[]): string {
  const names = hosts
    .slice(0, MAX_HEADLINE_HOSTS)
    .map(({ nickname }) => truncateText(nickname, MAX_HEADLINE_NAME_CHARS));
  const more = hosts.length - names.length;
  return more === 0 ? names.join(' and ') : `${names.join(', ')} and ${more} more`;
}

function summarizeNetwork(
  hosts: readonly HostHealth[],
  links: readonly number[],
  notReadyReason: string | null,
): NetworkOverview['summary'] {
  const others = hosts.slice(1);
  const self = nameHosts(hosts.slice(0, 1));
  const unreachable = others.filter(({ level }) => level === 'fault');
  const degraded = others.filter(({ level }) => level === 'warning');
  const count = hosts.length;
  if (isIsolated(hosts)) {
    const whom = count === 2 ? nameHosts(others) : `any of the ${others.length} other hosts`;
    return { level: 'fault', text: `${self} can't reach ${whom}` };
  }
  if (notReadyReason !== null) return { level: 'fault', text: `${self} isn't ready` };
  if (unreachable.length > 0)
    return { level: 'fault', text: `${nameHosts(unreachable)} can't be reached` };
  if (degraded.length > 0) {
    const text = degraded.every(({ state }) => state === 'connecting')
      ? `Connecting to ${nameHosts(degraded)}`
      : `${nameHosts(degraded)} ${degraded.length === 1 ? 'has' : 'have'} a degraded connection`;
    return { level: 'warning', text };
  }
  const [oneWay, ...otherOneWay] = oneWayLinks(links);
  if (oneWay !== undefined) {
    const ends = nameHosts(oneWay.flatMap((index) => hosts[index] ?? []));
    const more = otherOneWay.length === 0 ? '' : ` (and ${otherOneWay.length} more)`;
    return { level: 'warning', text: `${ends} are connected in one direction only${more}` };
  }
  if (count === 1) return { level: 'ok', text: 'Ready; no other hosts have joined yet' };
  // A host in the `stopped` state was shut down deliberately, so it does not count as a problem.
  const stopped = others.filter(({ state }) => state === 'stopped').length;
  const running = count - stopped;
  if (running === 1) {
    const text =
      stopped === 1 ? 'The other host is stopped' : `The ${stopped} other hosts are stopped`;
    return { level: 'ok', text };
  }
  if (stopped > 0)
    return { level: 'ok', text: `${running} of ${count} hosts are running and connected` };
  return { level: 'ok', text: `${count === 2 ? 'Both' : `All ${count}`} hosts are connected` };
}

/**
 * Returns the links between two remote hosts that work in only one direction. The local host's
 * links are left out, because their problems are already reported as problems of the host at the
 * other end. Links that are down in both directions are left out too, because other hosts relay
 * that traffic.
 */
function oneWayLinks(links: readonly number[]): (readonly [from: number, to: number])[] {
  const found: [number, number][] = [];
  for (let at = 0; at < links.length; at += 3) {
    const [from, to, state] = links.slice(at, at + 3) as [number, number, number];
    if (state === OverviewLinkState.oneWay && from !== 0 && to !== 0) found.push([from, to]);
  }
  return found;
}
