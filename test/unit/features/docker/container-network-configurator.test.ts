/** Tests tracking of containers that the engine has connected to one of the plugin's networks. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ContainerNetworkConfigurator } from '../../../../features/docker/container-network-configurator.ts';
import { DockerLeases } from '../../../../features/docker/leases.ts';
import { parseCidr } from '../../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import { fake } from '../../../support/context.ts';
import { dockerContext } from './config-rig.ts';

const WEB = 'c'.repeat(64);
const NETWORK = 'n'.repeat(64);
const CIDR = parseCidr('10.36.0.1/21');
const withAliases = (aliases: string[]) =>
  new Map([
    [NETWORK, { aliases, hostname: 'Www', links: ['db', '/a:/web/B'], priority: 1, hostPorts: [] }],
  ]);

test('a restarted container is tracked by its new bridge port, and its DNS names are registered only once', async () => {
  const leases = new DockerLeases([], { nowMs: () => 0, wallMs: () => 0 }, () => {});
  const ports = new Map<string, string>();
  const named: string[] = [];
  let isUp = false;
  let endpoint = '';
  const joined = new ContainerNetworkConfigurator(
    dockerContext({
      leases,
      engines: {
        responsiveSockets: async () => ['/run/docker.sock'],
        network: async () => ({ Containers: { [WEB]: { Name: 'web', EndpointID: endpoint } } }),
        labels: async () => ({}),
        endpoints: async () => withAliases(['shop', WEB.slice(0, 12)]),
      },
      hostDeps: { ipv6Mapping: new Ipv4ToIpv6Mapping(parseCidr('fd00::/96')) },
      veths: { finishSetup: async ({ cidrs }) => cidrs },
      host: {
        attachments: async () => [
          {
            portName: `vethwed${endpoint.slice(0, 8)}`,
            isUp,
            cidrs: ['10.36.0.1/21', 'fd00::a24:1/117', '10.99.0.1/24'],
          },
        ],
      },
      workloads: {
        containerState: () => 'running',
        expectWorkload: (id, port) => void ports.set(port ?? '', id),
        registry: { ports: () => ports, isAttached: () => ports.size > 0, getSpec: () => null },
      },
      names: {
        handleWorkloadDetached: () => {},
        handleWorkloadAttached: async (_id, cidrs, names) => named.push(`${names} ${cidrs}`) > 0,
      },
    }),
    fake({ handleConfigured: () => {} }),
  );
  for (const digit of ['1', '2']) {
    endpoint = digit.repeat(64);
    leases.use(CIDR);
    const state = { id: endpoint, network: NETWORK, sandbox: '/run/x', hasMulticastRoute: false };
    leases.update(CIDR.address, { endpoint: state });
    isUp = false;
    await joined.setUpPending();
    assert.equal(
      named.length,
      Number(digit) - 1,
      'no name is registered before the interface is up',
    );
    isUp = true;
    await joined.setUpPending();
    await joined.setUpPending();
  }
  assert.deepEqual([...ports.keys()], ['vethwed11111111', 'vethwed22222222']);
  const expected = 'web.,shop. 10.36.0.1/21,fd00::a24:1/117';
  assert.deepEqual(named, [expected, expected]);
  assert.deepEqual(leases.list()[0]?.endpoint?.dns, {
    names: ['web', 'shop', WEB.slice(0, 12), 'www'],
    links: [
      ['db', 'db'],
      ['b', 'a'],
    ],
    priority: 1,
  });
});

/** Sets up one container, and returns the names that were registered for it. */
async function namesOf(id: string, aliases: (leases: DockerLeases) => string[]): Promise<string[]> {
  const leases = new DockerLeases([], { nowMs: () => 0, wallMs: () => 0 }, () => {});
  const endpoint = {
    id: '1'.repeat(64),
    network: NETWORK,
    sandbox: '/run/x',
    hasMulticastRoute: false,
  };
  leases.use(CIDR);
  leases.update(CIDR.address, { endpoint });
  const named: string[] = [];
  const attachment = { portName: 'vethwed11111111', isUp: true, cidrs: ['10.36.0.1/21'] };
  await new ContainerNetworkConfigurator(
    dockerContext({
      leases,
      engines: {
        responsiveSockets: async () => ['/run/docker.sock'],
        network: async () => ({ Containers: { [id]: { Name: 'web', EndpointID: endpoint.id } } }),
        labels: async () => ({}),
        endpoints: async () => withAliases(aliases(leases)),
      },
      hostDeps: { ipv6Mapping: new Ipv4ToIpv6Mapping(null) },
      veths: { finishSetup: async ({ cidrs }) => cidrs },
      host: { attachments: async () => [attachment] },
      workloads: {
        containerState: () => 'running',
        expectWorkload: () => {},
        registry: { ports: () => new Map(), isAttached: () => false, getSpec: () => null },
      },
      names: {
        handleWorkloadDetached: () => {},
        handleWorkloadAttached: async (_id, _cidrs, names) => named.push(...names) > 0,
      },
    }),
    fake({ handleConfigured: () => {} }),
  ).setUpPending();
  return named;
}

test("an alias is registered even if the container's ID starts with it", async () => {
  const id = 'db'.padEnd(64, '0');
  assert.deepEqual(await namesOf(id, () => ['db', id.slice(0, 12)]), ['web.', 'db.']);
});

test('no names are registered for a container that leaves the network while it is being set up', async () => {
  const leave = (leases: DockerLeases): string[] => {
    leases.update(CIDR.address, { isReleased: true, endpoint: null });
    return [];
  };
  assert.deepEqual(await namesOf(WEB, leave), []);
});

test('a container that the engine cannot inspect does not keep the others from being set up', async () => {
  const leases = new DockerLeases([], { nowMs: () => 0, wallMs: () => 0 }, () => {});
  const ids = ['1', '2'].map((digit) => digit.repeat(64));
  for (const id of ids) {
    const cidr = parseCidr(`10.36.0.${id[0]}/21`);
    leases.use(cidr);
    leases.update(cidr.address, {
      endpoint: { id, network: NETWORK, sandbox: '/run/x', hasMulticastRoute: false },
    });
  }
  const configured: string[] = [];
  const Containers = Object.fromEntries(ids.map((id) => [id, { Name: 'web', EndpointID: id }]));
  const attachment = { portName: 'vethwed22222222', isUp: true, cidrs: [] };
  const configurator = new ContainerNetworkConfigurator(
    dockerContext({
      leases,
      engines: {
        responsiveSockets: async () => ['/run/docker.sock'],
        network: async () => ({ Containers }),
        labels: async (_socket, id) => (id === ids[0] ? assert.fail('no response') : {}),
        endpoints: async () => new Map(),
      },
      hostDeps: { ipv6Mapping: new Ipv4ToIpv6Mapping(null) },
      veths: { finishSetup: async ({ cidrs }) => cidrs },
      host: { attachments: async () => [attachment] },
      workloads: {
        containerState: () => 'running',
        expectWorkload: () => {},
        registry: { ports: () => new Map(), isAttached: () => false, getSpec: () => null },
      },
      names: null,
    }),
    fake({ handleConfigured: (container) => void configured.push(container.id) }),
  );
  await assert.rejects(configurator.setUpPending(), /no response/);
  assert.deepEqual(configured, [ids[1]]);
});

test('a failed registration is repeated, and is undone if the container has left meanwhile', async () => {
  const leases = new DockerLeases([], { nowMs: () => 0, wallMs: () => 0 }, () => {});
  const id = '1'.repeat(64);
  leases.use(CIDR);
  leases.update(CIDR.address, {
    endpoint: { id, network: NETWORK, sandbox: '/run/x', hasMulticastRoute: false },
  });
  const events: string[] = [];
  const attachment = { portName: 'vethwed11111111', isUp: true, cidrs: [] };
  const configurator = new ContainerNetworkConfigurator(
    dockerContext({
      leases,
      engines: {
        responsiveSockets: async () => ['/run/docker.sock'],
        network: async () => ({ Containers: { [WEB]: { Name: 'web', EndpointID: id } } }),
        labels: async () => ({}),
        endpoints: async () => new Map(),
      },
      hostDeps: { ipv6Mapping: new Ipv4ToIpv6Mapping(null) },
      veths: { finishSetup: async () => [] },
      host: { attachments: async () => [attachment] },
      workloads: {
        containerState: () => 'running',
        expectWorkload: () => {},
        registry: { ports: () => new Map(), isAttached: () => false, getSpec: () => null },
      },
      names: {
        handleWorkloadAttached: async () => {
          if (events.length === 0) throw new Error('too many names');
          leases.update(CIDR.address, { isReleased: true, endpoint: null });
          return true;
        },
        handleWorkloadDetached: () => void events.push('removed'),
      },
    }),
    fake({ handleConfigured: () => void events.push('identified') }),
  );
  await assert.rejects(configurator.setUpPending(), /too many names/);
  await configurator.setUpPending();
  assert.deepEqual(events, ['identified', 'identified', 'removed']);
});
