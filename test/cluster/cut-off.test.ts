/**
 * Tests a node whose mesh ports are closed, in a cluster of two nodes and then of three. Its pods
 * wait only after a boot, and only if the other nodes reach each other.
 *
 *   control plane ┬─ node-1: pod a
 *                 ├─ node-2: pod b; the switch drops its mesh traffic
 *                 └─ node-3, which joins later
 *
 * @suite explore
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Cluster, isReady, KUBECTL_INTERVAL_MS, manifestText } from '../support/cluster/cluster.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { requirePrograms } from '../support/cluster/programs.ts';
import { inPod, queryWebServer, readyPods, WEB_PORT, webPod } from '../support/cluster/web.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { waitFor } from '../support/wait.ts';

/** It exceeds the two minutes for which the CNI plugin retries after a boot. */
const LIMIT_MS = 180_000;
const SYSTEM = ['-n', 'kube-system'];
const REASON = /this node reaches no other node; .*port 6783/;

const until = <T>(what: string, probe: () => Promise<T | false | null | undefined>): Promise<T> =>
  waitFor(what, LIMIT_MS, probe, 4 * KUBECTL_INTERVAL_MS);

async function closePorts(cluster: Cluster, { address }: ClusterNode): Promise<void> {
  const rules = ['saddr', 'daddr'].flatMap((side) =>
    ['sport', 'dport'].map(
      (port) => `ip ${side} ${address} meta l4proto { tcp, udp } th ${port} 6783-6806 drop`,
    ),
  );
  const chain = ['type filter hook forward priority 0', ...rules].join('\n');
  const input = `table bridge cut {\nchain forward {\n${chain}\n}\n}\n`;
  const { code, stderr } = await cluster.run(['nft', '-f', '-'], { input });
  assert.equal(code, 0, stderr);
}

const openPorts = (cluster: Cluster) => cluster.run(['nft', 'delete table bridge cut']);

/** Waits until the nodes' conditions have the given values, in the order of the nodes' names. */
function waitIsolated(cluster: Cluster, expected: string): Promise<boolean> {
  const path = 'jsonpath={.items[*].status.conditions[?(@.type=="WeaveNetIsolated")].status}';
  return until(`the conditions ${expected}`, async () => {
    assert.equal(await cluster.kubectlOk('get', 'nodes', '-o', path), expected);
    return true;
  });
}

async function routerPod(cluster: Cluster, node: ClusterNode) {
  const pods = await cluster.pods('kube-system', 'name=weave-net');
  return pods.find(({ spec }) => spec.nodeName === node.name) ?? assert.fail('no router pod');
}

async function weave(cluster: Cluster, node: ClusterNode, command: string): Promise<string> {
  const { name } = (await routerPod(cluster, node)).metadata;
  const { stdout, stderr } = await cluster.kubectl('exec', ...SYSTEM, name, '--', 'weave', command);
  return stdout + stderr;
}

const addressOf = async (cluster: Cluster, name: string): Promise<string> =>
  (await readyPods(cluster, [name])).get(name)?.status.podIP ?? '';

const waitTraffic = (cluster: Cluster) =>
  until('traffic from a to b', async () => {
    const address = await addressOf(cluster, 'b');
    return (await queryWebServer(inPod(cluster, 'a'), address, WEB_PORT)).by === 'b';
  });

/** Returns the node's containers from before the reboot. */
async function reboot(cluster: Cluster, node: ClusterNode): Promise<ReadonlySet<string>> {
  const before = await cluster.containersOn(node);
  await node.powerOff();
  await node.boot();
  return before;
}

/** Adds a Ready pod with the given address, on a Node that has no kubelet to correct its status. */
async function forgePod(cluster: Cluster, node: ClusterNode, podIP: string): Promise<void> {
  const pod = webPod('twin', node) as { spec: object };
  const metadata = { name: 'other', labels: { 'kubernetes.io/os': 'windows' } };
  const conditions = [{ type: 'Ready', status: 'True' }];
  await cluster.apply([
    { apiVersion: 'v1', kind: 'Node', metadata, status: { conditions } },
    { ...pod, spec: { ...pod.spec, nodeName: 'other' } },
  ]);
  const patch = JSON.stringify({ status: { phase: 'Running', podIP, conditions } });
  await cluster.kubectlOk('patch', 'pod', 'twin', '--subresource=status', '-p', patch);
}

test('a cut-off node is reported, and starts no pods after a boot if it alone is at fault', async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  const lab = Lab.forTest(t);
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, { nodes: 2, spares: 1 });
    const [first, second] = cluster.nodes as [ClusterNode, ClusterNode];
    const [third] = cluster.spares as [ClusterNode];
    await cluster.apply(manifestText('base/weave-net.yaml'));
    await cluster.waitRollout();
    await cluster.apply([webPod('a', first), webPod('b', second)]);
    await waitTraffic(cluster);

    await t.test('of two nodes, the rebooted one starts its pods, and both report it', async () => {
      await closePorts(cluster, second);
      await cluster.waitReboot(second, await reboot(cluster, second));
      await waitIsolated(cluster, 'True True');
      await until('the event', async () =>
        /Warning +Isolated .*weave-net/.test(await cluster.kubectlOk('describe', 'node', 'node-2')),
      );
    });

    await t.test('of three nodes, one whose router restarts keeps starting pods', async () => {
      await third.boot();
      await waitIsolated(cluster, 'False True False');
      await cluster.podOn(third);
      await cluster.kubectlOk('delete', 'pod', ...SYSTEM, await cluster.podOn(second));
      await cluster.podOn(second);
      await cluster.apply([webPod('c', second)]);
      await readyPods(cluster, ['c']);
    });

    await t.test('of three nodes, the rebooted one waits until the ports are open', async () => {
      const before = await reboot(cluster, second);
      for (const command of ['status', 'doctor'])
        await until(command, async () => REASON.test(await weave(cluster, second, command)));
      t.diagnostic(await weave(cluster, second, 'doctor'));
      await until("the pod's event", async () =>
        REASON.test(await cluster.kubectlOk('describe', 'pod', 'b')),
      );
      assert.deepEqual((await cluster.pods('default', 'app in (b,c)')).map(isReady), [
        false,
        false,
      ]);
      assert.ok(!isReady(await routerPod(cluster, second)));
      await openPorts(cluster);
      await cluster.waitReboot(second, before);
      await waitTraffic(cluster);
      await waitIsolated(cluster, 'False False False');
      assert.doesNotMatch(await weave(cluster, second, 'doctor'), /FAULT/);
    });

    await t.test('two Ready pods with one address are a fault', async () => {
      const address = await addressOf(cluster, 'a');
      await forgePod(cluster, first, address);
      const text = `the pods default/a and default/twin both have the address ${address}`;
      await until('the fault', async () => (await weave(cluster, first, 'status')).includes(text));
      assert.match(await weave(cluster, first, 'doctor'), new RegExp(`FAULT .*${text}`));
    });
  });
});
