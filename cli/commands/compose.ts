/**
 * `weave compose` writes an override file that puts a Compose project's networks on Weave Net, and
 * prints the command that applies it. It changes no container or network itself.
 */
import { sh } from '../../lib/core/shell.js';
import { toSafeWord } from '../../lib/core/untrusted-text.js';
import { list, repeatedValue, value } from '../argument-types.js';
import {
  CliCommandError,
  CommandUsageError,
  defineChangeCommand,
  EXIT_CODES,
  joinLines,
} from '../command-interface.js';
import {
  type ComposeNetwork,
  type ComposeProject,
  readProject,
  writeOverride,
} from '../io/compose-project.js';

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
  command: 'compose [NETWORK..]',
  describe: 'write an override that moves the Compose project in this directory to Weave Net',
  builder: (yargs) =>
    yargs
      .positional('NETWORK', list('a network in the Compose file (default: all)'))
      .option('f', repeatedValue('FILE: a Compose file, as for docker compose'))
      .option('p', value("NAME: the project's name, as for docker compose"))
      .option('env-file', repeatedValue('FILE: an environment file, as for docker compose')),
  resultFields: ['networks', 'next'],
  async handler({ context, NETWORK: named, f = [], p, 'env-file': envFiles = [] }) {
    // Without the plugin, the printed command would stop the project and fail to start it.
    if (!(await context.router.report()).plugin)
      throw new CliCommandError("the router's Docker plugin is not running", EXIT_CODES.absent);
    const project = readProject(f, envFiles, p);
    const keys = Object.keys(project.networks);
    if (!named.every((key) => keys.includes(key)))
      throw new CommandUsageError(`the project's networks are ${keys.join(', ')}`);

    const networks: string[] = [];
    const lines: string[] = [];
    for (const [key, network] of Object.entries(project.networks)) {
      const isWanted = named.length === 0 || named.includes(key) || network.driver === 'weavemesh';
      const obstacle = isWanted ? findObstacle(key, network, project) : 'you did not name it';
      if (obstacle !== null) {
        lines.push(`Network ${key} stays as it is: ${obstacle}.`);
        continue;
      }
      networks.push(key);
      lines.push(`Network ${key} will span the hosts on which it is named ${network.name}.`);
      if (network.ipam?.config)
        lines.push("  It keeps its subnet, but the host is no longer at the gateway's address.");
      const bridge = network.driver_opts?.[BRIDGE_NAME];
      if (bridge)
        lines.push(
          `  Firewall rules for the interface ${toSafeWord(bridge)} will no longer apply.`,
        );
    }
    for (const [name, { network_mode: mode }] of Object.entries(project.services)) {
      if (mode && !/^(none$|service:)/.test(mode))
        lines.push(
          `Service ${name} is on none of these networks: it has network_mode ${toSafeWord(mode)}.`,
        );
    }
    if (networks.length === 0) throw new CliCommandError(`${joinLines(lines)}No network can move.`);

    const { changed, options, note } = writeOverride(project, networks);
    const next = planMove(project, networks, ['docker', 'compose', ...options])
      .map((words) => sh`${words}`)
      .join(' && ');
    lines.push(note, 'Next, run this, which recreates the services that it names:', `  ${next}`);
    lines.push('Leave out those that belong on another host, and repeat these steps there.');
    return { changed, text: joinLines(lines), fields: { networks, next } };
  },
});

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
 * volumes, and `up` reconnects containers without their aliases. `up --force-recreate` fails halfway
 * if a service that it does not name is running, and old versions keep the bridge.
 */
function planMove(project: ComposeProject, keys: string[], compose: string[]): string[][] {
  const { containers, drivers, services } = project;
  const listServices = (isRunning: boolean) => [
    ...new Set(containers.flatMap((each) => (each.isRunning === isRunning ? each.service : []))),
  ];
  const [running, stopped] = [listServices(true), listServices(false)];
  // Compose orders only the services that it starts, so the jobs that they wait for run again.
  // Any other stopped dependency may now run on another host.
  const started = new Set(running.length > 0 ? running : project.enabledServices);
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
  return [
    ...step(
      ['docker', 'network', 'create', ...GATEWAY_OPTIONS],
      needsGateway ? [GATEWAY_BRIDGE] : [],
    ),
    // This names no service, because one that the user leaves out must still release its bridge.
    ...step([...compose, '--profile=*'], bridges.length > 0 ? ['stop'] : []),
    ...step(['docker', 'network', 'rm'], bridges),
    // A stopped container refers to its network by ID, so it could never start again.
    ...step([...up, '--no-start'], stopped.filter((each) => !started.has(each)).flatMap(withScale)),
    [...up, '-d', ...[...started].flatMap(withScale)],
  ];
}
