/**
 * Tests that the network survives the loss of its password Secret, and that a machine loses its
 * access when another one takes its node name.
 *
 *   control plane ──┬─ node-1: pod a
 *                   ├─ node-2: pod b; replaced while its router keeps running
 *                   └─ a spare machine, which registers as node-2
 *
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { decodeClusterRecord } from '../../features/kubernetes/node/cluster-record.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { CHART, Cluster, KUBECTL_INTERVAL_MS, manifestText } from '../support/cluster/cluster.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { findProgram, requirePrograms } from '../support/cluster/programs.ts';
import { readyPods, webPod } from '../support/cluster/web.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { SAFETY_VIOLATION } from '../support/safety.ts';
import { PingStream, pingArguments } from '../support/traffic/ping-stream.ts';
import { waitFor } from '../support/wait.ts';

const LIMIT_MS = 150_000;
const SECRET = ['secret', 'weave-password'];

const until = <T>(what: string, probe: () => Promise<T>) =>
  waitFor(what, LIMIT_MS, probe, KUBECTL_INTERVAL_MS);

const system = (cluster: Cluster, ...args: string[]): Promise<string> =>
  cluster.kubectlOk('-n', 'kube-system', ...args);

const passwordOf = async (cluster: Cluster): Promise<string> =>
  atob(await system(cluster, 'get', ...SECRET, '-o', 'jsonpath={.data.password}'));

/** Runs `weave` in a node's pod, and returns its output even if it exits with an error. */
async function weave(cluster: Cluster, node: ClusterNode, ...args: string[]): Promise<string> {
  const pod = await cluster.podOn(node);
  return (await cluster.kubectl('-n', 'kube-system', 'exec', pod, '--', 'weave', ...args)).stdout;
}

async function problemsOn(cluster: Cluster, node: ClusterNode): Promise<readonly Problem[]> {
  return JSON.parse(await weave(cluster, node, 'doctor', '--output=json')).problems;
}

const addressOf = async (cluster: Cluster, pod: string): Promise<string> =>
  (await readyPods(cluster, [pod])).get(pod)?.status.podIP ?? '';

async function waitReachable(from: ClusterNode, address: string): Promise<void> {
  await until(
    `${address} to reply to ${from.name}`,
    async () => (await from.exec(['ping', '-c1', '-W1', address])).code === 0,
  );
}

async function deleteSecret(cluster: Cluster): Promise<void> {
  const [first, second] = cluster.nodes as [ClusterNode, ClusterNode];
  const password = await passwordOf(cluster);
  const findFault = async (node: ClusterNode): Promise<Problem | undefined> =>
    (await problemsOn(cluster, node)).find(({ code }) => code === 'secret-missing');
  await system(cluster, 'delete', ...SECRET);
  for (const node of cluster.nodes) assert.equal((await findFault(node))?.severity, 'fault');
  const status = await weave(cluster, first, 'status');
  assert.match(status, /weave-password does not exist/);
  assert.ok(!status.includes(password), SAFETY_VIOLATION);

  await system(cluster, 'delete', 'pod', '--selector', 'name=weave-net');
  await cluster.waitRollout();
  await waitReachable(second, await addressOf(cluster, 'a'));
  assert.match(await weave(cluster, second, 'status', 'connections'), /established +encrypted/);

  const [, command = ''] = /'([^']+)'/.exec((await findFault(second))?.fix?.text ?? '') ?? [];
  assert.equal((await cluster.run(['sh', '-c', command])).code, 0);
  await until('the password', async () => (await passwordOf(cluster)) === password);
  for (const node of cluster.nodes) assert.equal(await findFault(node), undefined);
  // uninstall.sh selects the Secret by this label, and a new Helm release can take it over.
  assert.match(await system(cluster, 'get', 'secrets', '-l', 'name=weave-net'), /weave-password/);
  await reinstall(cluster, '--take-ownership');
}

async function emptySecret(cluster: Cluster): Promise<void> {
  const password = await passwordOf(cluster);
  const isRestored = async (): Promise<boolean> => (await passwordOf(cluster)) === password;
  await system(cluster, 'delete', ...SECRET);
  await cluster.apply(
    manifestText('base/weave-net.yaml')
      .split('\n---\n')
      .filter((text) => text.includes('\nkind: Secret\n'))
      .join(),
  );
  await until('the password in the recreated Secret', isRestored);
  await system(cluster, 'patch', ...SECRET, '--patch', '{"data":{"password":""}}');
  await until('the password in the emptied Secret', isRestored);
}

async function reinstall(cluster: Cluster, ...options: string[]): Promise<void> {
  const describe = () =>
    system(cluster, 'get', ...SECRET, '-o', 'jsonpath={.metadata.uid} {.data.password}');
  const before = await describe();
  await cluster.helmOk('uninstall', '--wait');
  assert.equal(await describe(), before);
  await until(
    'the pods to end',
    async () => (await cluster.pods('kube-system', 'name=weave-net')).length === 0,
  );
  await cluster.helmOk('install', CHART, ...options);
  assert.equal(await describe(), before);
  await cluster.waitRollout();
}

async function replaceMachine(cluster: Cluster): Promise<void> {
  const [first, old] = cluster.nodes as [ClusterNode, ClusterNode];
  const [spare] = cluster.spares as [ClusterNode];
  const listPeers = async () => {
    const text = await system(
      cluster,
      'get',
      'configmap',
      'weave-net',
      '-o',
      'jsonpath={.metadata.annotations}',
    );
    return decodeClusterRecord(JSON.parse(text)).peers;
  };
  const peersBefore = await listPeers();
  const [firstPeer = '', oldPeer = ''] = [first, old].map(
    ({ name }) => peersBefore.find(({ node }) => node === name)?.peer,
  );
  const password = await passwordOf(cluster);
  const address = await addressOf(cluster, 'a');
  const fromOld = new PingStream(old.start(pingArguments(address), 'ping-old'));
  await until('replies to the old machine', async () => fromOld.answered().length > 0);

  // Boot the new machine first, so that it registers promptly however slow the image import is.
  await spare.bootAs(old);
  for (const node of [first, old]) node.stopPart('kubelet');
  await cluster.kubectlOk('delete', 'node', first.name, old.name);
  const deletedMs = Date.now();
  // The first machine registers again, and must not be mistaken for a replaced one.
  for (const node of [first, spare]) node.startPart('kubelet');

  await until('the new password', async () => (await passwordOf(cluster)) !== password);
  assert.ok(fromOld.countSince(deletedMs + 30_000) > 0, 'the old machine was still connected');
  await until("the old machine's addresses to be reclaimed", async () => {
    const isListed = (await listPeers()).some(({ peer }) => peer === oldPeer);
    return !isListed && !(await weave(cluster, first, 'status', 'ipam')).includes(oldPeer);
  });
  const removedMs = Date.now();
  await cluster.apply([webPod('c', old)]);
  const added = await addressOf(cluster, 'c');
  assert.notEqual(added, address, SAFETY_VIOLATION);
  await waitReachable(first, added);
  await waitReachable(spare, address);
  const uid = await cluster.kubectlOk('get', 'node', first.name, '-o', 'jsonpath={.metadata.uid}');
  const peers = await listPeers();
  assert.deepEqual(peers.map(({ node }) => node).sort(), [first.name, old.name]);
  assert.equal(peers.find(({ peer }) => peer === firstPeer)?.nodeUid, uid);
  await until('both Nodes to have their bridge addresses', async () => {
    const path = 'jsonpath={.items[*].metadata.annotations.weave-net/bridge-address}';
    return /^\S+ \S+$/.test(await cluster.kubectlOk('get', 'nodes', '-o', path));
  });
  const connections = await weave(cluster, first, 'status', 'connections');
  assert.ok(
    !connections.split('\n').some((line) => line.includes(oldPeer) && line.includes('established')),
    connections,
  );
  assert.equal(fromOld.countSince(removedMs + 1000), 0, 'the old machine stays out');
}

test("the network's members and password follow the cluster", async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  if (findProgram('helm') === null) return t.skip('requires helm');
  const lab = new Lab();
  t.after(() => lab.close());
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, { nodes: 2, spares: 1 });
    const [first, second] = cluster.nodes as [ClusterNode, ClusterNode];
    await cluster.helmOk('install', CHART);
    await cluster.waitRollout();
    await cluster.apply([webPod('a', first), webPod('b', second)]);
    await readyPods(cluster, ['a', 'b']);
    for (const [title, scenario] of [
      ['Helm keeps the Secret, and a later installation adopts it', reinstall],
      ['a deleted Secret is reported, cuts off no restarted node, and the fix works', deleteSecret],
      ['a recreated or emptied Secret gets the password back', emptySecret],
      ['a replaced machine is removed, and one that registers again is kept', replaceMachine],
    ] as const) {
      await t.test(title, () => scenario(cluster));
    }
  });
});
