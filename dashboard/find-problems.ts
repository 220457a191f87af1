/** Summarises the health of the network and lists its problems. */
import { HEALTH_LEVELS, type HealthLevel, type HostHealth } from '../api/host-health.js';
import {
  type NetworkOverview,
  type NetworkProblemSummary,
  OverviewLinkState,
} from '../api/overview.js';

/**
 * Maximum number of problems reported. Without a limit, a network partition could produce one
 * problem per link.
 */
const MAX_PROBLEMS = 20;

/**
 * Returns up to MAX_PROBLEMS of the network's problems, most severe first. Hosts with the same
 * error share one entry.
 * @param links The links between hosts, encoded as in `NetworkOverview.links`.
 * @param warnings This host's health warnings. Their text already includes a suggested fix.
 */
export function findNetworkProblems(
  hosts: readonly HostHealth[],
  links: readonly number[],
  warnings: readonly string[],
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
  for (const [from, to] of oneWayLinks(links)) {
    const text = `one-way connection to ${hosts[to]?.nickname}`;
    add('warning', [from], text, `run 'weave doctor' on ${hosts[from]?.nickname}`);
  }
  for (const text of warnings) add('warning', [0], text, null);
  return [...problems.values()]
    .sort((a, b) => HEALTH_LEVELS.indexOf(b.level) - HEALTH_LEVELS.indexOf(a.level))
    .slice(0, MAX_PROBLEMS);
}

/**
 * Returns a one-line summary that describes the most severe problem.
 * @param notReadyReason The reason why this host cannot carry traffic, or null if it is ready.
 * @param warnings The number of local warnings.
 */
export function summarizeHealth(
  hosts: readonly HostHealth[],
  links: readonly number[],
  notReadyReason: string | null,
  warnings: number,
): NetworkOverview['summary'] {
  const network = summarizeNetwork(hosts, links, notReadyReason);
  if (warnings === 0 || network.level !== 'ok') return network;
  const count = warnings === 1 ? '1 warning' : `${warnings} warnings`;
  return { level: 'warning', text: `${network.text}; ${count}` };
}

function summarizeNetwork(
  hosts: readonly HostHealth[],
  links: readonly number[],
  notReadyReason: string | null,
): NetworkOverview['summary'] {
  const others = hosts.slice(1);
  const at = (wanted: HealthLevel): number => others.filter(({ level }) => level === wanted).length;
  const [unreachable, degraded] = [at('fault'), at('warning')];
  const count = hosts.length;
  if (unreachable > 0 && unreachable === others.length) {
    const text =
      unreachable === 1
        ? "This host can't reach the other host"
        : `This host can't reach any of the ${unreachable} other hosts`;
    return { level: 'fault', text };
  }
  if (notReadyReason !== null)
    return { level: 'fault', text: `This host isn't ready: ${notReadyReason}` };
  if (unreachable > 0)
    return { level: 'fault', text: `${unreachable} of ${count} hosts can't be reached` };
  const connecting = others.filter(({ state }) => state === 'connecting').length;
  if (connecting > 0 && connecting === degraded) {
    const text =
      connecting === 1 ? 'Connecting to another host' : `Connecting to ${connecting} hosts`;
    return { level: 'warning', text };
  }
  if (degraded > 0) {
    const text = `${degraded} of ${count} hosts ${degraded === 1 ? 'has' : 'have'} a degraded connection`;
    return { level: 'warning', text };
  }
  const { length: oneWay } = oneWayLinks(links);
  if (oneWay > 0) {
    return {
      level: 'warning',
      text:
        oneWay === 1
          ? '1 connection between other hosts works in one direction only'
          : `${oneWay} connections between other hosts work in one direction only`,
    };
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
