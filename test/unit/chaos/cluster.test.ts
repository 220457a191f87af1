/** Tests the parts of the chaos test's cluster mode that need no cluster. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { listPaths, type Machine, TrafficJudge } from '../../chaos/cluster/expected-traffic.ts';
import { createModel, type Model } from '../../chaos/cluster/model.ts';
import { OPERATIONS, pickStep, type Step } from '../../chaos/cluster/operations.ts';
import { createRandom } from '../../chaos/random.ts';

function generateSteps(seed: number, count: number): Step[] {
  const random = createRandom(seed);
  const steps: Step[] = [];
  while (steps.length < count) steps.push(pickStep(steps.at(-1)?.model ?? createModel(), random));
  return steps;
}

test('a seed always generates the same steps', () => {
  const titles = (seed: number): string[] => generateSteps(seed, 50).map(({ title }) => title);
  assert.deepEqual(titles(7), titles(7));
  assert.notDeepEqual(titles(7), titles(8));
});

test('every operation occurs, and some steps happen without policies or during a fault', () => {
  const steps = generateSteps(1, 3000);
  const isRare = (name: string): boolean =>
    steps.filter(({ operation }) => operation === name).length < steps.length / 300;
  assert.deepEqual(Object.keys(OPERATIONS).filter(isRare), []);
  const share = (holds: (model: Model) => boolean): number =>
    steps.filter(({ model }) => holds(model)).length / steps.length;
  assert.ok(share(({ policies }) => policies.length === 0) > 0.15);
  assert.ok(share(({ faults }) => faults.length > 0) > 0.25);
});

const MACHINES: readonly Machine[] = [
  { id: 'node-1', kind: 'node', node: 'node-1', address: '198.51.100.1', netns: '' },
  { id: 'node-2', kind: 'node', node: 'node-2', address: '198.51.100.2', netns: '' },
  { id: 'p1', kind: 'pod', node: 'node-1', address: '10.244.0.1', netns: '' },
  { id: 'p2', kind: 'pod', node: 'node-2', address: '10.244.0.2', netns: '' },
];

/** Returns a model with a Service for p2, and a policy that admits only pods with this label. */
function modelWith(admitted: string, clientLabel: string): Model {
  const pod = (id: string, node: string, x: string) => {
    return { id, name: id, namespace: 'a', node, web: 80, labels: { x } };
  };
  const selector = { x: 'server' };
  const service = { name: 's', namespace: 'a', selector, address: '10.96.1.1', nodePort: 30_000 };
  const ingress = [{ from: [{ podSelector: { matchLabels: { x: admitted } } }] }];
  return {
    ...createModel(),
    pods: [pod('p1', 'node-1', clientLabel), pod('p2', 'node-2', 'server')],
    services: [{ ...service, protocol: 'TCP', isLocal: true }],
    policies: [{ name: 'q', namespace: 'a', podSelector: {}, policyTypes: ['Ingress'], ingress }],
  };
}

function judge(title: string, ...versions: [Model, ...Model[]]): string {
  const path = listPaths(versions[0], MACHINES).find((other) => other.title === title);
  return new TrafficJudge(MACHINES, () => versions).judge(path ?? assert.fail(title), 'p2');
}

test("a pod keeps its identity at its own node's port, but not at another node's", () => {
  assert.equal(judge('p1 to s at node-1', modelWith('1', '1')), 'allowed');
  assert.equal(judge('p1 to s at node-2', modelWith('1', '1')), 'denied');
  assert.equal(judge('node-2 to s', modelWith('1', '1')), 'allowed');
});

test("a connection is forbidden only if no mix of two versions' objects allows it", () => {
  assert.equal(judge('p1 to s', modelWith('1', '2'), modelWith('3', '2')), 'denied');
  assert.equal(judge('p1 to s', modelWith('1', '2'), modelWith('2', '1')), 'unspecified');
});
