/**
 * Tests how nodes agree on the pod range, with a fake API server and a fake kube-proxy. It needs a
 * network namespace of its own, because kube-proxy's port is fixed and the host's routes count.
 */

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { KubernetesClient } from '../../../../../features/kubernetes/client/client.ts';
import { parseCidrs } from '../../../../../features/kubernetes/client/object-fields.ts';
import { ClusterApi } from '../../../../../features/kubernetes/node/cluster-api.ts';
import type { NodeContext } from '../../../../../features/kubernetes/node/context.ts';
import { ClusterMembershipController } from '../../../../../features/kubernetes/node/membership-controller.ts';
import { NetworkIdentity } from '../../../../../features/kubernetes/node/network-identity.ts';
import {
  choosePodRange,
  findRangeMismatch,
  PodRange,
  parseKubeProxyRanges,
  readKubeProxyRanges,
} from '../../../../../features/kubernetes/node/pod-range.ts';
import { formatCidr, parseCidr } from '../../../../../lib/core/ip.ts';
import type { Problem } from '../../../../../lib/core/problem.ts';
import type { IpamConfig } from '../../../../../workloads/addresses/options.ts';
import { fake } from '../../../../support/context.ts';
import { DISTRIBUTIONS } from '../../../../support/distributions.ts';
import { testEnv } from '../../../../support/env.ts';
import { KubernetesApi } from '../../../../support/fakes/kubernetes-api.ts';
import { requireNetns, requireRealRoot } from '../../../../support/requirements.ts';
import { runSync } from '../../../../support/shell.ts';

const USUAL = '10.244.0.0/16';
const PROXY_KEY = 'kubeproxy.config.k8s.io';
const RECORD = { name: 'weave-net', namespace: 'kube-system' };
const IS_SET_UP = [{ type: 'NetworkUnavailable', status: 'False', reason: 'WeaveIsUp' }];

const cidrs = (text = '') => parseCidrs(text.split(','));

class FakeCluster {
  readonly api = KubernetesApi.start();
  /** kube-proxy's cluster CIDR, or null if it does not respond. */
  clusterCidr: string | null = USUAL;
  service = '10.96.0.1';
  readonly #folder = mkdtempSync(join(tmpdir(), 'pod-range-'));
  readonly #members: ClusterMembershipController[] = [];
  readonly #nodes: object[] = [];

  static async start(t: TestContext): Promise<FakeCluster> {
    const cluster = new FakeCluster();
    const proxy = createServer((request, response) => {
      if (cluster.clusterCidr === null || request.url !== '/configz') response.destroy();
      else response.end(JSON.stringify({ [PROXY_KEY]: { clusterCIDR: cluster.clusterCidr } }));
    });
    await once(proxy.listen(10_249, '127.0.0.1'), 'listening');
    t.after(async () => {
      cluster.api.down();
      rmSync(cluster.#folder, { recursive: true });
      await once(proxy.close(), 'close');
    });
    return cluster;
  }

  get recorded(): string | undefined {
    const metadata = this.api.list('configmaps')[0]?.metadata as { annotations?: never };
    return metadata?.annotations?.['weave-net/pod-range'];
  }

  addNode(name: string, podCIDRs: readonly string[] = [], conditions: object[] = []): void {
    const addresses = [{ type: 'ExternalIP', address: `192.168.1.${this.#nodes.length + 1}` }];
    this.#nodes.push({ metadata: { name }, spec: { podCIDRs }, status: { addresses, conditions } });
    for (const member of this.#members) member.watchedResources[0]?.sink.replaceAll(this.#nodes);
  }

  /** Simulates the start of a router process on a node. */
  startRouter(nodeName: string, { stored = null as string | null, variables = {} } = {}): PodRange {
    const env = testEnv();
    const processEnv = { KUBE_API: this.api.url, KUBERNETES_SERVICE_HOST: this.service };
    const client = new KubernetesClient(processEnv);
    const kubernetes = { nodeName, connectsToNodes: true };
    const membership = new ClusterMembershipController(
      fake({ kubernetes, env, localAddresses: () => [] }),
    );
    this.#members.push(membership);
    membership.watchedResources[0]?.sink.replaceAll(this.#nodes);
    const nodeFiles = Promise.resolve({ storedStateVersion: () => null });
    const context = fake<NodeContext>({
      identity: new NetworkIdentity(fake({ api: new ClusterApi(client), membership, nodeFiles }), {
        load: () => null,
        replaceSync: () => {},
      }),
      config: { dbPrefix: join(this.#folder, nodeName) },
      client,
      membership,
      processEnv: { ...processEnv, ...variables },
      env,
    });
    return new PodRange(context, async () => stored);
  }
}

/** Completes the setup of a node that uses `range`, and returns a function that runs its checks. */
async function setUp(router: PodRange, range: string): Promise<() => Promise<Problem[]>> {
  const [universe = parseCidr(USUAL), ipv6Range = null] = cidrs(range);
  const config: IpamConfig = {
    ...{ universe, defaultSubnet: universe, ipv6Range },
    ...{ init: { mode: 'observer' }, reclaimAfterMs: null, allowOverlap: false },
  };
  const checks = Object.values(router.checks(config));
  const run = async () =>
    (await Promise.all(checks.map((check) => check()))).flatMap((p) => p ?? []);
  await run();
  return run;
}

function clusterTest(name: string, body: (cluster: FakeCluster, t: TestContext) => Promise<void>) {
  test(name, async (t) => {
    if (requireNetns(t)) await body(await FakeCluster.start(t), t);
  });
}

for (const [name, { clusterCidr, podCidrs, service }] of Object.entries(DISTRIBUTIONS)) {
  clusterTest(`a new cluster with the defaults of ${name} uses its own range`, async (cluster) => {
    Object.assign(cluster, { clusterCidr, service });
    cluster.addNode('a', podCidrs);
    const router = cluster.startRouter('a');
    const range = await router.find();
    assert.equal(range, clusterCidr || '10.32.0.0/12');
    assert.equal(cluster.recorded, range);
    assert.deepEqual(await (await setUp(router, range))(), []);
  });
}

clusterTest('without kube-proxy, the range is guessed from the Nodes', async (cluster) => {
  cluster.clusterCidr = null;
  cluster.addNode('a', ['10.42.7.0/24', 'fd00:42:0:7::/64']);
  assert.equal(await cluster.startRouter('a').find(), '10.42.0.0/16,fd00:42:0:7::/96');
});

clusterTest("the range avoids nodes, ServiceCIDRs and the host's routes", async (cluster, t) => {
  cluster.clusterCidr = '192.168.0.0/16';
  cluster.addNode('a', ['192.168.0.0/24']);
  const services = { metadata: { name: 'more' }, spec: { cidrs: ['10.43.0.0/16'] } };
  cluster.api.put('servicecidrs', services);
  for (const route of ['default', '10.161.0.0/24']) {
    runSync(['ip', 'route', 'add', route, 'dev', 'lo']);
    t.after(() => runSync(['ip', 'route', 'delete', route]));
  }
  assert.equal(await cluster.startRouter('a').find(), '172.30.0.0/16');
});

clusterTest(
  'nodes that start together agree, even if they would choose differently',
  async (cluster) => {
    const names = ['a', 'b', 'c', 'd'];
    for (const name of names) cluster.addNode(name);
    const routers = names.map((name, n) => cluster.startRouter(name, { stored: `10.${n}.0.0/16` }));
    const ranges = await Promise.all(routers.map((router) => router.find()));
    assert.deepEqual([...new Set(ranges)], [cluster.recorded]);
  },
);

clusterTest(
  'the range outlasts a change of kube-proxy and an API server outage',
  async (cluster) => {
    const range = `${USUAL},fd00:10:244::/96`;
    cluster.clusterCidr = `fd00:10:244::/56,${USUAL}`;
    cluster.addNode('a');
    const first = cluster.startRouter('a');
    assert.equal(await first.find(), range);
    const check = await setUp(first, range);
    cluster.clusterCidr = '10.50.0.0/16';
    cluster.addNode('b');
    assert.equal(await cluster.startRouter('b').find(), range);
    assert.deepEqual(
      (await check()).map(({ code }) => code),
      ['pod-range-differs'],
    );
    cluster.api.down();
    assert.equal(await cluster.startRouter('a').find(), range);
    await assert.rejects(cluster.startRouter('b').find(), /ECONNREFUSED/);
  },
);

clusterTest('a new node waits until another node has restored a lost record', async (cluster) => {
  cluster.addNode('a', [], IS_SET_UP);
  const check = await setUp(cluster.startRouter('a'), '10.32.0.0/12');
  cluster.api.remove('configmaps', { metadata: RECORD });
  cluster.addNode('b');
  const newcomer = cluster.startRouter('b');
  await assert.rejects(newcomer.find(), /has run in this cluster before/);
  await check();
  assert.equal(await newcomer.find(), '10.32.0.0/12');
});

clusterTest('a migrated cluster keeps the range of Weave Net 2', async (cluster) => {
  const Peers = [{ PeerName: '02:00:00:00:00:0a', NodeName: 'old' }];
  const annotations = { 'kube-peers.weave.works/peers': JSON.stringify({ Peers }) };
  cluster.api.put('configmaps', { metadata: { ...RECORD, ...{ annotations } } });
  for (const name of ['old', 'new']) cluster.addNode(name);
  await assert.rejects(cluster.startRouter('new').find(), /set IPALLOC_RANGE/);
  // A node with a setting starts, but does not record a range that may be wrong.
  const variables = { IPALLOC_RANGE: '10.99.0.0/16' };
  assert.equal(await cluster.startRouter('new', { variables }).find(), '');
  assert.equal(await cluster.startRouter('old', { stored: '10.36.0.0/16' }).find(), '10.36.0.0/16');
  assert.equal(await cluster.startRouter('new').find(), '10.36.0.0/16');
});

clusterTest(
  'IPALLOC_RANGE replaces the record only once a node is set up with it',
  async (cluster) => {
    cluster.addNode('a');
    const variables = { IPALLOC_RANGE: '10.50.0.0/16' };
    await cluster.startRouter('a', { variables }).find();
    // The setting is rolled back after the router has saved it in its own state.
    assert.equal(await cluster.startRouter('a', { stored: '10.50.0.0/16' }).find(), USUAL);
    await setUp(cluster.startRouter('a', { variables }), '10.50.0.0/16');
    for (const name of ['a', 'b'])
      assert.equal(await cluster.startRouter(name).find(), '10.50.0.0/16');
  },
);

test("an ordinary user who listens on kube-proxy's port is ignored", async (t) => {
  if (!requireNetns(t) || !requireRealRoot(t)) return;
  const body = JSON.stringify({ [PROXY_KEY]: { clusterCIDR: USUAL } });
  const script = `process.setuid(65534);
    http.createServer((_, reply) => reply.end('${body}')).listen(10249, '127.0.0.1', console.log)`;
  const impostor = spawn(process.execPath, ['-e', script]);
  t.after(() => impostor.kill());
  await once(impostor.stdout, 'data');
  assert.deepEqual(await readKubeProxyRanges(), []);
});

test('the choice of a range covers unusual clusters', () => {
  type Given = Partial<Record<'proxy' | 'slices' | 'taken' | 'routes', string>>;
  const cases: readonly (readonly [Given, string])[] = [
    [{ proxy: '10.8.16.0/20', slices: '10.8.16.0/24' }, '10.8.16.0/20'],
    [{ proxy: '10.244.0.1/16' }, USUAL],
    // Flannel has left a route.
    [{ proxy: USUAL, routes: '10.244.1.0/24' }, USUAL],
    [{ slices: '10.244.0.0/24,10.247.3.0/24' }, '10.244.0.0/14'],
    [{ proxy: '10.0.0.0/8', slices: '10.0.0.0/24', taken: '10.96.0.1' }, '10.0.0.0/16'],
    [{ taken: '10.43.0.1' }, '10.160.0.0/12'],
    [{ taken: '10.0.0.0/8,172.16.0.0/12' }, '198.18.0.0/16'],
    [{ routes: '0.0.0.0/1,128.0.0.0/1' }, '10.32.0.0/12'],
    [{ routes: '0.0.0.0/1,128.0.0.0/1', taken: '10.43.0.1' }, '10.160.0.0/12'],
    [{ taken: '10.0.0.0/8,172.16.0.0/12,198.18.0.1' }, '10.32.0.0/12'],
    [{ proxy: 'fd00:10:244::/56' }, '10.32.0.0/12,fd00:10:244::/96'],
    [{ proxy: `${USUAL},fd00:10:244::/112` }, USUAL],
    [{ proxy: `${USUAL},fd00::/56`, taken: 'fd00::1' }, USUAL],
  ];
  for (const [{ proxy, slices, taken, routes }, expected] of cases) {
    const given = { proxy: cidrs(proxy), slices: cidrs(slices), taken: cidrs(taken) };
    assert.equal(choosePodRange({ ...given, routes: cidrs(routes) }), expected);
  }
});

test("kube-proxy's cluster CIDR is read in the format of each version", () => {
  const both = [USUAL, 'fd00:10:244::/56'];
  const parse = (config: object): string[] => {
    const other = { 'kubecontrollermanager.config.k8s.io': { ClusterCIDR: '10.9.0.0/16' } };
    return parseKubeProxyRanges(JSON.stringify({ ...other, [PROXY_KEY]: config })).map(formatCidr);
  };
  const mode = { DetectLocalMode: 'ClusterCIDR' };
  assert.deepEqual(parse({ ...mode, ClusterCIDR: both.join() }), both);
  assert.deepEqual(parse({ ...mode, DetectLocal: { ClusterCIDRs: both } }), both);
  assert.deepEqual(parse({ detectLocalMode: 'ClusterCIDR', clusterCIDR: both.join() }), both);
  assert.deepEqual(parse({ ...mode, DetectLocal: { ClusterCIDRs: null } }), []);
  assert.deepEqual(parse({ detectLocalMode: 'InterfaceNamePrefix', clusterCIDR: USUAL }), []);
});

test("the warning names the ranges that kube-proxy's cluster CIDR must cover", () => {
  const fix = (proxy: string): string | undefined =>
    findRangeMismatch(cidrs('10.32.0.0/12,fd3b::/96'), cidrs(proxy))?.fix?.text.match(
      /to (\S+),/,
    )?.[1];
  for (const proxy of ['', '10.32.0.0/12', '10.0.0.0/8,fd3b::/48'])
    assert.equal(fix(proxy), undefined);
  assert.equal(fix(USUAL), '10.32.0.0/12');
  assert.equal(fix('10.32.0.0/16'), '10.32.0.0/12');
  assert.equal(fix('10.32.0.0/12,fd00::/56'), '10.32.0.0/12,fd3b::/96');
});
