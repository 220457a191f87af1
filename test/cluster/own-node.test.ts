/**
 * Tests that an egress policy covers a pod's own node, which runs the control plane, and that
 * `weave npc explain` agrees. The rule for the API server is from docs/kubernetes-policies.md.
 *
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { parse } from 'yaml';
import { Cluster, manifestText } from '../support/cluster/cluster.ts';
import { BUSYBOX_IMAGE } from '../support/cluster/images.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { requirePrograms } from '../support/cluster/programs.ts';
import { inPod, readyPods, serveCommand, WEB_PORT, webPod } from '../support/cluster/web.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { projectRoot } from '../support/vectors.ts';
import { waitFor } from '../support/wait.ts';

const LIMIT_MS = 60_000;
const GUIDE = readFileSync(join(projectRoot, 'docs/kubernetes-policies.md'), 'utf8');

/** Returns a pod that is Ready only while the kubelet's probes get an answer. */
function probedPod(name: string, node: ClusterNode): object {
  const command = ['sh', '-c', serveCommand(name, '/www')];
  const readinessProbe = { tcpSocket: { port: WEB_PORT }, periodSeconds: 1 };
  const containers = [{ name: 'web', image: BUSYBOX_IMAGE, command, readinessProbe }];
  return { ...webPod(name, node), spec: { nodeName: node.name, containers } };
}

test("an egress policy covers the pod's own node, but not the kubelet's probes", async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  const lab = Lab.forTest(t);
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, { nodes: 1, controlPlaneOnNode: true });
    const [node] = cluster.nodes as [ClusterNode];
    const applyPolicy = (more: object): Promise<void> => {
      const podSelector = { matchLabels: { app: 'closed' } };
      const spec = { podSelector, policyTypes: ['Ingress', 'Egress'], ...more };
      const type = { apiVersion: 'networking.k8s.io/v1', kind: 'NetworkPolicy' };
      return cluster.apply([{ ...type, metadata: { name: 'closed' }, spec }]);
    };
    await cluster.apply(manifestText('base/weave-net.yaml'));
    await cluster.waitRollout();
    await applyPolicy({});
    await cluster.apply([probedPod('closed', node), probedPod('open', node)]);
    await readyPods(cluster, ['closed', 'open']);

    const path = 'jsonpath={.metadata.annotations.weave-net/bridge-address}';
    const bridge = await cluster.kubectlOk('get', 'node', node.name, '-o', path);
    const targets = {
      'API Service': ['10.96.0.1', '443'],
      'API server': [node.address, '6443'],
      kubelet: [node.address, '10250'],
      'kubelet on the bridge': [bridge, '10250'],
    };
    const expectReached = (pod: string, expected: readonly string[]) =>
      waitFor(`${pod} to reach only [${expected}]`, LIMIT_MS, async () => {
        for (const [title, target] of Object.entries(targets)) {
          const { code } = await inPod(cluster, pod)(['nc', '-w', '2', ...target, '-e', 'true']);
          assert.equal(code === 0, expected.includes(title), title);
          const explain = [join(projectRoot, 'weave'), 'npc', 'explain', `default/${pod}`];
          const { stdout } = await node.exec([...explain, ...target]);
          assert.match(stdout, code === 0 ? /\nallowed\n/ : /\ndenied\n/);
        }
        return true;
      });
    await expectReached('open', Object.keys(targets));
    await expectReached('closed', []);

    const [, rules = ''] = /```yaml\n( +egress:.*?) +```/s.exec(GUIDE) ?? [];
    await applyPolicy(parse(rules.replace('192.0.2.1', node.address)));
    await expectReached('closed', ['API Service', 'API server']);
  });
});
