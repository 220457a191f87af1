/**
 * Tests that the API server decides who founds the network: after two nodes have lost their disks,
 * after all of them have, and when the last running node wakes from a pause.
 *
 *   br0 ┬─ node-1: pod a
 *       ├─ node-2: pod b
 *       └─ node-3: pod c
 *
 * @safety
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { Cluster, isReady, manifestText } from '../support/cluster/cluster.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { requirePrograms } from '../support/cluster/programs.ts';
import { inPod, queryWebServer, WEB_PORT, webPod } from '../support/cluster/web.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { holdFor, waitFor } from '../support/wait.ts';

const LIMIT_MS = 120_000;
const MANIFEST = 'base/weave-net.yaml';
const CLOSE_MESH_PORT = `table inet closed {
  chain in { type filter hook input priority -10; th dport 6783 drop; th sport 6783 drop; }
}`;

type Trio = [ClusterNode, ClusterNode, ClusterNode];

/** Returns the addresses of the Ready pods by name, and fails if two have the same. */
async function listAddresses(cluster: Cluster): Promise<Map<string, string>> {
  const pods = (await cluster.pods('default', 'app')).filter(isReady);
  const addresses = new Map(pods.map(({ metadata, status }) => [metadata.name, `${status.podIP}`]));
  assert.equal(new Set(addresses.values()).size, pods.length, `duplicate: ${[...addresses]}`);
  return addresses;
}

/** Waits until the first of the named pods reaches each of them at its address. */
async function waitUntilPodsTalk(cluster: Cluster, names: readonly string[]): Promise<void> {
  const [client = ''] = names;
  for (const name of names) {
    const isReached = async (): Promise<boolean> => {
      const address = (await listAddresses(cluster)).get(name);
      if (address === undefined) return false;
      return (await queryWebServer(inPod(cluster, client), address, WEB_PORT)).by === name;
    };
    await waitFor(`${client} to reach ${name}`, LIMIT_MS, isReached, 1000);
  }
}

/** Runs `weave --local status` in a node's Weave Net pod, which need not be ready. */
async function readStatus(cluster: Cluster, node: ClusterNode): Promise<string> {
  const pods = await cluster.pods('kube-system', 'name=weave-net');
  const name = pods.find(({ spec }) => spec.nodeName === node.name)?.metadata.name ?? 'none';
  const command = ['/home/weave/weave', '--local', 'status'];
  const { stdout, stderr } = await cluster.kubectl('-nkube-system', 'exec', name, '--', ...command);
  return stdout + stderr;
}

function waitForStatus(cluster: Cluster, node: ClusterNode, pattern: RegExp): Promise<string> {
  const find = async () => {
    const status = await readStatus(cluster, node);
    return pattern.test(status) && status;
  };
  return waitFor(`${pattern} in the status of ${node.name}`, LIMIT_MS, find, 2000);
}

async function reinstallTwoNodes(cluster: Cluster): Promise<void> {
  const [first, second, third] = cluster.nodes as Trio;
  await third.exec(['nft', CLOSE_MESH_PORT]);
  for (const node of [first, second]) await node.powerOff();
  await cluster.kubectlOk('delete', 'pods', 'a', 'b', '--force', '--wait=false');
  for (const node of [first, second]) {
    // kubeadm refuses to join under the name of a Ready node.
    const condition = '--for=condition=Ready=Unknown';
    await cluster.kubectlOk('wait', condition, `node/${node.name}`, '--timeout=2m');
    node.replace();
    await node.boot();
  }
  await cluster.apply([webPod('a', first), webPod('b', second)]);
  for (const node of [first, second])
    await waitForStatus(cluster, node, /no node that has the network's state is reachable/);
  await holdFor(5_000);
  assert.deepEqual([...(await listAddresses(cluster)).keys()], ['c']);
  await third.exec(['nft', 'delete table inet closed']);
  await waitUntilPodsTalk(cluster, ['a', 'b', 'c']);
}

async function startOver(t: TestContext, cluster: Cluster): Promise<void> {
  const [first, second, third] = cluster.nodes as Trio;
  await cluster.delete(manifestText(MANIFEST));
  const isGone = async () => (await cluster.pods('kube-system', 'name=weave-net')).length === 0;
  await waitFor('the routers to stop', LIMIT_MS, isGone, 1000);
  for (const node of cluster.nodes) await node.exec(['sh', '-c', 'rm -rf /var/lib/weave/*']);
  await cluster.apply(manifestText(MANIFEST));
  await cluster.apply([webPod('d', first), webPod('e', second), webPod('f', third)]);
  const status = await waitForStatus(cluster, second, /start over with/);
  t.diagnostic(status);
  assert.doesNotMatch(status, /weave launch/);
  const [, command = ''] = /start over with '([^']+)'/.exec(status) ?? [];
  const pasted = await cluster.run(['sh', '-c', command]);
  assert.equal(pasted.code, 0, pasted.stderr);
  await waitUntilPodsTalk(cluster, ['d', 'e', 'f', 'a', 'b', 'c']);
  await cluster.waitRollout();
  assert.match(await readStatus(cluster, first), /Encryption: enabled/);
}

async function pauseLastNode(t: TestContext, cluster: Cluster): Promise<void> {
  const [last, ...others] = cluster.nodes as Trio;
  for (const node of others) await node.powerOff();
  await last.exec(['pkill', '-STOP', '-x', 'weaver']);
  await holdFor(20_000);
  await last.exec(['pkill', '-CONT', '-x', 'weaver']);
  const startMs = performance.now();
  await cluster.apply([webPod('g', last)]);
  await waitUntilPodsTalk(cluster, ['g', 'a']);
  t.diagnostic(`a pod ran ${Math.round(performance.now() - startMs)} ms after the pause`);
  const log = await last.exec(['sh', '-c', 'cat /var/log/pods/*weave-net*/weave/*.log']);
  assert.match(log.stdout, /stalled or suspended/);
}

test('a cluster keeps one network through lost disks, starts over on request, and survives a pause', async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  const lab = new Lab();
  t.after(() => lab.close());
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, { nodes: 3 });
    const [first, second, third] = cluster.nodes as Trio;
    await cluster.apply(manifestText(MANIFEST));
    // For a list, kubectl would wait for the API server to compile its whole OpenAPI v2 document,
    // while the starting routers have priority.
    const pods = [webPod('a', first), webPod('b', second), webPod('c', third)];
    await cluster.apply(pods.map((pod) => `---\n${JSON.stringify(pod)}\n`).join(''));
    await waitUntilPodsTalk(cluster, ['a', 'b', 'c']);
    await reinstallTwoNodes(cluster);
    await startOver(t, cluster);
    await pauseLastNode(t, cluster);
  });
});
