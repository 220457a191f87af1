/**
 * Tests which API writes a router makes for its successor. cluster/full-nodes tests their effect.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { systemClock } from '../../../../core/clock.js';
import type { KubernetesApiRequest } from '../../../../kubernetes/client/client.js';
import { ANTI_AFFINITY_LABEL, RolloutApi } from '../../../../kubernetes/node/rollout-api.js';
import { RolloutCoordinator } from '../../../../kubernetes/node/rollout-coordinator.js';
import { TRIAL_PASSED_EXIT_CODE } from '../../../../kubernetes/options.js';
import { testEnv } from '../../../support/env.js';
import { problemLines } from '../../../support/problems.js';

const NAMESPACE = 'kube-system';
const READY = [{ type: 'Ready', status: 'True' }];
const UNSCHEDULABLE = [{ type: 'PodScheduled', status: 'False', reason: 'Unschedulable' }];

interface PodOptions {
  readonly revision?: string;
  readonly node?: string;
  readonly isScheduled?: boolean;
  readonly isExclusive?: boolean;
  readonly cpu?: string;
  readonly conditions?: readonly object[];
  /** The states of the ephemeral containers that test the pod `new`. */
  readonly trials?: readonly object[];
}

function router(name: string, options: PodOptions = {}) {
  const { revision = name, node = 'node-1', isScheduled = true, isExclusive = true } = options;
  const { cpu = '50m', conditions = READY, trials = [] } = options;
  const nodeSelectorTerms = [{ matchFields: [{ values: [node] }] }];
  const statuses = trials.map((state, index) => ({ name: `trial-new-${index + 1}`, state }));
  const labels = { name: 'weave-net', 'controller-revision-hash': revision };
  return {
    metadata: {
      name,
      namespace: NAMESPACE,
      labels: isExclusive ? { ...labels, [ANTI_AFFINITY_LABEL]: 'true' } : labels,
    },
    spec: {
      nodeName: isScheduled ? node : '',
      affinity: {
        nodeAffinity: { requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms } },
      },
      containers: [{ name: 'weave', image: revision, resources: { requests: { cpu } } }],
      ephemeralContainers: statuses,
    },
    status: { conditions, ephemeralContainerStatuses: statuses },
  };
}

const successor = (options: PodOptions = {}) =>
  router('new', { isScheduled: false, conditions: UNSCHEDULABLE, ...options });
const exited = (exitCode: number): object => ({ terminated: { exitCode } });
const TESTED = router('old', { trials: [exited(TRIAL_PASSED_EXIT_CODE)] });

/** Creates the coordinator of the pod `old`, on a node with one CPU and room for `maxPods` pods. */
function setUp(maxPods: number, pods: readonly ReturnType<typeof router>[], deadNode = '') {
  const writes: string[] = [];
  const requestJson = async ({
    method,
    path,
    query,
    body,
  }: KubernetesApiRequest): Promise<unknown> => {
    if (method === 'PATCH') {
      const change = /nominated|exclusive":\W?\w+|"Ready"|trial-new-\d/.exec(JSON.stringify(body));
      return writes.push(`${path.split('/').at(-2)} ${change?.[0].replaceAll('"', '')}`);
    }
    if (path.includes('/nodes/')) {
      const conditions = path.endsWith(`/${deadNode}`) ? [] : READY;
      return { status: { allocatable: { pods: `${maxPods}`, cpu: '1' }, conditions } };
    }
    const node = /spec.nodeName=([^,]*)/.exec(query?.get('fieldSelector') ?? '')?.[1];
    return { items: pods.filter(({ spec }) => node === undefined || spec.nodeName === node) };
  };
  let nowMs = 0;
  const env = testEnv({ clock: { ...systemClock, nowMs: () => (nowMs += 60_000) } });
  const options = { nodeName: 'node-1', namespace: NAMESPACE, podName: 'old' };
  const rollout = new RolloutCoordinator(options, new RolloutApi({ requestJson }, NAMESPACE), env);
  rollout.watchedResource.sink.replaceAll(pods.filter(({ spec }) => spec.nodeName === ''));
  return { rollout, writes, warning: () => problemLines(env.health).join() };
}

async function pollOnce(...args: Parameters<typeof setUp>) {
  const { rollout, writes, warning } = setUp(...args);
  await rollout.poll();
  return { writes, warning: warning() };
}

const ADMITTED = ['new nominated', 'new exclusive:null', 'old exclusive:null'];
const RETIRED = { writes: ['new nominated', 'old Ready'], warning: '' };

test('during a rolling update, the new pod may start alongside the old pod if the node has room for both', async () => {
  assert.deepEqual(await pollOnce(2, [router('old'), successor()]), {
    writes: ADMITTED,
    warning: '',
  });
});

test('a router restores the anti-affinity label on its scheduled replacement pod, and ignores pods for other nodes', async () => {
  const admitted = router('next', { isExclusive: false });
  const { writes } = await pollOnce(2, [router('old'), admitted, successor({ node: 'node-2' })]);
  assert.deepEqual(writes, ['next exclusive:true']);
});

test('on a full node, the old router pod is replaced only after a trial run of the new version succeeds', async () => {
  for (const [trials, writes, warning] of [
    [[], ['old trial-new-1'], /^$/],
    [[{ running: {} }], [], /^$/],
    [[{ waiting: { reason: 'ImagePullBackOff' } }], [], /cannot start \(ImagePullBackOff\)/],
    [[exited(0)], ['old trial-new-2'], /^$/],
    [[exited(1), exited(1), exited(1)], [], /logs old -c trial-new-3/],
    [[exited(1), exited(TRIAL_PASSED_EXIT_CODE)], RETIRED.writes, /^$/],
  ] as const) {
    const result = await pollOnce(1, [router('old', { trials }), successor()]);
    assert.deepEqual(result.writes, writes, JSON.stringify(trials));
    assert.match(result.warning, warning);
  }
});

test('the old router pod keeps running if its replacement could not be scheduled on the node', async () => {
  const { writes, warning } = await pollOnce(2, [TESTED, successor({ cpu: '2' })]);
  assert.deepEqual(writes, []);
  assert.match(warning, /would not fit .*insufficient cpu/);
  assert.deepEqual((await pollOnce(1, [TESTED, successor({ conditions: [] })])).writes, []);
});

test('a rolling update does not stop the old router to free resources while another live node has no working router', async () => {
  const broken = router('other', { revision: 'new', node: 'node-2', conditions: [] });
  const pods = [TESTED, successor(), broken];
  const { writes, warning } = await pollOnce(1, pods);
  assert.deepEqual(writes, []);
  assert.match(warning, /node node-2 is not ready/);
  assert.deepEqual(await pollOnce(1, pods, 'node-2'), RETIRED);
  assert.deepEqual(await pollOnce(1, [...pods, router('serving', { node: 'node-2' })]), RETIRED);
});

test('a terminating router pod waits for its replacement only if the node has room for both', async () => {
  for (const [maxPods, isWaiting, expected] of [
    [2, true, ADMITTED],
    [1, false, ['new nominated']],
  ] as const) {
    const { rollout, writes } = setUp(maxPods, [router('old'), successor()]);
    assert.equal(await rollout.shutDown(), isWaiting);
    assert.deepEqual(writes, expected);
  }
});
