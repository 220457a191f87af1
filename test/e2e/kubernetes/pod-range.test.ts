/**
 * Tests that real routers without IPALLOC_RANGE take the pod range from the cluster and keep it.
 * The cluster has the ranges of a dual-stack k3s, whose Services lie in our default range.
 *
 *   API server, [h1 node-a] ── switch ── [h2 node-b]
 */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { e2e } from '../../support/e2e.ts';
import { KubernetesApi } from '../../support/fakes/kubernetes-api.ts';
import type { Host } from '../../support/lab/host.ts';
import { KubeNode, logOf } from '../../support/lab/kube-node.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { legacyDatabase } from '../../support/original-database.ts';
import { waitFor } from '../../support/wait.ts';

const LIMIT_MS = 60_000;
const K3S = { IPALLOC_RANGE: '', KUBERNETES_SERVICE_HOST: '10.43.0.1' };

const nodeObject = ({ name, host }: KubeNode, index: number) => ({
  metadata: { name },
  spec: { podCIDRs: [`10.42.${index}.0/24`, `fd00:42:0:${index}::/64`] },
  status: { addresses: [{ type: 'InternalIP', address: host.address }] },
});

e2e(
  'routers agree on the range, and restart with it while the API server is down',
  ['pkill'],
  async (lab, t) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    const api = KubernetesApi.start({ netns: h1.netns });
    t.after(() => api.down());
    const url = api.url.replace('127.0.0.1', h1.address);
    const nodes = [new KubeNode(h1, 'node-a', url), new KubeNode(h2, 'node-b', url)];
    for (const object of nodes.map(nodeObject)) api.put('nodes', object);
    const [pod] = nodes.map((node) => node.start(K3S));
    for (const node of nodes) {
      await waitFor('readiness', LIMIT_MS, () => node.readiness('pod') === 'ok');
      assert.match(await node.bridgeAddress(), /^10\.42\.\d+\.\d+\/16$/);
    }
    assert.ok(pod !== undefined);
    assert.match(logOf(pod), /ipalloc-range=10\.42\.0\.0\/16/);
    assert.doesNotMatch(logOf(pod), /10\.32\.0\.0/, 'the log names only the range in use');
    api.down();
    // Match only this network namespace, because the test machine may run its own router.
    await lab.exec(h1.netns, ['sh', '-c', 'pkill -KILL -x weaver --ns $$ --nslist net']);
    await waitFor('the restart', LIMIT_MS, () => logOf(pod).split(' starting ').length > 2);
    const status = await waitFor('the router', LIMIT_MS, () => h1.weaveOk('status'));
    assert.match(status, /Range: 10\.42\.0\.0\/16[\s\S]*IPv6Range: fd00:42:/);
  },
);

e2e('a migrated node keeps the range in its Weave Net 2 database', [], async (lab, t) => {
  const [h1] = switchedHosts(lab, 1).hosts as [Host];
  const api = KubernetesApi.start({ netns: h1.netns });
  t.after(() => api.down());
  const node = new KubeNode(h1, 'node-a', api.url);
  api.put('nodes', nodeObject(node, 0));
  writeFileSync(join(h1.folder, 'dbdata.db'), legacyDatabase('small'));
  // The ConfigMap is lost, so only a pod's interface shows that the database is in use.
  await lab.exec(h1.netns, ['ip', 'link', 'add', 'vethwepl1', 'type', 'bridge']);
  node.start({ ...K3S, EXTRA_ARGS: '--proc-path /proc' });
  assert.match(
    await waitFor('the router', LIMIT_MS, () => h1.weaveOk('status')),
    /Range: 10\.36\.0\.0\/16/,
  );
  assert.match(JSON.stringify(api.list('configmaps')), /pod-range":"10\.36\.0\.0\/16/);
});
