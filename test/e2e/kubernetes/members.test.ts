/**
 * Tests that the Kubernetes Secret decides the network password of real routers.
 *
 *   API server, [h1 node-a] ──┬── [h2 node-b]
 *                             └── [h3, a worker outside the cluster]
 */

import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import type { TestContext } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { SigningKey } from '../../../lib/core/crypto/host-key.ts';
import {
  formatNetworkPassword,
  parseNetworkPassword,
} from '../../../lib/core/crypto/network-password.ts';
import { e2e } from '../../support/e2e.ts';
import { fasterClock } from '../../support/fakes/fast-clock.ts';
import { KubernetesApi, type StoredObject } from '../../support/fakes/kubernetes-api.ts';
import type { Host } from '../../support/lab/host.ts';
import { KubeNode, logOf } from '../../support/lab/kube-node.ts';
import type { BackgroundProcess, Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';

const LIMIT_MS = 90_000;
const PASSWORD_SECRET = 'kube-system/weave-password/password';
const PEERS_ANNOTATION = 'kube-peers.weave.works/peers';

interface Fixture {
  readonly api: KubernetesApi;
  readonly hosts: readonly [Host, Host, Host];
  readonly nodes: readonly [KubeNode, KubeNode];
  readonly pods: readonly [BackgroundProcess, BackgroundProcess];
  /** Returns the password in the Secret. */
  readonly stored: () => string;
}

function putNode(api: KubernetesApi, name: string, address: string): void {
  const status = {
    addresses: [{ type: 'InternalIP', address }],
    conditions: [{ type: 'Ready', status: 'True' }],
  };
  api.put('nodes', { metadata: { name }, status } as StoredObject);
}

function putSecret(api: KubernetesApi, password: string | null, rotation?: object): void {
  const annotations = rotation && { 'weave-net/rotation': JSON.stringify(rotation) };
  const data = password === null ? {} : { password: btoa(password) };
  api.put('secrets', { metadata: { name: 'weave-password', annotations }, data } as StoredObject);
}

/** Starts a new cluster of two nodes, and waits until both are ready. */
async function startCluster(lab: Lab, t: TestContext, env = {}): Promise<Fixture> {
  const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
  const [h1, h2] = hosts;
  const api = KubernetesApi.start({ netns: h1.netns });
  t.after(() => api.down());
  putSecret(api, null);
  const url = api.url.replace('127.0.0.1', h1.address);
  const nodes = [new KubeNode(h1, 'node-a', url), new KubeNode(h2, 'node-b', url)] as const;
  for (const { name, host } of nodes) putNode(api, name, host.address);
  const start = (node: KubeNode): BackgroundProcess => node.start({ PASSWORD_SECRET, ...env });
  const pods = [start(nodes[0]), start(nodes[1])] as const;
  await waitFor('readiness', LIMIT_MS, () => nodes.every((node) => node.readiness('pod') === 'ok'));
  const stored = (): string => {
    const [secret] = api.list('secrets') as unknown as { data: { password?: string } }[];
    return atob(secret?.data.password ?? '');
  };
  return { api, hosts, nodes, pods, stored };
}

const countInLog = (pod: BackgroundProcess, text: string): number =>
  logOf(pod).split(text).length - 1;

e2e('rotations go through the Secret, and an outside worker survives them', [], async (lab, t) => {
  const { api, hosts, pods, stored } = await startCluster(lab, t);
  const [h1, h2, h3] = hosts;
  const first = stored();
  assert.match(first, /^weave3-/);
  assert.equal((await h1.report()).Router.ProtocolMinVersion, 3, 'Weave Net 2 is refused');
  const [token = ''] = /weave-\S+/.exec(await h1.weaveOk('join-token')) ?? [];
  const config = `${h3.folder}/empty.yaml`;
  writeFileSync(config, '');
  await h3.weaveOk(
    ...['join', h1.address, token, '--name', h3.name, '--socket', h3.socketPath],
    ...['--docker-api=', '--no-expose', '--no-dns'],
    ...['--db-prefix', `${h3.folder}/db`, '--log-file', `${h3.folder}/log`],
    ...['--password-file', `${h3.folder}/password`, '--config', config],
  );
  await h3.waitEstablished(h1);
  await h3.waitEstablished(h2);
  const countClosedSessions = (): Promise<number[]> =>
    Promise.all(hosts.map(async (host) => (await host.report()).Router.TerminationCount));
  const closed = await countClosedSessions();

  api.forbidden = 'secrets';
  const refused = await h1.weave('password', 'rotate', '--yes');
  assert.match(refused.stderr, /cannot change the network password: the Secret .* cannot be read/);
  api.forbidden = null;

  await h1.weaveOk('password', 'rotate', '--yes');
  const second = stored();
  assert.notEqual(second, first);
  await waitFor('the new password on node-b', LIMIT_MS, () =>
    logOf(pods[1]).includes('read the new network password'),
  );
  putSecret(api, first);
  await waitFor('the repair of the Secret', LIMIT_MS, () => stored() === second);

  // Leave the Secret as a node would if it crashed before publishing its snapshot.
  const { psk, caSeed } = parseNetworkPassword(encodeUtf8(second));
  const third = formatNetworkPassword(psk, new Uint8Array(32).fill(3));
  putSecret(api, third, {
    previousCaKey: new SigningKey(caSeed).publicKey.toHex(),
    removedPeers: [],
  });
  await waitFor('the interrupted rotation to complete', LIMIT_MS, () =>
    pods.some((pod) => logOf(pod).includes('completing an interrupted rotation')),
  );
  await waitFor(
    'node-b to become an admin',
    LIMIT_MS,
    async () => (await h2.weave('join-token')).code === 0,
  );
  await h2.weaveOk('password', 'rotate', '--yes');
  assert.notEqual(stored(), third);
  assert.deepEqual(await countClosedSessions(), closed);

  await h2.weaveOk('remove', '--yes', h3.name);
  await h3.weaveOk('stop');
  for (const pod of pods) {
    assert.equal(countInLog(pod, 'membership records have not arrived'), 0);
    for (const password of [first, second, third]) assert.equal(countInLog(pod, password), 0);
  }
});

e2e(
  'a deleted node is removed once no Weave Net 2 node is left, and rejoins if it registers again',
  [],
  async (lab, t) => {
    const { api, hosts, pods, stored } = await startCluster(lab, t, fasterClock(4));
    const [h1, h2, h3] = hosts;
    const first = stored();
    await waitFor('both nodes in the peer list', LIMIT_MS, () => {
      const record = JSON.stringify(api.list('configmaps'));
      return record.includes(h1.name) && record.includes(h2.name);
    });
    // A Weave Net 2 node is listed in the ConfigMap, but has no certificate.
    putNode(api, 'legacy', h3.address);
    const [record] = api.list('configmaps') as unknown as [
      StoredObject & { metadata: { annotations: Record<string, string> } },
    ];
    const { Peers } = JSON.parse(record.metadata.annotations[PEERS_ANNOTATION] ?? '');
    Peers.push({ PeerName: '00:00:00:00:00:01', NodeName: 'legacy' });
    record.metadata.annotations[PEERS_ANNOTATION] = JSON.stringify({ Peers });
    api.put('configmaps', record);

    api.remove('nodes', { metadata: { name: 'node-b' } });
    await waitFor('the warning', LIMIT_MS, () =>
      /still have access to the network \(node-b\).*Weave Net 2.*\(legacy\)/.test(logOf(pods[0])),
    );
    assert.equal(stored(), first);

    api.remove('nodes', { metadata: { name: 'legacy' } });
    await waitFor('the rotation', LIMIT_MS, () => stored() !== first);
    await waitFor(
      'the session to close',
      LIMIT_MS,
      async () => !(await h1.weaveOk('status', 'connections')).includes('established'),
    );
    assert.equal(countInLog(pods[1], 'membership records have not arrived'), 0);

    putNode(api, 'node-b', h2.address);
    await waitFor('the peer to reconnect', LIMIT_MS, async () =>
      (await h1.weaveOk('status', 'connections')).includes('established'),
    );
  },
);

e2e(
  'without a password in the Secret, a node restarts from its saved state and a new node waits',
  [],
  async (lab, t) => {
    const { api, hosts, nodes, pods, stored } = await startCluster(lab, t);
    const [h1, h2, h3] = hosts;
    const password = stored();
    const findProblems = async (host: Host): Promise<string> => (await host.weave('status')).stdout;
    api.remove('secrets', { metadata: { name: 'weave-password' } });
    await waitFor('the fault', LIMIT_MS, async () =>
      /weave-password does not exist/.test(await findProblems(h1)),
    );

    // Restart both routers, so that neither has ever seen the password in the Secret. The kubelet
    // omits the variable if the Secret is missing, and passes an empty value on.
    for (const pod of pods) pod.kill('SIGTERM');
    await Promise.all(pods.map(({ ended }) => ended));
    const env = { PASSWORD_SECRET, LABEL: 'restarted' };
    nodes[0].start(env);
    nodes[1].start({ ...env, WEAVE_PASSWORD: '' });
    await waitFor('readiness', LIMIT_MS, () =>
      nodes.every((node) => node.readiness('restarted') === 'ok'),
    );
    await h1.waitEstablished(h2);
    for (const host of [h1, h2]) {
      assert.equal((await host.report()).Router.Encryption, true);
      await waitFor('the fault after the restart', LIMIT_MS, async () =>
        /weave-password does not exist/.test(await findProblems(host)),
      );
    }

    putNode(api, 'node-c', h3.address);
    const added = new KubeNode(h3, 'node-c', api.url.replace('127.0.0.1', h1.address));
    added.start({ PASSWORD_SECRET, WEAVE_PASSWORD: '' });
    await waitFor('the advice', LIMIT_MS, () =>
      /create secret generic/.test(added.readiness('pod')),
    );
    for (const command of ['status', 'doctor']) {
      const output = await added.weaveInPod('pod', command);
      assert.match(output, /create secret generic/);
      assert.doesNotMatch(output, /weave launch/);
    }
    putSecret(api, '');
    await waitFor('the new node', LIMIT_MS, () => added.readiness('pod') === 'ok');
    await h3.waitEstablished(h1);
    assert.equal(stored(), password);
  },
);
