/**
 * Tests that pods reach the nodes of another home at their InternalIP. Both homes use one subnet.
 *
 *   br0 ┬─ node-1 198.51.100.1                       the control plane
 *       ├─ NAT ─┬─ node-2 192.168.1.2                metrics-server
 *       │       └─ another machine at 192.168.1.3
 *       ├─ NAT ─── node-3 192.168.1.3
 *       └─ NAT ─── node-4 192.168.1.3                joins last
 *
 * @tools busybox iptables kubernetes openssl tcpdump
 */
import assert from 'node:assert/strict';
import { dirname, join } from 'node:path';
import { test } from 'node:test';
import type { Ip } from '../../lib/core/ip.ts';
import { Cluster, KUBECTL_INTERVAL_MS, manifestText } from '../support/cluster/cluster.ts';
import { buildProgramImage } from '../support/cluster/images.ts';
import { addHomeLan, GATEWAY_NUMBER, NETWORKS } from '../support/cluster/networks.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { buildExtras, findProgram, requirePrograms } from '../support/cluster/programs.ts';
import {
  type CommandRunner,
  queryWebServer,
  readyPods,
  serveCommand,
  WEB_PORT,
  webPod,
} from '../support/cluster/web.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { captureReadable, MARKER } from '../support/underlay-capture.ts';
import { projectRoot } from '../support/vectors.ts';
import { waitFor } from '../support/wait.ts';

const LIMIT_MS = 240_000;
const METRICS_IMAGE = 'gcr.io/k8s-staging-metrics-server/metrics-server:master';
const HOST_PORT = 18_080;

const eventually = <T>(what: string, probe: () => Promise<T | false>): Promise<T> =>
  waitFor(what, LIMIT_MS, probe, KUBECTL_INTERVAL_MS);

/** Runs commands in a pod's network namespace, because the API server cannot reach the homes. */
const inPodOn =
  (node: ClusterNode, name: string): CommandRunner =>
  (argv) => {
    const script = `for file in $(grep -ls '^HOSTNAME=${name}$' -z /proc/[0-9]*/environ); do
      exec nsenter --net="$(dirname "$file")/ns/net" "$@"; done; exit 1`;
    return node.exec(['sh', '-c', script, 'sh', ...argv]);
  };

test('pods reach the nodes behind another NAT, and never another machine', async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  buildExtras('metrics-server');
  const metricsServer = findProgram('metrics-server');
  if (metricsServer === null) return t.skip('requires Go, to build metrics-server');
  const lab = Lab.forTest(t);
  const gateway = `${lab.prefix}-gateway`;
  await lab.withLogsOnFailure(t, async () => {
    const host = (n: number): Ip => `192.168.1.${n === GATEWAY_NUMBER ? 1 : Math.min(n, 3)}` as Ip;
    const cluster = await Cluster.start(lab, programs, {
      nodes: 3,
      spares: 1,
      controlPlaneOnNode: true,
      images: (folder) => [buildProgramImage(folder, metricsServer, [METRICS_IMAGE])],
      lanOf: (number, addRouter) =>
        number === 1
          ? { netns: gateway, networks: [NETWORKS[4]] }
          : addHomeLan(lab, addRouter(), host),
    });
    const nodes = [...cluster.nodes, ...cluster.spares];
    const [, two, three, four] = nodes as [ClusterNode, ClusterNode, ClusterNode, ClusterNode];
    const [home, outsider] = [`${lab.prefix}-nat-2`, lab.addNetns('outsider')];
    lab.addVethPair({ netns: home, device: 'outsider' }, { netns: outsider, device: 'eth0' }, 1500);
    lab.ip(home, ['link set outsider master br0']);
    lab.ip(outsider, [`addr add ${three.address}/24 dev eth0`]);
    const serve = serveCommand('outsider', join(lab.folder, 'outsider'), HOST_PORT);
    lab.start(outsider, ['sh', '-c', serve], { label: 'outsider' });
    await cluster.apply(manifestText('base/weave-net.yaml'));
    await cluster.waitRollout('weave-net', LIMIT_MS);
    const nameOf = ({ name }: ClusterNode): string => MARKER + name.replace('-', '');
    const addPods = async (all: readonly ClusterNode[]): Promise<void> => {
      await cluster.apply(all.map((node) => webPod(nameOf(node), node, { hostPort: HOST_PORT })));
      await readyPods(cluster, all.map(nameOf));
    };
    await addPods(cluster.nodes);
    const ask = async (from: ClusterNode, to: string, port = HOST_PORT): Promise<string> =>
      (await queryWebServer(inPodOn(from, nameOf(from)), to, port)).by;
    const expectReached = (from: ClusterNode, to: ClusterNode) =>
      eventually(`${from.name} to reach ${to.name}`, async () => {
        const by = await ask(from, to.address);
        return by === nameOf(to);
      });

    await t.test("each pod reaches each other node's host port, encrypted", async () => {
      const fromNode = await queryWebServer((argv) => two.exec(argv), three.address, HOST_PORT);
      assert.equal(fromNode.by, 'outsider');
      const seen = await captureReadable(lab, gateway, '198.51.100.255', async () => {
        for (const from of cluster.nodes)
          for (const to of cluster.nodes.filter((node) => node !== from))
            await expectReached(from, to);
      });
      assert.deepEqual(seen, []);
    });

    await t.test('kubectl top shows every node, with no patch for addresses', async () => {
      const manifests = join(dirname(metricsServer), 'manifests');
      await cluster.kubectlOk('apply', '-k', manifests);
      const patch = [
        { op: 'add', path: '/spec/template/spec/nodeName', value: two.name },
        {
          op: 'add',
          path: '/spec/template/spec/containers/0/args/-',
          value: '--kubelet-insecure-tls',
        },
      ];
      await cluster.kubectlOk(
        '-n',
        'kube-system',
        'patch',
        'deploy/metrics-server',
        '--type=json',
        '-p',
        JSON.stringify(patch),
      );
      const table = await eventually('metrics', async () => {
        const text = await cluster.kubectlOk('top', 'nodes');
        for (const { name } of cluster.nodes)
          assert.match(text, new RegExp(`^${name} +\\d+m`, 'm'));
        return text;
      });
      t.diagnostic(table);
      await cluster.kubectlOk('delete', '-k', manifests, '--wait=false');
    });

    await t.test('an address that two nodes share is refused and reported', async () => {
      await four.boot();
      await addPods([four]);
      await eventually('a report', async () => {
        const { stdout } = await two.exec([join(projectRoot, 'weave'), 'status']);
        return /192\.168\.1\.3 is shared by node-3, node-4/.test(stdout.replace(/\s+/g, ' '));
      });
      assert.equal(await ask(two, three.address), '');
      const pods = await readyPods(cluster, [nameOf(four)]);
      assert.equal(
        await ask(two, pods.get(nameOf(four))?.status.podIP ?? '', WEB_PORT),
        nameOf(four),
      );
      for (const from of [three, four]) await expectReached(from, two);
    });
  });
});
