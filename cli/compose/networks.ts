/** Decides which networks of a Compose project move to Weave Net, and what replaces them. */
import { createHash } from 'node:crypto';
import {
  type HeldNetwork,
  IDLE_SETTINGS,
  SETTINGS_LABEL,
} from '../../lib/api/placement-endpoints.ts';
import { BRIDGE_NAME_OPTION } from '../../lib/core/docker-gateway.ts';
import { explainUnusableIpv6 } from '../../lib/core/docker-ipv6-subnets.ts';
import { parseCidr } from '../../lib/core/ip.ts';
import { sh } from '../../lib/core/shell.ts';
import { parseOrNull, toSafeWord } from '../../lib/core/untrusted-text.ts';
import type { Uplink } from './override.ts';
import { hostsOf, type Placement } from './placement.ts';
import type { ComposeNetwork, ComposeProject } from './project.ts';

/** The driver options whose loss opens nothing, unlike that of `host_binding_ipv4`, for example. */
const HARMLESS_OPTION = /\.(mtu=|bridge\.name=|enable_(icc|ip_masquerade)=true)/;

/**
 * Decides which networks move, and explains it. `splitNetworks` explains those that have services
 * on several hosts, but cannot move.
 */
export function chooseNetworks(
  project: ComposeProject,
  named: string[],
  placement: Placement | null,
) {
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
    const bridge = network.driver_opts?.[BRIDGE_NAME_OPTION];
    if (bridge)
      lines.push(`  Firewall rules for the interface ${toSafeWord(bridge)} will no longer apply.`);
  }
  return { networks, lines, splitNetworks };
}

/** Returns the reason why a network cannot move, or null if it can. */
function findObstacle(
  key: string,
  network: ComposeNetwork,
  project: ComposeProject,
): string | null {
  const { name, ipam, driver_opts = {} } = network;
  const existing = project.existingNetworks.get(name);
  // A stand-in says nothing about whether the real network can move.
  const isIdle = existing?.settings === IDLE_SETTINGS;
  if (existing?.driver === 'weavemesh' && !isIdle) return null;
  const driver = network.driver ?? (isIdle ? undefined : existing?.driver) ?? 'bridge';
  const other = [driver, ipam?.driver ?? 'default'].find(
    (each) => !['bridge', 'default', 'weavemesh'].includes(each),
  );
  if (other) return `Weave Net cannot replace its driver, ${toSafeWord(other)}`;
  // The move deletes the network, and a project can name any network as its own.
  const owner = existing?.owner;
  if (owner && owner !== project.name)
    return `it belongs to the project ${toSafeWord(owner)}; move that first`;
  if (network.external) return explainExternal(name, project);
  if (owner === '') return `this project did not create ${name}; declare it as external`;
  const ipv6Obstacle = findIpv6Obstacle(network, project);
  if (ipv6Obstacle !== null) return ipv6Obstacle;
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

function findIpv6Obstacle(network: ComposeNetwork, project: ComposeProject): string | null {
  if (network.enable_ipv4 === false) return 'Weave Net needs IPv4 on it; remove enable_ipv4';
  if (network.enable_ipv6) {
    const list = (key: 'subnet' | 'ip_range') =>
      (network.ipam?.config ?? []).flatMap((each) => parseOrNull(parseCidr, each[key] ?? '') ?? []);
    return explainUnusableIpv6(list('subnet'), list('ip_range'));
  }
  const hasIpv6Clients = Object.values(project.services).some(({ ports }) =>
    ports?.some(({ host_ip = '::' }) => host_ip.includes(':')),
  );
  // Docker's configuration can give a bridge IPv6 that the project does not ask for.
  return project.existingNetworks.get(network.name)?.hasIpv6 && hasIpv6Clients
    ? 'it would lose IPv6, so IPv6 clients would appear as a private address, which servers may trust; add enable_ipv6: true, or publish every port on IPv4 only ("0.0.0.0:25:25")'
    : null;
}

/** The containers are disconnected, not stopped, so that the next run knows which to start. */
function explainExternal(
  name: string,
  { containers, outsiders, existingNetworks }: ComposeProject,
): string {
  const ipv6 = existingNetworks.get(name)?.hasIpv6 ? ['--ipv6'] : [];
  const command = [
    ...[...containers, ...outsiders]
      .filter(({ networks }) => networks.includes(name))
      .map((each) => sh`docker network disconnect ${name} ${each.name}`),
    ...(existingNetworks.has(name) ? [sh`docker network rm ${name}`] : []),
    sh`docker network create --driver=weavemesh --ipam-driver=weavemesh ${[...ipv6, name]}`,
  ].join(' && ');
  return `it is external; move the project that defines it. If none does, run '${command}', adding its --subnet and --internal, if any. That cuts off its containers until you recreate them: use 'weave compose' again in each project`;
}

/**
 * Returns the networks that the router creates for a placed project, by key. Their labels keep a
 * Compose that skips the override from removing or replacing them: they have no configuration hash,
 * and the wrong key. Older versions then fail and quote that key, so it is a piece of advice.
 * Source: Compose, pkg/compose/create.go and reconcile.go.
 */
export function listHeldNetworks(project: ComposeProject, moved: readonly string[]) {
  const held = moved.flatMap((key): [string, HeldNetwork][] => {
    const { name, external, internal, enable_ipv6, labels, driver_opts, ipam } = project.networks[
      key
    ] as ComposeNetwork;
    const owner = project.existingNetworks.get(name)?.owner ?? project.name;
    if (external || owner !== project.name) return [];
    const settings = {
      Name: name,
      Internal: internal === true,
      ...(enable_ipv6 && { EnableIPv6: true }),
      Labels: labels ?? {},
      Options: driver_opts ?? {},
      Subnets: (ipam?.config ?? []).map((each) => ({
        Subnet: each.subnet,
        IPRange: each.ip_range,
        Gateway: each.gateway,
        AuxiliaryAddresses: each.aux_addresses,
      })),
    };
    const checksum = createHash('sha256').update(JSON.stringify(settings)).digest('hex');
    return [[key, { ...settings, Labels: { ...labels, ...buildLabels(project, checksum) } }]];
  });
  return new Map(held);
}

/** Returns whether a container that is not the project's is on a network. */
export const hasOutsiders = ({ outsiders }: ComposeProject, name: string): boolean =>
  outsiders.some(({ networks }) => networks.includes(name));

const buildLabels = ({ name }: ComposeProject, settings: string): Record<string, string> => ({
  'com.docker.compose.project': name,
  'com.docker.compose.network': `The project ${name} is spread across hosts, but this command did not read its placement. Run 'weave compose' in its directory, with the same -f and -p options, and use the command that it prints. Other projects must declare this network as external`,
  [SETTINGS_LABEL]: settings,
});

/**
 * Returns stand-ins for the networks that only other hosts' services use, by key. Docker asks no
 * plugin before it starts a container on a bridge, but on a stand-in, the router can refuse it.
 */
export function listIdleNetworks(
  project: ComposeProject,
  moved: readonly string[],
  localServices: readonly string[],
): Map<string, HeldNetwork> {
  const idle = Object.entries(project.networks).flatMap(
    ([key, { name, external, internal }]): [string, HeldNetwork][] => {
      const { driver = 'bridge', owner = project.name } = project.existingNetworks.get(name) ?? {};
      const isOwn = !external && name === `${project.name}_${key}` && owner === project.name;
      const isUsed =
        localServices.some((service) => key in (project.services[service]?.networks ?? {})) ||
        (driver !== 'weavemesh' && hasOutsiders(project, name));
      if (moved.includes(key) || !isOwn || isUsed || !['bridge', 'weavemesh'].includes(driver))
        return [];
      const Labels = buildLabels(project, IDLE_SETTINGS);
      return [[key, { Name: name, Internal: internal === true, Labels, Options: {}, Subnets: [] }]];
    },
  );
  return new Map(idle);
}

/**
 * Docker publishes a container's ports through its default route, which it gives to the first
 * network that has a gateway. A network of Weave Net has none, so a macvlan would take over. These
 * services get a bridge of their own that ranks where the moved network did. So do those that
 * would lose IPv6 to a bridge that has none.
 * Source: libnetwork, sandbox.go, `Endpoint.Less`.
 */
export function listUplinks(project: ComposeProject, moved: readonly string[]): Uplink[] {
  return Object.entries(project.services).flatMap(([service, { networks = {} }]) => {
    const outward = Object.keys(networks)
      .map((key) => ({
        ...(project.networks[key] as ComposeNetwork),
        key,
        priority: networks[key]?.gw_priority ?? 0,
      }))
      .filter(({ internal }) => !internal)
      .sort(
        (a, b) =>
          b.priority - a.priority ||
          Number(b.enable_ipv6 === true) - Number(a.enable_ipv6 === true) ||
          (a.name < b.name ? -1 : 1),
      );
    const [first] = outward;
    const hasRival = outward.some(
      ({ key, external, driver = 'bridge', driver_opts, enable_ipv6 }) =>
        !moved.includes(key) &&
        (external ||
          driver !== 'bridge' ||
          driver_opts !== undefined ||
          (first?.enable_ipv6 && !enable_ipv6)),
    );
    if (first === undefined || !moved.includes(first.key) || !hasRival) return [];
    const name = `${first.name}-uplink-${project.name}-${service}`;
    const ipv6Subnet = first.enable_ipv6 ? deriveUniqueLocalSubnet(name) : null;
    return { service, name, priority: first.priority, ipv6Subnet };
  });
}

/** Returns an IPv6 subnet for a bridge, because Docker chooses one only from version 27. */
const deriveUniqueLocalSubnet = (name: string): string =>
  `fd${createHash('sha256').update(name).digest('hex').slice(0, 14)}`.replace(/.{4}/g, '$&:') +
  ':/64';
