/** Tests the prediction of whether a pod fits on a node. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  findShortages,
  podUsageSchema,
} from '../../../../../features/kubernetes/node/node-capacity.ts';

const container = (requests: object, more: object = {}): object => ({
  name: 'a',
  resources: { requests },
  ...more,
});
const pod = (spec: object, status: object = {}) =>
  podUsageSchema.parse({ spec: { containers: [container({})], ...spec }, status });
const requesting = (requests: object) => pod({ containers: [container(requests)] });
const NODE = { pods: '110', cpu: '2', memory: '1Gi', 'example.com/device': '1' };

test('a pod fits on a node only if its requests do not exceed the free capacity, whatever units they use', () => {
  for (const [resource, used, fits, exceeds] of [
    ['cpu', '1950m', '50m', '51m'],
    ['cpu', '1.5', '5e-1', '501e-3'],
    ['memory', '1023Mi', '1024Ki', '1048577'],
    ['memory', '1G', '73741824', '73742k'],
    ['example.com/device', '1', '0', '1'],
    ['example.com/absent', '0', '0', '1'],
  ] as const) {
    const shortages = (amount: string) =>
      findShortages(requesting({ [resource]: amount }), [requesting({ [resource]: used })], NODE);
    assert.deepEqual([shortages(fits), shortages(exceeds)], [[], [resource]], used);
  }
});

test('pod resource totals include init containers, sidecars, overhead, pod-level requests and resizes', () => {
  const half = { cpu: '500m' };
  const sidecar = container(half, { restartPolicy: 'Always' });
  const usingOneCpu = [
    pod({ containers: [container(half), container(half)] }),
    pod({ containers: [container(half)], initContainers: [container({ cpu: '1' })] }),
    pod({ containers: [container(half)], initContainers: [sidecar] }),
    pod({ initContainers: [sidecar, container(half)] }),
    pod({ containers: [container(half)], overhead: half }),
    pod({ resources: { requests: { cpu: '1' } } }),
    pod({ containers: [container(half)] }, { containerStatuses: [container({ cpu: '1' })] }),
  ];
  for (const [index, resident] of usingOneCpu.entries()) {
    const shortages = (cpu: string) => findShortages(requesting({ cpu }), [resident], NODE);
    assert.deepEqual([shortages('1'), shortages('1001m')], [[], ['cpu']], `pod ${index}`);
  }
});

test("the node's pod limit and host port conflicts are checked even for a pod without resource requests", () => {
  const listener = (protocol: string) =>
    pod({ containers: [container({}, { ports: [{ hostPort: 6782, protocol }] })] });
  assert.deepEqual(findShortages(listener('TCP'), [listener('UDP')], { pods: '2' }), []);
  assert.deepEqual(findShortages(listener('TCP'), [listener('TCP')], { pods: '1' }), [
    'pods',
    'host port 6782/TCP',
  ]);
});
