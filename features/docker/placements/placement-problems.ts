/** Reports what differs from the placements, on this host and on the others. */
import { formatPlaces } from '../../../lib/api/placement-endpoints.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { sh } from '../../../lib/core/shell.ts';
import { toSafeWord } from '../../../lib/core/untrusted-text.ts';
import { COMPOSE_SERVICE_SPLIT } from '../../../workloads/problems.ts';
import type { DockerContext } from '../context.ts';
import { type ComposeNetwork, isAlive, type JudgedContainer } from './judge-containers.ts';
import type { PlacementBook, ServiceId } from './placement-book.ts';

const IN_DIRECTORY = "in the project's directory";
const APPLY = `run 'weave compose' ${IN_DIRECTORY}, and then the command that it prints`;
const RENAME = "if it belongs to another project, give one of the two its own 'name:'";

/** Says where a service belongs, and how to run it as the placement says. */
export function explainPlacement(
  book: PlacementBook,
  { project, service }: ServiceId,
): { reason: string; advice: string } {
  const places = book.placesOf(project);
  const hosts = places.flatMap(({ host, services }) => (services.includes(service) ? host : []));
  const subject = `the service ${toSafeWord(service)} of the project ${project}`;
  if (hosts.length > 0)
    return {
      reason: `${subject} is placed on ${hosts.join(', ')}`,
      advice: APPLY,
    };
  const where = book.signed.has(project) ? 'an admin' : 'each host';
  return {
    reason: `${subject} is not placed on any host`,
    advice: `add it to '${sh`weave compose ${formatPlaces(places)}`}', and run that on ${where}, ${IN_DIRECTORY}`,
  };
}

/** @param blockedIds The containers that the router has refused or stopped. */
export function findLocalProblems(
  book: PlacementBook,
  containers: readonly JudgedContainer[],
  networks: readonly ComposeNetwork[],
  blockedIds: ReadonlySet<string>,
): Problem[] {
  const own = containers.filter(({ verdict }) => verdict !== 'foreign');
  // The bridges of another project with the same name are not meant to reach other hosts.
  const isForeign = ({ name }: ComposeNetwork): boolean =>
    containers.some((each) => each.networks.includes(name)) &&
    !own.some((each) => each.networks.includes(name));
  return [
    ...containers.flatMap((each) => describeContainer(book, each, blockedIds.has(each.id))),
    ...networks.flatMap((each) => (isForeign(each) ? [] : describeNetwork(book, each))),
  ];
}

function describeContainer(
  book: PlacementBook,
  { name, state, replica, verdict }: JudgedContainer,
  wasBlocked: boolean,
): Problem[] {
  const isBlocked = wasBlocked && verdict === 'misplaced';
  if (verdict === 'allowed' || !(isBlocked || isAlive(state))) return [];
  // A host that a placement does not name may well have an unrelated project of the same name.
  if (verdict !== 'misplaced' && !book.concernsThisHost(replica.project)) return [];
  const subject = `Docker/placement/${name}`;
  if (verdict === 'foreign') {
    const message = `${name} is not from the files of the placed project ${replica.project}, but has its name, so Compose treats them as one project`;
    const advice = `${RENAME}; if the project has moved, ${APPLY}`;
    return [COMPOSE_SERVICE_SPLIT.create(subject, message, advice)];
  }
  const { reason, advice } = explainPlacement(book, replica);
  return [
    COMPOSE_SERVICE_SPLIT.create(
      subject,
      `${reason}, ${isBlocked ? `so ${name} was kept from running here` : `but ${name} runs here`}`,
      verdict === 'misplaced' ? advice : `${advice}; ${RENAME}`,
    ),
  ];
}

function describeNetwork(
  book: PlacementBook,
  { name, project, isWeave }: ComposeNetwork,
): Problem[] {
  const isKnown = book.applied.get(project)?.otherNetworks.includes(name) !== false;
  if (isWeave || isKnown || book.isRevoked) return [];
  return [
    COMPOSE_SERVICE_SPLIT.create(
      `Docker/placement/network/${name}`,
      `the network ${name} of the placed project ${project} is a local bridge, so it does not reach other hosts`,
      `${APPLY}; if the project no longer has it, run '${sh`docker network rm ${name}`}'`,
    ),
  ];
}

/** Finds misplaced services on other hosts, and hosts that have yet to apply a placement. */
export const findRemoteProblems = (context: DockerContext, book: PlacementBook): Problem[] => [
  ...findMisplacedElsewhere(context, book),
  ...findUnapplied(context, book),
];

/** Another host may know its containers on Weave Net but not the placement, or the reverse. */
function findMisplacedElsewhere(context: DockerContext, book: PlacementBook): Problem[] {
  const { containers, localPeer, mesh } = context;
  const { signed, directory } = book;
  const running = [
    ...[...signed.keys()]
      .flatMap((project) => directory.find(project))
      .flatMap(({ host, project, running }) =>
        running.map((service) => ({ host, project, service })),
      ),
    ...(signed.size === 0 ? [] : containers.list()).flatMap(({ origin, replica, health }) =>
      replica === null || health === 'stopped' ? [] : { host: origin, ...replica },
    ),
  ];
  const problems = running.flatMap(({ host, ...service }) => {
    if (host === localPeer || !mesh.findPeer(host) || book.allows(service, host)) return [];
    const { reason, advice } = explainPlacement(book, service);
    const name = book.nameOf(host);
    return COMPOSE_SERVICE_SPLIT.create(
      `Docker/placement/${name}/${service.service}.${service.project}`,
      `${reason}, but runs on ${name}`,
      advice === APPLY ? `on ${name}, ${advice}` : advice,
    );
  });
  return [...new Map(problems.map((problem) => [problem.message, problem])).values()];
}

function findUnapplied(context: DockerContext, book: PlacementBook): Problem[] {
  const { localPeer, mesh } = context;
  return [...book.signed].flatMap(([project, placement]) => {
    const own = { host: localPeer, applied: book.applied.get(project)?.services ?? [] };
    const others = book.directory.find(project).filter(({ host }) => mesh.findPeer(host));
    return [own, ...others].flatMap(({ host, applied }) => {
      const placed = placement.get(host) ?? [];
      if (`${[...placed].sort()}` === `${[...applied].sort()}`) return [];
      const name = host === localPeer ? 'this host' : book.nameOf(host);
      return COMPOSE_SERVICE_SPLIT.create(
        `Docker/placement/${name}/${project}`,
        `the project ${project} has ${placed.join(', ') || 'no service'} placed on ${name}, but its copy there is set up for ${applied.join(', ') || 'none'}`,
        `on ${name}, ${APPLY}`,
      );
    });
  });
}
