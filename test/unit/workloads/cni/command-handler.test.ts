/** Tests the CNI commands with fake dependencies: results, gateways, rollback and serialisation. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { CniReply, CniRequest } from '../../../../lib/api/cni-endpoint.ts';
import { type Cidr, FAMILIES, formatCidr, parseCidr } from '../../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import { formatMac, type Mac } from '../../../../lib/core/mac.ts';
import { CniCommandHandler } from '../../../../workloads/cni/command-handler.ts';
import type { PodInterfaceSpec } from '../../../../workloads/cni/pod-network.ts';
import { fake, testContext } from '../../../support/context.ts';

class FakeHost {
  readonly pods = new Map<string, PodInterfaceSpec>();
  readonly held = new Map<string, Cidr>();
  bridgeCidrs = ['10.32.0.1/12'];
  /** The address families that pods receive. */
  families = FAMILIES;
  exposed: (Cidr | null)[] = [];
  failure: Error | null = null;
  /** Why new pods would stay isolated, or null if they are admitted. */
  isolationReason: string | null = null;
  readonly connection = new AbortController();
  readonly ignored: string[] = [];
  routedElsewhere: Cidr[] = [];
  /** The highest number of concurrent `attach` calls seen. */
  overlap = 0;
  #running = 0;

  bridgeAddresses = (): Cidr[] => this.bridgeCidrs.map(parseCidr);
  addresses = (ident: string): string[] | null => {
    const plan = this.pods.get(ident);
    return plan === undefined ? null : plan.addresses.map(formatCidr);
  };
  findMissingIdents = (idents: readonly string[]): string[] =>
    idents.filter((ident) => !this.attachmentIdents(ident).includes(ident));
  remove = async (ident: string): Promise<void> => void this.pods.delete(ident);
  attachmentIdents = (prefix: string): string[] =>
    [...this.pods.keys(), ...this.held.keys()].filter((ident) => ident.startsWith(prefix));

  async attach(plan: PodInterfaceSpec) {
    this.#running += 1;
    this.overlap = Math.max(this.overlap, this.#running);
    await Promise.resolve();
    this.#running -= 1;
    if (this.failure !== null) throw this.failure;
    this.pods.set(plan.ident, plan);
    const interfaces = [
      { name: 'port', mac: '02:00:00:00:00:01' },
      { name: plan.ifName, mac: '02:00:00:00:00:02', sandbox: plan.netns },
    ];
    return { interfaces, routedElsewhere: this.routedElsewhere };
  }

  readonly ipv6Mapping: Ipv4ToIpv6Mapping;
  readonly verbs: CniCommandHandler;

  /**
   * Creates a fake host whose pods get IPv6 addresses from the range `ipv6`, or none if it is null.
   */
  constructor(ipv6: string | null = null) {
    this.ipv6Mapping = new Ipv4ToIpv6Mapping(ipv6 === null ? null : parseCidr(ipv6));
    const listFamilies = () => this.families;
    const context = testContext({
      env: {
        log: {
          ...silentLogger,
          warn: (_text, fields) => void this.ignored.push(`${fields?.['field']}`),
        },
      },
      hostDeps: { ipv6Mapping: this.ipv6Mapping },
      kubernetes: {
        get podFamilies() {
          return listFamilies();
        },
      },
      ipam: {
        defaultSubnet: parseCidr('10.32.0.0/12'),
        universe: parseCidr('10.32.0.0/11'),
        client: {
          allocate: async ({ ident, subnet }) => {
            const known = this.held.get(ident);
            const base = subnet === null ? '10.32.0' : subnet.address.replace(/\.\d+$/, '');
            const cidr =
              known ?? parseCidr(`${base}.${this.held.size + 9}/${subnet?.prefixLength ?? 12}`);
            this.held.set(ident, cidr);
            return { cidr, fresh: known === undefined };
          },
          claim: async ({ ident, cidr }) => {
            const fresh = !this.held.has(ident);
            this.held.set(ident, cidr);
            return fresh;
          },
          lookup: (ident) => [...(this.held.has(ident) ? [this.held.get(ident) as Cidr] : [])],
          freeIfOwnedBy: async (ident, address) => {
            if (this.held.get(ident)?.address === address) this.held.delete(ident);
          },
          release: async (ident) => void this.held.delete(ident),
          list: () =>
            [...this.held].map(([ident, cidr]) => ({ ident, watched: false, cidrs: [cidr] })),
        },
      },
      workloads: {
        registry: { getSpec: (id) => (id === 'attached' ? {} : null) },
        expectWorkload: () => {},
        addSpec: () => {},
        setRoutes: () => {},
      },
      attachments: {
        expose: async ([wanted = '']) => {
          this.exposed.push(
            wanted === 'net:default' ? null : parseCidr(wanted.slice('net:'.length)),
          );
          await Promise.resolve();
          const cidrs = this.ipv6Mapping.withDerived([parseCidr('10.32.0.77/12')]);
          this.bridgeCidrs.push(...cidrs.map(formatCidr));
          return {};
        },
      },
    });
    const policies = { admitPod: async () => this.isolationReason };
    this.verbs = new CniCommandHandler({ ...context, policies }, fake(this));
  }

  call(command: CniRequest['command'], config: object = {}, extra: Partial<CniRequest> = {}) {
    const request: CniRequest = {
      plugin: 'weave-net',
      command,
      containerId: 'c1',
      netns: '/run/netns/c1',
      ifName: 'eth0',
      config: { cniVersion: '1.0.0', name: 'net', ...config },
      ...extra,
    };
    return this.verbs.run(request, this.connection.signal);
  }
}

const errorOf = (reply: CniReply): string =>
  'error' in reply ? `${reply.error.code} ${reply.error.msg}` : 'no error';
const codeOf = (reply: CniReply): number => ('error' in reply ? reply.error.code : 0);

test('CNI ADD returns its result in the format of the requested CNI version', async () => {
  const host = new FakeHost();
  const ip = { address: '10.32.0.9/12', gateway: '10.32.0.1' };
  const routes = [{ dst: '0.0.0.0/0', gw: '10.32.0.1' }];
  const expected: Record<string, object> = {
    '0.2.0': { ip4: { ip: ip.address, gateway: ip.gateway, routes } },
    '0.3.1': { ips: [{ version: '4', interface: 1, ...ip }], routes },
    '1.1.0': { ips: [{ interface: 1, ...ip }], routes },
  };
  for (const [cniVersion, shape] of Object.entries(expected)) {
    const reply = await host.call('ADD', { cniVersion });
    assert.ok('result' in reply);
    const { interfaces, dns, ...rest } = reply.result ?? {};
    assert.deepEqual(rest, { cniVersion, ...shape });
    assert.deepEqual(dns, {});
    assert.equal(interfaces === undefined, cniVersion === '0.2.0');
  }
  assert.equal(host.held.size, 1, 'the same address each time');
});

test("adding the first pod assigns the bridge an address in the pod's subnet", async () => {
  const host = new FakeHost();
  // dhcpcd assigns a link-local address like this to any interface.
  host.bridgeCidrs = ['169.254.7.7/16'];
  await host.call('ADD', { ipam: { subnet: '10.40.0.0/24' } });
  assert.deepEqual(
    host.exposed.map((cidr) => cidr && formatCidr(cidr)),
    ['10.40.0.0/24'],
  );
  // The gateway is outside the pod's subnet, so a host route to it comes first.
  const routes = host.pods.get('cni:net:c1:eth0')?.routes ?? [];
  assert.deepEqual(
    routes.map(({ destination, gateway }) => [
      formatCidr(destination),
      gateway === null ? null : (gateway as Cidr['address']),
    ]),
    [
      ['10.32.0.77/32', null],
      ['0.0.0.0/0', '10.32.0.77'],
    ],
  );
});

test("CNI ADD assigns no address to the bridge if the pod's routes need no gateway", async () => {
  const host = new FakeHost();
  host.bridgeCidrs = [];
  const reply = await host.call('ADD', { ipam: { routes: [] } });
  assert.ok('result' in reply);
  assert.deepEqual(reply.result?.['ips'], [{ interface: 1, address: '10.32.0.9/12' }]);
  assert.deepEqual([host.exposed, host.pods.get('cni:net:c1:eth0')?.routes], [[], []]);
  // A route with an explicit gateway does not need a bridge address either.
  const routes = [{ dst: '10.99.0.0/16', gw: '10.32.0.4' }];
  await host.call('ADD', { ipam: { routes } }, { containerId: 'c2' });
  // Multicast routes are on-link and have no gateway.
  await host.call('ADD', { ipam: { routes: [{ dst: '224.0.0.0/4' }] } }, { containerId: 'm' });
  assert.equal(host.pods.get('cni:net:m:eth0')?.routes[0]?.gateway, null);
  assert.deepEqual(host.exposed, []);
  await host.call('ADD', { ipam: { routes: [{ dst: '10.99.0.0/16' }] } }, { containerId: 'c3' });
  assert.equal(host.exposed.length, 1);
});

test('concurrent CNI ADD calls assign the bridge address only once', async () => {
  const host = new FakeHost();
  host.bridgeCidrs = [];
  const ids = ['a', 'b', 'c'];
  await Promise.all(ids.map((containerId) => host.call('ADD', {}, { containerId })));
  assert.equal(host.exposed.length, 1);
  assert.equal(host.pods.size, ids.length);
});

test("a failed CNI ADD releases the pod's address only if that same call allocated it", async () => {
  const host = new FakeHost();
  host.failure = new Error('no');
  assert.equal(codeOf(await host.call('ADD')), 100);
  assert.equal(host.held.size, 0);
  host.failure = null;
  await host.call('ADD');
  host.failure = new Error('no');
  assert.equal(codeOf(await host.call('ADD')), 100);
  assert.equal(host.held.size, 1);
});

test('CNI commands for the same pod interface run one at a time', async () => {
  const host = new FakeHost();
  await Promise.all([host.call('ADD'), host.call('ADD'), host.call('DEL'), host.call('ADD')]);
  assert.equal(host.overlap, 1);
  assert.equal(host.held.size, 1);
  await host.call('DEL', {}, { netns: '' });
  assert.deepEqual([host.held.size, host.pods.size], [0, 0]);
  assert.equal(codeOf(await host.call('DEL')), 0);
});

test('CNI DEL also releases addresses that Weave Net 2 allocated to the container ID', async () => {
  const host = new FakeHost();
  host.held.set('c1', parseCidr('10.32.0.4/12'));
  await host.call('DEL');
  assert.equal(host.held.size, 0);
});

test('CNI DEL keeps the address that weave attach gave to the same container', async () => {
  const host = new FakeHost();
  host.held.set('attached', parseCidr('10.32.0.4/12'));
  await host.call('ADD', {}, { containerId: 'attached' });
  await host.call('DEL', {}, { containerId: 'attached' });
  assert.deepEqual([...host.held.keys()], ['attached']);
});

test('CNI GC removes stale attachments only from its own network', async () => {
  const host = new FakeHost();
  for (const containerId of ['a', 'b']) await host.call('ADD', {}, { containerId });
  await host.call('ADD', { name: 'other' });
  const valid = [{ containerID: 'a', ifname: 'eth0' }];
  assert.equal(codeOf(await host.call('GC', { 'cni.dev/valid-attachments': valid })), 0);
  assert.deepEqual([...host.pods.keys()], ['cni:net:a:eth0', 'cni:other:c1:eth0']);
  assert.deepEqual([...host.held.keys()], ['cni:net:a:eth0', 'cni:other:c1:eth0']);
  assert.equal(codeOf(await host.call('GC')), 7);
  assert.equal(codeOf(await host.call('GC', { 'cni.dev/valid-attachments': null })), 0);
  assert.deepEqual([...host.held.keys()], ['cni:other:c1:eth0']);
});

test('cleanup after a reboot keeps the address of a pod whose ADD is in progress', async () => {
  const host = new FakeHost();
  // The pod has an address but no interface yet.
  const adding = host.call('ADD');
  await host.verbs.removeLostAttachments();
  assert.equal(codeOf(await adding), 0);
  assert.deepEqual([...host.pods.keys()], ['cni:net:c1:eth0']);
});

test('cleanup after a reboot releases the addresses of pods that have no interface', async () => {
  const host = new FakeHost();
  for (const containerId of ['a', 'b']) await host.call('ADD', {}, { containerId });
  await host.call('ADD', { name: 'other' });
  host.held.set('weave:expose', parseCidr('10.32.0.1/12'));
  for (const lost of ['cni:net:a:eth0', 'cni:other:c1:eth0']) host.pods.delete(lost);
  host.attachmentIdents = (prefix) =>
    [...host.pods.keys()].filter((ident) => ident.startsWith(prefix));
  await host.verbs.removeLostAttachments();
  assert.deepEqual([...host.held.keys()], ['cni:net:b:eth0', 'weave:expose']);
});

test('CNI ADD uses the address, gateway and routes from a third-party IPAM plugin', async () => {
  const host = new FakeHost();
  const ipamResult = {
    ips: [{ address: '10.77.0.2/24', gateway: '10.77.0.1' }],
  };
  const reply = await host.call('ADD', { ipam: { type: 'host-local' } }, { ipamResult });
  assert.equal(codeOf(reply), 0);
  assert.equal(host.held.size, 0);
  const plan = host.pods.get('cni:net:c1:eth0') as PodInterfaceSpec;
  assert.deepEqual(plan.addresses.map(formatCidr), ['10.77.0.2/24']);
  assert.equal(plan.routes[0]?.gateway, parseCidr('10.77.0.1/32').address);
  assert.equal(codeOf(await host.call('ADD', { ipam: { type: 'x' } }, { ipamResult: {} })), 100);
});

test('CNI ADD accepts a static IP and MAC from runtimeConfig, args or CNI_ARGS', async () => {
  const ip = '10.32.7.7';
  const mac = '02:00:00:00:07:07';
  const ways: [object, Partial<CniRequest>][] = [
    [{ runtimeConfig: { ips: [ip], mac } }, {}],
    [{ args: { cni: { ips: [`${ip}/12`], mac } } }, {}],
    [{}, { arguments: { ip, mac } }],
  ];
  for (const [config, extra] of ways) {
    const host = new FakeHost();
    const reply = await host.call('ADD', config, extra);
    assert.ok('result' in reply, JSON.stringify(reply));
    const plan = host.pods.get('cni:net:c1:eth0');
    assert.deepEqual(plan?.addresses.map(formatCidr), [`${ip}/12`]);
    assert.equal(formatMac(plan?.mac as Mac), mac);
    const other = await host.call('ADD', { runtimeConfig: { ips: ['10.32.7.8'] } });
    assert.match(
      errorOf(other),
      /cannot assign 10\.32\.7\.8: .* already has the address 10\.32\.7\.7\/12/,
    );
  }
});

test('an unsupported CNI setting fails ADD with an error that names the field, but does not affect DEL', async () => {
  const refusals: [object, RegExp][] = [
    [{ vlan: 7 }, /^2 vlan is not supported/],
    [{ ipam: { ranges: [[{ subnet: '10.32.7.0/24' }]] } }, /^2 ipam\.ranges is not supported/],
    [{ runtimeConfig: { portMappings: [{ hostPort: 80 }] } }, /^2 runtimeConfig\.portMappings/],
    [{ runtimeConfig: { ips: ['fd00::5'] } }, /^100 fd00::5\/108 can't be used/],
    // A Service address and a DNS server address, both outside the allocation range.
    ...['10.96.0.1', '8.8.8.8/12'].map((ip): [object, RegExp] => [
      { runtimeConfig: { ips: [ip] } },
      /^7 .* is not in 10\.32\.0\.0\/11, the range of this network/,
    ]),
    [
      { ipam: { subnet: '10.33.0.0/24' }, runtimeConfig: { ips: ['10.33.1.1'] } },
      /^7 10\.33\.1\.1 is not in 10\.33\.0\.0\/24/,
    ],
    [
      { runtimeConfig: { mac: '01:00:00:00:00:05' } },
      /^7 runtimeConfig\.mac: expected a unicast MAC/,
    ],
  ];
  const host = new FakeHost();
  for (const [config, expected] of refusals) {
    assert.match(errorOf(await host.call('ADD', config)), expected);
    assert.deepEqual(await host.call('DEL', config), { result: null });
  }
  // Fields that are disabled, empty, comments or meant for the runtime are accepted silently.
  const harmless = { vlan: 0, promiscMode: false, _comment: 'x', 'cni.dev/attachments': [1] };
  assert.ok('result' in (await host.call('ADD', harmless)));
  assert.deepEqual(host.ignored, []);
  // Unknown fields are ignored, because Weave Net 2 accepted them.
  const ipam = { log_level: 'debug' };
  const others = { isGateway: true, delegate: { type: 'x' }, log_level: 'info', ipam };
  assert.ok('result' in (await host.call('ADD', others)));
  assert.deepEqual(host.ignored, ['ipam.log_level', 'isGateway', 'delegate', 'log_level']);
  // When used only for IPAM, the plugin accepts the main plugin's configuration.
  const bridge = { type: 'bridge', bridge: 'br0', isGateway: true, ipam: { type: 'weave-ipam' } };
  assert.ok('result' in (await host.call('ADD', bridge, { plugin: 'weave-ipam' })));
});

test("CNI ADD accepts dual-stack addresses from a third-party IPAM plugin and does not validate that plugin's settings", async () => {
  const host = new FakeHost();
  const routes = [{ dst: '0.0.0.0/0' }, { dst: '::/0' }];
  const config = { ipam: { type: 'host-local', ranges: [[{ subnet: '10.5.0.0/24' }]], routes } };
  const ips = [
    { address: 'fd10::7/64', gateway: 'fd10::1' },
    { address: '10.5.0.7/24', gateway: '10.5.0.1' },
  ];
  const reply = await host.call('ADD', config, { ipamResult: { ips, routes } });
  assert.ok('result' in reply, JSON.stringify(reply));
  assert.deepEqual(reply.result?.['routes'], routes);
  const plan = host.pods.get('cni:net:c1:eth0') as PodInterfaceSpec;
  assert.deepEqual(plan.addresses.map(formatCidr), ['10.5.0.7/24', 'fd10::7/64']);
  assert.deepEqual(
    plan.routes.map(({ destination, gateway }) => `${formatCidr(destination)} ${gateway}`),
    ['0.0.0.0/0 10.5.0.1', '::/0 fd10::1'],
  );
});

test('the CNI result omits routes that the pod has on another interface', async () => {
  const host = new FakeHost();
  host.routedElsewhere = [parseCidr('0.0.0.0/0')];
  const reply = await host.call('ADD');
  assert.ok('result' in reply && reply.result !== null);
  assert.ok(!('routes' in reply.result));
});

const DUAL = 'fd00::/96';
const dualIps = [
  { interface: 1, address: '10.32.0.9/12', gateway: '10.32.0.1' },
  { interface: 1, address: 'fd00::a20:9/108', gateway: 'fd00::a20:1' },
];
const dualRoutes = [
  { dst: '0.0.0.0/0', gw: '10.32.0.1' },
  { dst: '::/0', gw: 'fd00::a20:1' },
];

function dualHost(): FakeHost {
  const host = new FakeHost(DUAL);
  host.bridgeCidrs = ['10.32.0.1/12', 'fd00::a20:1/108', 'fe80::1/64'];
  return host;
}

test("CNI ADD gives a pod an IPv4 address, an IPv6 address or both, to match the cluster's IP families", async () => {
  const host = dualHost();
  const add = async (cniVersion: string, config: object = {}) => {
    const reply = await host.call('ADD', { cniVersion, ...config });
    assert.ok('result' in reply, JSON.stringify(reply));
    const { cniVersion: _, interfaces, dns, ...rest } = reply.result ?? {};
    return rest;
  };
  assert.deepEqual(await add('1.0.0'), { ips: dualIps, routes: dualRoutes });
  assert.deepEqual(await add('0.2.0'), {
    ip4: { ip: '10.32.0.9/12', gateway: '10.32.0.1', routes: dualRoutes.slice(0, 1) },
    ip6: { ip: 'fd00::a20:9/108', gateway: 'fd00::a20:1', routes: dualRoutes.slice(1) },
  });
  host.families = [6];
  assert.deepEqual(await add('0.4.0'), {
    ips: [{ version: '6', ...dualIps[1] }],
    routes: dualRoutes.slice(1),
  });
  const plan = host.pods.get('cni:net:c1:eth0');
  assert.deepEqual(plan?.addresses.map(formatCidr), ['fd00::a20:9/108']);
  assert.equal(
    host.held.get('cni:net:c1:eth0')?.address,
    '10.32.0.9',
    'the allocator stores the IPv4 address',
  );
  assert.deepEqual(await add('1.0.0', { ipam: { routes: [{ dst: '0.0.0.0/0' }] } }), {
    ips: [{ interface: 1, address: 'fd00::a20:9/108' }],
  });
  host.families = FAMILIES;
  const ipv4Only = { ips: dualIps.slice(0, 1), routes: dualRoutes.slice(0, 1) };
  assert.deepEqual(await add('1.0.0', { mtu: 1279 }), ipv4Only, 'the MTU is too small for IPv6');
  host.families = [4];
  assert.deepEqual(await add('1.0.0'), ipv4Only);
});

test("CNI ADD fails with a reason if no address in the cluster's family is available", async () => {
  const host = new FakeHost();
  host.families = [6];
  assert.match(
    errorOf(await host.call('ADD')),
    /need IPv6 addresses.* can only assign 10\.32\.0\.9\/12/,
  );
  assert.equal(host.held.size, 0);
});

test('CNI ADD installs one default route through the configured gateway and honours per-route gateways', async () => {
  const host = dualHost();
  const routesFor = async (ipam: object): Promise<string[]> => {
    assert.equal(codeOf(await host.call('ADD', { ipam })), 0);
    const { routes = [] } = host.pods.get('cni:net:c1:eth0') ?? {};
    return routes.map(({ destination, gateway }) => `${formatCidr(destination)} ${gateway}`);
  };
  assert.deepEqual(await routesFor({ gateway: '10.32.0.4' }), ['0.0.0.0/0 10.32.0.4']);
  const routes = [{ dst: '::/0' }, { dst: '2001:db8::/32', gw: 'fd00::a20:5' }];
  assert.deepEqual(await routesFor({ routes }), ['::/0 fd00::a20:1', '2001:db8::/32 fd00::a20:5']);
  const mixed = { routes: [{ dst: '::/0', gw: '10.32.0.4' }] };
  assert.match(
    errorOf(await host.call('ADD', { ipam: mixed })),
    /^7 ipam\.routes\.0: .* same family/,
  );
  // If the bridge has only an IPv4 address, the first pod causes an IPv6 address to be added.
  host.bridgeCidrs = ['10.32.0.1/12'];
  assert.deepEqual(await routesFor({}), ['0.0.0.0/0 10.32.0.1', '::/0 fd00::a20:4d']);
  assert.equal(host.exposed.length, 1);
});

test('a pod can request a static IPv4 or IPv6 address', async () => {
  const both = ['10.32.7.7/12', 'fd00::a20:707/108'];
  const cases: [string[], string[]][] = [
    [['10.32.7.7'], both],
    [['fd00::a20:707', '10.32.7.7/12'], both],
    [['fd00::a20:707'], both.slice(1)],
  ];
  for (const [ips, expected] of cases) {
    const host = dualHost();
    const reply = await host.call('ADD', { runtimeConfig: { ips } });
    assert.ok('result' in reply, JSON.stringify(reply));
    const addresses = host.pods.get('cni:net:c1:eth0')?.addresses.map(formatCidr) ?? [];
    assert.deepEqual(addresses, expected);
    assert.equal(host.held.get('cni:net:c1:eth0')?.address, '10.32.7.7');
  }
  const apart = { runtimeConfig: { ips: ['10.32.7.7', 'fd00::a20:708'] } };
  assert.match(errorOf(await dualHost().call('ADD', apart)), /^7 .* IPv6 address derived from it/);
});

test('DEL and GC remove a pod even if settings that they do not need are invalid', async () => {
  for (const command of ['DEL', 'GC'] as const) {
    const host = new FakeHost();
    const { signal } = new AbortController();
    const pod = {
      plugin: 'weave-net',
      containerId: 'pod',
      netns: '/run/netns/pod',
      ifName: 'eth0',
    } as const;
    await host.verbs.run({ ...pod, command: 'ADD', config: { name: 'net' } }, signal);
    assert.deepEqual([host.pods.size, host.held.size], [1, 1]);
    const config = {
      name: 'net',
      mtu: '1400',
      ipam: { subnet: '10.32.0.0' },
      'cni.dev/valid-attachments': [],
    };
    assert.deepEqual(await host.verbs.run({ ...pod, command, config }, signal), { result: null });
    assert.deepEqual([host.pods.size, host.held.size], [0, 0]);
  }
});

test('CNI ADD fails with the reason, and leaves nothing behind, if the pod would stay isolated', async () => {
  const host = new FakeHost();
  host.isolationReason = 'the API server is down';
  assert.deepEqual(await host.call('ADD'), {
    error: {
      code: 100,
      msg: "cannot apply this pod's network policies",
      details: 'the API server is down',
    },
  });
  assert.deepEqual([host.pods.size, host.held.size], [0, 0]);
  // After a take-over, the interface belongs to the next router.
  host.connection.abort();
  assert.equal(codeOf(await host.call('ADD')), 100);
  assert.deepEqual([host.pods.size, host.held.size], [1, 1]);
});

test('ADD extends the result of an earlier plugin, and CHECK accepts the combined result', async () => {
  const host = new FakeHost();
  assert.match(errorOf(await host.call('ADD', { prevResult: { ips: 1 } })), /prevResult/);
  assert.equal(host.held.size + host.pods.size, 0);
  const prevResult = {
    cniVersion: '1.0.0',
    interfaces: [{ name: 'net1', sandbox: '/run/netns/c1', mtu: 9000 }],
    ips: [{ interface: 0, address: '192.0.2.7/24', gateway: '192.0.2.1' }],
    routes: [{ dst: '198.51.100.0/24', table: 7 }],
    dns: { nameservers: ['192.0.2.53'], search: ['earlier.test'] },
  };
  const result = {
    cniVersion: '1.0.0',
    interfaces: [
      ...prevResult.interfaces,
      { name: 'port', mac: '02:00:00:00:00:01' },
      { name: 'eth0', mac: '02:00:00:00:00:02', sandbox: '/run/netns/c1' },
    ],
    ips: [...prevResult.ips, { interface: 2, address: '10.32.0.9/12', gateway: '10.32.0.1' }],
    routes: [...prevResult.routes, { dst: '0.0.0.0/0', gw: '10.32.0.1' }],
    dns: { nameservers: ['192.0.2.53'], search: ['own.test'] },
  };
  assert.deepEqual(await host.call('ADD', { prevResult, dns: { search: ['own.test'] } }), {
    result,
  });
  assert.deepEqual(await host.call('CHECK', { prevResult: result }), { result: null });
});
