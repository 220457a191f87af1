/**
 * Tests Weave Net as a secondary pod network. The cluster has three nodes that use the reference
 * `bridge` plugin as their primary network, and an external host joins the overlay.
 *
 *   external host 198.51.100.50 ┐        eth0: 10.244.N.0/24, primary network
 *                     node-1 ── br0 ── node-2, node-3
 *                                        net1: 198.18.0.0/16, Weave Net
 *
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { after, type TestContext, test } from 'node:test';
import {
  type PodInterface,
  parsePodInterfaces,
} from '../../features/kubernetes/client/second-network-annotation.ts';
import { Cluster, isReady, manifestText, type PodView } from '../support/cluster/cluster.ts';
import { BUSYBOX_IMAGE } from '../support/cluster/images.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import {
  installFlannel,
  installMultus,
  installOtherNetwork,
  removeMultus,
  snapshotThirdPartyState,
} from '../support/cluster/other-network.ts';
import { buildExtras, findProgram, requirePrograms } from '../support/cluster/programs.ts';
import { Host } from '../support/lab/host.ts';
import { Lab } from '../support/lab/lab.ts';
import { WholeHost } from '../support/lab/whole-host.ts';
import { requireTun } from '../support/requirements.ts';
import { SAFETY_VIOLATION } from '../support/safety.ts';
import type { MulticastStats } from '../support/traffic/group-stream.ts';
import { projectRoot } from '../support/vectors.ts';
import { waitFor, waitForProtection } from '../support/wait.ts';

const LIMIT_MS = 30_000;
const MANIFEST = manifestText('beside/weave-beside.yaml');
const OUTSIDE = '198.51.100.50';
const AGENT = join(projectRoot, 'test/support/lab/agent.ts');
const PORT = 8080;
const PLAIN = ['plain-1', 'plain-2', 'plain-3'];
const BURST = 50;
const BURST_LIMIT_MS = 60_000;

interface Fixture {
  readonly cluster: Cluster;
  readonly nodes: readonly [ClusterNode, ClusterNode, ClusterNode];
  readonly lab: Lab;
}

let lab: Lab | null = null;
let fixture: Fixture | null = null;
/** Snapshot of each node's primary network state before Weave Net was installed, by node name. */
const before = new Map<string, string>();
after(() => lab?.close());

function step(name: string, body: (fixture: Fixture, t: TestContext) => Promise<void>): void {
  test(name, async (t) => {
    const programs = requirePrograms(t);
    if (programs === null || !requireTun(t)) return;
    if (fixture === null && lab !== null) throw new Error('the cluster did not start');
    const activeLab = lab ?? new Lab();
    lab = activeLab;
    await activeLab.withLogsOnFailure(t, async () => {
      if (fixture === null) {
        const cluster = await Cluster.start(activeLab, programs, {
          nodes: 3,
          silent: ['node-3'],
        });
        await installOtherNetwork(cluster.nodes, programs);
        fixture = { cluster, nodes: cluster.nodes as unknown as Fixture['nodes'], lab: activeLab };
      }
      await body(fixture, t);
    });
  });
}

/**
 * Returns a web server pod. At startup it saves its interface list to /www/first, so that tests can
 * check whether the secondary interface already existed.
 */
const pod = (name: string, node: ClusterNode, annotation?: string): object => ({
  apiVersion: 'v1',
  kind: 'Pod',
  metadata: {
    name,
    labels: { app: name },
    ...(annotation === undefined ? {} : { annotations: { 'weave.works/network': annotation } }),
  },
  spec: {
    nodeName: node.name,
    terminationGracePeriodSeconds: 0,
    ...(annotation === undefined
      ? {}
      : { readinessGates: [{ conditionType: 'weave.works/network' }] }),
    containers: [
      {
        name: 'web',
        image: BUSYBOX_IMAGE,
        command: [
          ...['sh', '-c'],
          `ip addr > /www/first; echo ${name} > /www/index.html; exec httpd -f -p ${PORT} -h /www`,
        ],
      },
    ],
  },
});

async function podsReady(
  { cluster }: Fixture,
  names: readonly string[],
): Promise<ReadonlyMap<string, PodView>> {
  return await waitFor(`pods ${names.join()}`, LIMIT_MS, async () => {
    const text = await cluster.kubectlOk('get', 'pods', '-o', 'json');
    const { items } = JSON.parse(text) as { items: PodView[] };
    const ready = new Map(items.filter(isReady).map((pod) => [pod.metadata.name, pod]));
    return names.every((name) => ready.has(name)) ? ready : null;
  });
}

function net1Of(view: PodView | undefined): PodInterface {
  const [found] = parsePodInterfaces(view?.status.conditions ?? []);
  return found ?? assert.fail(`no interface in the status of ${view?.metadata.name}`);
}

/**
 * Sends an HTTP request from a pod. Returns the name of the pod that responds, or an empty string
 * if there is no response.
 */
async function httpGet({ cluster }: Fixture, from: string, address: string): Promise<string> {
  const request = `printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 2 ${address} ${PORT} | tail -n 1`;
  return (await cluster.kubectl('exec', from, '--', 'sh', '-c', request)).stdout.trim();
}

/** Returns the overlay addresses that are actually configured in the node's pod namespaces. */
async function addressesOfPods(node: ClusterNode): Promise<string[]> {
  const text = 'for n in $(ls /run/netns); do ip -n $n -4 -o addr; done';
  const { stdout } = await node.exec(['sh', '-c', text]);
  return [...stdout.matchAll(/inet (198\.18\.[\d.]+)/g)].map(([, address = '']) => address);
}

/** Runs the test agent in the network namespace of the pod with the given address. */
async function inPod(node: ClusterNode, address: string, args: readonly string[]): Promise<string> {
  const find = `for n in $(ls /run/netns); do ip -n $n addr | grep -q "inet ${address}/" && echo $n; done`;
  const netns = (await node.exec(['sh', '-c', find])).stdout.trim();
  const argv = ['ip', 'netns', 'exec', netns, process.execPath, AGENT, ...args];
  return (await node.exec(argv)).stdout;
}

const weave = async (
  { cluster }: Fixture,
  node: ClusterNode,
  ...args: string[]
): Promise<string> => {
  const name = await cluster.podOn(node);
  return await cluster.kubectlOk('exec', '-n', 'kube-system', name, '--', 'weave', ...args);
};

/** Returns a snapshot of the node's primary network state, taints and conditions. */
async function snapshotNode({ cluster }: Fixture, node: ClusterNode): Promise<string> {
  const path = '{.spec.taints} {range .status.conditions[*]}{.type}={.status} {end}';
  const object = await cluster.kubectlOk('get', 'node', node.name, '-o', `jsonpath=${path}`);
  return `${object}\n${await snapshotThirdPartyState(node)}`;
}

async function expectUntouched(current: Fixture): Promise<void> {
  for (const node of current.nodes) {
    assert.equal(await snapshotNode(current, node), before.get(node.name), node.name);
  }
}

/**
 * Installs Weave Net and checks that the primary network is unchanged. Returns the rollout time in
 * seconds.
 */
async function install(current: Fixture): Promise<number> {
  const { cluster, nodes } = current;
  await cluster.apply(nodes.map((node, index) => pod(`plain-${index + 1}`, node)));
  const pods = await podsReady(current, PLAIN);
  assert.equal(
    await httpGet(current, 'plain-1', pods.get('plain-2')?.status.podIP ?? ''),
    'plain-2',
  );
  for (const node of nodes) before.set(node.name, await snapshotNode(current, node));
  const startedMs = performance.now();
  await cluster.apply(MANIFEST);
  await cluster.waitRollout();
  const seconds = (performance.now() - startedMs) / 1000;
  await expectUntouched(current);
  return seconds;
}

/** Uninstalls Weave Net by following the documented steps. */
async function uninstall({ cluster }: Fixture): Promise<void> {
  await cluster.delete(MANIFEST);
  await cluster.finishUninstall();
}

step(
  'installing the secondary network leaves the primary network unchanged',
  async (current, t) => {
    t.diagnostic(`ready after ${(await install(current)).toFixed(0)} s`);
  },
);

step('annotated pods have an encrypted overlay interface when they start', async (current) => {
  const { cluster, nodes } = current;
  const [first, second] = nodes;
  await cluster.apply([
    pod('a', first, 'true'),
    pod('b', second, '198.18.7.7, 02:00:00:00:07:07, lan0'),
  ]);
  const pods = await podsReady(current, ['a', 'b']);
  const a = net1Of(pods.get('a'));
  const b = net1Of(pods.get('b'));
  assert.equal(a.interface, 'net1');
  assert.deepEqual([b.interface, b.mac], ['lan0', '02:00:00:00:07:07']);
  assert.equal(b.ips[0], '198.18.7.7');
  assert.equal(await httpGet(current, 'a', '198.18.7.7'), 'b');
  assert.equal(await httpGet(current, 'a', pods.get('b')?.status.podIP ?? ''), 'b');
  for (const [name, { interface: device }] of Object.entries({ a, b })) {
    const read = (...args: string[]) => cluster.kubectlOk('exec', name, '--', ...args);
    assert.match(await read('cat', '/www/first'), new RegExp(`: ${device}@`));
    assert.match(await read('ip', 'route'), /^default via 10\.244\.\d+\.1 dev eth0/m);
    assert.match(await read('ip', 'route'), new RegExp(`^224.0.0.0/4 dev ${device}`, 'm'));
  }
  assert.match(await weave(current, first, 'status', 'connections'), /encrypted/);
  // Send to a multicast group without selecting an interface.
  const listening = inPod(second, '198.18.7.7', ['listen', '239.7.7.7', '7777', '4000']);
  void inPod(first, a.ips[0] ?? '', ['scatter', '239.7.7.7', '7777', '1500', 'x']);
  const heard = JSON.parse(await listening) as MulticastStats;
  assert.ok(heard.datagrams > 100, JSON.stringify(heard));
});

step(
  'the endpoints of a headless service are updated as pods are added and removed',
  async (current) => {
    const { cluster, nodes } = current;
    const metadata = { name: 'cameras', annotations: { 'weave.works/network': 'true' } };
    await cluster.apply([
      { apiVersion: 'v1', kind: 'Service', metadata, spec: { clusterIP: 'None' } },
    ]);
    const expectNamed = async (names: readonly string[]): Promise<void> => {
      const pods = await podsReady(current, names);
      const addresses = names.map((name) => net1Of(pods.get(name)).ips[0]).sort();
      await waitFor(`the addresses of ${names}`, LIMIT_MS, async () => {
        const text = await cluster.kubectlOk(
          ...['get', 'endpointslices', '-l', 'kubernetes.io/service-name=cameras'],
          ...['-o', 'jsonpath={.items[?(@.addressType=="IPv4")].endpoints[*].addresses[*]}'],
        );
        assert.deepEqual(text.split(' ').sort(), addresses);
        return true;
      });
    };
    await expectNamed(['a', 'b']);
    await cluster.apply([pod('c', nodes[0], 'true')]);
    await expectNamed(['a', 'b', 'c']);
    await cluster.kubectlOk('delete', 'pod', 'c');
    await expectNamed(['a', 'b']);
    await cluster.kubectlOk('delete', 'service', 'cameras');
  },
);

step(
  'a pod that requests an unavailable address is refused with a warning event',
  async (current, t) => {
    const { cluster, nodes } = current;
    const addresses = ['10.96.0.1', '8.8.8.8', nodes[1].address, '198.18.7.7', '198.18.255.255'];
    const names = addresses.map((_, index) => `greedy-${index}`);
    await cluster.apply(names.map((name, index) => pod(name, nodes[0], addresses[index])));
    for (const [index, name] of names.entries()) {
      const event = await waitFor(`the event of ${name}`, LIMIT_MS, async () => {
        const text = await cluster.kubectlOk(
          ...['get', 'events', '--field-selector', `type=Warning,involvedObject.name=${name}`],
          ...['-o', 'jsonpath={.items[*].message}'],
        );
        return text.includes(`${addresses[index]}`) && text;
      });
      t.diagnostic(event);
    }
    const { stdout } = await nodes[0].exec([
      'ip',
      '-all',
      'netns',
      'exec',
      'ip',
      '-4',
      '-o',
      'addr',
    ]);
    for (const address of addresses) assert.ok(!stdout.includes(` ${address}/`), address);
    await cluster.kubectlOk('delete', 'pods', ...names);
  },
);

step('a host outside the cluster joins with a single command', async (current) => {
  const { cluster, nodes, lab } = current;
  const netns = cluster.addMachine('outside', OUTSIDE);
  const host = await WholeHost.boot(new Host(lab, 50, netns, [OUTSIDE]), {});
  const line = await weave(current, nodes[0], 'join-token');
  const command = line.split('\n').find((text) => text.includes('weave join')) ?? line;
  const { code, output } = await host.type(command.trim());
  assert.equal(code, 0, output);
  assert.match(await host.ok('ping -c 3 198.18.7.7'), / 0% packet loss/);
  await host.ok('weave stop');
});

step(
  'the secondary network enforces MultiNetworkPolicy and ignores NetworkPolicy',
  async (current) => {
    const { cluster } = current;
    const spec = {
      podSelector: { matchLabels: { app: 'b' } },
      policyTypes: ['Ingress'],
      ingress: [{ from: [{ podSelector: { matchLabels: { app: 'friend' } } }] }],
    };
    await cluster.apply([
      { apiVersion: 'networking.k8s.io/v1', kind: 'NetworkPolicy', metadata: { name: 'p' }, spec },
    ]);
    await cluster.apply(manifestText('beside/multi-networkpolicies.yaml'));
    const policy = {
      apiVersion: 'k8s.cni.cncf.io/v1beta1',
      kind: 'MultiNetworkPolicy',
      spec,
      metadata: { name: 'p', annotations: { 'k8s.v1.cni.cncf.io/policy-for': 'weave' } },
    };
    assert.equal(await httpGet(current, 'a', '198.18.7.7'), 'b');
    await waitFor('the new kind', LIMIT_MS, async () => {
      await cluster.apply([policy]);
      return true;
    });
    await waitForProtection(
      'the policy',
      LIMIT_MS,
      async () => (await httpGet(current, 'a', '198.18.7.7')) === '',
    );
    await cluster.kubectlOk('label', 'pod', 'a', 'app=friend', '--overwrite');
    await waitFor(
      'a friend',
      LIMIT_MS,
      async () => (await httpGet(current, 'a', '198.18.7.7')) === 'b',
    );
    await cluster.kubectlOk('delete', 'multi-networkpolicy,networkpolicy', '--all');
  },
);

step(
  'pods become ready with and without the secondary interface (reports startup times)',
  async ({ cluster, nodes: [node] }, t) => {
    const start = async (name: string, annotation?: string): Promise<number> => {
      const startedMs = performance.now();
      await cluster.apply([pod(name, node, annotation)]);
      await cluster.kubectlOk('wait', '--for=condition=Ready', `pod/${name}`, '--timeout=60s');
      return performance.now() - startedMs;
    };
    const samples: { without: number; with: number }[] = [];
    for (const turn of [1, 2, 3, 4, 5]) {
      samples.push({
        without: await start(`without-${turn}`),
        with: await start(`with-${turn}`, 'true'),
      });
    }
    const median = (which: 'without' | 'with'): number =>
      samples.map((sample) => sample[which]).sort((a, b) => a - b)[2] ?? 0;
    t.diagnostic(
      `ready after ${median('without').toFixed(0)} ms, with it ${median('with').toFixed(0)} ms`,
    );
    const names = samples.flatMap((_, index) => [`without-${index + 1}`, `with-${index + 1}`]);
    await cluster.kubectlOk('delete', 'pods', ...names);
  },
);

step(
  '50 pods get unique addresses while the router, runtime and kubelet crash',
  async (current, t) => {
    const { cluster, nodes } = current;
    const [first, second, third] = nodes;
    const names = Array.from({ length: BURST }, (_, index) => `burst-${index}`);
    const startedMs = performance.now();
    await cluster.apply(
      names.map((name, index) => pod(name, nodes[index % nodes.length] ?? first, 'true')),
    );
    const readyPods = async (): Promise<PodView[]> => {
      const text = await cluster.kubectlOk('get', 'pods', '-o', 'json');
      const { items } = JSON.parse(text) as { items: PodView[] };
      return items.filter((view) => view.metadata.name.startsWith('burst-') && isReady(view));
    };
    const reached = (count: number): Promise<PodView[]> =>
      waitFor(`${count} pods`, BURST_LIMIT_MS, async () => {
        const ready = await readyPods();
        return ready.length >= count && ready;
      });
    await reached(5);
    assert.equal((await first.exec(['pkill', '-KILL', '-x', 'weaver'])).code, 0);
    await reached(10);
    await second.crashRuntime();
    await reached(15);
    third.stopPart('kubelet');
    await third.crashRuntime();
    third.startPart('kubelet');
    const pods = await reached(BURST);
    t.diagnostic(`${BURST} pods after ${((performance.now() - startedMs) / 1000).toFixed(0)} s`);
    const reported = pods.map((view) => net1Of(view).ips[0] ?? '');
    assert.equal(new Set(reported).size, BURST, `${SAFETY_VIOLATION}: an address twice`);
    const actual = await Promise.all(nodes.map(addressesOfPods));
    for (const address of reported)
      assert.equal(actual.flat().filter((candidate) => candidate === address).length, 1);
    await cluster.kubectlOk('delete', 'pods', ...names, '--wait=false');
    await waitFor('the end of all of them', BURST_LIMIT_MS, async () => {
      const rest = await Promise.all(nodes.map((node) => weave(current, node, 'ps', '--legacy')));
      return !reported.some((address) => rest.join().includes(`${address}/`));
    });
  },
);

step('pods can attach to the secondary network through a Multus annotation', async (current, t) => {
  const { cluster, nodes } = current;
  buildExtras('multus');
  const multus = findProgram('multus');
  if (multus === null) return t.skip('requires the multus binary');
  await installMultus(cluster, multus);
  const definition = manifestText('beside/multus.yaml');
  await waitFor('the new kind', LIMIT_MS, async () => {
    await cluster.apply(definition);
    return true;
  });
  const plugin = nodes.map((node) => join(node.path('/opt/cni/bin'), 'weave-net'));
  await waitFor('our plugin', LIMIT_MS, () => plugin.every(existsSync));
  const asked = pod('asked', nodes[0]) as { metadata: object };
  Object.assign(asked.metadata, {
    annotations: { 'k8s.v1.cni.cncf.io/networks': 'default/weave@ring0' },
  });
  await cluster.apply([asked, pod('annotated', nodes[1], 'true')]);
  const pods = await podsReady(current, ['asked', 'annotated']);
  const [address = ''] = net1Of(pods.get('annotated')).ips;
  assert.equal(await httpGet(current, 'asked', address), 'annotated');
  const links = await cluster.kubectlOk('exec', 'asked', '--', 'ip', '-o', 'addr', 'show', 'ring0');
  const [, back = ''] = /inet ([\d.]+)/.exec(links) ?? [];
  assert.equal(await httpGet(current, 'annotated', back), 'asked');
  assert.match(await cluster.kubectlOk('exec', 'asked', '--', 'cat', '/www/first'), /: ring0@/);
  await cluster.kubectlOk('delete', 'pods', 'asked', 'annotated');
  removeMultus(cluster);
});

step('uninstalling cleans up the nodes, and pods keep their primary interface', async (current) => {
  const { cluster, nodes } = current;
  await uninstall(current);
  const links = await cluster.kubectlOk('exec', 'a', '--', 'ip', '-o', 'link');
  assert.doesNotMatch(links, /net1/);
  const pods = await podsReady(current, ['plain-1', 'plain-2']);
  assert.equal(await httpGet(current, 'a', pods.get('plain-2')?.status.podIP ?? ''), 'plain-2');
  await cluster.kubectlOk('delete', 'pods', 'a', 'b');
  await waitFor('the other network as before', LIMIT_MS, async () => {
    await expectUntouched(current);
    return true;
  });
  for (const node of nodes) {
    const text =
      'ip link | grep -E "weave|vethwe"; nft list tables | grep weave; ls /var/lib/weave';
    assert.equal((await node.exec(['sh', '-c', text])).stdout, '', node.name);
  }
});

step('the secondary network coexists with Flannel and leaves it unchanged', async (current, t) => {
  const { cluster, nodes } = current;
  buildExtras('flanneld', 'flannel');
  const [daemon, plugin] = ['flanneld', 'flannel'].map(findProgram);
  if (!daemon || !plugin) return t.skip('requires the flanneld and flannel binaries');
  await cluster.kubectlOk('delete', 'pods', ...PLAIN);
  await installFlannel(cluster, daemon, plugin);
  await install(current);
  await cluster.apply([pod('a', nodes[0], 'true'), pod('b', nodes[1], 'true')]);
  const pods = await podsReady(current, ['a', 'b']);
  assert.equal(await httpGet(current, 'a', net1Of(pods.get('b')).ips[0] ?? ''), 'b');
  assert.equal(await httpGet(current, 'a', pods.get('b')?.status.podIP ?? ''), 'b');
  await cluster.kubectlOk('delete', 'pods', 'a', 'b');
  await uninstall(current);
  await waitFor('Flannel as before', LIMIT_MS, async () => {
    await expectUntouched(current);
    return true;
  });
});
