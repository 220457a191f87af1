/** Tests how pods are identified in the API server and on the bridge. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { KubernetesApiError } from '../../../../../features/kubernetes/client/client.ts';
import { getPodRuntimeUid } from '../../../../../features/kubernetes/client/object-fields.ts';
import type { LocalPod } from '../../../../../features/kubernetes/second-network/local-pod-cache.ts';
import { setPodCondition } from '../../../../../features/kubernetes/second-network/pod-api.ts';
import { PodReconciler } from '../../../../../features/kubernetes/second-network/pod-reconciler.ts';
import { fake } from '../../../../support/context.ts';

const POD = { namespace: 'x', name: 'a', uid: 'u1', condition: null } as LocalPod;

test('setting a condition is not an error if the pod was deleted or replaced', async () => {
  const setCondition = (status: number, message: string): Promise<void> => {
    const client = { requestJson: () => Promise.reject(new KubernetesApiError(status, message)) };
    return setPodCondition(fake(client), POD, { type: 'test', status: 'True' });
  };
  await setCondition(404, 'pods "a" not found');
  await setCondition(422, 'Pod "a" is invalid: metadata.uid: Invalid value: "u1"');
  await assert.rejects(setCondition(422, 'Pod "a" is invalid: status.conditions[0].type'));
  await assert.rejects(setCondition(403, 'forbidden'));
});

test('a pod with an empty mirror annotation does not own the interfaces whose owner is unknown', () => {
  const pod = { ...POD, runtimeUid: getPodRuntimeUid(POD, '') };
  const unowned = { pod: '', interface: 'net1', mac: '', ips: ['10.32.0.7'] };
  assert.deepEqual(new PodReconciler().plan([pod], [unowned], 0).connectedPods, []);
});
