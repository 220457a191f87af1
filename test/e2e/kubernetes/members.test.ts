/**
 * Tests that the Kubernetes Secret and the network password stay in sync.
 *
 *   API server, [h1 node-a] 198.51.100.1 ── switch ── 198.51.100.2 [h2, any other member]
 */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { e2e } from '../../support/e2e.js';
import { KubernetesApi, type StoredObject } from '../../support/fakes/kubernetes-api.js';
import type { Host } from '../../support/lab/host.js';
import { KUBE_PASSWORD, KubeNode } from '../../support/lab/kube-node.js';
import { switchedHosts } from '../../support/lab/topologies.js';
import { waitFor } from '../../support/wait.js';

const LIMIT_MS = 60_000;

e2e(
  'a removed node rejoins the network by reading the rotated password from the Kubernetes Secret',
  [],
  async (lab, t) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    const api = KubernetesApi.start({ netns: h1.netns });
    t.after(() => api.down());
    api.put('nodes', { metadata: { name: 'node-a' } });
    const store = (password: string): void => {
      const data = { password: Buffer.from(password).toString('base64') };
      api.put('secrets', { metadata: { name: 'weave-password' }, data } as StoredObject);
    };
    const stored = (): string => {
      const [secret] = api.list('secrets') as unknown as { data: { password: string } }[];
      return Buffer.from(secret?.data.password ?? '', 'base64').toString('utf8');
    };
    store(KUBE_PASSWORD);
    const file = join(h2.folder, 'password');
    writeFileSync(file, `${KUBE_PASSWORD}\n`, { mode: 0o600 });
    const newest = (): string => readFileSync(file, 'utf8').trim();
    await h2.startRouter({ args: ['--password-file', file, '--ipalloc-range', '10.44.0.0/16'] });

    const node = new KubeNode(h1, 'node-a', api.url);
    const secret = 'kube-system/weave-password/password';
    const start = () => node.start({ KUBE_PEERS: h2.address, PASSWORD_SECRET: secret });
    const pod = start();
    await waitFor('readiness', LIMIT_MS, () => node.readiness('pod') === 'ok');
    await h2.weaveOk('password', 'rotate');
    assert.notEqual(newest(), KUBE_PASSWORD);
    await waitFor('the newest password in the secret', LIMIT_MS, () => stored() === newest());

    // Remove the node by mistake, and store the new password as the other nodes in a real cluster
    // would.
    await h2.weaveOk('remove', '--yes', h1.name);
    store(newest());
    assert.equal(await pod.ended, 0, 'the kubelet starts it again');
    start();
    await waitFor('its return', LIMIT_MS, () => node.readiness('pod') === 'ok');
    await h2.waitEstablished(h1);
  },
);
