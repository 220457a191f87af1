/**
 * Tests rolling updates on a node that is full in each way that the scheduler knows. A pod with a
 * PodDisruptionBudget fills the node, and a second pod is waiting for any room that becomes free.
 *
 *   control plane ── node-1: pods weave-net, web and filler; the pod waiter is pending
 *
 * @suite explore
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Cluster, KUBECTL_INTERVAL_MS, manifestText } from '../support/cluster/cluster.ts';
import { BUSYBOX_IMAGE } from '../support/cluster/images.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { requirePrograms } from '../support/cluster/programs.ts';
import { queryWebServer, readyPods, WEB_PORT, webPod } from '../support/cluster/web.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';
import { waitFor } from '../support/wait.ts';

const LIMIT_MS = 120_000;
const MAX_PODS = 5;
const DAEMON_SET = ['-n', 'kube-system', 'ds/weave-net'];
const DEVICE = 'example.com/device';
/** The router's requests in this test, in millicores, bytes and devices. */
const REQUESTS = { cpu: 50, memory: 2 ** 27, 'ephemeral-storage': 2 ** 20, [DEVICE]: 1 };
type Resource = keyof typeof REQUESTS;

const quantity = (resource: string, amount: number): string =>
  resource === 'cpu' ? `${amount}m` : `${amount}`;

/** Returns a container's `resources`. An extended resource needs a limit equal to its request. */
function resourcesOf(amounts: Partial<typeof REQUESTS>): object {
  const entries = Object.entries(amounts).map(([name, amount]) => [name, quantity(name, amount)]);
  const limits = entries.filter(([name]) => name === DEVICE);
  return { requests: Object.fromEntries(entries), limits: Object.fromEntries(limits) };
}

const userPod = (name: string, amounts: Partial<typeof REQUESTS> = {}): object => ({
  apiVersion: 'v1',
  kind: 'Pod',
  metadata: { name, labels: { role: 'load' } },
  spec: {
    terminationGracePeriodSeconds: 1,
    containers: [{ name: 'main', image: BUSYBOX_IMAGE, resources: resourcesOf(amounts) }],
  },
});

const BUDGET = {
  apiVersion: 'policy/v1',
  kind: 'PodDisruptionBudget',
  metadata: { name: 'all' },
  spec: { minAvailable: MAX_PODS, selector: {} },
};

class FullNode {
  readonly #cluster: Cluster;
  readonly #node: ClusterNode;

  constructor(cluster: Cluster) {
    this.#cluster = cluster;
    this.#node = cluster.nodes[0] as ClusterNode;
  }

  async install(): Promise<void> {
    const cluster = this.#cluster;
    const status = JSON.stringify({ status: { capacity: { [DEVICE]: '2' } } });
    await cluster.kubectlOk('patch', 'node', this.#node.name, '--subresource=status', '-p', status);
    const manifest = manifestText('base/weave-net.yaml')
      .replace(/resources:\n +requests: .*/, `resources: ${JSON.stringify(resourcesOf(REQUESTS))}`)
      .replace('minReadySeconds: 5', 'minReadySeconds: 0');
    await cluster.apply(manifest);
    await cluster.waitRollout();
    await cluster.apply([BUDGET, webPod('web', this.#node)]);
    await readyPods(cluster, ['web']);
  }

  /** Replaces the user pods with pods that use up a resource, and adds a pod that waits for it. */
  async fill(resource: Resource | 'pods'): Promise<void> {
    const cluster = this.#cluster;
    await cluster.kubectlOk('delete', 'pods', '-l', 'role=load');
    if (resource === 'pods') {
      const names = Array.from({ length: MAX_PODS - 2 }, (_, index) => `filler-${index}`);
      await cluster.apply(names.map((name) => userPod(name)));
      await readyPods(cluster, names);
      return await cluster.apply([userPod('waiter')]);
    }
    const { status } = JSON.parse(await cluster.kubectlOk('get', 'node', 'node-1', '-o', 'json'));
    const text: string = status.allocatable[resource];
    const factor = resource === 'cpu' ? 1000 : text.endsWith('Ki') ? 1024 : 1;
    const free = Number.parseInt(text, 10) * factor - REQUESTS[resource];
    await cluster.apply([userPod('filler', { [resource]: free })]);
    await readyPods(cluster, ['filler']);
    await cluster.apply([userPod('waiter', { [resource]: 1 })]);
  }

  /** Runs `action`, and asserts that no user pod was evicted, restarted or scheduled meanwhile. */
  async undisturbed(action: () => Promise<unknown>): Promise<void> {
    const columns = '.metadata.uid,.metadata.name,.metadata.deletionTimestamp,.spec.nodeName';
    const format = `${columns},.status.containerStatuses[*].containerID`.replace(/(^|,)/g, '$1:');
    const list = () => this.#cluster.kubectlOk('get', 'pods', '-o', `custom-columns=${format}`);
    const before = await list();
    await action();
    assert.equal(await list(), before);
    const address = (await readyPods(this.#cluster, ['web'])).get('web')?.status.podIP ?? '';
    const response = await queryWebServer((argv) => this.#node.exec(argv), address, WEB_PORT);
    assert.equal(response.by, 'web');
  }

  /** Runs a kubectl command that must replace the router's pod, and waits for the new pod. */
  replaceRouter(...args: string[]): Promise<void> {
    return this.undisturbed(async () => {
      const old = await this.#cluster.podOn(this.#node);
      await this.#cluster.kubectlOk(...args);
      await this.#cluster.waitRollout();
      assert.notEqual(await this.#cluster.podOn(this.#node), old);
    });
  }

  /** Runs a kubectl command whose rollout must stop with `warning`, and rolls it back. */
  rejectRollout(warning: RegExp, ...args: string[]): Promise<void> {
    return this.undisturbed(async () => {
      const cluster = this.#cluster;
      const old = await cluster.podOn(this.#node);
      await cluster.kubectlOk(...args);
      const hasWarned = async (): Promise<boolean> =>
        warning.test(await cluster.kubectlOk('logs', '-n', 'kube-system', old, '-c', 'weave'));
      await waitFor(`the warning ${warning}`, LIMIT_MS, hasWarned, 4 * KUBECTL_INTERVAL_MS);
      await cluster.kubectlOk('rollout', 'undo', ...DAEMON_SET);
      await cluster.waitRollout();
      assert.equal(await cluster.podOn(this.#node), old);
    });
  }
}

test('updating Weave Net on a full node evicts no pod, and a new pod that cannot fit leaves the old router running', async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  const lab = Lab.forTest(t);
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, { nodes: 1, maxPods: MAX_PODS });
    const node = new FullNode(cluster);
    await node.install();
    const restart = ['rollout', 'restart', ...DAEMON_SET];
    const step = async (name: string, action: () => Promise<void>): Promise<void> => {
      const startMs = Date.now();
      await action();
      t.diagnostic(`${name}: ${Date.now() - startMs} ms`);
    };

    await step('a rolling update replaces the router on a node with spare capacity', () =>
      node.replaceRouter(...restart),
    );
    const log = await cluster.kubectlOk('logs', ...DAEMON_SET);
    assert.match(log, /taking over from the running router/);

    for (const resource of ['cpu', 'memory', 'ephemeral-storage', DEVICE, 'pods'] as const) {
      await node.fill(resource);
      await step(
        `a rolling update replaces the router on a node that has run out of ${resource}`,
        () => node.replaceRouter(...restart),
      );
    }

    const grow = ['set', 'resources', ...DAEMON_SET, '--requests=cpu=1000'];
    await step('excessive request', () => node.rejectRollout(/would not fit/, ...grow));

    const deletion = ['delete', 'pods', '-n', 'kube-system', '-l', 'name=weave-net'];
    await step('the router is replaced when its pod is deleted', () =>
      node.replaceRouter(...deletion),
    );
  });
});
