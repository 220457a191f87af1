/** Summarises the health of the network in one sentence. */

import type { NetworkOverview } from '../api/network-overview.js';
import { areaOf, identifyProblem, type Problem } from '../core/problem.js';
import { joinLabels, truncateText } from '../core/truncate-and-escape.js';
import { HOST_AREA, type HostHealth, levelOf } from './host-health.js';
import { isIsolated } from './problem-list.js';

const MAX_HEADLINE_AREAS = 3;
/** The headline names at most this many hosts, and shortens their nicknames to this length. */
const MAX_HEADLINE_HOSTS = 2;
const MAX_HEADLINE_NAME_CHARS = 32;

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
function nameHosts(hosts: readonly HostHealth[]): string {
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
    const whom = count === 2 ? nameHosts(others) : `any of the ${others.length} other hosts`;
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
