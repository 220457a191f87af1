/**
 * Tests migrating a Weave Net 2 cluster to this version node by node, and back. Pods must keep
 * running and keep their addresses. The test prints how long traffic is interrupted. It requires
 * the Weave Net 2 binaries `weaver` and `weaveutil` in the same directory.
 *
 *   pod a ── node-1 (migrated first) ══ node-2 (migrated second) ── pod b
 *
 * @tools busybox ethtool iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { copyFileSync, existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { test } from 'node:test';
import { Cluster, isReady, manifestText } from '../support/cluster/cluster.ts';
import { BUSYBOX_IMAGE } from '../support/cluster/images.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { requirePrograms } from '../support/cluster/programs.ts';
import { Lab } from '../support/lab/lab.ts';
import { REAL_ROUTER_VARIABLE } from '../support/lab/real-router.ts';
import { requireTun } from '../support/requirements.ts';
import { PingStream, pingArguments } from '../support/traffic/ping-stream.ts';
import { projectRoot } from '../support/vectors.ts';
import { waitFor } from '../support/wait.ts';

const LIMIT_MS = 120_000;
const MIGRATION_GUIDE = readFileSync(join(projectRoot, 'docs/migration.md'), 'utf8');
const PREFIX = '/var/lib/weave/weave-net';
const MANIFEST = manifestText('base/weave-net.yaml');
/** The manifest with the OnDelete update strategy, as docs/migration.md recommends. */
const ON_DELETE_MANIFEST = MANIFEST.replace('type: RollingUpdate', 'type: OnDelete').replace(
  /^ *rollingUpdate:.*?maxUnavailable:[^\n]*\n/ms,
  '',
);

/**
 * Returns a DaemonSet that runs the Weave Net 2 router.
 * @param peers The addresses of all nodes.
 */
function legacyDaemonSet(weaver: string, peers: readonly string[]): object {
  const script = [
    'export PATH=/usr/sbin:/usr/bin:/sbin:/bin CHECKPOINT_DISABLE=1',
    // Weave Net 2 writes a marker file to its working directory to detect restarts.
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

/** Installs the CNI plugin and its configuration in the same way as the Weave Net 2 pod. */
function installLegacyPlugin(node: ClusterNode, weaveutil: string): void {
  for (const name of ['weave-net', 'weave-ipam']) {
    const path = node.path(`/opt/cni/bin/${name}`);
    // This version installs symlinks. Remove them first so that the copy does not follow them.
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

test('a Weave Net 2 cluster can be migrated node by node and rolled back', async (t) => {
  const programs = requirePrograms(t);
  const weaver = process.env[REAL_ROUTER_VARIABLE];
  if (programs === null || !requireTun(t)) return;
  const weaveutil = join(dirname(weaver ?? '/'), 'weaveutil');
  if (weaver === undefined || !existsSync(weaveutil)) {
    t.skip(`requires ${REAL_ROUTER_VARIABLE}, with weaveutil in the same directory`);
    return;
  }
  const lab = Lab.forTest(t);
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, { nodes: 2 });
    const [first, second] = cluster.nodes as [ClusterNode, ClusterNode];
    const legacy = legacyDaemonSet(
      weaver,
      cluster.nodes.map(({ address }) => address),
    );
    for (const node of cluster.nodes) installLegacyPlugin(node, weaveutil);
    await cluster.apply([legacy, pod('a', first.name), pod('b', second.name)]);
    // `kubectl rollout status` does not support the OnDelete strategy, so wait for each pod.
    for (const node of cluster.nodes) await cluster.podOn(node);
    const before = await addressesOf(cluster);
    const [a = '', b = ''] = ['a', 'b'].map((name) => before.get(name));
    const ping = async (from: string, to: string): Promise<boolean> =>
      (await cluster.kubectl('exec', from, '--', 'ping', '-c', '1', '-W', '1', to)).code === 0;
    await waitFor('b from a', LIMIT_MS, () => ping('a', b));
    // Create the peer list that Weave Net 2 normally stores in its ConfigMap.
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
      await cluster.podOn(node);
      await waitFor('b from a', LIMIT_MS, () => ping('a', b));
      const { ms } = stream.longestPause(sinceMs);
      t.diagnostic(`${what} on ${node.name}: no answer for ${ms} ms`);
    };
    assert.notEqual(ON_DELETE_MANIFEST, MANIFEST);
    await cluster.apply(ON_DELETE_MANIFEST);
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
    // Switching back to rolling updates must not restart any pod.
    await cluster.apply(MANIFEST);
    assert.equal(await cluster.podOn(first), router);

    // Roll back to Weave Net 2, following docs/migration.md.
    for (const node of cluster.nodes) installLegacyPlugin(node, weaveutil);
    await cluster.apply([legacy]);
    for (const node of cluster.nodes) await replace(node, 'Weave Net 2');
    const commands = MIGRATION_GUIDE.match(/(?<=kubectl debug .*\\\n +)\S.*/g) ?? [];
    assert.equal(commands.length, 2);
    for (const node of cluster.nodes) {
      for (const command of commands)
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
