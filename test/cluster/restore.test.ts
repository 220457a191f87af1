/**
 * Tests restoring etcd from a backup. The resource version passes its previous value before the
 * router reconnects, so the router cannot detect the restore from version numbers.
 *
 *   control plane ── node-1: pods client and server
 *
 * @suite explore
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Cluster, manifestText } from '../support/cluster/cluster.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { requirePrograms } from '../support/cluster/programs.ts';
import { inPod, queryWebServer, readyPods, WEB_PORT, webPod } from '../support/cluster/web.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { waitFor, waitForProtection } from '../support/wait.ts';

const LIMIT_MS = 60_000;
const CHANGES = 500;

const policy = (name: string, ingress: readonly object[]): object => ({
  apiVersion: 'networking.k8s.io/v1',
  kind: 'NetworkPolicy',
  metadata: { name },
  spec: { podSelector: {}, policyTypes: ['Ingress'], ingress },
});

test('a network policy stops applying when etcd is restored from a backup that predates it', async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  const lab = new Lab();
  t.after(() => lab.close());
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, { nodes: 1 });
    const [node] = cluster.nodes as [ClusterNode];
    await cluster.apply(manifestText('base/weave-net.yaml'));
    await cluster.waitRollout();
    await cluster.apply([webPod('client', node), webPod('server', node), policy('closed', [])]);
    const pods = await readyPods(cluster, ['client', 'server']);
    const address = pods.get('server')?.status.podIP ?? '';
    const client = inPod(cluster, 'client');
    const isOpen = async (): Promise<boolean> => {
      assert.equal((await queryWebServer(client, '127.0.0.1', WEB_PORT)).by, 'client');
      return (await queryWebServer(client, address, WEB_PORT)).by === 'server';
    };
    const version = async (): Promise<number> => {
      const list = await cluster.kubectlOk('get', '--raw', '/api/v1/configmaps?limit=1');
      return Number(JSON.parse(list).metadata.resourceVersion);
    };
    await cluster.backUp();
    await cluster.apply([policy('open', [{}])]);
    await waitFor('the new policy', LIMIT_MS, isOpen);
    const before = await version();
    await cluster.restore(CHANGES);
    assert.ok((await version()) > before);
    await waitForProtection('the policies of the backup', LIMIT_MS, async () => !(await isOpen()));
  });
});
