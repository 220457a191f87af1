/**
 * Tests a node whose router starts before kube-proxy, and one that founds a second ring. On
 * node-1, kube-proxy starts first. The gateway drops packets for Services, as the Internet does.
 *
 *   gateway ── br0 ┬─ node-1
 *                  └─ node-2, which joins later
 *
 * @safety
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { Cluster, manifestText } from '../support/cluster/cluster.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { requirePrograms } from '../support/cluster/programs.ts';
import { inPod, queryWebServer, readyPods, WEB_PORT, webPod } from '../support/cluster/web.ts';
import { reportDuration } from '../support/durations.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { holdFor, waitFor } from '../support/wait.ts';

const LIMIT_MS = 120_000;
const CLOSE_MESH_PORT = `table inet closed {
  chain in { type filter hook input priority -10; tcp dport 6783 drop; tcp sport 6783 drop; }
}`;

const shell = async (node: ClusterNode, script: string): Promise<string> =>
  (await node.exec(['sh', '-c', script])).stdout;

const readRouterLog = (node: ClusterNode): Promise<string> =>
  shell(node, 'cat /var/log/pods/*weave-net*/weave/*.log');

async function isConnected(node: ClusterNode): Promise<boolean> {
  const request = 'GET /status/connections HTTP/1.0\\r\\nHost: localhost\\r\\n\\r\\n';
  const script = `(printf '${request}'; sleep 0.2) | busybox nc 127.0.0.1 6784`;
  return (await shell(node, script)).includes('established');
}

async function bootRouterFirst(t: TestContext, node: ClusterNode, event: string): Promise<void> {
  await node.boot({ holdsProxy: true });
  const isDialling = async () => (await shell(node, 'ss -Htn dst 10.96.0.1')).includes('SYN-SENT');
  await waitFor("the router's first request", LIMIT_MS, isDialling, 500);
  // Let the backoff reach its maximum.
  await holdFor(20_000);
  await node.configureProxy();
  await node.waitProxyRules();
  const startMs = performance.now();
  await waitFor('a connection', LIMIT_MS, () => isConnected(node));
  const elapsedMs = Math.round(performance.now() - startMs);
  reportDuration('connect-after-kube-proxy', elapsedMs);
  t.diagnostic(`${event}: connected ${elapsedMs} ms after kube-proxy's rules`);
  assert.doesNotMatch(await readRouterLog(node), /assuming quorum|renumbered/);
}

async function waitUntilPodsTalk(cluster: Cluster): Promise<void> {
  const canTalk = async (): Promise<boolean> => {
    const pods = await readyPods(cluster, ['a', 'b']);
    const reaches = async (from: string, to: string): Promise<boolean> => {
      const address = pods.get(to)?.status.podIP ?? '';
      return (await queryWebServer(inPod(cluster, from), address, WEB_PORT)).by === to;
    };
    return (await reaches('a', 'b')) && (await reaches('b', 'a'));
  };
  await waitFor('the pods to reach each other', LIMIT_MS, canTalk, 1000);
}

test('a node joins and reboots ahead of kube-proxy, and never uses a second ring', async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  const lab = new Lab();
  t.after(() => lab.close());
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, {
      nodes: 1,
      spares: 1,
      nftables: ['node-1'],
    });
    const [first, second] = [...cluster.nodes, ...cluster.spares] as [ClusterNode, ClusterNode];
    await cluster.run(['ip', 'route', 'add', 'blackhole', '10.96.0.0/12']);
    await cluster.apply(manifestText('base/weave-net.yaml'));
    await cluster.waitRollout();
    await cluster.apply([webPod('a', first)]);

    await bootRouterFirst(t, second, 'join');
    await cluster.apply([webPod('b', second)]);
    await waitUntilPodsTalk(cluster);
    await second.powerOff();
    await bootRouterFirst(t, second, 'reboot');
    await waitUntilPodsTalk(cluster);

    // A new machine that is cut off is told that it is the only node.
    await second.powerOff();
    second.replace();
    const daemonSet = ['-nkube-system', 'ds/weave-net'];
    const updateStrategy = { type: 'OnDelete', rollingUpdate: null };
    await cluster.kubectlOk(
      'patch',
      ...daemonSet,
      '-p',
      JSON.stringify({ spec: { updateStrategy } }),
    );
    await cluster.kubectlOk('set', 'env', ...daemonSet, 'IPALLOC_INIT=consensus=1');
    await cluster.kubectlOk('delete', 'node', second.name);
    const onNode = `--field-selector=spec.nodeName=${second.name}`;
    await cluster.kubectlOk('delete', 'pods', '-A', onNode, '--force', '--wait=false');
    await first.exec(['nft', CLOSE_MESH_PORT]);
    await second.boot();
    await cluster.apply([webPod('b', second)]);
    await waitFor('the router', LIMIT_MS, async () => (await readRouterLog(second)) !== '', 1000);
    await holdFor(20_000);
    const address = await cluster.kubectlOk('get', 'pod', 'b', '-o', 'jsonpath={.status.podIP}');
    assert.equal(address, '', 'the node used a ring that no other node has confirmed');

    await first.exec(['nft', 'delete table inet closed']);
    await waitUntilPodsTalk(cluster);
    for (const node of [first, second]) {
      const path = 'jsonpath={.metadata.annotations.weave-net/bridge-address}';
      await waitFor(`the published address of ${node.name}`, LIMIT_MS, async () => {
        const published = await cluster.kubectlOk('get', 'node', node.name, '-o', path);
        return (await shell(node, 'ip address show weave')).includes(` ${published}/`);
      });
    }
  });
});
