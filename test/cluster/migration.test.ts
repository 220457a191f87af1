/**
 * A cluster of Weave Net 2 with the original's router in its pods becomes one of this version, node
 * by node. Pods and their addresses stay; for how long they cannot reach each other is printed.
 * Needs the original's programs `weaver` and `weaveutil` in one folder.
 *
 *   pod a ── node-1: original, then ours ══ node-2: likewise, later ── pod b
 *
 * @tools busybox cni-plugins ethtool iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { copyFileSync, existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { test } from 'node:test';
import { Cluster, isReady, manifestText } from '../support/cluster/cluster.js';
import { BUSYBOX_IMAGE } from '../support/cluster/images.js';
import type { ClusterNode } from '../support/cluster/node.js';
import { requirePrograms } from '../support/cluster/programs.js';
import { Lab } from '../support/lab/lab.js';
import { REAL_ROUTER_VARIABLE } from '../support/lab/real-router.js';
import { requireTun } from '../support/requirements.js';
import { PingStream, pingArguments } from '../support/traffic/ping-stream.js';
import { projectRoot } from '../support/vectors.js';
import { waitFor } from '../support/wait.js';

const LIMIT_MS = 120_000;
const MIGRATION_GUIDE = readFileSync(join(projectRoot, 'docs/migration.md'), 'utf8');
const PREFIX = '/var/lib/weave/weave-net';
const MANIFEST = manifestText('base/weave-net.yaml');
/** As docs/migration.md says: pods are replaced when they are deleted. */
const BY_HAND = MANIFEST.replace('type: RollingUpdate', 'type: OnDelete').replace(
  /^ *rollingUpdate:.*?maxUnavailable:[^\n]*\n/ms,
  '',
);

/** @param peers addresses of all nodes. */
function originalDaemonSet(weaver: string, peers: readonly string[]): object {
  const script = [
    'export PATH=/usr/sbin:/usr/bin:/sbin:/bin CHECKPOINT_DISABLE=1',
    // It leaves a file there by which it knows that it ran before.
    'cd /run',
    `name=$(${weaver} --print-peer-name --host-root=/ --db-prefix=${PREFIX})`,
    `exec ${weaver} --name="$name" --nickname="$HOSTNAME" --port=6783 --no-fastdp --datapath= ` +
      `--docker-api= --no-dns --http-addr=127.0.0.1:6784 --db-prefix=${PREFIX} --host-root=/ ` +
      `--ipalloc-range=10.32.0.0/12 --ipalloc-init=consensus=${peers.length} ${peers.join(' ')}`,
  ].join('\n');
  const fieldRef = { apiVersion: 'v1', fieldPath: 'spec.nodeName' };
  return {
    apiVersion: 'apps/v1',
    kind: 'DaemonSet',
    metadata: { name: 'weave-net', namespace: 'kube-system', labels: { name: 'weave-net' } },
    spec: {
      selector: { matchLabels: { name: 'weave-net' } },
      updateStrategy: { type: 'OnDelete' },
      template: {
        metadata: { labels: { name: 'weave-net' } },
        spec: {
          hostNetwork: true,
          hostPID: true,
          terminationGracePeriodSeconds: 5,
          tolerations: [{ operator: 'Exists' }],
          containers: [
            {
              name: 'weave',
              image: BUSYBOX_IMAGE,
              command: ['chroot', '/host', 'sh', '-c', script],
              env: [{ name: 'HOSTNAME', valueFrom: { fieldRef } }],
              readinessProbe: { httpGet: { host: '127.0.0.1', path: '/status', port: 6784 } },
              securityContext: { privileged: true },
              volumeMounts: [
                { name: 'host', mountPath: '/host', mountPropagation: 'HostToContainer' },
              ],
            },
          ],
          volumes: [{ name: 'host', hostPath: { path: '/' } }],
        },
      },
    },
  };
}

/** The plugin and its configuration, as the original's pod writes them. */
function installOriginalPlugin(node: ClusterNode, weaveutil: string): void {
  for (const name of ['weave-net', 'weave-ipam']) {
    const path = node.path(`/opt/cni/bin/${name}`);
    // Ours are links, which the original replaces.
    rmSync(path, { force: true });
    copyFileSync(weaveutil, path);
  }
  const plugins = [
    { name: 'weave', type: 'weave-net', hairpinMode: true },
    { type: 'portmap', capabilities: { portMappings: true }, snat: true },
  ];
  const conflist = { cniVersion: '0.3.0', name: 'weave', plugins };
  writeFileSync(node.path('/etc/cni/net.d/10-weave.conflist'), JSON.stringify(conflist));
}

const pod = (name: string, nodeName: string): object => ({
  apiVersion: 'v1',
  kind: 'Pod',
  metadata: { name },
  spec: {
    nodeName,
    terminationGracePeriodSeconds: 0,
    containers: [{ name: 'main', image: BUSYBOX_IMAGE, command: ['sleep', '1000000'] }],
  },
});

async function addressesOf(cluster: Cluster): Promise<Map<string, string>> {
  return await waitFor('pods', LIMIT_MS, async () => {
    const text = await cluster.kubectlOk('get', 'pods', '-o', 'json');
    const { items } = JSON.parse(text) as { items: Parameters<typeof isReady>[0][] };
    if (items.length < 2 || !items.every(isReady)) return null;
    return new Map(items.map(({ metadata, status }) => [metadata.name, status.podIP ?? '']));
  });
}

test('a cluster of Weave Net 2 is replaced node by node', async (t) => {
  const programs = requirePrograms(t);
  const weaver = process.env[REAL_ROUTER_VARIABLE];
  if (programs === null || !requireTun(t)) return;
  const weaveutil = join(dirname(weaver ?? '/'), 'weaveutil');
  if (weaver === undefined || !existsSync(weaveutil)) {
    t.skip(`needs the original's router in ${REAL_ROUTER_VARIABLE}, and weaveutil beside it`);
    return;
  }
  const lab = Lab.forTest(t);
  await lab.explain(t, async () => {
    const cluster = await Cluster.start(lab, programs, { nodes: 2 });
    const [first, second] = cluster.nodes as [ClusterNode, ClusterNode];
    const original = originalDaemonSet(
      weaver,
      cluster.nodes.map(({ address }) => address),
    );
    for (const node of cluster.nodes) installOriginalPlugin(node, weaveutil);
    await cluster.apply([original, pod('a', first.name), pod('b', second.name)]);
    // kubectl knows no rollout of pods that are replaced by hand.
    for (const node of cluster.nodes)
      await waitFor('the original', LIMIT_MS, () => cluster.podOn(node));
    const before = await addressesOf(cluster);
    const [a = '', b = ''] = ['a', 'b'].map((name) => before.get(name));
    const ping = async (from: string, to: string): Promise<boolean> =>
      (await cluster.kubectl('exec', from, '--', 'ping', '-c', '1', '-W', '1', to)).code === 0;
    await waitFor('b from a', LIMIT_MS, () => ping('a', b));
    // The original records its peers itself.
    const peers = await Promise.all(
      cluster.nodes.map(async (node) => {
        const { stdout } = await node.exec(['cat', '/sys/class/net/weave/address']);
        return { PeerName: stdout.trim(), NodeName: node.name };
      }),
    );
    const annotations = { 'kube-peers.weave.works/peers': JSON.stringify({ Peers: peers }) };
    await cluster.apply([
      {
        apiVersion: 'v1',
        kind: 'ConfigMap',
        metadata: { name: 'weave-net', namespace: 'kube-system', annotations },
      },
    ]);

    const stream = new PingStream(first.start(pingArguments(b), 'ping'));
    await waitFor('answers', LIMIT_MS, () => stream.answered().length > 10);
    const replace = async (node: ClusterNode, what: string): Promise<void> => {
      const sinceMs = Date.now();
      const old = await cluster.podOn(node);
      await cluster.kubectlOk('delete', 'pod', '-n', 'kube-system', old);
      await waitFor(`pod on ${node.name}`, LIMIT_MS, () => cluster.podOn(node));
      await waitFor('b from a', LIMIT_MS, () => ping('a', b));
      const { ms } = stream.longestPause(sinceMs);
      t.diagnostic(`${what} on ${node.name}: no answer for ${ms} ms`);
    };
    assert.notEqual(BY_HAND, MANIFEST);
    await cluster.apply(BY_HAND);
    for (const node of cluster.nodes) await replace(node, 'this version');
    assert.deepEqual(await addressesOf(cluster), before);
    const router = await cluster.podOn(first);
    const status = ['/home/weave/weave', '--local', 'status', 'ipam'];
    const shares = await cluster.kubectlOk(
      'exec',
      '-n',
      'kube-system',
      router,
      '-c',
      'weave',
      '--',
      ...status,
    );
    assert.match(shares, /node-1.*\n.*node-2/s);
    // From now on updates are as usual, and this one changes no pod.
    await cluster.apply(MANIFEST);
    assert.equal(await cluster.podOn(first), router);

    // And back, as docs/migration.md says.
    for (const node of cluster.nodes) installOriginalPlugin(node, weaveutil);
    await cluster.apply([original]);
    for (const node of cluster.nodes) await replace(node, 'the original');
    const [command = ''] = /nft '[^']+'/.exec(MIGRATION_GUIDE) ?? [];
    for (const node of cluster.nodes) {
      assert.equal((await node.exec(['sh', '-c', command])).code, 0, command);
      const { stdout } = await node.exec(['nft', 'list', 'tables']);
      assert.doesNotMatch(stdout, /weave/);
    }
    assert.ok(await ping('a', b));
    stream.stop();
    assert.deepEqual(await addressesOf(cluster), before);
    assert.ok(await ping('b', a));
  });
});
