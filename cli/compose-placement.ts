/**
 * Parses and checks a placement, which says on which hosts each service of a Compose project runs.
 * It is the same on every host, so each host can tell which networks and volumes it would split.
 */
import { REPLICATED_LABEL } from '../lib/core/compose-labels.js';
import { toSafeWord } from '../lib/core/untrusted-text.js';
import { CommandUsageError } from './command-interface.js';
import type { ComposeProject, ComposeService } from './io/compose-project.js';

/** The services of each host, by the host's nickname. */
export type Placement = ReadonlyMap<string, readonly string[]>;

type Project = Pick<ComposeProject, 'services' | 'volumes'>;

const HOST_DIRECTORIES = 'dev|proc|sys|lib/modules|var/lib/docker|etc/(localtime|timezone)';
/** Matches the paths that describe a host, so that each service should see its own host's. */
const HOST_PATH = new RegExp(`^/($|(${HOST_DIRECTORIES})(/|$)|.*/docker\\.sock$)`);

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

export const formatPlacement = (placement: Placement): string =>
  [...placement].map(([host, services]) => `${host}=${services}`).join(' ');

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

/** Returns the volumes and bind mounts whose data is on the host. */
export function listMounts({ services, volumes }: Project) {
  const isRemote = (key: string): boolean => {
    const { driver = 'local', driver_opts } = volumes[key] ?? {};
    return driver !== 'local' || /^(nfs|cifs|ceph)/.test(driver_opts?.['type'] ?? '');
  };
  return Object.entries(services).flatMap(([service, { volumes: mounts = [] }]) =>
    mounts.flatMap(({ type, target, source = `${service}:${target}`, read_only }) => {
      if (!(type === 'bind' || (type === 'volume' && !isRemote(source)))) return [];
      const path = source.replace(/(?<=.)\/+$/, '');
      // A volume is not copied with the project, so it counts even if no service writes to it.
      return HOST_PATH.test(path)
        ? []
        : { service, path, hasData: type === 'volume' || !read_only };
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
