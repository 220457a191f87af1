/**
 * Parses and checks a placement, which says on which hosts each service of a Compose project runs.
 * It is the same on every host, so each host can tell which networks and volumes it would split.
 */
import { spellHostName } from '../../lib/api/host-labels.ts';
import { formatPlaces, type Place } from '../../lib/api/placement-endpoints.ts';
import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import { REPLICATED_LABEL } from '../../lib/core/compose-labels.ts';
import { sh } from '../../lib/core/shell.ts';
import { toSafeWord } from '../../lib/core/untrusted-text.ts';
import { CliCommandError, CommandUsageError } from '../command-interface.ts';
import { listBaseImages } from './override.ts';
import type { ComposeProject, ComposeService } from './project.ts';

/** The services of each host, by the host's nickname. */
export type Placement = ReadonlyMap<string, readonly string[]>;

type Project = Pick<ComposeProject, 'services' | 'volumes' | 'toRealPath'>;

/** These match the paths that describe a host, so that each service should see its own host's. */
const HOST_PATHS = [
  /^\/$/,
  /^\/(dev|proc|sys|lib\/modules|var\/lib\/docker|etc\/(localtime|timezone))(\/|$)/,
  /\/docker\.sock$/,
];

/**
 * Returns the placement that the user typed, or else that of the network, or else the one that this
 * host had. `notes` says how it relates to the network's.
 * @throws {CliCommandError} If it does not fit the project, or a worker takes a service for itself.
 */
export function choosePlacement(
  given: string[],
  project: ComposeProject,
  { nickname: host, members, peers, placements }: RouterStatusReport,
) {
  const known = placements?.find((each) => each.project === project.label);
  const signed = known?.isSigned ? known.places : null;
  const isAdmin = members?.role === 'admin';
  const notes: string[] = [];
  const hosts = members?.hosts ?? peers;
  let words = given.map((word) => word.replace(/^[^=]*/, (typed) => spellHostName(typed, hosts)));
  if (given.length === 0 && signed !== null) {
    const all = Object.keys(project.services);
    const placed = signed.flatMap(({ services }) => services);
    const [added, lacking] = [without(all, placed), without(placed, all)];
    const command = sh`'weave compose ${formatPlaces(signed)}'`;
    if (added.length > 0)
      throw new CliCommandError(
        `no host runs ${added}; add that to ${command} on an admin. If this is another project than the placed one, give it its own 'name:'`,
      );
    if (lacking.length > 0)
      notes.push(
        `The placement has ${lacking}, but this copy of the project does not. Update the copy, or remove that from ${command} on an admin.`,
      );
    words = formatPlaces(
      signed.map((place) => ({ ...place, services: without(place.services, lacking) })),
    );
  } else if (given.length === 0) {
    const { placement } = project.recorded;
    words = placement.length > 0 ? placement : formatPlaces(known?.places ?? []);
  }
  if (words.length === 0) return { placement: null, needsSigning: false, notes };
  const placement = parsePlacement(words, project, host);
  const isNew = given.length > 0 || signed === null;
  const describe = (places: readonly Place[]): string =>
    `${places.flatMap((each) => each.services.map((service) => `${each.host}=${service}`)).sort()}`;
  if (members && !isAdmin && isNew && describe(signed ?? []) !== describe(toPlaces(placement))) {
    const advice = sh`run 'weave compose ${formatPlaces(toPlaces(placement))}' on an admin`;
    const own = signed?.find((each) => each.host === host)?.services ?? [];
    const taken = signed === null ? [] : without(placement.get(host) ?? [], own);
    if (taken.length > 0)
      throw new CliCommandError(
        `the network does not place ${taken} on this host; first ${advice}`,
      );
    notes.push(`The network does not have this placement. To record it, ${advice}.`);
  }
  return { placement, needsSigning: isAdmin && isNew, notes };
}

const without = (all: readonly string[], others: readonly string[]): string[] => [
  ...new Set(all.filter((each) => !others.includes(each))),
];

/**
 * Parses words of the form `HOST=SERVICE,SERVICE`.
 * @throws {CommandUsageError} Unless they name this host, every service, and no other service.
 */
export function parsePlacement(words: string[], project: Project, localHost: string): Placement {
  const all = Object.keys(project.services);
  const placement = new Map<string, string[]>();
  for (const word of words) {
    const [, host, list = ''] = /^(\w[\w.-]*)=(.*)$/.exec(word) ?? [];
    const services = list.split(',').filter(Boolean);
    if (host === undefined || !services.every((service) => all.includes(service)))
      throw new CommandUsageError(
        `cannot use the placement ${toSafeWord(word)}; write HOST=SERVICE,SERVICE for each host, with the services ${all}`,
      );
    placement.set(host, [...(placement.get(host) ?? []), ...services]);
  }
  const missing = all.filter((service) => hostsOf(placement, [service]).length === 0);
  if (missing.length > 0)
    throw new CommandUsageError(
      `no host runs ${missing}; write HOST=SERVICE,SERVICE for every host of the project`,
    );
  if (!placement.has(localHost))
    throw new CommandUsageError(
      `the placement leaves out this host; add ${toSafeWord(localHost)}= and its services, if any`,
    );
  return placement;
}

export const toPlaces = (placement: Placement): Place[] =>
  [...placement].map(([host, services]) => ({ host, services }));

/** Returns the hosts that run any of the services. */
export const hostsOf = (placement: Placement, services: readonly string[]): string[] =>
  [...placement].flatMap(([host, own]) => (own.some((s) => services.includes(s)) ? host : []));

/** Returns a sentence for each service that Docker could not start without another on its host. */
export function findSplitContainers(placement: Placement, { services }: Project): string[] {
  return Object.entries(services).flatMap(([name, service]) =>
    listLocalDependencies(service).flatMap(([setting, other]) =>
      hostsOf(placement, [name, other]).length > hostsOf(placement, [other]).length
        ? `${name} and ${toSafeWord(other)} belong on the same host, because ${name} has ${setting}.`
        : [],
    ),
  );
}

/** Returns the settings that refer to the container of another service, with that service. */
function listLocalDependencies(service: ComposeService): [setting: string, other: string][] {
  const namespaces = (['network_mode', 'ipc', 'pid'] as const).map((setting) => ({
    setting,
    other: /^service:(.*)/.exec(service[setting] ?? '')?.[1],
  }));
  const volumes = (service.volumes_from ?? []).map((source) => ({
    setting: 'volumes_from',
    other: /^(?!container:)[^:]+/.exec(source)?.[0],
  }));
  const aliases = (service.links ?? []).map((link) => ({
    setting: 'a link with an alias',
    other: /^([^:]+):(?!\1$)/.exec(link)?.[1],
  }));
  return [...namespaces, ...volumes, ...aliases].flatMap(({ setting, other }) =>
    other === undefined ? [] : [[setting, other]],
  );
}

/** Returns a sentence for each departing container that Compose would remove with its data's name. */
export function findBuildLosses(local: readonly string[], project: ComposeProject): string[] {
  const bases = listBaseImages(project, local).filter((each) => !local.includes(each));
  return project.containers.flatMap(({ service, name, volumes }) =>
    bases.includes(service) && volumes.some((volume) => /^[\da-f]{64}$/.test(volume))
      ? `An image here is built from ${service}, so Compose would remove ${name} and orphan its anonymous volume. Copy its data, and remove the container first.`
      : [],
  );
}

/** Returns the volumes and bind mounts whose data is on the host, by real name or path. */
export function listMounts({ services, volumes, toRealPath }: Project) {
  return Object.entries(services).flatMap(([service, { volumes: mounts = [] }]) =>
    mounts.flatMap(({ type, target, source = `${service}:${target}`, read_only }) => {
      const volume = type === 'volume' ? volumes[source] : undefined;
      const { name = source, driver = 'local', driver_opts: options = {} } = volume ?? {};
      if (driver !== 'local' || /^(nfs|cifs|ceph)/.test(options['type'] ?? '')) return [];
      const isBound = /(^|,)r?bind(,|$)/.test(options['o'] ?? '');
      // A volume is not copied with the project, so it counts even if no service writes to it.
      if (type === 'volume' && !isBound) return { service, path: name, hasData: true };
      if (type !== 'bind' && !isBound) return [];
      const typed = (options['device'] ?? source).replace(/(?<=.)\/+$/, '');
      const path = toRealPath(typed).replace(/^.*\/docker\/volumes\/([^/]+)\/_data\b/, '$1');
      const isOfHost = [typed, path].some((each) => HOST_PATHS.some((p) => p.test(each)));
      return isOfHost && path.startsWith('/') ? [] : { service, path, hasData: !read_only };
    }),
  );
}

/** Returns a sentence for each volume or directory of which several hosts would have a copy. */
export function findSplitStorage(placement: Placement, project: Project): string[] {
  const mounts = listMounts(project);
  const overlap = (a: string, b: string): boolean =>
    `${a}/`.startsWith(`${b}/`) || `${b}/`.startsWith(`${a}/`);
  const sentences = mounts.flatMap(({ service, path, hasData }) => {
    const users = [...new Set(mounts.flatMap((m) => (overlap(m.path, path) ? m.service : [])))];
    if (!hasData || hostsOf(placement, users).length < 2) return [];
    if (users.length > 1)
      return `${users.join(', ')} belong on one host, because they share ${toSafeWord(path)}.`;
    return REPLICATED_LABEL in (project.services[service]?.labels ?? {})
      ? []
      : `${service} belongs on one host, because it keeps data in ${toSafeWord(path)}.`;
  });
  return [...new Set(sentences)];
}
