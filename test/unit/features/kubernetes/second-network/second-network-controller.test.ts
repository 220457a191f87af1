/**
 * Tests connecting the pods of one node to the secondary network, with a fake runtime and API
 * server.
 */

import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import {
  type KubernetesApiRequest,
  KubernetesClient,
} from '../../../../../features/kubernetes/client/client.ts';
import type { ServiceEndpointSlice } from '../../../../../features/kubernetes/second-network/endpoint-slices.ts';
import type { PodCniOperations } from '../../../../../features/kubernetes/second-network/pod-connector.ts';
import { SecondNetworkController } from '../../../../../features/kubernetes/second-network/second-network-controller.ts';
import type { CniReply, CniRequest } from '../../../../../lib/api/cni-endpoint.ts';
import { Scope } from '../../../../../lib/core/scope.ts';
import type { AttachedPodInterface } from '../../../../../workloads/cni/pod-network.ts';
import { fake } from '../../../../support/context.ts';
import { testEnv } from '../../../../support/env.ts';
import { ContainerRuntime } from '../../../../support/fakes/container-runtime.ts';
import { KubernetesApi } from '../../../../support/fakes/kubernetes-api.ts';
import { holdFor, waitFor } from '../../../../support/wait.ts';

const LIMIT_MS = 20_000;
const NODE = 'node-a';
const STATIC_HASH = '0f1e2d3c4b5a46978877665544332211';

/**
 * A fake CNI service. The request for the pod `stuck` never completes, as if its address belonged
 * to an offline host.
 */
class Cni implements PodCniOperations {
  readonly counters = () => ({});
  readonly pods: AttachedPodInterface[] = [];
  /** Whether interfaces have no recorded pod, as on a kernel without per-port rules. */
  isAnonymous = false;
  connectedPods = () => this.pods;
  interfaceNames = () => ['lo', 'eth0'];
  lostAttachments = () => [];
  discardAttachment = async () => {};
  run = async ({ containerId, ifName, pod = '' }: CniRequest): Promise<CniReply> => {
    if (containerId === 'stuck') await new Promise(() => {});
    const given = { mac: '02:00:00:00:00:01', ips: ['198.18.0.1'] };
    const owner = this.isAnonymous ? '' : pod;
    this.pods.push({ network: 'weave', containerId, pod: owner, interface: ifName, ...given });
    return { result: {} };
  };
}

async function start(t: TestContext, names: readonly string[]) {
  const folder = mkdtempSync(join(tmpdir(), 'second-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const run = join(folder, '1/root/run');
  mkdirSync(join(run, 'crio'), { recursive: true });
  symlinkSync('1', join(folder, 'self'));
  const runtime = await ContainerRuntime.start(run, false);
  t.after(() => runtime.close());
  const api = KubernetesApi.start();
  t.after(() => api.down());
  api.put('nodes', { metadata: { name: NODE } });
  const env = testEnv();
  const network = new SecondNetworkController(
    fake({
      kubernetes: { nodeName: NODE },
      config: { procPath: folder },
      client: new KubernetesClient({ KUBE_API: api.url }),
      membership: { ownNode: () => ({ uid: 'uid-1' }) },
      env,
    }),
  );
  for (const name of names) {
    const uid = name === 'static' ? STATIC_HASH : name;
    const common = { uid, namespace: 'x', name, annotations: new Map<string, string>() };
    runtime.sandboxes.set(name, { ...common, id: name, netns: `/run/netns/${name}` });
  }
  network.pods.replaceAll(
    names.map((name) => ({
      metadata: {
        name,
        namespace: 'x',
        uid: name,
        annotations: {
          'weave.works/network': 'true',
          ...(name.startsWith('static') ? { 'kubernetes.io/config.mirror': STATIC_HASH } : {}),
        },
      },
      spec: {},
      status: { phase: 'Running' },
    })),
  );
  t.after(() => env.scheduler.stop());
  const cni = new Cni();
  network.begin(fake({ cni, names: null, env, scope: new Scope(env.log) }));
  return { api, cni, network };
}

test('a pod that is waiting for an address does not delay other pods', async (t) => {
  const { api, cni } = await start(t, ['stuck', 'a', 'b']);
  const hasStatus = (name: string): boolean =>
    api.patches.some(({ path }) => path.includes(`/pods/${name}/status`));
  await waitFor('the status of pods a and b', LIMIT_MS, () => hasStatus('a') && hasStatus('b'));
  assert.equal(cni.pods.length, 2);
});

test("a static pod's interface is not reported for a pod that copies its config hash", async (t) => {
  const { api } = await start(t, ['static-copy', 'static']);
  const patched = (): string[] => api.patches.map(({ path }) => path);
  await waitFor("the static pod's status", LIMIT_MS, () => patched().join().includes('/static/'));
  assert.doesNotMatch(patched().join(), /static-copy/);
});

test('without per-port firewall rules, the router asks the container runtime which pod owns an interface', async (t) => {
  const { api, cni } = await start(t, ['a']);
  cni.isAnonymous = true;
  const patchBodies = (): string => api.patches.map(({ body }) => body).join();
  await waitFor("the pod's network status", LIMIT_MS, () => patchBodies().includes('198.18.0.1'));
  await waitFor('the event', LIMIT_MS, () => api.events.length > 0);
  await holdFor(1_500);
  assert.equal(api.events.length, 1, 'the interface was added only once');
});

/** Creates a controller with one attached pod, whose EndpointSlice exists from an earlier run. */
function startWithSlice(procPath = '/proc') {
  const node = { uid: 'first' };
  const requests: string[] = [];
  const requestJson = async ({ method, path, body }: KubernetesApiRequest): Promise<unknown> => {
    if (method === 'GET') {
      return { items: [{ metadata: { namespace: 'x', name: 'earlier' } }] };
    }
    const slice = body?.value as ServiceEndpointSlice | undefined;
    if (path.includes('/endpointslices/'))
      requests.push(`${method} ${slice?.metadata.ownerReferences[0]?.uid ?? ''}`.trim());
    return {};
  };
  const env = testEnv();
  const network = new SecondNetworkController(
    fake({
      kubernetes: { nodeName: NODE },
      config: { procPath },
      client: { requestJson },
      membership: { ownNode: () => node },
      env,
    }),
  );
  const metadata = { name: 'a', namespace: 'x', uid: 'a' };
  network.pods.replaceAll([{ metadata, spec: {} }]);
  const cni = new Cni();
  const given = { interface: 'net1', mac: '02:00:00:00:00:01', ips: ['198.18.0.1'] };
  cni.pods.push({ network: 'weave', containerId: 'a', pod: 'a', ...given });
  const tasks: (() => unknown)[] = [];
  const every = (_ms: number, _name: string, task: () => unknown) => {
    tasks.push(task);
    return () => {};
  };
  network.begin(
    fake({ cni, names: null, env: { ...env, scheduler: { every } }, scope: new Scope(env.log) }),
  );
  const service = { metadata: { ...metadata, annotations: { 'weave.works/network': 'true' } } };
  return {
    node,
    network,
    health: env.health,
    listServices: () => network.watchedResources[1]?.sink.replaceAll([service]),
    async reconcile(): Promise<string[]> {
      network.handleConnected();
      for (const task of tasks) await task();
      return requests.splice(0);
    },
  };
}

test('EndpointSlices are left alone until the Services have been listed', async () => {
  const { listServices, reconcile } = startWithSlice();
  assert.deepEqual(await reconcile(), []);
  listServices();
  assert.deepEqual(await reconcile(), ['PATCH first', 'DELETE']);
});

test('EndpointSlices are written again after the Node object has been recreated', async () => {
  const { node, listServices, reconcile } = startWithSlice();
  listServices();
  await reconcile();
  node.uid = 'second';
  assert.deepEqual(await reconcile(), ['PATCH second']);
});

test('a missing container runtime is reported only while a pod needs it', async (t) => {
  const emptyProc = mkdtempSync(join(tmpdir(), 'second-'));
  t.after(() => rmSync(emptyProc, { recursive: true }));
  symlinkSync('1', join(emptyProc, 'self'));
  const { network, health, reconcile } = startWithSlice(emptyProc);
  const annotations = { 'weave.works/network': 'true' };
  const pod = { metadata: { name: 'b', namespace: 'x', uid: 'b', annotations }, spec: {} };
  network.pods.set(pod);
  await reconcile();
  assert.match(health.list()[0]?.message ?? '', /container runtime was not found/);
  network.pods.remove(pod);
  await reconcile();
  assert.deepEqual(health.list(), []);
});
