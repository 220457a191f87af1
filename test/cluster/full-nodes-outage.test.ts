/**
 * Tests how long, and on how many nodes, replacing the router interrupts the network when all nodes
 * are full. Each node has room for two pods, and a third pod is waiting for any room that is freed.
 *
 *   br0 ┬─ node-1: pods weave-net and web-node-1; waiter-node-1 is pending
 *       └─ node-2: pods weave-net and web-node-2; waiter-node-2 is pending
 *
 * @suite explore
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  Cluster,
  isReady,
  KUBECTL_INTERVAL_MS,
  manifestText,
  type PodView,
} from '../support/cluster/cluster.ts';
import { BUSYBOX_IMAGE } from '../support/cluster/images.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { requirePrograms } from '../support/cluster/programs.ts';
import { readyPods, webPod } from '../support/cluster/web.ts';
import { reportDuration } from '../support/durations.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { PingStream } from '../support/traffic/ping-stream.ts';
import { holdFor, waitFor } from '../support/wait.ts';

const LIMIT_MS = 120_000;
const MIN_READY_S = 25;
const SYSTEM = ['-n', 'kube-system'];
const DAEMON_SET = [...SYSTEM, 'ds/weave-net'];
/** A node label without which the node gets no Weave Net pod. */
const ENABLED = 'example.com/weave';

const waiterPod = ({ name }: ClusterNode): object => ({
  apiVersion: 'v1',
  kind: 'Pod',
  metadata: { name: `waiter-${name}`, labels: { role: 'waiter' } },
  spec: {
    nodeSelector: { 'kubernetes.io/hostname': name },
    terminationGracePeriodSeconds: 1,
    containers: [{ name: 'main', image: BUSYBOX_IMAGE }],
  },
});

const until = <T>(what: string, check: () => Promise<T | null>) =>
  waitFor(what, LIMIT_MS, check, 2 * KUBECTL_INTERVAL_MS);
const routerPods = (cluster: Cluster) => cluster.pods('kube-system', 'name=weave-net');
const patchSpec = (cluster: Cluster, spec: object) =>
  cluster.kubectlOk('patch', ...DAEMON_SET, '-p', JSON.stringify({ spec }));

function conditionTimeMs({ status }: PodView, wanted: string): number {
  return Date.parse(
    status.conditions?.find(({ type }) => type === wanted)?.lastTransitionTime ?? '',
  );
}

async function deleteRouter(cluster: Cluster, node: ClusterNode): Promise<void> {
  await cluster.kubectlOk('delete', 'pod', ...SYSTEM, await cluster.podOn(node));
  await cluster.waitRollout();
  const waiters = await cluster.pods('default', 'role=waiter');
  const nodeNames = waiters.map(({ spec }) => spec.nodeName);
  assert.deepEqual(nodeNames, [undefined, undefined], 'the reservation held');
}

/** Lets the router's pod return only when the waiting pod has its room and is inside a CNI ADD. */
async function loseRoom(cluster: Cluster, node: ClusterNode): Promise<void> {
  await cluster.kubectlOk('label', 'node', node.name, `${ENABLED}-`);
  const findPlugin = ['sh', '-c', 'grep -qsa CNI_COMMAND=AD[D] /proc/[0-9]*/environ'];
  await waitFor('a CNI ADD', LIMIT_MS, async () => (await node.exec(findPlugin)).code === 0);
  await cluster.kubectlOk('label', 'node', node.name, `${ENABLED}=yes`);
  await until('the router to return', () => cluster.podOn(node));
}

async function restartWithoutSurge(cluster: Cluster): Promise<void> {
  const setSurge = (maxSurge: number) =>
    patchSpec(cluster, {
      updateStrategy: { rollingUpdate: { maxSurge, maxUnavailable: 1 - maxSurge } },
    });
  await setSurge(0);
  await cluster.kubectlOk('rollout', 'restart', ...DAEMON_SET);
  await cluster.waitRollout();
  await setSurge(1);
}

/** Rolls out an image that runs but is not a router, and rolls it back. */
async function rollOutWrongImage(cluster: Cluster): Promise<void> {
  const before = await Promise.all(cluster.nodes.map((node) => cluster.podOn(node)));
  const startedAt = new Date().toISOString();
  await cluster.kubectlOk('set', 'image', ...DAEMON_SET, `weave=${BUSYBOX_IMAGE}`);
  const remaining = async (): Promise<string[]> =>
    (await routerPods(cluster)).filter(isReady).map(({ metadata }) => metadata.name);
  const survivor = await until('one node to wait for the other', async () => {
    for (const name of await remaining()) {
      const { stdout } = await cluster.kubectl(
        'logs',
        ...SYSTEM,
        name,
        `--since-time=${startedAt}`,
      );
      if (stdout.includes('is not available yet') && (await remaining()).length === 1) return name;
    }
    return null;
  });
  assert.ok(before.includes(survivor));
  await holdFor(12_000);
  assert.deepEqual(await remaining(), [survivor]);
  await cluster.kubectlOk('rollout', 'undo', ...DAEMON_SET);
  await cluster.waitRollout();
  assert.ok((await remaining()).includes(survivor));
  assert.ok(!JSON.stringify(await routerPods(cluster)).includes(BUSYBOX_IMAGE));
}

async function restartSlowly(cluster: Cluster): Promise<void> {
  const before = new Set((await routerPods(cluster)).map(({ metadata }) => metadata.name));
  await patchSpec(cluster, { minReadySeconds: MIN_READY_S });
  await cluster.kubectlOk('rollout', 'restart', ...DAEMON_SET);
  const pods = await until('two new pods', async () => {
    const all = await routerPods(cluster);
    const ready = all.filter((pod) => isReady(pod) && !before.has(pod.metadata.name));
    return ready.length === 2 ? ready : null;
  });
  const firstReadyMs = Math.min(...pods.map((pod) => conditionTimeMs(pod, 'Ready')));
  const lastScheduledMs = Math.max(...pods.map((pod) => conditionTimeMs(pod, 'PodScheduled')));
  const gapMs = lastScheduledMs - firstReadyMs;
  assert.ok(gapMs >= MIN_READY_S * 1000, `the second node followed after ${gapMs} ms`);
  await patchSpec(cluster, { minReadySeconds: 0 });
  await cluster.waitRollout();
}

test('a full node recovers when its router is replaced, and a wrong image stops only one node', async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  const lab = Lab.forTest(t);
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, { nodes: 2, maxPods: 2 });
    const [first, second] = cluster.nodes as [ClusterNode, ClusterNode];
    await cluster.kubectlOk('label', 'nodes', '--all', `${ENABLED}=yes`);
    await cluster.apply(
      manifestText('base/weave-net.yaml')
        .replace('minReadySeconds: 5', 'minReadySeconds: 0')
        .replace('nodeSelector: {', `nodeSelector: { ${ENABLED}: "yes",`),
    );
    await cluster.waitRollout();
    const webNames = cluster.nodes.map(({ name }) => `web-${name}`);
    await cluster.apply(cluster.nodes.map((node) => webPod(`web-${node.name}`, node)));
    const address = (await readyPods(cluster, webNames)).get('web-node-1')?.status.podIP ?? '';
    const ping = new PingStream(second.start(['ping', '-D', '-n', '-i', '0.1', address], 'ping'));

    /** Runs `action` with a pending pod for each node, and returns the longest outage. */
    const measure = async (name: string, action: () => Promise<void>): Promise<number> => {
      const waitForReply = (sinceMs = Date.now()) =>
        waitFor('a reply', LIMIT_MS, () => ping.countSince(sinceMs) > 0);
      await cluster.apply(cluster.nodes.map(waiterPod));
      const startMs = Date.now();
      await waitForReply();
      await action();
      await waitForReply();
      await readyPods(cluster, webNames);
      const { ms } = ping.longestPause(startMs);
      t.diagnostic(`${name}: cut off for ${ms} ms, in a step of ${Date.now() - startMs} ms`);
      return ms;
    };
    for (const [name, action] of Object.entries({
      'a deleted router pod': () => deleteRouter(cluster, first),
      'a pending pod that took the room': () => loseRoom(cluster, first),
      'maxSurge 0': () => restartWithoutSurge(cluster),
      minReadySeconds: () => restartSlowly(cluster),
    })) {
      reportDuration('full-node-outage', await measure(name, action));
    }
    await measure('a wrong image', () => rollOutWrongImage(cluster));
  });
});
