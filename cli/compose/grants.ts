/** Arranges the grants that the workers of a Compose project need. */
import { GrantEndpoints } from '../../lib/api/allow-and-route-endpoints.ts';
import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import { coversSubject, formatGrantCommand, networkSubject } from '../../lib/core/grant.ts';
import { sh } from '../../lib/core/shell.ts';
import type { CommandContext } from '../command-interface.ts';
import type { Placement } from './placement.ts';
import { type ComposeProject, countReplicas } from './project.ts';

/** Keeps one service from using up the network's limit on grants, as each replica takes two. */
const MAX_NAMED_REPLICAS = 16;

/** Lists the names that Compose generates for a service's containers, which each host repeats. */
function listReplicaNames({ name, services }: ComposeProject, service: string): string[] {
  const length = Math.min(countReplicas(services[service]), MAX_NAMED_REPLICAS);
  return Array.from({ length }, (_, at) => `${name}-${service}-${at + 1}`)
    .flatMap((container) => [container, `${container}.${name}`])
    .map((each) => each.toLowerCase());
}

/**
 * On an admin, grants each worker the networks of its services, and the names of those that are in
 * a rule or also run on an admin. On a worker, finds what this host still lacks. Returns the lines
 * to print.
 * @param moved The keys of the project's networks that are on Weave Net.
 */
export async function arrangeGrants(
  project: ComposeProject,
  moved: readonly string[],
  placement: Placement,
  report: RouterStatusReport,
  { router }: CommandContext,
): Promise<string[]> {
  const ruleWords = new Set(report.rules?.rules.flatMap((rule) => rule.split(' ')));
  const hosts = report.members?.hosts ?? [];
  const onAdmins = hosts.flatMap(({ role, nickname }) =>
    role === 'admin' ? (placement.get(nickname) ?? []) : [],
  );
  const nameOf = (service: string): string => `${service}.${project.name}`.toLowerCase();
  const listSubjects = (service: string): string[] => {
    const networks = Object.keys(project.services[service]?.networks ?? {}).flatMap((key) =>
      moved.includes(key) ? (project.networks[key]?.name ?? []) : [],
    );
    const isOnAdmin = onAdmins.includes(service);
    return [
      ...networks.filter((name) => name !== 'weave').map(networkSubject),
      ...(ruleWords.has(nameOf(service)) || isOnAdmin ? [nameOf(service)] : []),
      // On any other network, a grant for the service's name also allows its containers' names.
      ...(isOnAdmin && networks.includes('weave') ? listReplicaNames(project, service) : []),
    ];
  };
  const lines: string[] = [];
  for (const { peer, nickname, role, grants } of hosts) {
    const needed = new Set(placement.get(nickname)?.flatMap(listSubjects));
    const subjects = [...needed].filter((subject) => !coversSubject(grants, subject));
    const elsewhere = Object.keys(project.services).filter(
      (service) => !placement.get(nickname)?.includes(service),
    );
    const unused = Object.keys(project.networks)
      .map((key) => networkSubject(`${project.name}_${key}`))
      .concat(elsewhere.flatMap((each) => [nameOf(each), ...listReplicaNames(project, each)]))
      .filter((subject) => grants.includes(subject) && !needed.has(subject));
    if (placement.has(nickname) && unused.length > 0)
      lines.push(
        sh`Once ${nickname} has applied this, run 'weave grant --remove ${nickname} ${unused}' on an admin.`,
      );
    if (role === 'admin' || subjects.length === 0) continue;
    if (report.members?.role === 'admin') {
      await router.call(GrantEndpoints.change, { host: peer, subjects, action: 'add' });
      lines.push(`The worker ${nickname} may now run ${subjects.join(', ')}.`);
    } else if (peer === report.localPeer) {
      lines.push(
        'This host is a worker. Before you go on, run this on an admin:',
        `  ${formatGrantCommand(nickname, subjects)}`,
      );
    }
  }
  return lines;
}
