/**
 * Tests which pods get an interface on the secondary network, and which status conditions are
 * written.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  buildPodConnectedCondition,
  buildPodNotConnectedCondition,
} from '../../../../../features/kubernetes/client/second-network-annotation.ts';
import type { LocalPod } from '../../../../../features/kubernetes/second-network/local-pod-cache.ts';
import {
  type PodInterfaceWithOwner,
  PodReconciler,
} from '../../../../../features/kubernetes/second-network/pod-reconciler.ts';

const pod = (name: string, change: Partial<LocalPod> = {}): LocalPod => ({
  namespace: 'x',
  name,
  uid: name,
  runtimeUid: name,
  annotation: 'true',
  hostNetwork: false,
  isTerminating: false,
  hasStarted: false,
  isReady: true,
  condition: null,
  labels: new Map(),
  ...change,
});

const podInterface = (owner: string, ip = '198.18.0.1'): PodInterfaceWithOwner => ({
  pod: owner,
  interface: 'net1',
  mac: '02:00:00:00:00:01',
  ips: [ip],
});

/** Returns the pending tasks, formatted as `connect NAME` or `tell NAME STATUS MESSAGE`. */
function due(
  reconciler: PodReconciler,
  pods: readonly LocalPod[],
  interfaces: readonly PodInterfaceWithOwner[] = [],
  nowMs = 0,
): string[] {
  const { podsToConnect, statusUpdates } = reconciler.plan(pods, interfaces, nowMs);
  return [
    ...podsToConnect.map((task) => `connect ${task.pod.name}`),
    ...statusUpdates.map(({ pod: { name }, condition: { status, message } }) => {
      const text = message?.startsWith('[') ? JSON.parse(message)[0].ips[0] : message;
      return `tell ${name} ${status} ${text}`;
    }),
  ];
}

test('the secondary network attaches annotated pods that do not have a secondary interface yet', () => {
  const pods = [
    ...[pod('asks'), pod('never', { annotation: undefined }), pod('no', { annotation: 'false' })],
    ...[pod('ended', { isTerminating: true }), pod('has'), pod('named')],
  ];
  assert.deepEqual(
    due(new PodReconciler(), pods, [podInterface('has'), podInterface('x/named', '198.18.0.2')]),
    [...['connect asks', 'tell has True 198.18.0.1', 'tell named True 198.18.0.2']],
  );
});

test("a pod's secondary network status is written only once, even if Multus connected the pod", () => {
  const reconciler = new PodReconciler();
  const podA = pod('a', { annotation: undefined });
  assert.deepEqual(due(reconciler, [podA], [podInterface('a')]), ['tell a True 198.18.0.1']);
  const condition = buildPodConnectedCondition([podInterface('a')]);
  reconciler.handleStatusWritten('a', condition, 0);
  assert.deepEqual(due(reconciler, [podA], [podInterface('a')], 1000), []);
  // After 10 seconds without seeing the update in the watch, the status is written again.
  assert.deepEqual(due(reconciler, [podA], [podInterface('a')], 10_000), [
    'tell a True 198.18.0.1',
  ]);
  assert.deepEqual(due(reconciler, [{ ...podA, condition }], [podInterface('a')], 10_000), []);
  const other = due(
    reconciler,
    [{ ...podA, condition }],
    [podInterface('a', '198.18.0.9')],
    10_000,
  );
  assert.deepEqual(other, ['tell a True 198.18.0.9']);
});

test("a failure to attach a pod to the secondary network is recorded in the pod's status and retried with backoff", () => {
  const reconciler = new PodReconciler();
  assert.deepEqual(due(reconciler, [pod('a')]), ['connect a']);
  assert.ok(reconciler.handleFailure('a', 'no free address', 0));
  assert.deepEqual(due(reconciler, [pod('a')], [], 999), ['tell a False no free address']);
  const condition = buildPodNotConnectedCondition('no free address');
  assert.deepEqual(due(reconciler, [pod('a', { condition })], [], 1000), ['connect a']);
  assert.ok(
    !reconciler.handleFailure('a', 'no free address', 1000),
    'the failure was already reported',
  );
  assert.deepEqual(due(reconciler, [pod('a', { condition })], [], 2999), []);
  assert.deepEqual(due(reconciler, [pod('a', { condition })], [], 3000), ['connect a']);
  assert.deepEqual(due(reconciler, [pod('a', { condition })], [podInterface('a')], 3000), [
    'tell a True 198.18.0.1',
  ]);
});

test("a pod's status reports an error if its annotation is invalid or it uses host networking", () => {
  const [first = ''] = due(new PodReconciler(), [
    pod('a', { annotation: '198.18.0.7, 198.18.0.8' }),
  ]);
  assert.match(
    first,
    /tell a False expected "true", or an IP address.*got "198.18.0.7, 198.18.0.8"/,
  );
  assert.deepEqual(due(new PodReconciler(), [pod('a', { hostNetwork: true })]), [
    'tell a False a pod on the host network cannot have its own interface',
  ]);
});

test("a pod's secondary network condition becomes False when its secondary interface disappears", () => {
  const condition = buildPodConnectedCondition([podInterface('a')]);
  const former = pod('a', { annotation: undefined, condition });
  assert.deepEqual(due(new PodReconciler(), [former]), [
    "tell a False the pod's interface on the second network no longer exists",
  ]);
  // Without per-port rules, the owner of an interface is unknown, so the status is left
  // unchanged.
  assert.deepEqual(due(new PodReconciler(), [former], [podInterface('')]), []);
});
