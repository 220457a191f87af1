/**
 * Tests that pod settings take effect through a real container runtime, and that pods start at the
 * first attempt after a reboot. kube-proxy's `--cluster-cidr` differs from the pods' range.
 *
 *   control plane ── node-1: pods client, limited and server
 *
 * @suite explore
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Cluster, manifestText } from '../support/cluster/cluster.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { requirePrograms } from '../support/cluster/programs.ts';
import {
  inPod,
  queryWebServer,
  readyPods,
  WEB_PORT,
  webPod,
  webService,
} from '../support/cluster/web.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { SAFETY_VIOLATION } from '../support/safety.ts';
import { holdFor, waitFor } from '../support/wait.ts';

const LIMIT_MS = 60_000;
const HOST_PORT = 18_080;
const PODS = ['client', 'limited', 'server'];
const FILE_BYTES = 1_000_000;
const BITS_PER_SECOND = 2_000_000;
const ANNOTATIONS = ['ingress', 'egress'].map((side) => [`kubernetes.io/${side}-bandwidth`, '2M']);
const ONLY_CLIENT = {
  apiVersion: 'networking.k8s.io/v1',
  kind: 'NetworkPolicy',
  metadata: { name: 'only-client' },
  spec: {
    podSelector: { matchLabels: { app: 'server' } },
    ingress: [{ from: [{ podSelector: { matchLabels: { app: 'client' } } }] }],
  },
};

/** Downloads a file from one pod to another, and returns the rate in bits per second. */
async function measureRate(cluster: Cluster, from: string, to: string): Promise<number> {
  const address = (await readyPods(cluster, [from])).get(from)?.status.podIP;
  await inPod(cluster, from)(['sh', '-c', `head -c ${FILE_BYTES} /dev/zero > /www/file`]);
  const download = `printf 'GET /file HTTP/1.0\\r\\n\\r\\n' | busybox nc ${address} ${WEB_PORT}`;
  const script = `cut -d' ' -f1 /proc/uptime; ${download} | wc -c; cut -d' ' -f1 /proc/uptime`;
  const { stdout } = await inPod(cluster, to)(['sh', '-c', script]);
  const [start = 0, bytes = 0, end = 0] = stdout.split('\n').map(Number);
  assert.ok(bytes > FILE_BYTES, stdout);
  return Math.round((bytes * 8) / (end - start));
}

test('pods start at the first attempt after a reboot, and their network settings take effect', async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  const lab = new Lab();
  t.after(() => lab.close());
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, { nodes: 1 });
    const [node] = cluster.nodes as [ClusterNode];
    await cluster.apply(manifestText('base/weave-net.yaml'));
    await cluster.waitRollout();
    const limited = {
      ...webPod('limited', node, { hostPort: HOST_PORT }),
      metadata: { name: 'limited', annotations: Object.fromEntries(ANNOTATIONS) },
    };
    const others = [webPod('client', node), webPod('server', node)];
    await cluster.apply([limited, ...others, webService('server'), ONLY_CLIENT]);
    await readyPods(cluster, PODS);

    const before = await cluster.containersOn(node);
    await node.powerOff();
    await node.boot();
    await cluster.waitReboot(node, before);
    const columns = 'custom-columns=:reason,:message';
    const events = await cluster.kubectlOk('get', 'events', '-o', columns);
    assert.match(events, /SandboxChanged/);
    assert.doesNotMatch(events, /FailedCreatePodSandBox|FailedKillPod/);

    for (const [from, to] of [
      ['limited', 'client'],
      ['client', 'limited'],
    ] as const) {
      const rate = await measureRate(cluster, from, to);
      t.diagnostic(`${from} to ${to}: ${rate} bit/s`);
      assert.ok(rate < 1.1 * BITS_PER_SECOND && rate > BITS_PER_SECOND / 4, `${rate} bit/s`);
    }
    const outside = await queryWebServer((argv) => cluster.run(argv), node.address, HOST_PORT);
    assert.equal(outside.by, 'limited');

    const path = 'jsonpath={.spec.clusterIP}';
    const service = await cluster.kubectlOk('get', 'service', 'server', '-o', path);
    const query = (pod: string) => queryWebServer(inPod(cluster, pod), service);
    await waitFor('the Service', LIMIT_MS, async () => (await query('client')).by === 'server');
    t.diagnostic(`the server sees the client as ${(await query('client')).client}`);
    assert.equal((await query('limited')).by, '', SAFETY_VIOLATION);

    const status = async () => {
      const exec = ['exec', '-n', 'kube-system', await cluster.podOn(node), '--'];
      return (await cluster.kubectl(...exec, 'weave', '--local', 'status')).stdout;
    };
    const warning = /removed the host ports of these pods: default\/limited\b/;
    // The router warns after two checks, which are 30 s apart.
    await holdFor(65_000);
    assert.doesNotMatch(await status(), warning);
    assert.equal((await node.exec(['nft', 'flush', 'ruleset'])).code, 0);
    await waitFor('the warning', 2 * LIMIT_MS, async () => warning.test(await status()), 5000);
    await cluster.kubectlOk('delete', 'pod', 'limited');
    await cluster.apply([limited]);
    await readyPods(cluster, ['limited']);
    await waitFor('the repair', LIMIT_MS, async () => !warning.test(await status()), 5000);
    const again = await queryWebServer((argv) => cluster.run(argv), node.address, HOST_PORT);
    assert.equal(again.by, 'limited');
  });
});
