/**
 * Builds a host, h1, that has a machine in every zone of host/firewall/zones.ts.
 *
 *   Internet ── uplink ──┬── [h1] ── LANs: public, offered, routed
 *           neighbour ───┤     ├──── docker0, docker_gwbridge, virbr0
 *                        │     └──── workloads in two overlay subnets
 *                        └── [h2] ── remote LAN, workloads
 */
import type { Family } from '../../../lib/core/ip.ts';
import { PASSWORD, waitFullMesh } from '../e2e.ts';
import { KubernetesApi } from '../fakes/kubernetes-api.ts';
import { runSync } from '../shell.ts';
import { waitFor } from '../wait.ts';
import type { Host } from './host.ts';
import type { Lab } from './lab.ts';
import { switchedHosts } from './topologies.ts';

export type Addresses = Readonly<Partial<Record<Family, string>>>;

export interface Interface {
  readonly netns: string;
  readonly device: string;
  readonly mac: string;
  readonly addresses: Addresses;
}

export interface Machine extends Interface {
  readonly label: string;
  /** The host's interface on the same link. */
  readonly gateway: Interface;
}

/** The prefixes of a /24 and a /64, to which a host number is appended. */
interface Prefixes {
  readonly ipv4: string;
  readonly ipv6: string;
}

const lanPrefixes = (id: number): Prefixes => ({ ipv4: `192.168.${id}.`, ipv6: `fd00:${id}::` });
const bridgePrefixes = (id: number): Prefixes => ({ ipv4: `172.20.${id}.`, ipv6: `fd20:${id}::` });

const UPLINK = lanPrefixes(100);
const PUBLIC_LAN: Prefixes = { ipv4: '198.20.0.', ipv6: '2001:db8:5::' };
export const OFFERED_LAN = '192.168.1.0/24';
export const ROUTED_LAN = '192.168.2.0/24';
export const REMOTE_LAN = '192.168.3.0/24';
const INTERNET = { 4: '203.0.113.80', 6: '2001:db8:2::80' };
const RANGE_ARGS = ['--ipalloc-range', '10.36.0.0/16', '--ipalloc-default-subnet', '10.36.0.0/24'];

export const SERVICE_PORT = 631;
/** The ports that h1 publishes with DNAT on all of its addresses, by what serves them. */
export const PUBLISHED_PORTS = { container: 8080, gatewayContainer: 8081, workload: 8082 };

function readInterface(netns: string, device: string): Interface {
  const text = runSync(['ip', '-n', netns, 'addr', 'show', 'dev', device]);
  const find = (pattern: RegExp): string => {
    const value = pattern.exec(text)?.[1];
    if (value === undefined) throw new Error(`no ${pattern} in ${text}`);
    return value;
  };
  const addresses = { 4: find(/inet ([\d.]+)/), 6: find(/inet6 (?!fe80)([\w:]+)/) };
  return { netns, device, mac: find(/ether (\S+)/), addresses };
}

const addAddresses = ({ ipv4, ipv6 }: Prefixes, id: number, device: string): string[] => [
  `addr add ${ipv4}${id}/24 dev ${device}`,
  `addr add ${ipv6}${id}/64 dev ${device} nodad`,
];

const addRoutes = ({ ipv4, ipv6 }: Prefixes, id: number): string[] => [
  `route add default via ${ipv4}${id}`,
  `route add ::/0 via ${ipv6}${id}`,
];

/** Creates a machine that has host number `id`, and routes through host number 1. */
function addMachine(
  lab: Lab,
  label: string,
  port: { netns: string; device: string },
  prefixes: Prefixes,
  id: number,
): Interface & { label: string } {
  const netns = lab.addNetns(label);
  lab.addVethPair(port, { netns, device: 'eth0' }, 1500);
  lab.ip(netns, [...addAddresses(prefixes, id, 'eth0'), ...addRoutes(prefixes, 1)]);
  return { ...readInterface(netns, 'eth0'), label };
}

function addLan({ lab, netns }: Host, label: string, prefixes: Prefixes): Machine {
  const machine = addMachine(lab, label, { netns, device: label }, prefixes, 9);
  lab.ip(netns, addAddresses(prefixes, 1, label));
  return { ...machine, gateway: readInterface(netns, label) };
}

/** Creates a host-only bridge, and returns a function that adds a container to it. */
function addBridge({ lab, netns }: Host, bridge: string, id: number): (label: string) => Machine {
  const prefixes = bridgePrefixes(id);
  lab.ip(netns, [
    `link add ${bridge} address 02:00:00:00:00:0${id} up type bridge`,
    ...addAddresses(prefixes, 1, bridge),
  ]);
  const gateway = readInterface(netns, bridge);
  let lastId = 1;
  return (label) => {
    const device = `veth${id}${++lastId}`;
    const container = addMachine(lab, label, { netns, device }, prefixes, lastId);
    lab.ip(netns, [`link set ${device} master ${bridge}`]);
    return { ...container, gateway };
  };
}

/** Returns the NAT rules of a container engine, and those of kube-proxy for a workload. */
function renderEngineRules(backends: Record<keyof typeof PUBLISHED_PORTS, Interface>): string {
  const renderTable = (family: Family, ip: string, containers: string): string => {
    const published = Object.entries(PUBLISHED_PORTS).map(([name, port]) => {
      const address = backends[name as keyof typeof backends].addresses[family];
      const backend = family === 4 ? address : `[${address}]`;
      return `fib daddr type local udp dport ${port} dnat to ${backend}:${SERVICE_PORT}`;
    });
    return `table ${ip} engine {
      chain published {
        type nat hook prerouting priority -100
        ${family === 4 ? 'ip daddr 127.0.0.0/8 iifname != { weave, docker0, docker_gwbridge } return' : ''}
        ${published.join('\n')}
      }
      chain masqueraded {
        type nat hook postrouting priority 100
        ${ip} saddr ${containers} ${ip} daddr != ${containers} masquerade
        ${ip} saddr ${containers} ct status dnat masquerade
        meta l4proto udp ct original proto-dst ${PUBLISHED_PORTS.workload} masquerade
      }
    }\n`;
  };
  return renderTable(4, 'ip', '172.20.0.0/16') + renderTable(6, 'ip6', 'fd20::/16');
}

export type ZoneNetwork = Awaited<ReturnType<typeof createZoneNetwork>>;

export async function createZoneNetwork(lab: Lab) {
  const { hosts, switchNetns } = switchedHosts(lab, 2, { network: UPLINK, underlay: 'both' });
  const [h1, h2] = hosts as [Host, Host];
  for (const netns of [h1.netns, h2.netns, switchNetns])
    lab.sysctl(netns, 'net/ipv6/conf/all/forwarding', '1');
  for (const host of hosts) {
    lab.ip(host.netns, addRoutes(UPLINK, 254));
    host.givesGateway = true;
  }
  const uplink = readInterface(h1.netns, 'eth0');
  const neighbour: Machine = {
    ...addMachine(lab, 'neighbour', { netns: switchNetns, device: 'neighbour' }, UPLINK, 9),
    gateway: uplink,
  };
  lab.ip(switchNetns, [
    'link set neighbour master br0',
    ...addAddresses(UPLINK, 254, 'br0'),
    ...[PUBLIC_LAN, lanPrefixes(1), lanPrefixes(2)].flatMap(({ ipv4, ipv6 }) => [
      `route add ${ipv4}0/24 via ${uplink.addresses[4]}`,
      `route add ${ipv6}/64 via ${uplink.addresses[6]}`,
    ]),
    ...Object.values(INTERNET).map((address) => `addr add ${address} dev lo`),
  ]);
  const onDocker0 = addBridge(h1, 'docker0', 1);
  const onGatewayBridge = addBridge(h1, 'docker_gwbridge', 2);
  const machines = {
    neighbour,
    publicLan: addLan(h1, 'public-lan', PUBLIC_LAN),
    offeredLan: addLan(h1, 'offered-lan', lanPrefixes(1)),
    routedLan: addLan(h1, 'routed-lan', lanPrefixes(2)),
    remoteLan: addLan(h2, 'remote-lan', lanPrefixes(3)),
    container: onDocker0('container'),
    attachedContainer: onDocker0('attached'),
    containerServer: onDocker0('container-server'),
    gatewayContainer: onGatewayBridge('gw-container'),
    attachedGatewayContainer: onGatewayBridge('gw-attached'),
    gatewayServer: onGatewayBridge('gw-server'),
    vm: addBridge(h1, 'virbr0', 3)('vm'),
  };

  const options = { password: PASSWORD, args: [...RANGE_ARGS, '--no-expose=false'] };
  await Promise.all([h1.startRouter(options), h2.startRouter({ ...options, peers: [h1.address] })]);
  await waitFullMesh(hosts);
  const readBridge = ({ netns }: Host) =>
    waitFor('an overlay address', 10_000, () => readInterface(netns, 'weave'));
  const bridge = await readBridge(h1);
  const peer: Machine = { ...(await readBridge(h2)), label: 'h2', gateway: bridge };
  await h1.weaveOk('expose', '--closed', '10.36.1.1/24');
  const attach = async (host: Host, label: string, ...words: string[]): Promise<Machine> => {
    const netns = lab.addNetns(label);
    await host.weaveOk('attach', ...words, netns);
    return { ...readInterface(netns, 'ethwe'), label, gateway: bridge };
  };
  const workloads = {
    workload: await attach(h1, 'workload'),
    workloadServer: await attach(h1, 'workload-server'),
    otherSubnet: await attach(h1, 'other-subnet', '10.36.1.2/24'),
    remoteWorkload: await attach(h2, 'remote-workload'),
    remoteServer: await attach(h2, 'remote-server'),
  };
  for (const { netns } of [machines.attachedContainer, machines.attachedGatewayContainer])
    await h1.weaveOk('attach', netns);

  // On the other interfaces, closing 127.0.0.0/8 is left to the kernel and the container engine.
  for (const device of ['weave', 'docker0', 'docker_gwbridge'])
    lab.sysctl(h1.netns, `net/ipv4/conf/${device}/route_localnet`, '1');
  const engineRules = renderEngineRules({
    container: machines.containerServer,
    gatewayContainer: machines.gatewayServer,
    workload: workloads.workloadServer,
  });
  lab.nft(h1.netns, engineRules);

  return {
    ...machines,
    ...workloads,
    h1,
    h2,
    bridge,
    uplink,
    peer,
    peerUplink: readInterface(h2.netns, 'eth0'),
    internet: { netns: switchNetns, addresses: INTERNET },

    async restartAsKubernetesNode(): Promise<void> {
      const api = KubernetesApi.start({ netns: h1.netns });
      lab.onClose(() => api.down());
      await h1.stopRouter();
      await h1.startRouter({
        ...options,
        args: [...options.args, '--expect-npc'],
        peers: [h2.address],
        env: { KUBE_API: api.url, HOSTNAME: h1.nickname },
      });
      await waitFullMesh(hosts);
    },

    async removeFirewall(): Promise<void> {
      // A router that stops cleanly leaves a guard, which would cut off its workloads.
      await h1.stopRouter('SIGKILL');
      lab.nft(h1.netns, `flush ruleset\n${engineRules}`);
    },
  };
}
