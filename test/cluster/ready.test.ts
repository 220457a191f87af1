/**
 * Tests that a Ready pod is reachable, and that a node whose router cannot serve pods says why or
 * recovers. The routers run with a memory limit equal to their request throughout.
 *
 *   control plane ┬─ node-1: pod a, a static pod, and pod late
 *                 └─ node-2: pod b
 *
 * @suite explore
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { type TestContext, test } from 'node:test';
import { Cluster, isReady, KUBECTL_INTERVAL_MS, manifestText } from '../support/cluster/cluster.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { requirePrograms } from '../support/cluster/programs.ts';
import { queryWebServer, readyPods, WEB_PORT, webPod } from '../support/cluster/web.ts';
import { reportDuration } from '../support/durations.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { holdFor, waitFor } from '../support/wait.ts';

const LIMIT_MS = 30_000;
/** Longer than the watchdog needs to kill a router that does not respond. */
const OUTAGE_MS = 45_000;
const SYSTEM = ['-n', 'kube-system'];

const until = <T>(what: string, probe: () => Promise<T | false | null | undefined>): Promise<T> =>
  waitFor(what, LIMIT_MS, probe, 2 * KUBECTL_INTERVAL_MS);

const routerPids = async (node: ClusterNode): Promise<string[]> =>
  (await node.exec(['pgrep', '-x', 'weaver'])).stdout.split('\n').filter(Boolean);

const routerPods = (cluster: Cluster) => cluster.pods('kube-system', 'name=weave-net');

/** Runs a `weave` command in a node's only Weave Net pod, and returns all of its output. */
async function weave(cluster: Cluster, node: ClusterNode, ...args: string[]): Promise<string> {
  const pod = (await routerPods(cluster)).find(({ spec }) => spec.nodeName === node.name);
  const exec = ['exec', ...SYSTEM, pod?.metadata.name ?? '', '--'];
  const { stdout, stderr } = await cluster.kubectl(...exec, 'weave', ...args);
  return stdout + stderr;
}

/** Returns the name of the pod that answers a request from a node. It needs no API server. */
const ask = async (node: ClusterNode, address: string): Promise<string> =>
  (await queryWebServer((argv) => node.exec(argv), address, WEB_PORT)).by;

async function addressOfReady(cluster: Cluster, name: string): Promise<string> {
  return (await readyPods(cluster, [name])).get(name)?.status.podIP ?? '';
}

/** A router that is killed for its memory restarts, either with its container or within it. */
async function assertStartedOnce(cluster: Cluster): Promise<void> {
  for (const { metadata, status } of await routerPods(cluster)) {
    assert.equal(status.containerStatuses?.[0]?.restartCount, 0);
    const log = await cluster.kubectlOk('logs', ...SYSTEM, metadata.name);
    assert.equal(log.match(/ starting .*version/g)?.length, 1, log);
  }
}

async function install(cluster: Cluster, t: TestContext): Promise<void> {
  const [, second] = cluster.nodes as [ClusterNode, ClusterNode];
  const other = second.path('/etc/cni/net.d/00-other.conflist');
  mkdirSync(dirname(other), { recursive: true });
  const plugins = [{ type: 'bridge' }];
  writeFileSync(other, JSON.stringify({ cniVersion: '0.4.0', name: 'other', plugins }));
  const manifest = manifestText('base/weave-net.yaml');
  const limited = manifest.replace(/^( +)requests: .*(memory: \w+).*/m, '$&\n$1limits: { $2 }');
  assert.notEqual(limited, manifest);
  await cluster.apply(limited);
  await t.test('a node setup that is stuck is a problem in weave status', async () => {
    await until('the problem', async () => {
      const status = await weave(cluster, second, 'status');
      assert.match(status, /node setup has not finished: .*00-other\.conflist/);
      return true;
    });
  });
  rmSync(other);
  await cluster.waitRollout();
  await assertStartedOnce(cluster);
  assert.match(await weave(cluster, second, 'doctor'), /No faults found\./);
}

/** Starts a copy of a node's Weave Net pod, so that the original goes on standby. */
async function startReplacement(cluster: Cluster, node: ClusterNode): Promise<void> {
  const text = await cluster.kubectlOk(
    'get',
    'pod',
    ...SYSTEM,
    await cluster.podOn(node),
    '-ojson',
  );
  const { apiVersion, kind, spec } = JSON.parse(text);
  const metadata = { namespace: 'kube-system', name: 'replacement' };
  await cluster.apply([{ apiVersion, kind, metadata, spec }]);
  await cluster.kubectlOk(
    'wait',
    ...SYSTEM,
    'pod/replacement',
    '--for=condition=Ready',
    '--timeout=2m',
  );
}

/** Freezes one node's router, while the other node has neither an API server nor a runtime. */
async function freezeRouter(cluster: Cluster, t: TestContext): Promise<void> {
  const [frozen, healthy] = cluster.nodes as [ClusterNode, ClusterNode];
  const address = await addressOfReady(cluster, 'a');
  await startReplacement(cluster, healthy);
  const before = await routerPids(healthy);
  assert.equal(before.length, 2, 'one router is on standby');
  await cluster.stopApiServer();
  await healthy.exec(['pkill', '-STOP', '-x', 'containerd']);
  try {
    const outage = holdFor(OUTAGE_MS);
    const [pid = ''] = await routerPids(frozen);
    const frozenAtMs = performance.now();
    await frozen.exec(['sh', '-c', `kill -STOP ${pid}`]);
    await until('a new router', async () => (await routerPids(frozen)).some((it) => it !== pid));
    await until('traffic', async () => (await ask(healthy, address)) === 'a');
    const tookMs = Math.round(performance.now() - frozenAtMs);
    t.diagnostic(`traffic resumed ${tookMs} ms after the router was frozen`);
    reportDuration('frozen-router-pause', tookMs);
    await outage;
    assert.deepEqual(await routerPids(healthy), before);
  } finally {
    await healthy.exec(['pkill', '-CONT', '-x', 'containerd']);
    await cluster.startApiServer();
  }
  const log = await cluster.kubectlOk('logs', ...SYSTEM, await cluster.podOn(frozen));
  assert.match(log, /killed the router/);
}

async function rejectToken(cluster: Cluster, t: TestContext): Promise<void> {
  const [first, second] = cluster.nodes as [ClusterNode, ClusterNode];
  const running = await addressOfReady(cluster, 'a');
  await cluster.kubectlOk('delete', ...SYSTEM, 'serviceaccount', 'weave-net');
  await cluster.kubectlOk('create', ...SYSTEM, 'serviceaccount', 'weave-net');
  // Open watches outlive their token by up to five minutes.
  await cluster.stopApiServer();
  await cluster.startApiServer();
  await cluster.apply([webPod('late', first)]);
  const reason = await until('the reason', async () => {
    const description = await cluster.kubectlOk('describe', 'pod', 'late');
    return /FailedCreatePodSandBox.*rejects this pod's token.*/.exec(description)?.[0];
  });
  t.diagnostic(reason);
  const [late] = await cluster.pods('default', 'app=late');
  assert.ok(late !== undefined && !isReady(late));
  assert.equal(await ask(second, running), 'a');

  assert.match(await weave(cluster, first, 'status'), /new pods are refused.*status 401/);
  const doctor = await weave(cluster, first, 'doctor');
  const [, fix] = /^FAULT +pods: new pods are refused.*\n.*run '(.*)'$/m.exec(doctor) ?? [];
  assert.ok(fix !== undefined, doctor);
  assert.equal((await cluster.run(['sh', '-c', fix])).code, 0);
  const address = await addressOfReady(cluster, 'late');
  await until('the new pod', async () => (await ask(second, address)) === 'late');
  assert.doesNotMatch(await weave(cluster, first, 'doctor'), /FAULT/);
  // The other router needs a new token too.
  await cluster.kubectlOk('delete', 'pod', ...SYSTEM, await cluster.podOn(second));
  await cluster.podOn(second);
}

test('a Ready pod is reachable, and a router that cannot serve pods says so or is restarted', async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  const lab = Lab.forTest(t);
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, { nodes: 2 });
    const [first, second] = cluster.nodes as [ClusterNode, ClusterNode];
    const step = (title: string, run: (t: TestContext) => Promise<void>) =>
      t.test(title, (subtest) =>
        run(subtest).catch(async (error: unknown) => {
          const logs = ['logs', ...SYSTEM, '-l', 'name=weave-net', '--prefix', '--tail=40'];
          for (const args of [['get', 'pods,events', '-A'], logs])
            subtest.diagnostic((await cluster.kubectl(...args)).stdout);
          throw error;
        }),
      );

    await step('installation works within the memory limit', (it) => install(cluster, it));
    await step('ordinary and static pods start, and are reachable', async () => {
      const manifest = JSON.stringify(webPod('static', first));
      writeFileSync(first.path('/etc/kubernetes/manifests/static.json'), manifest);
      await cluster.apply([webPod('a', first), webPod('b', second)]);
      const names = { a: 'a', b: 'b', 'static-node-1': 'static' };
      for (const [name, answer] of Object.entries(names)) {
        const address = await addressOfReady(cluster, name);
        await until(`pod ${name}`, async () => (await ask(second, address)) === answer);
      }
      assert.doesNotMatch(await cluster.kubectlOk('get', 'events'), /FailedCreatePodSandBox/);
    });
    await step('an upgrade works within the memory limit', async () => {
      await cluster.kubectlOk('rollout', 'restart', ...SYSTEM, 'ds/weave-net');
      await cluster.waitRollout();
      await assertStartedOnce(cluster);
    });
    await step('a router whose token is rejected refuses pods, and its advice works', (it) =>
      rejectToken(cluster, it),
    );
    await step('a frozen router is restarted within a minute, and no other router is', (it) =>
      freezeRouter(cluster, it),
    );
  });
});
