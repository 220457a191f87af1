/**
 * `weave compose` writes an override file that puts a Compose project's networks on Weave Net and
 * says which services run here, and prints the command that applies it. It changes no container or
 * network itself.
 */

import type { RouterStatusReport } from '../../lib/api/status-report.js';
import { sh } from '../../lib/core/shell.js';
import { toSafeWord } from '../../lib/core/untrusted-text.js';
import { flag, list, repeatedValue, value } from '../argument-types.js';
import {
  CliCommandError,
  CommandUsageError,
  defineChangeCommand,
  EXIT_CODES,
  joinLines,
} from '../command-interface.js';
import { arrangeGrants } from '../compose-grants.js';
import {
  findSplitContainers,
  findSplitStorage,
  formatPlacement,
  hostsOf,
  listMounts,
  type Placement,
  parsePlacement,
} from '../compose-placement.js';
import { type Split, writeOverride } from '../io/compose-override.js';
import { type ComposeNetwork, type ComposeProject, readProject } from '../io/compose-project.js';

const BRIDGE_NAME = 'com.docker.network.bridge.name';
const GATEWAY_BRIDGE = 'docker_gwbridge';
/** Source: libnetwork, default_gateway_linux.go. */
const GATEWAY_OPTIONS = [
  '-o',
  `${BRIDGE_NAME}=${GATEWAY_BRIDGE}`,
  '-o',
  'com.docker.network.bridge.enable_icc=false',
];
/** The driver options whose loss opens nothing, unlike that of `host_binding_ipv4`, for example. */
const HARMLESS_OPTION = /\.(mtu=|bridge\.name=|enable_(icc|ip_masquerade)=true)/;

export const compose = defineChangeCommand({
  command: 'compose [PLACE..]',
  describe: 'spread the Compose project in this directory across hosts',
  builder: (yargs) =>
    yargs
      .positional(
        'PLACE',
        list(
          'HOST=SERVICE,SERVICE for every host (default: as before), or a network that must move',
        ),
      )
      .option('f', repeatedValue('FILE: a Compose file, as for docker compose'))
      .option('p', value("NAME: the project's name, as for docker compose"))
      .option('env-file', repeatedValue('FILE: an environment file, as for docker compose'))
      .option(
        'force',
        flag('accept a placement that splits a volume, or a network that cannot move'),
      ),
  resultFields: ['networks', 'next'],
  async handler({ context, PLACE: words, f = [], p, 'env-file': envFiles = [], force }) {
    const report = await context.router.report();
    // Without the plugin, the printed command would stop the project and fail to start it.
    if (!report.plugin)
      throw new CliCommandError("the router's Docker plugin is not running", EXIT_CODES.absent);
    const project = readProject(f, envFiles, p);
    const keys = Object.keys(project.networks);
    const named = words.filter((word) => !word.includes('='));
    if (!named.every((key) => keys.includes(key)))
      throw new CommandUsageError(
        `the project's networks are ${keys.join(', ')}; to place services, write HOST=SERVICE,SERVICE for every host`,
      );
    const given = words.filter((word) => word.includes('='));
    const places = given.length > 0 ? given : project.recorded.placement;
    const host = report.nickname;
    const placement = places.length > 0 ? parsePlacement(places, project, host) : null;
    const split = placement && {
      placement: formatPlacement(placement),
      host,
      services: placement.get(host) ?? [],
    };

    const { networks, lines, splitNetworks } = chooseNetworks(project, named, placement);
    if (placement !== null) {
      const impossible = findSplitContainers(placement, project);
      const known = (report.members?.hosts ?? report.peers).map(({ nickname }) => nickname);
      const unknown = [...placement.keys()].flatMap((each) =>
        known.includes(each) ? [] : `${each} is not a host of this network.`,
      );
      const harmful = [
        ...unknown,
        ...findSplitStorage(placement, project),
        ...findDataElsewhere(placement, project, report),
        ...splitNetworks,
      ];
      if (impossible.length > 0 || (harmful.length > 0 && !force))
        throw new CliCommandError(
          `this placement would break the project.\n${joinLines([...impossible, ...harmful])}Nothing was written. Change the placement${impossible.length > 0 ? '' : ', or add --force if you accept that'}.`,
        );
      lines.push(...describeData(project, placement, host));
    }
    lines.push(...describeServices(project, networks, split));
    if (networks.length === 0 && split === null)
      throw new CliCommandError(`${joinLines(lines)}No network can move.`);

    const { changed, options, note } = writeOverride(project, networks, split);
    const next = planMove(project, networks, split, ['docker', 'compose', ...options])
      .map((command) => sh`${command}`)
      .join(' && ');
    const everywhere = placement ?? new Map([[host, Object.keys(project.services)]]);
    lines.push(note, ...(await arrangeGrants(project, networks, everywhere, report, context)));
    if (next !== '')
      lines.push(
        project.containers.length > 0
          ? 'Next, run this, which recreates the services that it names:'
          : 'Next, run this:',
        `  ${next}`,
      );
    lines.push(
      split === null
        ? "Every service runs here. To spread them, run 'weave compose HOST=SERVICE,SERVICE HOST=…' instead."
        : sh`Then '${['docker', 'compose', ...options]}' manages only this host's services. Run the same 'weave compose' on the other hosts.`,
    );
    return { changed, text: joinLines(lines), fields: { networks, next } };
  },
});

/**
 * Decides which networks move, and explains it. `splitNetworks` explains those that have services
 * on several hosts, but cannot move.
 */
function chooseNetworks(project: ComposeProject, named: string[], placement: Placement | null) {
  const networks: string[] = [];
  const lines: string[] = [];
  const splitNetworks: string[] = [];
  for (const [key, network] of Object.entries(project.networks)) {
    const users = Object.entries(project.services).flatMap(([name, service]) =>
      key in (service.networks ?? {}) ? name : [],
    );
    const spansHosts = placement !== null && hostsOf(placement, users).length > 1;
    // Another project, on any host, may use a network that has a name of its own.
    const isDoubtful =
      placement === null ? named.length === 0 : network.name !== `${project.name}_${key}`;
    const hasMoved = network.driver === 'weavemesh' || project.recorded.networks.includes(key);
    const reason = placement === null ? 'you did not name it' : 'its services are on one host';
    const isWanted = spansHosts || isDoubtful || hasMoved || named.includes(key);
    const obstacle = isWanted ? findObstacle(key, network, project) : reason;
    if (obstacle !== null) {
      lines.push(`Network ${key} stays as it is: ${obstacle}.`);
      if (spansHosts)
        splitNetworks.push(
          `${users.join(', ')} would not reach each other on the network ${key}: ${obstacle}.`,
        );
      continue;
    }
    networks.push(key);
    lines.push(`Network ${key} will span the hosts on which it is named ${network.name}.`);
    if (network.ipam?.config)
      lines.push("  It keeps its subnet, but the host is no longer at the gateway's address.");
    const bridge = network.driver_opts?.[BRIDGE_NAME];
    if (bridge)
      lines.push(`  Firewall rules for the interface ${toSafeWord(bridge)} will no longer apply.`);
  }
  return { networks, lines, splitNetworks };
}

/** Finds the services with data that would start here before their former host has stopped them. */
function findDataElsewhere(
  placement: Placement,
  project: ComposeProject,
  { nickname, containers = [], members, peers }: RouterStatusReport,
): string[] {
  const withData = listMounts(project).flatMap(({ service, hasData }) => (hasData ? service : []));
  const hosts = members?.hosts ?? peers.map(({ name, nickname }) => ({ peer: name, nickname }));
  const sentences = containers.flatMap(({ peer, replica }) => {
    if (replica?.project !== project.name || !withData.includes(replica.service)) return [];
    const former = hosts.find((each) => each.peer === peer)?.nickname ?? peer;
    const wanted = hostsOf(placement, [replica.service]);
    return wanted.includes(nickname) && !wanted.includes(former)
      ? `${replica.service} is still on ${former}, with its data. Apply the placement there first.`
      : [];
  });
  return [...new Set(sentences)];
}

/** Says what happens to the data of the services that leave this host, or arrive on it. */
function describeData(project: ComposeProject, placement: Placement, host: string): string[] {
  const mounts = listMounts(project);
  return Object.keys(project.services).flatMap((name) => {
    const hosts = hostsOf(placement, [name]);
    const container = project.containers.find(({ service }) => service === name);
    const hasData = mounts.some((mount) => mount.service === name && mount.hasData);
    if (!hosts.includes(host))
      return container && (container.isRunning || hasData || container.volumes.length > 0)
        ? `Service ${name} stops here, and its data stays here${container.volumes.length > 0 ? `, in ${container.volumes.join(', ')}` : ''}. If it needs that data, copy it to ${hosts.join(', ')} before you start it there.`
        : [];
    return !container && hasData
      ? `Service ${name} is new here. If it runs on another host, first apply this placement there, and copy its data.`
      : [];
  });
}

/**
 * Warns about the local services that the moved networks leave out, or whose routing they change.
 */
function describeServices(project: ComposeProject, moved: string[], split: Split | null): string[] {
  return Object.entries(project.services).flatMap(([name, service]) => {
    const { network_mode: mode, privileged, cap_add = [], networks = {} } = service;
    if (split?.services.includes(name) === false) return [];
    if (mode && !/^(none$|service:)/.test(mode))
      return `Service ${name} is on none of these networks: it has network_mode ${toSafeWord(mode)}.`;
    const mayRoute = privileged || cap_add.some((each) => /^(CAP_)?(NET_ADMIN|ALL)$/i.test(each));
    return mayRoute && moved.some((key) => key in networks)
      ? `Service ${name} will no longer reach the Internet through eth0. If it masquerades, as a VPN server does, replace eth0 with eth+ in its iptables rules (for wg-easy, in its device setting).`
      : [];
  });
}

/** Returns the reason why a network cannot move, or null if it can. */
function findObstacle(
  key: string,
  network: ComposeNetwork,
  project: ComposeProject,
): string | null {
  const { name, ipam, driver_opts = {} } = network;
  if (project.drivers.get(name) === 'weavemesh') return null;
  const driver = network.driver ?? project.drivers.get(name) ?? 'bridge';
  const other = [driver, ipam?.driver ?? 'default'].find(
    (each) => !['bridge', 'default', 'weavemesh'].includes(each),
  );
  if (other) return `Weave Net cannot replace its driver, ${toSafeWord(other)}`;
  // Other projects may publish ports on an external network.
  const mayHaveIpv6Clients =
    network.external ||
    Object.values(project.services).some(({ ports }) =>
      ports?.some(({ host_ip = '::' }) => host_ip.includes(':')),
    );
  if (network.enable_ipv6 || (project.ipv6Networks.includes(name) && mayHaveIpv6Clients))
    return `IPv6 is not supported. To give up IPv6 clients and destinations, first publish every port on IPv4 only ("0.0.0.0:25:25"), or IPv6 clients will appear as a private address, which servers may trust. Then remove enable_ipv6, each ipv6_address and your AAAA records`;
  // The move deletes the network, and a project can name any network as its own.
  const owner = project.owners.get(name);
  if (owner && owner !== project.name)
    return `it belongs to the project ${toSafeWord(owner)}; move that first`;
  if (network.external) return explainExternal(name, project);
  if (owner === '') return `this project did not create ${name}; declare it as external`;
  const option = Object.entries(driver_opts).find((each) => !HARMLESS_OPTION.test(each.join('=')));
  if (option && driver === 'bridge')
    return `Weave Net would ignore its option ${toSafeWord(option[0])}`;
  const hasFixedMac = Object.values(project.services).some(
    ({ mac_address, networks = {} }) =>
      key in networks && (networks[key]?.mac_address ?? mac_address),
  );
  if (hasFixedMac && !ipam?.config) return 'a mac_address needs a subnet in its ipam.config';
  // Even a stopped container counts, because it could not start on the new network.
  const outsider = project.outsiders.find(({ networks }) => networks.includes(name));
  return outsider
    ? `${outsider.name} also uses it; stop that container and disconnect it from ${name}, and recreate it after the move`
    : null;
}

/** The containers are disconnected, not stopped, so that the next run knows which to start. */
function explainExternal(name: string, { containers, outsiders, drivers }: ComposeProject): string {
  const command = [
    ...[...containers, ...outsiders]
      .filter(({ networks }) => networks.includes(name))
      .map((each) => sh`docker network disconnect ${name} ${each.name}`),
    ...(drivers.has(name) ? [sh`docker network rm ${name}`] : []),
    sh`docker network create --driver=weavemesh --ipam-driver=weavemesh ${name}`,
  ].join(' && ');
  return `it is external; move the project that defines it. If none does, run '${command}', adding its --subnet and --internal, if any. That cuts off its containers until you recreate them: use 'weave compose' again in each project`;
}

/**
 * Returns the commands that apply the override. The obvious ones are wrong: `down` loses anonymous
 * volumes, and `up` reconnects containers without their aliases. `up --force-recreate` fails
 * halfway if a service that it does not name is running, and old versions keep the bridge.
 */
function planMove(
  project: ComposeProject,
  keys: string[],
  split: Split | null,
  compose: string[],
): string[][] {
  const { drivers, services } = project;
  const isLocal = (service: string): boolean => split?.services.includes(service) ?? true;
  const containers = project.containers.filter(({ service }) => isLocal(service));
  // These are stopped, not removed, because that would orphan their anonymous volumes.
  const leaving = project.containers.flatMap(({ service, name }) => (isLocal(service) ? [] : name));
  const listServices = (isRunning: boolean) => [
    ...new Set(containers.flatMap((each) => (each.isRunning === isRunning ? each.service : []))),
  ];
  const [running, stopped] = [listServices(true), listServices(false)];
  // Compose orders only the services that it starts, so the jobs that they wait for run again.
  const startsAll = split !== null || running.length === 0;
  const started = new Set([
    ...running,
    ...(startsAll ? project.enabledServices.filter(isLocal) : []),
  ]);
  for (const service of started) {
    for (const job of stopped) {
      if (services[service]?.depends_on?.[job]?.condition === 'service_completed_successfully')
        started.add(job);
    }
  }
  const withScale = (service: string): string[] => {
    const { deploy, scale = deploy?.replicas ?? 1 } = services[service] ?? {};
    const count = containers.filter((each) => each.service === service).length || scale;
    return count === scale ? [service] : [`--scale=${service}=${count}`, service];
  };
  const bridges = keys
    .map((key) => project.networks[key]?.name ?? key)
    .filter((name) => drivers.get(name) === 'bridge');
  const up = [...compose, 'up', '--no-deps', '--force-recreate'];
  const step = (command: string[], targets: string[]) =>
    targets.length > 0 ? [[...command, ...targets]] : [];
  // Docker would create the gateway bridge later, possibly in a removed bridge's subnet.
  const needsGateway =
    !drivers.has(GATEWAY_BRIDGE) && keys.some((key) => project.networks[key]?.ipam?.config);
  if (split !== null && project.containers.length + bridges.length === 0 && !needsGateway)
    return split.services.length > 0 ? [[...compose, 'up', '-d']] : [];
  return [
    ...step(
      ['docker', 'network', 'create', ...GATEWAY_OPTIONS],
      needsGateway ? [GATEWAY_BRIDGE] : [],
    ),
    ...step(['docker', 'update', '--restart=no'], leaving),
    ...step(['docker', 'stop'], leaving),
    ...step([...compose, '--profile=*'], bridges.length > 0 ? ['stop'] : []),
    ...step(['docker', 'network', 'rm'], bridges),
    // A stopped container refers to its network by ID, so it could never start again.
    ...step([...up, '--no-start'], stopped.filter((each) => !started.has(each)).flatMap(withScale)),
    ...step([...up, '-d'], [...started].flatMap(withScale)),
  ];
}
