/** Tests writing a node's EndpointSlices when one namespace rejects the write. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  KubernetesApiError,
  type KubernetesApiRequest,
} from '../../../../../features/kubernetes/client/client.ts';
import {
  EndpointSliceWriter,
  type ServiceEndpointSlice,
} from '../../../../../features/kubernetes/second-network/endpoint-slices.ts';
import { fake } from '../../../../support/context.ts';

const NAMESPACES_PATH = '/apis/discovery.k8s.io/v1/namespaces';

test('a rejected EndpointSlice in one namespace does not block other namespaces', async () => {
  const calls: string[] = [];
  const client = {
    requestJson: async ({ method, path }: KubernetesApiRequest): Promise<unknown> => {
      calls.push(`${method} ${path.replace(NAMESPACES_PATH, '')}`);
      if (path.includes('/full/')) throw new KubernetesApiError(403, 'exceeded quota');
      return { items: [{ metadata: { namespace: 'old', name: 's' } }] };
    },
  };
  const writer = new EndpointSliceWriter(client, 'node-a');
  const slices = ['full', 'x'].map((namespace) => ({ metadata: { namespace, name: 's' } }));
  const write = (): Promise<void> => writer.write(fake(slices));
  await assert.rejects(write(), /exceeded quota/);
  assert.deepEqual(calls.splice(0).slice(1), [
    'PATCH /full/endpointslices/s',
    'PATCH /x/endpointslices/s',
    'DELETE /old/endpointslices/s',
  ]);
  await assert.rejects(write(), /exceeded quota/);
  assert.deepEqual(calls, ['PATCH /full/endpointslices/s'], 'the other slices are up to date');
});

test('a request whose response was lost is assumed to have taken effect', async () => {
  const methods: string[] = [];
  let isLost = true;
  const client = {
    requestJson: async ({ method }: KubernetesApiRequest): Promise<unknown> => {
      if (method === 'GET') return { items: [] };
      methods.push(method);
      if (isLost) throw new Error('timed out');
      return {};
    },
  };
  const writer = new EndpointSliceWriter(client, 'node-a');
  const slices = [{ metadata: { namespace: 'x', name: 's' } }] as ServiceEndpointSlice[];
  await assert.rejects(writer.write(slices));
  isLost = false;
  await writer.write([]);
  assert.deepEqual(methods.splice(0), ['PATCH', 'DELETE']);
  await writer.write(slices);
  isLost = true;
  await assert.rejects(writer.write([]));
  isLost = false;
  await writer.write(slices);
  assert.deepEqual(methods, ['PATCH', 'DELETE', 'PATCH']);
});
