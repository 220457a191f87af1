/**
 * Tests the Docker network and IPAM drivers through the plugin protocol, with an in-memory
 * allocator and fake interfaces.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { RequestError } from '../../../core/errors.js';
import { type Ip, parseCidr } from '../../../core/ip.js';
import { Ipv4ToIpv6Mapping } from '../../../core/ipv6-mapping.js';
import { silentLogger } from '../../../core/log.js';
import { formatIpv4, type Ipv4, toIpv4Cidr } from '../../../core/numeric-ipv4.js';
import { createFault } from '../../../core/problem.js';
import { type DockerAddressAllocator, IpamDriver } from '../../../docker/ipam-driver.js';
import { DockerLeases } from '../../../docker/leases.js';
import { type DockerNetworkSettings, NetworkDriver } from '../../../docker/network-driver.js';
import { createPluginListener } from '../../../docker/plugin-request-handler.js';
import { cidrToHostRange } from '../../../ipam/space/address-range.js';
import { testEnv } from '../../support/env.js';
import { inject } from '../../support/inject.js';

const NETWORK = 'b'.repeat(64);
const endpointId = (digit: number): string => `${digit}`.repeat(64);
const container = (name: string) => ({ id: name.repeat(32).slice(0, 64), name, engine: 'x' });

/** A fake allocator that returns the lowest free address. */
class FakeAddresses implements DockerAddressAllocator {
  readonly defaultSubnet = parseCidr('10.36.0.0/16');
  readonly held = new Map<Ip, string>();
  readonly client: {
    -readonly [Name in keyof DockerAddressAllocator['client']]: DockerAddressAllocator['client'][Name];
  } = {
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
        await new Promise((resolve) => signal.addEventListener('abort', resolve));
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
    listProblems: () => [createFault('none-free', 'addresses', 'all addresses are in use')],
  };
}

class PluginRig {
  readonly addresses = new FakeAddresses();
  readonly leases: DockerLeases;
  readonly links = new Map<string, string>();
  /** MTU of the most recently created interface. */
  mtu: number | null = null;
  readonly counters = { 'docker-requests': 0, 'docker-request-failures': 0 };
  /** IDs of the containers being started, or null if the engine itself is starting. */
  starting: ReadonlySet<string> | null = new Set();
  nowMs = 0;
  isPresent = async (_: Ip): Promise<boolean> => false;
  readonly ipam: IpamDriver;
  readonly #app;

  constructor() {
    const clock = { nowMs: () => this.nowMs, wallMs: () => this.nowMs };
    this.leases = new DockerLeases([], clock, () => {});
    this.ipam = new IpamDriver({
      allocator: this.addresses,
      leases: this.leases,
      findStartingContainers: async () => this.starting,
      isAddressPresent: (address) => this.isPresent(address),
      timeoutSignal: (ms) => {
        const controller = new AbortController();
        setTimeout(() => controller.abort(), ms / 1000);
        return controller.signal;
      },
      onReleased: () => {},
      env: testEnv(),
    });
    const { ipam } = this;
    const networks = new Map<string, DockerNetworkSettings>();
    const network = new NetworkDriver({
      leases: this.leases,
      ipam,
      veths: {
        create: async (endpoint, mac, mtu) => {
          this.mtu = mtu;
          this.links.set(endpoint, mac ?? '0e:00:00:00:00:01');
          return mac ?? '0e:00:00:00:00:01';
        },
        containerVethName: (endpoint) => `vethweg${endpoint.slice(0, 8)}`,
        remove: async (endpoint) => void this.links.delete(endpoint),
      },
      ipv6Mapping: new Ipv4ToIpv6Mapping(parseCidr('fd00:1:2::/96')),
      networks: {
        get: (id) => networks.get(id) ?? null,
        set: (id, settings) => networks.set(id, settings),
        delete: (id) => networks.delete(id),
      },
      env: testEnv(),
    });
    const deps = { network, ipam, counters: this.counters, log: silentLogger };
    this.#app = createPluginListener({ scope: 'local' }, deps);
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
    const request = { PoolID: pool, Address: address };
    const answer = await this.ask('IpamDriver.RequestAddress', request);
    if (answer['Err'] !== undefined) return answer['Err'];
    const endpoint = { NetworkID: NETWORK, EndpointID: endpointId(digit) };
    const Interface = { Address: answer['Address'], MacAddress: '' };
    await this.ask('NetworkDriver.CreateEndpoint', { ...endpoint, Interface });
    await this.ask('NetworkDriver.Join', { ...endpoint, SandboxKey: `/run/${name}` });
    const cidr = parseCidr(answer['Address'] as string);
    this.leases.update(cidr.address, { container: container(name) });
    return answer['Address'];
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
  assert.deepEqual(await rig.ask('IpamDriver.RequestPool', { Pool: '', Options: null }), {
    PoolID: POOL,
    Pool: '0.0.0.0/0',
    Data: { 'com.docker.network.gateway': '10.36.0.0/16' },
  });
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
  // The endpoint gets an IPv6 address even if the network was created without IPv6.
  assert.deepEqual(await rig.ask('NetworkDriver.CreateEndpoint', create), {
    Err: '',
    Interface: { MacAddress: '0e:77:0a:24:00:01', AddressIPv6: 'fd00:1:2::a24:1/112' },
  });
  assert.deepEqual(await rig.ask('NetworkDriver.Join', { ...endpoint, SandboxKey: '/run/a' }), {
    Err: '',
    InterfaceName: { SrcName: 'vethweg77777777', DstName: '', DstPrefix: 'ethwe' },
    Gateway: '',
    GatewayIPv6: '',
    StaticRoutes: [{ Destination: '224.0.0.0/4', RouteType: 1, NextHop: '' }],
    DisableGatewayService: false,
  });
});

test('the IPAM driver accepts the release of an IPv6 address with an empty pool ID', async () => {
  const rig = new PluginRig();
  const release = { PoolID: '', Address: 'fd00:1:2::a24:1' };
  assert.deepEqual(await rig.ask('IpamDriver.ReleaseAddress', release), {});
});

test("a stopped container's address is reserved for its restart rather than given to a new container", async () => {
  const rig = new PluginRig();
  const a = container('a').id;
  const b = container('b').id;
  const c = container('c').id;
  assert.equal(await rig.start('a', 1), '10.36.0.1/16');
  assert.equal(await rig.start('b', 2), '10.36.0.2/16');
  await rig.stop('10.36.0.1/16', 1);
  await rig.stop('10.36.0.2/16', 2);
  rig.starting = new Set([b]);
  assert.equal(await rig.start('b', 3), '10.36.0.2/16');
  rig.starting = new Set();
  assert.equal(await rig.start('c', 4), '10.36.0.3/16');
  rig.starting = new Set([a]);
  assert.equal(await rig.start('a', 5), '10.36.0.1/16');
  // While the engine starts up, it restarts its containers but does not answer API requests.
  await rig.stop('10.36.0.3/16', 4);
  rig.starting = null;
  assert.equal(await rig.start('c', 6), '10.36.0.3/16');
  assert.equal(rig.leases.findByAddress(parseCidr('10.36.0.3/16').address)?.container?.id, c);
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
  let store = (): void => {};
  const isStored = new Promise<void>((resolve) => {
    store = resolve;
  });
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
  const taken = { Err: '', Interface: { AddressIPv6: 'fd00:1:2::a24:702/120' } };
  assert.deepEqual(await create(1), taken);
  assert.equal(rig.links.get(endpointId(1)), '0E:00:00:00:00:07');
  assert.match(String((await create(2))['Err']), /already in use on this host/);
  const endpoint = { NetworkID: NETWORK, EndpointID: endpointId(1) };
  await rig.ask('NetworkDriver.DeleteEndpoint', endpoint);
  assert.equal(rig.addresses.held.size, 0);
  assert.deepEqual(await create(2), taken);
});

test("the Docker plugin adds a multicast route only for a container's first multicast-enabled network", async () => {
  const rig = new PluginRig();
  const join = async (network: string, digit: number, sandbox: string): Promise<boolean> => {
    const endpoint = { NetworkID: network, EndpointID: endpointId(digit) };
    const { Address } = await rig.ask('IpamDriver.RequestAddress', { PoolID: POOL });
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
    ['IpamDriver.RequestPool', '{"Pool":"fd00::/64","V6":true}', /without --ipv6/],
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
  rig.starting = null;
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
  rig.starting = null;
  const request = () => rig.ipam.requestAddress({ PoolID: POOL, Address: '', Options: {} });
  assert.deepEqual(await Promise.all([request(), request()]), ['10.36.0.1/16', '10.36.0.2/16']);
});
