/**
 * Tests Weave Net as a secondary pod network, using a fake container runtime and API server.
 *
 *   API server, runtime, [h1 node-a] ── pods with the annotation get net1
 */
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import {
  type PodInterface,
  parsePodInterfaces,
} from '../../../features/kubernetes/client/second-network-annotation.ts';
import type { Sandbox } from '../../../features/kubernetes/runtime/cri-client.ts';
import { e2e } from '../../support/e2e.ts';
import { ContainerRuntime } from '../../support/fakes/container-runtime.ts';
import { KubernetesApi } from '../../support/fakes/kubernetes-api.ts';
import type { Host } from '../../support/lab/host.ts';
import { KubeNode } from '../../support/lab/kube-node.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';

const LIMIT_MS = 60_000;
const ENVIRONMENT = { SECOND_NETWORK: '1', IPALLOC_RANGE: '', EXPECT_NPC: '1' };

class Pods {
  readonly #lab: Lab;
  readonly #api: KubernetesApi;

  /**
   * Creates each pod's namespace and primary interface up front, because the node cannot see
   * namespaces created after it starts.
   */
  constructor(lab: Lab, api: KubernetesApi, names: readonly string[]) {
    this.#lab = lab;
    this.#api = api;
    for (const name of names) {
      const links = ['link add eth0 type veth peer name other', 'link set eth0 up'];
      lab.ip(lab.addNetns(name), links);
    }
  }

  add(name: string, annotation: string, hasStarted = false): Sandbox {
    const netns = `${this.#lab.prefix}-${name}`;
    const annotations = { 'weave.works/network': annotation };
    this.#api.put('pods', {
      metadata: { name, namespace: 'shop', uid: `uid-${name}`, annotations },
      spec: { nodeName: 'node-a' },
      status: { phase: hasStarted ? 'Running' : 'Pending' },
    } as never);
    return {
      id: `${name}-id`,
      uid: `uid-${name}`,
      namespace: 'shop',
      name,
      annotations: new Map(Object.entries(annotations)),
      netns: `/run/netns/${netns}`,
    };
  }

  /** Returns the condition most recently patched into the pod's status. */
  condition(name: string): { readonly status: string; readonly message: string } | undefined {
    const path = `/api/v1/namespaces/shop/pods/${name}/status`;
    const last = this.#api.patches.filter((patch) => patch.path === path).at(-1);
    return last === undefined ? undefined : JSON.parse(last.body).status.conditions[0];
  }

  interfaces(name: string): readonly PodInterface[] {
    const condition = this.condition(name);
    return condition === undefined
      ? []
      : parsePodInterfaces([{ type: 'weave.works/network', ...condition }]);
  }

  async links({ netns }: Sandbox): Promise<string> {
    const argv = ['ip', '-o', 'address'];
    return (await this.#lab.exec(netns?.split('/').at(-1) ?? '', argv)).stdout;
  }
}

e2e(
  'annotated pods get a secondary interface before their containers start',
  [],
  async (lab, t) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    const api = KubernetesApi.start({ netns: h1.netns });
    t.after(() => api.down());
    api.put('nodes', { metadata: { name: 'node-a' } });
    const runtime = await ContainerRuntime.start('/run', true);
    t.after(() => runtime.close());
    const pods = new Pods(lab, api, ['early', 'first', 'second', 'greedy']);
    // This pod is already running when the annotation is added.
    const early = pods.add('early', 'true', true);
    await runtime.run(early);
    const node = new KubeNode(h1, 'node-a', api.url);
    node.start(ENVIRONMENT);
    await waitFor('the NRI plugin to register', LIMIT_MS, () => runtime.plugins === 1);
    const first = pods.add('first', 'true');
    // The router is still starting.
    assert.equal((await runtime.run(first)).refusal, null);
    await waitFor('the container to be created', LIMIT_MS, async () => {
      const { refusal } = await runtime.createContainer(first);
      assert.match(refusal ?? 'waiting for', /waiting for/);
      return refusal === null;
    });
    assert.match(await pods.links(first), /net1 +inet 198\.18\.\d+\.\d+\/16/);
    await waitFor(
      'the pod condition to become True',
      LIMIT_MS,
      () => pods.condition('first')?.status === 'True',
    );
    const [net1] = pods.interfaces('first');
    assert.equal(net1?.interface, 'net1');
    assert.ok((await pods.links(first)).includes(`inet ${net1?.ips[0]}/16`));
    await waitFor('the early pod', LIMIT_MS, () => pods.condition('early')?.status === 'True');
    await waitFor('the event about the early pod', LIMIT_MS, () =>
      /NetworkLate: the interface net1 \(198\.18\..*\) was added after/.test(api.events.join('\n')),
    );

    // Request a Service IP, which is outside the range and would make that Service unreachable.
    const greedy = pods.add('greedy', '10.96.0.1');
    await runtime.run(greedy);
    const outside = /10\.96\.0\.1 is not in 198\.18\.0\.0\/16, the range of this network/;
    assert.match((await runtime.createContainer(greedy)).refusal ?? '', outside);
    await waitFor('the Kubernetes event', LIMIT_MS, () => outside.test(api.events.join('\n')));
    await waitFor('the greedy pod', LIMIT_MS, () => pods.condition('greedy')?.status === 'False');
    assert.doesNotMatch(await pods.links(greedy), /net1/);

    // Request an address that is in use. The request succeeds once the address is released.
    const second = pods.add('second', `${net1?.ips[0]}, 02:00:00:00:00:07, lan0`);
    await runtime.run(second);
    assert.match((await runtime.createContainer(second)).refusal ?? '', /in use|taken|already/);
    await runtime.stop(first);
    lab.removeNetns(first.netns?.split('/').at(-1) ?? '');
    api.remove('pods', { metadata: { name: 'first', namespace: 'shop' } });
    await waitFor('the free address', LIMIT_MS, async () => {
      return (await runtime.createContainer(second)).refusal === null;
    });
    await waitFor(
      "the second pod's network status",
      LIMIT_MS,
      () => pods.interfaces('second').length > 0,
    );
    assert.deepEqual(pods.interfaces('second'), [
      { interface: 'lan0', mac: '02:00:00:00:00:07', ips: net1?.ips },
    ]);

    // In secondary mode, no CNI files are installed and the Node object is not modified.
    await waitFor('readiness', LIMIT_MS, () => node.readiness('pod') === 'ok');
    assert.ok(!existsSync(join(node.root, 'etc')) && !existsSync(join(node.root, 'opt')));
    assert.deepEqual(
      api.patches.filter(({ path }) => path.includes('/nodes/')),
      [],
    );
    assert.equal(await node.bridgeAddress(), '');
  },
);

e2e(
  'without runtime hooks, pods get their secondary interface shortly after starting',
  [],
  async (lab, t) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    const api = KubernetesApi.start({ netns: h1.netns });
    t.after(() => api.down());
    api.put('nodes', { metadata: { name: 'node-a' } });
    const runtime = await ContainerRuntime.start('/run', false);
    t.after(() => runtime.close());
    const pods = new Pods(lab, api, ['one', 'wrong']);
    const node = new KubeNode(h1, 'node-a', api.url);
    // Disable port security, as on a kernel without nftables bridge support.
    node.start({ ...ENVIRONMENT, EXPECT_NPC: '0', WEAVE_PORT_SECURITY: 'off' });
    await waitFor('readiness', LIMIT_MS, () => node.readiness('pod') === 'ok');
    const firstPod = pods.add('one', 'true');
    await runtime.run(firstPod);
    const startedMs = performance.now();
    await waitFor('net1 in the pod', LIMIT_MS, async () =>
      (await pods.links(firstPod)).includes('net1'),
    );
    t.diagnostic(`after ${Math.round(performance.now() - startedMs)} ms`);
    await waitFor(
      'the pod condition to become True',
      LIMIT_MS,
      () => pods.condition('one')?.status === 'True',
    );
    assert.ok(
      (await pods.links(firstPod)).includes(`inet ${pods.interfaces('one')[0]?.ips[0]}/16`),
    );
    const wrong = pods.add('wrong', 'net1/x');
    await runtime.run(wrong);
    await waitFor(
      'the pod condition to become False',
      LIMIT_MS,
      () => pods.condition('wrong')?.status === 'False',
    );
    assert.match(pods.condition('wrong')?.message ?? '', /expected "true", or an IP address/);
    assert.match((await h1.api('GET', '/status')).body, /Connected: 1 \(1 waiting\)/);
  },
);

e2e('pods in two clusters reach each other over a shared secondary network', [], async (lab, t) => {
  const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
  const runtime = await ContainerRuntime.start('/run', false);
  t.after(() => runtime.close());
  const started = [];
  for (const [index, host] of hosts.entries()) {
    const name = `node-${index}`;
    const api = KubernetesApi.start({ netns: host.netns });
    t.after(() => api.down());
    api.put('nodes', { metadata: { name } });
    const pods = new Pods(lab, api, [`pod-${index}`]);
    const node = new KubeNode(host, name, api.url);
    // The second cluster is configured with a peer in the first.
    const peers = index === 0 ? '' : ` ${hosts[0].address}`;
    const EXTRA_ARGS = `--name ${host.name} --proc-path /proc${peers}`;
    node.start({ ...ENVIRONMENT, EXPECT_NPC: '0', EXTRA_ARGS });
    await waitFor(`readiness of ${name}`, LIMIT_MS, () => node.readiness('pod') === 'ok');
    started.push({ api, pods, name });
  }
  const ips: string[] = [];
  for (const [index, { pods }] of started.entries()) {
    const name = `pod-${index}`;
    await runtime.run(pods.add(name, 'true'));
    await waitFor(`interface of ${name}`, LIMIT_MS, () => pods.interfaces(name).length > 0);
    ips.push(pods.interfaces(name)[0]?.ips[0] ?? '');
  }
  const ping = ['ping', '-c', '1', '-W', '1', ips[1] ?? ''];
  const isReached = async () => (await lab.exec(`${lab.prefix}-pod-0`, ping)).code === 0;
  await waitFor('a ping between clusters', LIMIT_MS, isReached);
  // Adding a node updates the targets without dropping the peer in the other cluster.
  started[1]?.api.put('nodes', {
    metadata: { name: 'node-2' },
    status: { addresses: [{ type: 'InternalIP', address: '198.51.100.77' }] },
  } as never);
  await waitFor('the new peers', LIMIT_MS, async () => {
    const { stdout } = await hosts[1].weave('status', 'targets');
    return stdout.includes('198.51.100.77') && stdout.includes(hosts[0].address);
  });
});
