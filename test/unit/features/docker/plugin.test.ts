/**
 * Tests the Docker network and IPAM drivers through the plugin protocol, with an in-memory
 * allocator and fake interfaces.
 */

import assert from 'node:assert/strict';
import { mock, test } from 'node:test';
import { setTimeout as delay } from 'node:timers/promises';
import { DeferredStarts } from '../../../../features/docker/deferred-starts.ts';
import type { ListedContainer } from '../../../../features/docker/engine-client.ts';
import { IpamDriver } from '../../../../features/docker/ipam-driver.ts';
import { DockerLeases } from '../../../../features/docker/leases.ts';
import { NetworkDriver } from '../../../../features/docker/network-driver.ts';
import type { NetworkCoordinator } from '../../../../features/docker/networks/network-coordinator.ts';
import { createPluginListener } from '../../../../features/docker/plugin-request-handler.ts';
import type { DockerNetworkSettings } from '../../../../features/docker/state.ts';
import type { IpamClient } from '../../../../ipam/io/ipam-client.ts';
import { NONE_FREE } from '../../../../ipam/problems.ts';
import { cidrToHostRange } from '../../../../ipam/space/address-range.ts';
import { RequestError } from '../../../../lib/core/errors.ts';
import { formatCidr, type Ip, parseCidr } from '../../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import { formatIpv4, type Ipv4, toIpv4Cidr } from '../../../../lib/core/numeric-ipv4.ts';
import { fake } from '../../../support/context.ts';
import { inject } from '../../../support/inject.ts';
import { dockerContext } from './config-rig.ts';

// The driver's timeouts pass a thousand times faster.
mock.method(AbortSignal, 'timeout', (ms: number) => {
  const controller = new AbortController();
  setTimeout(() => controller.abort(), ms / 1000);
  return controller.signal;
});

const NETWORK = 'b'.repeat(64);
const endpointId = (digit: number): string => `${digit}`.repeat(64);
/** Describes a container. The name `shop-app-1.x` stands for version x of a Compose replica. */
function container(name: string, state = 'exited'): ListedContainer {
  const [, project, service = '', number] = /^(\w+)-(\w+)-(\d+|run)/.exec(name) ?? [];
  const replica =
    project === undefined ? undefined : { project, service, number: Number(number) || null };
  return {
    id: `id-${name}`,
    name: name.replace(/\..*/, ''),
    engine: 'x',
    state,
    networkMode: '',
    networks: [],
    composeFiles: [],
    replica,
  };
}

/** A fake allocator that returns the lowest free address. */
class FakeAddresses {
  readonly defaultSubnet = parseCidr('10.36.0.0/16');
  readonly universe = parseCidr('10.32.0.0/12');
  #isWaiting = false;
  readonly held = new Map<Ip, string>();
  readonly client: Pick<
    IpamClient,
    'allocate' | 'claim' | 'listProblems' | 'freeIfOwnedBy' | 'findOwner'
  > = {
    allocate: async ({ subnet }, { signal } = {}) => {
      const range = subnet ?? this.defaultSubnet;
      const { start, end } = cidrToHostRange(toIpv4Cidr(range));
      for (let number = start as Ipv4; number < end; number++) {
        const address = formatIpv4(number);
        if (this.held.has(address)) continue;
        this.held.set(address, address);
        return { cidr: { address, prefixLength: range.prefixLength }, fresh: true };
      }
      if (signal?.aborted === false) {
        // Like the real client, this listens to a derived signal, and cancels synchronously.
        const derived = AbortSignal.any([signal]);
        this.#isWaiting = true;
        await new Promise<void>((resolve) => {
          derived.addEventListener('abort', () => {
            this.#isWaiting = false;
            resolve();
          });
        });
      }
      throw new RequestError('ipam-cancelled', 'cancelled');
    },
    claim: async ({ cidr }) => {
      this.held.set(cidr.address, cidr.address);
      return true;
    },
    freeIfOwnedBy: async (ident, address) => {
      if (this.held.get(address) === ident) this.held.delete(address);
    },
    findOwner: (address) => this.held.get(address) ?? null,
    listProblems: () =>
      this.#isWaiting ? [NONE_FREE.create('addresses', 'all addresses are in use')] : [],
  };
}

class PluginRig {
  readonly addresses = new FakeAddresses();
  readonly leases: DockerLeases;
  readonly links = new Map<string, string>();
  /** MTU of the most recently created interface. */
  mtu: number | null = null;
  readonly counters = { 'docker-requests': 0, 'docker-request-failures': 0 };
  /** The engine's containers, by ID. */
  readonly containers = new Map<string, ListedContainer>();
  /** The IDs of the containers that the engine has locked. */
  readonly locked = new Set<string>();
  /** Whether the engine is restoring its containers, and does not answer. */
  isRestoring = false;
  /** Whether the engine sends container names, like Docker 29. */
  sendsNames = false;
  isStandalone = false;
  isNftBroken = false;
  automaticSubnet = '10.52.0.0/24';
  startingId: string | null = null;
  foreignNetwork: { Name: string; Driver: string } | null = null;
  /** How long the engine takes to answer about a container that is not starting, by ID. */
  readonly inspectMs = new Map<string, number>();
  nowMs = 0;
  isPresent = async (_: Ip): Promise<boolean> => false;
  readonly ipam: IpamDriver;
  readonly #app;

  constructor(scope: 'local' | 'global' = 'local') {
    const clock = { nowMs: () => this.nowMs, wallMs: () => this.nowMs };
    this.leases = new DockerLeases([], clock, () => {});
    const networks = new Map<string, DockerNetworkSettings>();
    const context = dockerContext({
      ipam: this.addresses,
      leases: this.leases,
      counters: this.counters,
      hostDeps: { ipv6Mapping: new Ipv4ToIpv6Mapping(parseCidr('fdff::/96')) },
      engines: {
        isStandalone: async () => this.isStandalone,
        isSilent: async () => this.isRestoring,
        listContainers: async () => [...this.containers.values()],
        waitUntilUnlocked: ({ id }) =>
          this.locked.has(id) ? new Promise(() => {}) : delay(this.inspectMs.get(id) ?? 0),
      },
      workloads: {
        resetEngineBackoff: () => {},
        containerState: (id) => (id === '' || this.containers.has(id) ? null : 'gone'),
      },
      host: {
        attachments: async () => {
          const cidrs: string[] = [];
          for (const { cidr } of this.leases.list())
            if (await this.isPresent(cidr.address)) cidrs.push(formatCidr(cidr));
          return [{ cidrs }];
        },
      },
      veths: {
        create: async (endpoint, mac, mtu) => {
          this.mtu = mtu;
          this.links.set(endpoint, mac ?? '0e:00:00:00:00:01');
          return mac ?? '0e:00:00:00:00:01';
        },
        remove: async (endpoint) => void this.links.delete(endpoint),
      },
      networks: {
        get: (id) => networks.get(id) ?? null,
        set: (id, settings) => void networks.set(id, settings),
        delete: (id) => void networks.delete(id),
        findForeign: async () => this.foreignNetwork,
      },
    });
    const coordinator = fake<NetworkCoordinator>({
      chooseSubnet: async () => parseCidr(this.automaticSubnet),
      listClosedRanges: () => [],
      assertMayJoin: async () => {},
      waitUntilIsolated: async () => {
        if (this.isNftBroken) throw new RequestError('nft-failed', 'no bridge family');
      },
    });
    this.ipam = new IpamDriver(context, coordinator, fake(this), {
      assertMayStart: async () => {},
    });
    const network = new NetworkDriver(
      context,
      this.ipam,
      coordinator,
      fake({ waitUntilBound: async () => {} }),
      { assertMayJoin: async () => {}, isStandIn: () => false },
      fake({ catchUp: () => {} }),
    );
    this.#app = createPluginListener(context, scope, network, this.ipam);
  }

  async send(method: string, body: string | Buffer): Promise<{ status: number; text: string }> {
    const request = { method: 'POST', url: `/${method}`, payload: body } as const;
    const { status, body: text } = await inject(this.#app, request);
    return { status, text };
  }

  async ask(method: string, body: object = {}): Promise<Record<string, unknown>> {
    return JSON.parse((await this.send(method, JSON.stringify(body))).text);
  }

  /**
   * Makes the driver calls that an engine makes to start a container. Returns its address or the
   * error message.
   */
  async start(name: string, digit: number, pool = POOL, address = ''): Promise<unknown> {
    const id = this.lock(name);
    const Options = this.sendsNames
      ? { 'com.docker.network.endpoint.name': container(name).name }
      : null;
    const answer = await this.ask('IpamDriver.RequestAddress', {
      PoolID: pool,
      Address: address,
      Options,
    });
    this.locked.delete(id);
    if (answer['Err'] !== undefined) return answer['Err'];
    const endpoint = { NetworkID: NETWORK, EndpointID: endpointId(digit) };
    const Interface = { Address: answer['Address'], MacAddress: '' };
    await this.ask('NetworkDriver.CreateEndpoint', { ...endpoint, Interface });
    await this.ask('NetworkDriver.Join', { ...endpoint, SandboxKey: `/run/${name}` });
    const cidr = parseCidr(answer['Address'] as string);
    this.leases.update(cidr.address, { container: container(name) });
    this.containers.set(id, container(name, 'running'));
    return answer['Address'];
  }

  /** Creates a container if necessary, and locks it as the engine does to start it. */
  lock(name: string, state = 'created'): string {
    const { id } = container(name);
    this.containers.set(id, container(name, state));
    this.locked.add(id);
    return id;
  }

  /** Starts containers one after the other, and returns the last byte of each address. */
  async up(...names: string[]): Promise<number[]> {
    const found: number[] = [];
    for (const name of names) {
      const reply = String(await this.start(name, 1));
      found.push(Number(/^10\.36\.0\.(\d+)/.exec(reply)?.[1] ?? assert.fail(reply)));
      await this.ask('NetworkDriver.DeleteEndpoint', {
        NetworkID: NETWORK,
        EndpointID: endpointId(1),
      });
    }
    return found;
  }

  /** Stops the containers that `up` has started. */
  async halt(...names: string[]): Promise<void> {
    for (const name of names) {
      const { id } = container(name);
      const lease = this.leases
        .list()
        .find((each) => each.container?.id === id && !each.isReleased);
      await this.ask('IpamDriver.ReleaseAddress', { PoolID: POOL, Address: lease?.cidr.address });
      this.containers.set(id, container(name));
    }
  }

  /** Stops and removes the containers that `up` has started. */
  async down(...names: string[]): Promise<void> {
    await this.halt(...names);
    for (const { id } of names.map((name) => container(name))) {
      this.containers.delete(id);
      await this.ipam.forgetContainer(id);
    }
  }

  async expireAfter(minutes: number): Promise<void> {
    this.nowMs += minutes * 60_000;
    await this.ipam.expireReservations();
  }

  async stop(address: string, digit: number): Promise<void> {
    const endpoint = { NetworkID: NETWORK, EndpointID: endpointId(digit) };
    await this.ask('NetworkDriver.Leave', endpoint);
    await this.ask('NetworkDriver.DeleteEndpoint', endpoint);
    const [Address] = address.split('/');
    await this.ask('IpamDriver.ReleaseAddress', { PoolID: POOL, Address });
  }
}

const POOL = 'weave-10.36.0.0/16-10.36.0.0/16';

test('the Docker network and IPAM drivers respond in the format that container engines expect', async () => {
  const rig = new PluginRig();
  const NetworkID = NETWORK;
  const EndpointID = endpointId(7);
  assert.deepEqual(JSON.parse((await rig.send('Plugin.Activate', '')).text), {
    Implements: ['NetworkDriver', 'IpamDriver'],
  });
  assert.match(
    (await rig.send('IpamDriver.RequestPool', '{"Pool":"","Options":null}')).text,
    /^{"PoolID":"weave-automatic-(0[\d.]+)","Pool":"\1\/32","Data":{"com.docker.network.gateway":"\1\/32"}}$/,
  );
  assert.deepEqual(await rig.ask('IpamDriver.RequestPool', { Pool: '10.36.8.0/24' }), {
    PoolID: 'weave-10.36.8.0/24-10.36.8.0/24',
    Pool: '10.36.8.0/24',
    Data: { 'com.docker.network.gateway': '10.36.8.0/24' },
  });
  const Options = { 'com.docker.network.generic': { 'works.weave.multicast': '' } };
  assert.deepEqual(await rig.ask('NetworkDriver.CreateNetwork', { NetworkID, Options }), {});
  const Address = (await rig.ask('IpamDriver.RequestAddress', { PoolID: POOL }))['Address'];
  assert.equal(Address, '10.36.0.1/16');
  const endpoint = { NetworkID, EndpointID };
  const create = { ...endpoint, Interface: { Address, AddressIPv6: '', MacAddress: '' } };
  // An updater would copy a reported MAC address to a container that has another IP address.
  assert.deepEqual(await rig.ask('NetworkDriver.CreateEndpoint', create), {});
  assert.equal(rig.links.get(EndpointID), '0e:77:0a:24:00:01');
  assert.deepEqual(await rig.ask('NetworkDriver.Join', { ...endpoint, SandboxKey: '/run/a' }), {
    Err: '',
    InterfaceName: { SrcName: 'vethweg77777777', DstName: '', DstPrefix: 'ethwe' },
    Gateway: '',
    GatewayIPv6: '',
    StaticRoutes: [{ Destination: '224.0.0.0/4', RouteType: 1, NextHop: '' }],
    DisableGatewayService: false,
  });
});

test('an address in an automatic subnet holds the allocated address that stands for it', async () => {
  const rig = new PluginRig();
  const PoolID = 'weave-automatic-0.1.2.3';
  const release = (Address: string, pool = PoolID) =>
    rig.ask('IpamDriver.ReleaseAddress', { PoolID: pool, Address });
  assert.equal(await rig.start('a', 1), '10.36.0.1/16');
  assert.equal(await rig.start('b', 2, PoolID), '10.52.0.2/24');
  assert.equal(rig.links.get(endpointId(2)), '0e:78:0a:34:00:02');
  await release('10.36.0.2', POOL);
  await release('0.1.2.3');
  assert.equal(await rig.start('c', 3), '10.36.0.3/16', 'after a late release');
  await rig.stop('10.52.0.2', 2);
  assert.equal(await rig.start('b', 2, PoolID), '10.52.0.2/24');
  await rig.ipam.dropLease(parseCidr('10.52.0.2/24').address);
  // The lease of this container was lost.
  rig.addresses.held.set('10.36.0.9' as Ip, '10.36.0.9');
  await release('10.52.0.9');
  assert.deepEqual([...rig.addresses.held.keys()], ['10.36.0.1', '10.36.0.3']);
});

test('another automatic subnet is used if the owner of the first becomes unreachable', async () => {
  const rig = new PluginRig();
  const { client } = rig.addresses;
  const { allocate } = client;
  client.allocate = async () => {
    client.allocate = allocate;
    rig.automaticSubnet = '10.53.0.0/24';
    throw new RequestError('ipam-owner-absent', 'the owner is unreachable');
  };
  assert.equal(await rig.start('a', 1, 'weave-automatic-0.1.2.3'), '10.53.0.1/24');
});

test('a container or network that could not be isolated is refused', async () => {
  const rig = new PluginRig();
  const PoolID = 'weave-automatic-0.1.2.3';
  assert.match(String(await rig.start('a', 1, PoolID, '10.52.0.9')), /fixed IP .*--subnet=/s);
  const { Address } = await rig.ask('IpamDriver.RequestAddress', { PoolID });
  const create = async (MacAddress: string) => {
    const ids = { NetworkID: NETWORK, EndpointID: endpointId(1) };
    const request = { ...ids, Interface: { Address, MacAddress } };
    return String((await rig.ask('NetworkDriver.CreateEndpoint', request))['Err']);
  };
  assert.match(await create('02:00:00:00:00:01'), /fixed MAC .*--subnet=/s);
  rig.isNftBroken = true;
  assert.equal(await create(''), 'no bridge family');
  assert.deepEqual([...rig.links], []);
  const { Err } = await rig.ask('NetworkDriver.CreateNetwork', {
    NetworkID: NETWORK,
    Options: { 'com.docker.network.internal': true },
    IPv4Data: [{ Pool: '10.36.0.0/16' }],
  });
  assert.match(String(Err), /internal network cannot have the default subnet/);
});

test('the IPAM driver accepts the release of an IPv6 address with an empty pool ID', async () => {
  const rig = new PluginRig();
  const release = { PoolID: '', Address: 'fd00:1:2::a24:1' };
  assert.deepEqual(await rig.ask('IpamDriver.ReleaseAddress', release), {});
});

test("a stopped container's address is reserved for its restart rather than given to a new container", async () => {
  const rig = new PluginRig();
  assert.deepEqual(await rig.up('a', 'b'), [1, 2]);
  await rig.halt('a', 'b');
  assert.deepEqual(await rig.up('b', 'c', 'a'), [2, 3, 1]);
  await rig.down('a');
  assert.deepEqual(await rig.up('d'), [1]);
});

test('a Compose replica keeps its address when it is replaced, and no other service gets it', async () => {
  const rig = new PluginRig();
  assert.deepEqual(await rig.up('shop-app-1', 'shop-app-2', 'shop-db-1'), [1, 2, 3]);
  // Compose 1 removes the old container after it has started the new one.
  await rig.halt('shop-db-1');
  assert.deepEqual(await rig.up('shop-db-1.b'), [3]);
  await rig.ipam.forgetContainer(container('shop-db-1').id);
  await rig.down('shop-app-1', 'shop-app-2', 'shop-db-1.b');
  assert.deepEqual(await rig.up('blog-app-1', 'shop-app-run', 'plain'), [4, 5, 6]);
  assert.deepEqual(await rig.up('shop-db-1.c', 'shop-app-2.c', 'shop-app-1.c'), [3, 2, 1]);
  await rig.halt('shop-app-1.c');
  assert.deepEqual(await rig.up('shop-app-3'), [7], "took a stopped replica's address");
  await rig.down('shop-app-3', 'shop-app-run');
  assert.deepEqual(await rig.up('shop-app-4', 'other'), [7, 5]);
});

test('containers that start together share reservations only within one service', async () => {
  const rig = new PluginRig();
  await rig.up('shop-app-1', 'shop-app-2', 'shop-db-1');
  await rig.halt('shop-app-1', 'shop-app-2', 'shop-db-1');
  rig.lock('shop-app-2');
  assert.deepEqual((await rig.up('shop-app-1', 'shop-app-2')).sort(), [1, 2]);
  const other = rig.lock('other');
  assert.deepEqual(await rig.up('shop-db-1'), [4]);
  rig.locked.delete(other);
  await rig.halt('shop-db-1');
  assert.deepEqual(await rig.up('shop-db-1'), [4], 'went back to an earlier address');
  await rig.expireAfter(0);
  await rig.expireAfter(61);
  assert.deepEqual(await rig.up('new'), [3]);
});

test('a replica keeps its address while the engine is slow to answer about a running container', async () => {
  const rig = new PluginRig();
  await rig.up('shop-app-1', 'shop-db-1');
  await rig.down('shop-app-1');
  rig.inspectMs.set(container('shop-db-1').id, 1500);
  assert.deepEqual(await rig.up('shop-app-1.b'), [1]);
});

test('a running container that is being connected to a network does not take a reservation', async () => {
  const rig = new PluginRig();
  await rig.up('shop-app-1');
  await rig.halt('shop-app-1');
  rig.inspectMs.set(container('shop-app-1').id, 1500);
  rig.lock('other', 'running');
  const reply = await rig.ask('IpamDriver.RequestAddress', { PoolID: POOL, Address: '' });
  assert.equal(reply['Address'], '10.36.0.2/16');
});

test('an engine that names the container makes parallel starts and its own start exact', async () => {
  const rig = new PluginRig();
  rig.sendsNames = true;
  await rig.up('shop-app-1', 'shop-db-1');
  await rig.down('shop-app-1', 'shop-db-1');
  rig.lock('shop-app-1.b');
  assert.deepEqual(await rig.up('new', 'shop-db-1.b', 'shop-app-1.b'), [3, 2, 1]);
  await rig.halt('new', 'shop-db-1.b', 'shop-app-1.b');
  rig.isRestoring = true;
  assert.deepEqual(await rig.up('shop-db-1.b', 'shop-app-1.b', 'new'), [2, 1, 3]);
});

test('containers that an engine restores anonymously are started one at a time', async () => {
  const rig = new PluginRig();
  await rig.up('db', 'app', 'broken');
  await rig.halt('db', 'app', 'broken');
  rig.isRestoring = true;
  const errors = new Map([['id-sidecar', 'cannot join network of a non running container']]);
  for (const name of ['app', 'db', 'broken']) {
    errors.set(`id-${name}`, String(await rig.start(name, 1)));
    rig.containers.set(`id-${name}`, container(name));
  }
  rig.isRestoring = false;
  rig.containers.set('id-job', container('job'));
  rig.containers.set('id-sidecar', { ...container('sidecar'), networkMode: 'container:id-app' });
  // The first start collides with that of a container that keeps crashing.
  const crashing = rig.lock('crashing', 'restarting');
  const started: string[] = [];
  const starts: DeferredStarts = new DeferredStarts(
    dockerContext({
      engines: {
        runningSockets: async () => ['x'],
        listContainers: async () => [...rig.containers.values()].reverse(),
        container: async (_, id) => ({ startError: errors.get(id) ?? '', hasRestartPolicy: true }),
        start: async (_, id) => {
          const name = id.slice('id-'.length);
          rig.startingId = starts.startingId;
          const reply =
            { broken: 'no such file', sidecar: '10' }[name] ?? String(await rig.start(name, 1));
          rig.locked.delete(crashing);
          errors.set(id, reply);
          if (reply.startsWith('10')) return void started.push(`${name} ${reply}`);
          rig.containers.set(id, container(name));
          throw new Error(reply);
        },
      },
      networks: { drivers: [] },
    }),
  );
  await starts.startAll();
  await starts.retry();
  assert.deepEqual(started, ['app 10.36.0.2/16', 'sidecar 10', 'db 10.36.0.1/16']);
});

test("a removed replica's reservation expires, is reclaimed first, and is not kept for a fixed address", async () => {
  const rig = new PluginRig();
  const pool = 'weave-10.36.0.0/30-10.36.0.0/30';
  await rig.up('a', 'shop-app-1');
  await rig.halt('a');
  await rig.down('shop-app-1');
  assert.equal(await rig.start('shop-db-1', 2, pool), '10.36.0.2/30');
  await rig.start('shop-dns-1', 3, POOL, '10.36.4.4');
  await rig.down('shop-db-1', 'shop-dns-1');
  await rig.expireAfter(59);
  assert.deepEqual([...rig.addresses.held.keys()], ['10.36.0.1', '10.36.0.2']);
  // A replacement exits before it is identified.
  rig.lock('shop-db-1.b');
  assert.equal(
    await rig.ipam.requestAddress({ PoolID: pool, Address: '', Options: {} }),
    '10.36.0.2/30',
  );
  await rig.ipam.releaseAddress({ PoolID: pool, Address: '10.36.0.2' });
  await rig.expireAfter(0);
  await rig.expireAfter(60);
  assert.deepEqual([...rig.addresses.held.keys()], ['10.36.0.1']);
});

test("a network with Docker's own IPAM driver is refused, unless Docker coordinates the hosts", async () => {
  const create = (rig: PluginRig, AddressSpace: string) =>
    rig.ask('NetworkDriver.CreateNetwork', {
      NetworkID: NETWORK,
      IPv4Data: [{ AddressSpace, Pool: '172.19.0.0/16' }],
    });
  const { Err } = await create(new PluginRig(), 'LocalDefault');
  assert.match(String(Err), /^ {4}ipam: \{ driver: weavemesh \}$.*--ipam-driver=weavemesh/ms);
  assert.deepEqual(await create(new PluginRig(), 'third-party'), {});
  const global = new PluginRig('global');
  assert.deepEqual(await create(global, 'LocalDefault'), {});
  global.isStandalone = true;
  assert.equal((await create(global, 'GlobalDefault'))['Err'], Err);
});

test("a network's gateway and auxiliary addresses may already be claimed by another host", async () => {
  const rig = new PluginRig();
  const Pool = '10.36.8.0/24';
  const { PoolID } = await rig.ask('IpamDriver.RequestPool', { Pool });
  const request = (Address: string, Options = {}) =>
    rig.ask('IpamDriver.RequestAddress', { PoolID, Address, Options });
  await request('10.36.8.3');
  assert.ok(rig.addresses.held.has('10.36.8.3' as Ip));
  rig.addresses.client.claim = () =>
    Promise.reject(new RequestError('address-in-use', 'owned by h1'));
  const gateway = { RequestAddressType: 'com.docker.network.gateway' };
  assert.equal((await request('10.36.8.1', gateway))['Address'], '10.36.8.1/24');
  assert.equal((await request('10.36.8.2'))['Address'], '10.36.8.2/24');
  // A container that got such an answer still cannot start.
  const endpoint = {
    NetworkID: NETWORK,
    EndpointID: endpointId(1),
    Interface: { Address: '10.36.8.2/24' },
  };
  assert.equal((await rig.ask('NetworkDriver.CreateEndpoint', endpoint))['Err'], 'owned by h1');
  const IPv4Data = [{ AddressSpace: 'weavelocal', Pool }];
  await rig.ask('NetworkDriver.CreateNetwork', { NetworkID: NETWORK, IPv4Data });
  assert.equal((await request('10.36.8.2'))['Err'], 'owned by h1');
});

const OUTSIDE_POOL = 'weave-172.22.1.0/24-172.22.1.0/24';

test('a subnet outside the range mixes fixed and dynamic addresses, and leaks none', async () => {
  const rig = new PluginRig();
  rig.addresses.held.set(parseCidr('172.22.1.130/24').address, 'vm');
  assert.equal(await rig.start('a', 1, OUTSIDE_POOL, '172.22.1.254'), '172.22.1.254/24');
  assert.equal(await rig.start('b', 2, OUTSIDE_POOL, '172.22.1.129'), '172.22.1.129/24');
  assert.equal(await rig.start('c', 3, OUTSIDE_POOL), '172.22.1.131/24');
  await rig.stop('172.22.1.131/24', 3);
  assert.equal(await rig.start('c', 4, OUTSIDE_POOL), '172.22.1.131/24');
  for (const { cidr } of rig.leases.list()) await rig.ipam.dropLease(cidr.address);
  assert.deepEqual([...rig.addresses.held.values()], ['vm']);
});

test('releasing an address whose lease was lost frees its stand-in, but only once', async () => {
  const rig = new PluginRig();
  const request = { PoolID: OUTSIDE_POOL, Address: '172.22.1.129', Options: {} };
  await rig.ipam.requestAddress(request);
  const { cidr, standIn } = rig.leases.list()[0] ?? assert.fail();
  assert.ok(standIn);
  rig.leases.drop(cidr.address);
  await rig.ipam.releaseAddress(request);
  assert.deepEqual([...rig.addresses.held.keys()], []);
  rig.addresses.held.set(standIn, standIn);
  await rig.ipam.releaseAddress(request);
  assert.deepEqual([...rig.addresses.held.keys()], [standIn]);
});

test("a fixed subnet does not take a running container's address in an automatic one", async () => {
  const rig = new PluginRig();
  assert.equal(await rig.start('a', 1, 'weave-automatic-0.1.2.3'), '10.52.0.1/24');
  const pool = 'weave-10.52.0.0/25-10.52.0.0/25';
  assert.match(String(await rig.start('b', 2, pool, '10.52.0.1')), /in use on this host by a/);
  assert.equal(await rig.start('c', 3, pool), '10.52.0.2/25');
});

test('an address is not used while another owner has its stand-in', async () => {
  const [remote, rig] = [new PluginRig(), new PluginRig()];
  const narrowPool = 'weave-172.22.1.0/24-172.22.1.160/28';
  assert.equal(await remote.start('a', 1, narrowPool), '172.22.1.161/24');
  const standIn = remote.leases.list()[0]?.standIn;
  assert.ok(standIn);
  rig.addresses.held.set(standIn, standIn);
  assert.match(String(await rig.start('b', 2, OUTSIDE_POOL, '172.22.1.161')), /ip_range/);
  assert.deepEqual([...rig.addresses.held.keys()], [standIn]);
});

test('a container that cannot work on its networks is refused with the lines to write', async () => {
  const rig = new PluginRig();
  await rig.start('a', 2);
  await rig.start('a', 3);
  const join = { NetworkID: NETWORK, EndpointID: endpointId(3), SandboxKey: '/run/a' };
  assert.match(
    String((await rig.ask('NetworkDriver.Join', join))['Err']),
    /overlap.*omit --subnet/s,
  );
  const { PoolID } = await rig.ask('IpamDriver.RequestPool', { Pool: '10.36.8.0/24' });
  rig.foreignNetwork = { Name: 'shop', Driver: 'bridge' };
  assert.match(
    String(await rig.start('b', 4, String(PoolID))),
    /shop .* bridge driver.*driver: weavemesh/s,
  );
  rig.foreignNetwork = { Name: 'lan', Driver: 'macvlan' };
  assert.equal(await rig.start('b', 4, String(PoolID)), '10.36.8.1/24');
});

test('the Docker IPAM driver does not reserve an address for a container that never ran', async () => {
  const rig = new PluginRig();
  await rig.ask('IpamDriver.RequestAddress', { PoolID: POOL });
  await rig.ask('IpamDriver.ReleaseAddress', { PoolID: POOL, Address: '10.36.0.1' });
  assert.equal(rig.addresses.held.size, 0);
  assert.deepEqual(rig.leases.list(), []);
});

test('when the subnet is full, a new container reuses the address of the container that has been stopped the longest', async () => {
  const rig = new PluginRig();
  const pool = 'weave-10.36.0.0/30-10.36.0.0/30';
  assert.equal(await rig.start('a', 1, pool), '10.36.0.1/30');
  assert.equal(await rig.start('b', 2, pool), '10.36.0.2/30');
  const full = /after 20 s waiting for an address from 10\.36\.0\.0\/30: all addresses are in use$/;
  assert.match(String(await rig.start('c', 3, pool)), full);
  await rig.stop('10.36.0.2/30', 2);
  await rig.stop('10.36.0.1/30', 1);
  assert.equal(await rig.start('c', 3, pool), '10.36.0.2/30');
});

test('the Docker plugin rejects a static IP address that is already in use on this host', async () => {
  const rig = new PluginRig();
  assert.equal(await rig.start('a', 1, POOL, '10.36.4.4'), '10.36.4.4/16');
  assert.match(String(await rig.start('b', 2, POOL, '10.36.4.4')), /already in use .* by a$/);
  rig.addresses.held.set(parseCidr('10.36.5.5/16').address, 'weave:expose');
  assert.match(String(await rig.start('b', 2, POOL, '10.36.5.5')), /by weave:expose$/);
  assert.match(String(await rig.start('b', 2, POOL, '10.37.0.1')), /outside the network's subnet/);
  // The address was never released, because the container stopped while the router was down.
  rig.nowMs += 120_000;
  assert.equal(await rig.start('a', 3, POOL, '10.36.4.4'), '10.36.4.4/16');
  await rig.stop('10.36.4.4/16', 3);
  assert.equal(await rig.start('b', 4, POOL, '10.36.4.4'), '10.36.4.4/16');
});

test('an address stays allocated if it is reassigned while its release is in progress', async () => {
  const rig = new PluginRig();
  for (const [digit, address] of ['10.36.4.4', '10.36.4.5'].entries()) {
    await rig.start('a', digit, POOL, address);
    await rig.stop(`${address}/16`, digit);
  }
  const { freeIfOwnedBy } = rig.addresses.client;
  const { promise: isStored, resolve: store } = Promise.withResolvers<void>();
  rig.addresses.client.freeIfOwnedBy = async (ident, address) => {
    await freeIfOwnedBy(ident, address);
    await isStored;
  };
  const forgotten = rig.ipam.forgetContainer(container('a').id);
  assert.equal(await rig.start('b', 3, POOL, '10.36.4.5'), '10.36.4.5/16');
  store();
  await forgotten;
  assert.deepEqual([...rig.addresses.held.values()], ['10.36.4.5']);
  // A late release arrives while the driver is checking whether the address is still in use.
  rig.nowMs += 120_000;
  rig.isPresent = async (address) => {
    await rig.ipam.dropLease(address);
    return false;
  };
  assert.equal(await rig.start('c', 4, POOL, '10.36.4.5'), '10.36.4.5/16');
  assert.deepEqual([...rig.addresses.held.values()], ['10.36.4.5']);
});

test('an address chosen by the Docker engine is reserved in IPAM until its endpoint is deleted', async () => {
  const rig = new PluginRig();
  const create = (digit: number) =>
    rig.ask('NetworkDriver.CreateEndpoint', {
      NetworkID: NETWORK,
      EndpointID: endpointId(digit),
      Interface: { Address: '10.36.7.2/24', MacAddress: '0E:00:00:00:00:07' },
    });
  assert.deepEqual(await create(1), {});
  assert.equal(rig.links.get(endpointId(1)), '0E:00:00:00:00:07');
  assert.match(String((await create(2))['Err']), /already in use on this host/);
  const endpoint = { NetworkID: NETWORK, EndpointID: endpointId(1) };
  await rig.ask('NetworkDriver.DeleteEndpoint', endpoint);
  assert.equal(rig.addresses.held.size, 0);
  assert.deepEqual(await create(2), {});
});

test("the Docker plugin adds a multicast route only for a container's first multicast-enabled network", async () => {
  const rig = new PluginRig();
  const join = async (network: string, digit: number, sandbox: string): Promise<boolean> => {
    const endpoint = { NetworkID: network, EndpointID: endpointId(digit) };
    const PoolID = `weave-10.36.${digit}.0/24-10.36.${digit}.0/24`;
    const { Address } = await rig.ask('IpamDriver.RequestAddress', { PoolID });
    await rig.ask('NetworkDriver.CreateEndpoint', { ...endpoint, Interface: { Address } });
    const reply = await rig.ask('NetworkDriver.Join', { ...endpoint, SandboxKey: sandbox });
    return reply['StaticRoutes'] !== null;
  };
  const Options = { 'com.docker.network.generic': { 'works.weave.multicast': 'true' } };
  const second = 'c'.repeat(64);
  await rig.ask('NetworkDriver.CreateNetwork', { NetworkID: NETWORK, Options });
  await rig.ask('NetworkDriver.CreateNetwork', { NetworkID: second, Options: {} });
  assert.equal(await join(second, 1, '/run/a'), false, 'off by default');
  assert.equal(await join(NETWORK, 2, '/run/a'), true);
  assert.equal(await join(NETWORK, 3, '/run/a'), false);
  assert.equal(await join(NETWORK, 4, '/run/b'), true);
  const repeated = { NetworkID: NETWORK, EndpointID: endpointId(4), SandboxKey: '/run/b' };
  assert.notEqual((await rig.ask('NetworkDriver.Join', repeated))['StaticRoutes'], null);
});

test("the Docker plugin applies the MTU given in the network's driver options", async () => {
  const rig = new PluginRig();
  const create = (mtu: string) => {
    const Options = { 'com.docker.network.generic': { 'com.docker.network.driver.mtu': mtu } };
    return rig.ask('NetworkDriver.CreateNetwork', { NetworkID: NETWORK, Options });
  };
  await create('1200');
  await rig.start('one', 1);
  assert.equal(rig.mtu, 1200);
  await create('0');
  await rig.start('two', 2);
  assert.equal(rig.mtu, null);
  assert.match(String((await create('big'))['Err']), /unrecognized value "big" .* 68 or more/);
});

test('the Docker drivers reject malformed requests with a descriptive error', async () => {
  const rig = new PluginRig();
  const ids = { NetworkID: NETWORK, EndpointID: endpointId(1) };
  const refusals: [method: string, body: string, expected: RegExp][] = [
    ['NetworkDriver.Join', '{', /not valid JSON/],
    ['NetworkDriver.Join', '[]', /expected/],
    ['NetworkDriver.Join', '{"NetworkID":7}', /NetworkID: expected a network ID/],
    ['NetworkDriver.CreateEndpoint', JSON.stringify(ids), /the request has no Interface field/],
    [
      'NetworkDriver.CreateEndpoint',
      JSON.stringify({ ...ids, Interface: { Address: '10.36.0.1/16', MacAddress: 'x' } }),
      /Interface\.MacAddress: expected a MAC address/,
    ],
    ['IpamDriver.RequestPool', '{"Pool":"10.36.0.1/16"}', /subnet: /],
    ['IpamDriver.RequestPool', '{"Pool":"fdff::/64","V6":true}', /overlaps the overlay's/],
    ['IpamDriver.RequestPool', '{"Pool":"10.36.0.0/16","SubPool":"10.37.0.0/24"}', /not within/],
    ['IpamDriver.RequestAddress', '{"PoolID":"x"}', /Unrecognized pool ID: x/],
    ['IpamDriver.RequestAddress', `{"PoolID":"${POOL}","Address":"x"}`, /invalid IP address/],
    ['IpamDriver.ReleaseAddress', `{"PoolID":"${POOL}"}`, /invalid IP address/],
  ];
  for (const [method, body, expected] of refusals) {
    const { status, text } = await rig.send(method, body);
    assert.equal(status, 400, `${method} ${body}: ${text}`);
    assert.match(JSON.parse(text).Err, expected);
  }
  assert.equal(rig.counters['docker-request-failures'], refusals.length);
  assert.equal((await rig.send('NetworkDriver.Unknown', '{}')).status, 404);
  assert.equal((await rig.send('IpamDriver.RequestPool', Buffer.alloc(300_000, 32))).status, 400);
  assert.deepEqual([...rig.links], []);
});

test('a stale lease neither frees nor reuses an address that now belongs to another workload', async () => {
  const rig = new PluginRig();
  const { address } = parseCidr(String(await rig.start('aa', 1)));
  await rig.stop(address, 1);
  rig.addresses.held.set(address, 'db');
  assert.match(String(await rig.start('aa', 2, POOL, address)), /already in use .* by db/);
  assert.equal(await rig.start('aa', 2), '10.36.0.2/16');
  await rig.ipam.forgetContainer(container('aa').id);
  assert.equal(rig.addresses.held.get(address), 'db');
});

test("a late ReleaseAddress request does not release a running container's address", async () => {
  const rig = new PluginRig();
  const { address } = parseCidr(String(await rig.start('aa', 1)));
  rig.isPresent = async () => true;
  await rig.ask('IpamDriver.ReleaseAddress', { PoolID: POOL, Address: address });
  assert.equal(rig.leases.findByAddress(address)?.isReleased, false);
});

test('two concurrent requests never receive the same reserved address', async () => {
  const rig = new PluginRig();
  await rig.start('a', 1);
  await rig.stop('10.36.0.1/16', 1);
  rig.lock('a');
  const request = () => rig.ipam.requestAddress({ PoolID: POOL, Address: '', Options: {} });
  assert.deepEqual(await Promise.all([request(), request()]), ['10.36.0.1/16', '10.36.0.2/16']);
});
