/**
 * Installs and removes Weave Net on one node, first as the primary network with Helm and then as a
 * second network with kubectl. Afterwards, no object in the API may report that it is still there.
 * Both times, a pod is still attached.
 *
 * @suite explore
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { CHART, Cluster, isReady, manifestText } from '../support/cluster/cluster.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { installOtherNetwork } from '../support/cluster/other-network.ts';
import { requirePrograms } from '../support/cluster/programs.ts';
import { readyPods, webPod } from '../support/cluster/web.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { waitFor } from '../support/wait.ts';

const LIMIT_MS = 120_000;
const NETWORK = 'weave.works/network';
const KINDS = [
  'daemonsets,serviceaccounts,configmaps,secrets,endpointslices',
  'roles,rolebindings,clusterroles,clusterrolebindings',
  'validatingadmissionpolicies,validatingadmissionpolicybindings',
].join();

async function assertRemoved(cluster: Cluster): Promise<void> {
  assert.doesNotMatch(await cluster.kubectlOk('get', KINDS, '-A', '-o', 'name'), /weave/);
  const path = 'jsonpath={.items[*].metadata.annotations} {.items[*].status.conditions}';
  assert.doesNotMatch(await cluster.kubectlOk('get', 'nodes', '-o', path), /weave/i);
}

async function removePrimaryNetwork(cluster: Cluster, node: ClusterNode): Promise<void> {
  const isReported = async (): Promise<boolean> =>
    /bridge-address.*WeaveIsUp/s.test(await cluster.kubectlOk('get', 'nodes', '-o', 'yaml'));
  await cluster.helmOk('install', CHART);
  await cluster.waitRollout();
  assert.ok(await isReported());
  await cluster.kubectlOk('wait', 'node', node.name, '--for=condition=WeaveNetIsolated=False');
  await cluster.kubectlOk(
    ...['exec', '-n', 'kube-system', await cluster.podOn(node)],
    ...['--', 'weave', 'password', 'rotate', '--yes'],
  );

  // The admission policy compares UIDs, but must not lock out a node that registers again.
  await cluster.kubectlOk('delete', 'node', node.name);
  node.stopPart('kubelet');
  await waitFor('the kubelet to exit', LIMIT_MS, async () => {
    return (await node.exec(['pidof', 'kubelet'])).code === 1;
  });
  node.startPart('kubelet');
  await waitFor('the condition on the new Node', LIMIT_MS, isReported, 1000);

  await cluster.apply([webPod('remaining', node, { hostPort: 18_080 })]);
  await readyPods(cluster, ['remaining']);
  const snapshot = async (): Promise<string> =>
    (await node.exec(['sh', '-c', 'iptables-save; nft list ruleset; ip link'])).stdout;
  assert.match(await snapshot(), /18080/);

  const refused = await cluster.runUninstallScript();
  assert.equal(refused.code, 1);
  assert.match(refused.stderr, /still installed/);
  assert.ok(await isReported());

  await cluster.helmOk('uninstall', '--wait');
  await cluster.finishUninstall();
  await assertRemoved(cluster);
  assert.doesNotMatch(await snapshot(), /18080|weave|vethwe/);
}

async function removeSecondNetwork(cluster: Cluster, node: ClusterNode): Promise<void> {
  const condition = { type: 'NetworkUnavailable', status: 'False', reason: 'OtherIsUp' };
  const patch = JSON.stringify({ status: { conditions: [condition] } });
  await cluster.kubectlOk('patch', 'node', node.name, '--subresource=status', '-p', patch);
  const manifest = manifestText('beside/weave-beside.yaml');
  await cluster.apply(manifest);
  await cluster.waitRollout();
  const annotations = { [NETWORK]: 'true' };
  const pod = webPod('a', node) as { metadata: object; spec: object };
  await cluster.apply([
    {
      ...pod,
      metadata: { ...pod.metadata, annotations },
      spec: { ...pod.spec, readinessGates: [{ conditionType: NETWORK }] },
    },
    {
      apiVersion: 'v1',
      kind: 'Service',
      metadata: { name: 'db', annotations },
      spec: { clusterIP: 'None' },
    },
  ]);
  await readyPods(cluster, ['a']);
  await waitFor("the pod's DNS name", LIMIT_MS, async () =>
    /db-weave-/.test(await cluster.kubectlOk('get', 'endpointslices', '-o', 'name')),
  );

  await cluster.delete(manifest);
  await cluster.finishUninstall();
  await assertRemoved(cluster);
  assert.doesNotMatch(await cluster.kubectlOk('exec', 'a', '--', 'ip', '-o', 'link'), /net1/);
  await waitFor('the readiness gate to close', LIMIT_MS, async () => {
    const [view] = await cluster.pods('default', 'app=a');
    assert.ok(view?.status.conditions?.every(({ type }) => type !== NETWORK));
    return view !== undefined && !isReady(view);
  });
  assert.match(await cluster.kubectlOk('get', 'nodes', '-o', 'yaml'), /OtherIsUp/);
}

test('after Weave Net is removed, no Node, pod or other object still reports it', async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  const lab = Lab.forTest(t);
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, { nodes: 1 });
    const [node] = cluster.nodes as [ClusterNode];
    await removePrimaryNetwork(cluster, node);
    await installOtherNetwork([node], programs);
    await cluster.kubectlOk('delete', 'pod', 'remaining', '--grace-period=1', '--timeout=90s');
    await removeSecondNetwork(cluster, node);
  });
});
