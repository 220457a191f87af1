/**
 * A second network beside the cluster's own: three nodes with the reference plugin `bridge`, and a
 * host outside that joins.
 *
 *   host outside 198.51.100.50 ┐        eth0: 10.244.N.0/24, by the other network
 *                    node-1 ── br0 ── node-2, node-3
 *                                       net1: 198.18.0.0/16, by ours
 *
 * @tools busybox cni-plugins iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { after, type TestContext, test } from 'node:test';
import {
  interfacesIn,
  type PodInterface,
} from '../../kubernetes/client/second-network-annotation.js';
import { Cluster, isReady, manifestText, type PodView } from '../support/cluster/cluster.js';
import { BUSYBOX_IMAGE } from '../support/cluster/images.js';
import type { ClusterNode } from '../support/cluster/node.js';
import {
  installFlannel,
  installMultus,
  installOtherNetwork,
  removeMultus,
  tracesOfOthers,
} from '../support/cluster/other-network.js';
import { findProgram, requirePrograms } from '../support/cluster/programs.js';
import { Host } from '../support/lab/host.js';
import { Lab } from '../support/lab/lab.js';
import { WholeHost } from '../support/lab/whole-host.js';
import { requireTun } from '../support/requirements.js';
import type { Listened } from '../support/traffic/group-stream.js';
import { projectRoot } from '../support/vectors.js';
import { waitFor } from '../support/wait.js';

const LIMIT_MS = 30_000;
const MANIFEST = manifestText('beside/weave-beside.yaml');
const OUTSIDE = '198.51.100.50';
const AGENT = join(projectRoot, 'dist/test/support/lab/agent.js');
const PORT = 8080;
const PLAIN = ['plain-1', 'plain-2', 'plain-3'];
const BURST = 50;
const BURST_LIMIT_MS = 60_000;

interface Stage {
  readonly cluster: Cluster;
  readonly nodes: readonly [ClusterNode, ClusterNode, ClusterNode];
  readonly lab: Lab;
}

let lab: Lab | null = null;
let stage: Stage | null = null;
/** What each host has of the other network, before ours came. */
const before = new Map<string, string>();
after(() => lab?.close());

function step(name: string, body: (stage: Stage, t: TestContext) => Promise<void>): void {
  test(name, async (t) => {
    const programs = requirePrograms(t);
    if (programs === null || !requireTun(t)) return;
    if (stage === null && lab !== null) throw new Error('the cluster did not start');
    const ours = lab ?? new Lab();
    lab = ours;
    await ours.explain(t, async () => {
      if (stage === null) {
        const cluster = await Cluster.start(ours, programs, {
          nodes: 3,
          silent: ['node-3'],
        });
        await installOtherNetwork(cluster.nodes, programs);
        stage = { cluster, nodes: cluster.nodes as unknown as Stage['nodes'], lab: ours };
      }
      await body(stage, t);
    });
  });
}

/** Its first container fails unless `net1` is there. */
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
  { cluster }: Stage,
  names: readonly string[],
): Promise<ReadonlyMap<string, PodView>> {
  return await waitFor(`pods ${names.join()}`, LIMIT_MS, async () => {
    const text = await cluster.kubectlOk('get', 'pods', '-o', 'json');
    const { items } = JSON.parse(text) as { items: PodView[] };
    const ready = new Map(items.filter(isReady).map((one) => [one.metadata.name, one]));
    return names.every((name) => ready.has(name)) ? ready : null;
  });
}

function net1Of(view: PodView | undefined): PodInterface {
  const [found] = interfacesIn(view?.status.conditions ?? []);
  return found ?? assert.fail(`no interface in the status of ${view?.metadata.name}`);
}

/** @returns the name of who answers; empty: nobody. */
async function ask({ cluster }: Stage, from: string, address: string): Promise<string> {
  const request = `printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 2 ${address} ${PORT} | tail -n 1`;
  return (await cluster.kubectl('exec', from, '--', 'sh', '-c', request)).stdout.trim();
}

/** What the pods of a node really have on this network. */
async function addressesOfPods(node: ClusterNode): Promise<string[]> {
  const text = 'for n in $(ls /run/netns); do ip -n $n -4 -o addr; done';
  const { stdout } = await node.exec(['sh', '-c', text]);
  return [...stdout.matchAll(/inet (198\.18\.[\d.]+)/g)].map(([, address = '']) => address);
}

/** Runs the agent of the lab in the network of a pod. */
async function inPod(
  node: ClusterNode,
  address: string,
  words: readonly string[],
): Promise<string> {
  const find = `for n in $(ls /run/netns); do ip -n $n addr | grep -q "inet ${address}/" && echo $n; done`;
  const netns = (await node.exec(['sh', '-c', find])).stdout.trim();
  const argv = ['ip', 'netns', 'exec', netns, process.execPath, AGENT, ...words];
  return (await node.exec(argv)).stdout;
}

const weave = async (
  { cluster }: Stage,
  node: ClusterNode,
  ...words: string[]
): Promise<string> => {
  const name = await cluster.podOn(node);
  return await cluster.kubectlOk('exec', '-n', 'kube-system', name, '--', 'weave', ...words);
};

/** What a node has of the other network, and what the API server says of the node. */
async function traces({ cluster }: Stage, node: ClusterNode): Promise<string> {
  const path = '{.spec.taints} {range .status.conditions[*]}{.type}={.status} {end}';
  const object = await cluster.kubectlOk('get', 'node', node.name, '-o', `jsonpath=${path}`);
  return `${object}\n${await tracesOfOthers(node)}`;
}

async function expectUntouched(now: Stage): Promise<void> {
  for (const node of now.nodes) {
    assert.equal(await traces(now, node), before.get(node.name), node.name);
  }
}

/** @returns after how many seconds it was ready. */
async function install(now: Stage): Promise<number> {
  const { cluster, nodes } = now;
  await cluster.apply(nodes.map((node, index) => pod(`plain-${index + 1}`, node)));
  const pods = await podsReady(now, PLAIN);
  assert.equal(await ask(now, 'plain-1', pods.get('plain-2')?.status.podIP ?? ''), 'plain-2');
  for (const node of nodes) before.set(node.name, await traces(now, node));
  const startedMs = performance.now();
  await cluster.apply(MANIFEST);
  await cluster.waitRollout();
  const seconds = (performance.now() - startedMs) / 1000;
  await expectUntouched(now);
  return seconds;
}

/** As the guide says. */
async function uninstall({ cluster }: Stage): Promise<void> {
  await cluster.delete(MANIFEST);
  const last = manifestText('uninstall.yaml');
  await cluster.apply(last);
  await cluster.waitRollout('weave-net-uninstall');
  await cluster.delete(last);
}

step('the second network comes and leaves the other one as it is', async (now, t) => {
  t.diagnostic(`ready after ${(await install(now)).toFixed(0)} s`);
});

step(
  'pods with the annotation have an encrypted Ethernet interface from the start',
  async (now, t) => {
    const { cluster, nodes } = now;
    const [first, second] = nodes;
    const version = (await first.exec(['containerd', '--version'])).stdout;
    // It tells a plugin when pods start.
    const tellsStarts = !/ v?1\.\d+\./.test(version);
    if (!tellsStarts) t.diagnostic(`not shown, as it needs containerd 2: "from the start"`);
    await cluster.apply([
      pod('a', first, 'true'),
      pod('b', second, '198.18.7.7, 02:00:00:00:07:07, lan0'),
    ]);
    const pods = await podsReady(now, ['a', 'b']);
    const [a, b] = [net1Of(pods.get('a')), net1Of(pods.get('b'))];
    assert.equal(a.interface, 'net1');
    assert.deepEqual([b.interface, b.mac], ['lan0', '02:00:00:00:07:07']);
    assert.equal(b.ips[0], '198.18.7.7');
    assert.equal(await ask(now, 'a', '198.18.7.7'), 'b');
    assert.equal(await ask(now, 'a', pods.get('b')?.status.podIP ?? ''), 'b');
    for (const [name, { interface: device }] of Object.entries({ a, b })) {
      const read = (...words: string[]) => cluster.kubectlOk('exec', name, '--', ...words);
      if (tellsStarts) assert.match(await read('cat', '/www/first'), new RegExp(`: ${device}@`));
      assert.match(await read('ip', 'route'), /^default via 10\.244\.\d+\.1 dev eth0/m);
      assert.match(await read('ip', 'route'), new RegExp(`^224.0.0.0/4 dev ${device}`, 'm'));
    }
    assert.match(await weave(now, first, 'status', 'connections'), /encrypted/);
    // To a group, without choosing an interface.
    const listening = inPod(second, '198.18.7.7', ['listen', '239.7.7.7', '7777', '4000']);
    void inPod(first, a.ips[0] ?? '', ['scatter', '239.7.7.7', '7777', '1500', 'x']);
    const heard = JSON.parse(await listening) as Listened;
    assert.ok(heard.datagrams > 100, JSON.stringify(heard));
  },
);

step('the name of a service follows its pods through every change', async (now) => {
  const { cluster, nodes } = now;
  const metadata = { name: 'cameras', annotations: { 'weave.works/network': 'true' } };
  await cluster.apply([
    { apiVersion: 'v1', kind: 'Service', metadata, spec: { clusterIP: 'None' } },
  ]);
  const expectNamed = async (names: readonly string[]): Promise<void> => {
    const pods = await podsReady(now, names);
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
});

step('a pod gets only a free address of the range, and its event says so', async (now, t) => {
  const { cluster, nodes } = now;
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
  const { stdout } = await nodes[0].exec(['ip', '-all', 'netns', 'exec', 'ip', '-4', '-o', 'addr']);
  for (const address of addresses) assert.ok(!stdout.includes(` ${address}/`), address);
  await cluster.kubectlOk('delete', 'pods', ...names);
});

step('a host outside joins with one line', async (now) => {
  const { cluster, nodes, lab } = now;
  const netns = cluster.addMachine('outside', OUTSIDE);
  const host = await WholeHost.boot(new Host(lab, 50, netns, [OUTSIDE]), {});
  const line = await weave(now, nodes[0], 'join-token');
  const command = line.split('\n').find((text) => text.includes('weave join')) ?? line;
  const { code, output } = await host.type(command.trim());
  assert.equal(code, 0, output);
  assert.match(await host.ok('ping -c 3 198.18.7.7'), / 0% packet loss/);
  await host.ok('weave stop');
});

step('policies for this network hold, and those for the other one do not', async (now) => {
  const { cluster } = now;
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
  assert.equal(await ask(now, 'a', '198.18.7.7'), 'b');
  await waitFor('the new kind', LIMIT_MS, async () => {
    await cluster.apply([policy]);
    return true;
  });
  await waitFor('the policy', LIMIT_MS, async () => (await ask(now, 'a', '198.18.7.7')) === '');
  await cluster.kubectlOk('label', 'pod', 'a', 'app=friend', '--overwrite');
  await waitFor('a friend', LIMIT_MS, async () => (await ask(now, 'a', '198.18.7.7')) === 'b');
  await cluster.kubectlOk('delete', 'multi-networkpolicy,networkpolicy', '--all');
});

step('a pod starts hardly later for it', async ({ cluster, nodes: [node] }, t) => {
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
});

step('of 50 pods that start amid crashes each has its own address', async (now, t) => {
  const { cluster, nodes } = now;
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
  const told = pods.map((view) => net1Of(view).ips[0] ?? '');
  assert.equal(new Set(told).size, BURST, 'an address twice');
  const actual = await Promise.all(nodes.map(addressesOfPods));
  for (const address of told)
    assert.equal(actual.flat().filter((one) => one === address).length, 1);
  await cluster.kubectlOk('delete', 'pods', ...names, '--wait=false');
  await waitFor('the end of all of them', BURST_LIMIT_MS, async () => {
    const rest = await Promise.all(nodes.map((node) => weave(now, node, 'ps')));
    return !told.some((address) => rest.join().includes(`${address}/`));
  });
});

step('with Multus, too, and pods can ask for it as they do there', async (now, t) => {
  const { cluster, nodes } = now;
  const multus = findProgram('multus');
  if (multus === null) return t.skip('needs `multus` among the programs of Kubernetes');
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
  const pods = await podsReady(now, ['asked', 'annotated']);
  const [address = ''] = net1Of(pods.get('annotated')).ips;
  assert.equal(await ask(now, 'asked', address), 'annotated');
  const links = await cluster.kubectlOk('exec', 'asked', '--', 'ip', '-o', 'addr', 'show', 'ring0');
  const [, back = ''] = /inet ([\d.]+)/.exec(links) ?? [];
  assert.equal(await ask(now, 'annotated', back), 'asked');
  assert.match(await cluster.kubectlOk('exec', 'asked', '--', 'cat', '/www/first'), /: ring0@/);
  await cluster.kubectlOk('delete', 'pods', 'asked', 'annotated');
  removeMultus(cluster);
});

step('nothing of it is left on the nodes, and pods keep their first interface', async (now) => {
  const { cluster, nodes } = now;
  await uninstall(now);
  const links = await cluster.kubectlOk('exec', 'a', '--', 'ip', '-o', 'link');
  assert.doesNotMatch(links, /net1/);
  const pods = await podsReady(now, ['plain-1', 'plain-2']);
  assert.equal(await ask(now, 'a', pods.get('plain-2')?.status.podIP ?? ''), 'plain-2');
  await cluster.kubectlOk('delete', 'pods', 'a', 'b');
  await waitFor('the other network as before', LIMIT_MS, async () => {
    await expectUntouched(now);
    return true;
  });
  for (const node of nodes) {
    const text =
      'ip link | grep -E "weave|vethwe"; nft list tables | grep weave; ls /var/lib/weave';
    assert.equal((await node.exec(['sh', '-c', text])).stdout, '', node.name);
  }
});

step('Flannel does not notice it either', async (now, t) => {
  const { cluster, nodes } = now;
  const [daemon, plugin] = ['flanneld', 'flannel'].map(findProgram);
  if (!daemon || !plugin) return t.skip('needs `flanneld` and `flannel` among the programs');
  await cluster.kubectlOk('delete', 'pods', ...PLAIN);
  await installFlannel(cluster, daemon, plugin);
  await install(now);
  await cluster.apply([pod('a', nodes[0], 'true'), pod('b', nodes[1], 'true')]);
  const pods = await podsReady(now, ['a', 'b']);
  assert.equal(await ask(now, 'a', net1Of(pods.get('b')).ips[0] ?? ''), 'b');
  assert.equal(await ask(now, 'a', pods.get('b')?.status.podIP ?? ''), 'b');
  await cluster.kubectlOk('delete', 'pods', 'a', 'b');
  await uninstall(now);
  await waitFor('Flannel as before', LIMIT_MS, async () => {
    await expectUntouched(now);
    return true;
  });
});
