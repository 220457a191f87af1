/** Generates an application of one to three Compose projects, and writes their Compose files. */
import { IMAGE } from '../../support/lab/docker.ts';
import type { Random } from '../random.ts';

export const HOSTS = ['host1', 'host2', 'host3'] as const;
export const [ADMIN] = HOSTS;
export type HostName = (typeof HOSTS)[number];

/** The network that every router creates. */
export const WEAVE = 'weave';
/** The TCP and UDP port on which every container listens. */
export const PORT = 80;
/** The file whose existence fails a container's health check. */
export const SICK_FILE = '/sick';

const MAX_CONTAINERS = 9;
// The pools are small, so that names collide within an application and recur in the next one.
const PROJECTS = ['shop', 'blog', 'edge'];
const SERVICES = ['web', 'app', 'db', 'cache'];
const NETWORKS = ['default', 'front', 'back'];
export const ALIASES = ['db', 'api', 'store', 'api.example.com', 'Queue'];
const HOSTNAMES = ['db', 'node', 'box', 'box.example.com'];
export const LINK_ALIASES = ['upstream', 'db'];

export interface Network {
  /** The name in Docker. */
  readonly name: string;
  /** The project that creates the network, or null if it is external. */
  readonly project: string | null;
  readonly isInternal: boolean;
  readonly subnet: string | null;
}

export interface Service {
  readonly project: string;
  readonly name: string;
  /** The host of each replica. A new placement changes it. */
  hosts: readonly HostName[];
  /** The aliases on each network, by the network's name. */
  readonly networks: Readonly<Record<string, readonly string[]>>;
  readonly containerName?: string | undefined;
  readonly hostname?: string | undefined;
  readonly hasHealthCheck?: boolean;
  readonly publishedPort?: number | undefined;
  /** The service whose network namespace this one shares. */
  readonly sharesWith?: string;
  /** A link to a service of the project. */
  link?: { readonly target: string; readonly alias: string };
  /** A link to any container, by its name. */
  externalLink?: { readonly target: string; readonly alias: string };
}

export interface Application {
  readonly hosts: readonly HostName[];
  readonly projects: readonly string[];
  /** The projects that `weave compose` places. The others have a Compose file for each host. */
  readonly placedProjects: readonly string[];
  readonly networks: readonly Network[];
  readonly services: readonly Service[];
}

/** A container of the application. It exists once with bridges, and once on Weave Net. */
export interface Replica {
  /** The name in messages, such as `shop/app/2`. */
  readonly key: string;
  readonly service: Service;
  readonly host: HostName;
  /** The number that Compose gives the container if all replicas are on one engine. */
  readonly number: number;
  /** The number that Compose gives the container on its own host. */
  readonly numberOnHost: number;
}

export const replicasOf = (service: Service): Replica[] =>
  service.hosts.map((host, index) => ({
    key: `${service.project}/${service.name}/${index + 1}`,
    service,
    host,
    number: index + 1,
    numberOnHost: service.hosts.slice(0, index + 1).filter((other) => other === host).length,
  }));

/**
 * Returns whether a container can be on all of these networks. Docker refuses overlapping subnets,
 * and that of `weave` contains every explicit one.
 */
export const canCombine = (networks: readonly Network[]): boolean =>
  !networks.some(({ name }) => name === WEAVE) || networks.every(({ subnet }) => subnet === null);

/** Returns the networks that a project's containers may join. */
export const networksFor = (networks: readonly Network[], project: string): Network[] =>
  networks.filter((network) => (network.project ?? project) === project);

function sample<T>(random: Random, choices: readonly T[], count: number): T[] {
  const rest = [...choices];
  return Array.from({ length: count }).flatMap(() => rest.splice(random.below(rest.length), 1));
}

export function generateApplication(random: Random): Application {
  const hosts = sample(random, HOSTS, random.pick([2, 3, 3])).sort();
  const projects = sample(random, PROJECTS, random.pick([1, 2, 2, 2, 3, 3]));
  const networks = generateNetworks(random, projects);
  const services: Service[] = [];
  for (const [index, project] of projects.entries()) {
    const count = 2 + random.below(4 - projects.length);
    const limit = ((index + 1) * MAX_CONTAINERS) / projects.length;
    for (const name of sample(random, SERVICES, count)) {
      const room = limit - services.flatMap(replicasOf).length;
      if (room < 1) break;
      const replicas = Math.min(random.pick([1, 1, 1, 1, 2, 2, 3]), Math.floor(room));
      const placement = Array.from({ length: replicas }, () => random.pick(hosts));
      const port = 8000 + services.length;
      services.push(generateService(random, { project, name, hosts: placement }, networks, port));
    }
  }
  addLinks(random, services);
  const parent = random.pick(services);
  if (parent.hosts.length === 1 && random.chance(0.4)) {
    const { project, hosts, name } = parent;
    services.push({ project, name: 'sidecar', hosts, networks: {}, sharesWith: name });
  }
  const isUsed = ({ name }: Network): boolean => services.some((each) => name in each.networks);
  const application = { hosts, projects, networks: networks.filter(isUsed), services };
  const placedProjects = projects.filter(
    (each) => canPlace(application, each) && random.chance(0.7),
  );
  return { ...application, placedProjects };
}

const countReplicas = ({ hosts }: Service, host: HostName | undefined): number =>
  hosts.filter((own) => own === host).length;

/**
 * Returns whether one Compose file describes a project on every host. A placement says nothing
 * about the number of replicas, and the routers choose the subnets of its networks.
 */
const canPlace = (
  { networks, services }: Pick<Application, 'networks' | 'services'>,
  project: string,
): boolean =>
  networks.every((network) => network.project !== project || network.subnet === null) &&
  services
    .filter((service) => service.project === project)
    .every(
      (service) => new Set(service.hosts.map((host) => countReplicas(service, host))).size === 1,
    );

/** Returns the arguments of `weave compose` that place a project, and move all of its networks. */
export function formatPlacement(
  { hosts, networks, services }: Application,
  project: string,
): string {
  const own = services.filter((service) => service.project === project);
  const places = [...new Set([ADMIN, ...hosts])].map((host) => {
    const names = own.filter((service) => service.hosts.includes(host)).map(({ name }) => name);
    return `${host}=${names}`;
  });
  const keys = networks
    .filter((network) => network.project === project)
    .map(({ name }) => name.replace(`${project}_`, ''));
  return [...places, ...keys].join(' ');
}

function generateNetworks(random: Random, projects: readonly string[]): Network[] {
  // Subnets rarely recur, because `weave` may have used an earlier application's addresses since.
  let index = random.below(1200);
  const nextSubnet = (): string => `10.${41 + (++index >> 8)}.${index & 255}.0/24`;
  const generate = (name: string, project: string | null): Network => ({
    name,
    project,
    isInternal: random.chance(0.25),
    subnet: random.chance(0.12) ? nextSubnet() : null,
  });
  return [
    ...projects.flatMap((project) =>
      sample(random, NETWORKS, 1 + random.below(3)).map((name) =>
        generate(`${project}_${name}`, project),
      ),
    ),
    ...(random.chance(0.65) ? [generate('proxy', null)] : []),
    ...(random.chance(0.4)
      ? [{ name: WEAVE, project: null, isInternal: false, subnet: null }]
      : []),
  ];
}

function generateService(
  random: Random,
  base: Pick<Service, 'project' | 'name' | 'hosts'>,
  networks: readonly Network[],
  port: number,
): Service {
  const chosen = sample(random, networksFor(networks, base.project), random.pick([1, 1, 2, 2, 3]));
  while (!canCombine(chosen)) chosen.pop();
  const isSingle = base.hosts.length === 1;
  const aliases = (): string[] => sample(random, ALIASES, random.pick([0, 0, 0, 1, 1, 2]));
  return {
    ...base,
    networks: Object.fromEntries(chosen.map(({ name }) => [name, aliases()])),
    containerName: isSingle && random.chance(0.3) ? `${base.name}-of-${base.project}` : undefined,
    hostname: random.chance(0.25) ? random.pick(HOSTNAMES) : undefined,
    hasHealthCheck: random.chance(isSingle ? 0.1 : 0.4),
    publishedPort: isSingle && random.chance(0.8) ? port : undefined,
  };
}

function addLinks(random: Random, services: readonly Service[]): void {
  for (const [index, service] of services.entries()) {
    // Only earlier services are targets, because Compose refuses a cycle.
    const singles = services.slice(0, index).filter(({ hosts }) => hosts.length === 1);
    const local = singles.filter(
      ({ project, hosts }) =>
        project === service.project && service.hosts.every((host) => host === hosts[0]),
    );
    const alias = random.pick(LINK_ALIASES);
    if (local.length > 0 && random.chance(0.6)) {
      service.link = { target: random.pick(local).name, alias };
    } else if (singles.length > 0 && random.chance(0.25)) {
      const { containerName, project, name } = random.pick(singles);
      service.externalLink = { target: containerName ?? `${project}-${name}-1`, alias };
    }
  }
}

/**
 * Returns a project's Compose file.
 * @param host The host on Weave Net, or null for the engine that runs everything on bridges.
 */
export function toComposeFile(
  { networks, placedProjects, services }: Application,
  project: string,
  host: HostName | null,
): object {
  const isPlaced = placedProjects.includes(project);
  const keyOf = (network: string): string => network.replace(`${project}_`, '');
  const describeNetwork = ({ project: owner, isInternal, subnet }: Network): object => {
    if (owner === null) return { external: true };
    const driver = host === null || isPlaced ? undefined : 'weavemesh';
    const config = subnet === null ? undefined : [{ subnet }];
    return { driver, ipam: { driver, config }, internal: isInternal };
  };
  const describeService = (service: Service): object => {
    const { link, externalLink, publishedPort: port, sharesWith } = service;
    const attachments = Object.entries(service.networks).map(([name, aliases]) => [
      keyOf(name),
      { aliases },
    ]);
    return {
      image: IMAGE,
      command: ['sleep', '1000000'],
      stop_signal: 'SIGKILL',
      restart: 'unless-stopped',
      scale:
        host === null
          ? service.hosts.length
          : countReplicas(service, isPlaced ? service.hosts[0] : host),
      container_name: service.containerName,
      hostname: service.hostname,
      links: link && [`${link.target}:${link.alias}`],
      external_links: externalLink && [`${externalLink.target}:${externalLink.alias}`],
      ports: port && [`${port}:${PORT}/tcp`, `${port}:${PORT}/udp`],
      healthcheck: service.hasHealthCheck
        ? { test: `[ ! -e ${SICK_FILE} ]`, interval: '2s', retries: 1 }
        : undefined,
      ...(sharesWith === undefined
        ? { networks: Object.fromEntries(attachments) }
        : { network_mode: `service:${sharesWith}` }),
    };
  };
  return {
    name: project,
    services: Object.fromEntries(
      services
        .filter((service) => service.project === project)
        .map((service) => [service.name, describeService(service)]),
    ),
    networks: Object.fromEntries(
      networksFor(networks, project).map((each) => [keyOf(each.name), describeNetwork(each)]),
    ),
  };
}

/** Describes an application with one line for each network and service. */
export function formatApplication({ networks, placedProjects, services }: Application): string {
  return [
    ...placedProjects.map((project) => `project ${project} is placed`),
    ...networks.map(({ name, isInternal, subnet }) =>
      [`network ${name}`, isInternal && 'internal', subnet].filter(Boolean).join(', '),
    ),
    ...services.map(({ project, name, hosts, ...settings }) => {
      const json = JSON.stringify(settings, (_, value) => value || undefined);
      return `service ${project}/${name} on ${hosts.join(', ')}: ${json.replaceAll('"', '')}`;
    }),
  ].join('\n');
}
