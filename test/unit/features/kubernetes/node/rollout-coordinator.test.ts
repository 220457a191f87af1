/**
 * Tests which API writes a router makes for its successor. cluster/full-nodes tests their effect.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate, setTimeout } from 'node:timers/promises';
import type { KubernetesApiRequest } from '../../../../../features/kubernetes/client/client.ts';
import {
  ANTI_AFFINITY_LABEL,
  RolloutApi,
} from '../../../../../features/kubernetes/node/rollout-api.ts';
import { RolloutCoordinator } from '../../../../../features/kubernetes/node/rollout-coordinator.ts';
import { systemClock } from '../../../../../lib/core/clock.ts';
import { formatProblem } from '../../../../../lib/core/problem.ts';
import { testEnv } from '../../../../support/env.ts';

const NAMESPACE = 'kube-system';
const MIN_READY_S = 30;
const readyFor = (seconds: number) => [
  {
    type: 'Ready',
    status: 'True',
    lastTransitionTime: new Date(Date.now() - seconds * 1000).toISOString(),
  },
];
const READY = readyFor(MIN_READY_S);
const UNSCHEDULABLE = [{ type: 'PodScheduled', status: 'False', reason: 'Unschedulable' }];

interface PodOptions {
  readonly node?: string;
  readonly isScheduled?: boolean;
  readonly isExclusive?: boolean;
  readonly cpu?: string;
  readonly conditions?: readonly object[];
  readonly deletionTimestamp?: string;
}

function router(name: string, options: PodOptions = {}) {
  const { node = 'node-1', isScheduled = true, isExclusive = true } = options;
  const { cpu = '50m', conditions = READY, deletionTimestamp } = options;
  const nodeSelectorTerms = [{ matchFields: [{ values: [node] }] }];
  const labels = { name: 'weave-net' };
  return {
    metadata: {
      name,
      namespace: NAMESPACE,
      deletionTimestamp,
      ownerReferences: [{ kind: 'DaemonSet', name: 'weave-net' }],
      labels: isExclusive ? { ...labels, [ANTI_AFFINITY_LABEL]: 'true' } : labels,
    },
    spec: {
      nodeName: isScheduled ? node : '',
      affinity: {
        nodeAffinity: { requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms } },
      },
      containers: [{ name: 'weave', resources: { requests: { cpu } } }],
    },
    status: { conditions },
  };
}

const successor = (options: PodOptions = {}) =>
  router('new', { isScheduled: false, conditions: UNSCHEDULABLE, ...options });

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
      const change = /nominated|exclusive":\W?\w+|"Ready"/.exec(JSON.stringify(body));
      return writes.push(`${path.split('/').at(-2)} ${change?.[0].replaceAll('"', '')}`);
    }
    if (path.endsWith('/daemonsets/weave-net')) return { spec: { minReadySeconds: MIN_READY_S } };
    if (path.includes('/nodes/')) {
      const conditions = path.endsWith(`/${deadNode}`) ? [] : READY;
      return { status: { allocatable: { pods: `${maxPods}`, cpu: '1' }, conditions } };
    }
    const node = /spec.nodeName=([^,]*)/.exec(query?.get('fieldSelector') ?? '')?.[1];
    return { items: pods.filter(({ spec }) => node === undefined || spec.nodeName === node) };
  };
  let nowMs = 0;
  const env = testEnv({ clock: { ...systemClock, nowMs: () => (nowMs += 500) } });
  const options = { nodeName: 'node-1', namespace: NAMESPACE, podName: 'old' };
  const rollout = new RolloutCoordinator(options, new RolloutApi({ requestJson }, NAMESPACE), env);
  rollout.watchedResource.sink.replaceAll(pods.filter(({ spec }) => spec.nodeName === ''));
  return { rollout, writes };
}

async function pollOnce(...args: Parameters<typeof setUp>) {
  const { rollout, writes } = setUp(...args);
  const problem = await rollout.poll();
  return { writes, warning: problem === null ? '' : formatProblem(problem) };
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
  const admitted = router('next', { isExclusive: false, conditions: [] });
  const { writes } = await pollOnce(2, [router('old'), admitted, successor({ node: 'node-2' })]);
  assert.deepEqual(writes, ['next exclusive:true']);
});

test('on a full node, the old router reserves its room for the new pod and retires its own pod', async () => {
  assert.deepEqual(await pollOnce(1, [router('old'), successor()]), RETIRED);
});

test('the old router pod keeps running if its replacement could not be scheduled on the node', async () => {
  const { writes, warning } = await pollOnce(2, [router('old'), successor({ cpu: '2' })]);
  assert.deepEqual(writes, []);
  assert.match(warning, /would not fit .*insufficient cpu/);
  assert.deepEqual((await pollOnce(1, [router('old'), successor({ conditions: [] })])).writes, []);
});

test('an update is no longer reported as blocked once its new pod is deleted', async () => {
  const tooLarge = successor({ cpu: '2' });
  const { rollout } = setUp(2, [router('old'), tooLarge]);
  for (const _ of [1, 2]) assert.equal((await rollout.poll())?.code, 'update-blocked');
  rollout.watchedResource.sink.remove(tooLarge);
  assert.equal(await rollout.poll(), null);
});

test('a full node keeps its router while another live node has no available router', async () => {
  for (const state of [
    { conditions: [] },
    { conditions: readyFor(MIN_READY_S / 2) },
    { deletionTimestamp: '2026-01-01T00:00:00Z' },
  ]) {
    const pods = [router('old'), successor(), router('other', { node: 'node-2', ...state })];
    const { writes, warning } = await pollOnce(1, pods);
    assert.deepEqual(writes, [], JSON.stringify(state));
    assert.match(warning, /node node-2 is not available/);
    assert.deepEqual(await pollOnce(1, pods, 'node-2'), RETIRED);
    assert.deepEqual(await pollOnce(1, [...pods, router('serving', { node: 'node-2' })]), RETIRED);
  }
});

test('a deleted router pod reserves its room only after the scheduler has tried to place the new pod', async () => {
  const pods = [router('old')];
  const { rollout, writes } = setUp(1, pods);
  const done = rollout.shutDown();
  await setImmediate();
  pods[1] = successor({ conditions: [] });
  await setTimeout(300);
  assert.deepEqual(writes, []);
  pods[1] = successor();
  await done;
  assert.deepEqual(writes, ['new nominated']);
});

test('a terminating router pod does not wait indefinitely for a new pod', async () => {
  assert.equal(await setUp(2, [router('old')]).rollout.shutDown(), false);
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

test('a router changes its pod while the controller overlooks that two pods are ready on the node', async () => {
  const stalled = setUp(2, [router('old'), router('standby')]);
  for (let polls = 0; polls < 25; polls++) await stalled.rollout.poll();
  const reminder = ['old exclusive:null', 'old exclusive:true'];
  assert.deepEqual(stalled.writes, [...reminder, ...reminder]);
  for (const other of [{ conditions: readyFor(1) }, { deletionTimestamp: 'now' }])
    assert.deepEqual((await pollOnce(2, [router('old'), router('new', other)])).writes, []);
});
