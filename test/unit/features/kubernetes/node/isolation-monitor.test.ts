/** Tests when a node reports that it is cut off, and when its pods wait after a boot. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ClusterApi } from '../../../../../features/kubernetes/node/cluster-api.ts';
import type { RunContext } from '../../../../../features/kubernetes/node/context.ts';
import { monitorIsolation } from '../../../../../features/kubernetes/node/isolation-monitor.ts';
import { NodeList } from '../../../../../features/kubernetes/node/node-list.ts';
import { fake } from '../../../../support/context.ts';

interface NodeSpec {
  readonly ready?: string;
  readonly condition?: object;
  readonly bootID?: string;
  readonly isSetUp?: boolean;
}

const isolated = (status: string) => ({ type: 'WeaveNetIsolated', status, message: '(boot b1)' });
const CONNECTED = { condition: isolated('False') };
const CUT_OFF = { condition: isolated('True') };
const DEAD = { ...CONNECTED, ready: 'Unknown' };
const REBOOTED = { ...CONNECTED, bootID: 'b2' };
const LEGACY = {};

/** Starts the monitor of a node without links. Its writes come back as watch events. */
function startMonitor(others: readonly NodeSpec[]) {
  const nodes = new NodeList(() => {});
  const put = (name: string, spec: NodeSpec): void => {
    const { ready = 'True', condition, bootID = 'b1', isSetUp = true } = spec;
    const conditions = [
      { type: 'Ready', status: ready },
      ...(isSetUp ? [{ type: 'NetworkUnavailable', status: 'False', reason: 'WeaveIsUp' }] : []),
      ...(condition ? [condition] : []),
    ];
    nodes.set({ metadata: { name, uid: name }, status: { conditions, nodeInfo: { bootID } } });
  };
  nodes.replaceAll([]);
  put('self', CONNECTED);
  for (const [index, spec] of others.entries()) put(`other-${index}`, spec);
  const world = { state: 'failed', failures: [] as object[] };
  const writes: string[] = [];
  const requestJson = async ({ path, body }: { path: string; body?: { value: unknown } }) => {
    const { status, type, involvedObject } = JSON.parse(JSON.stringify(body?.value));
    if (path.endsWith('/events')) return void writes.push(`${type} for ${involvedObject.name}`);
    const [condition] = status.conditions;
    put('self', { condition, bootID: nodes.stateOf('self')?.bootId ?? '' });
    return void writes.push(condition.status);
  };
  let check = (): unknown => null;
  const every = (_intervalMs: number, _name: string, run: () => unknown) => {
    check = run;
    return () => {};
  };
  const holdReason = monitorIsolation(
    fake<RunContext>({
      api: new ClusterApi(fake({ requestJson })),
      client: { requestJson },
      cluster: world,
      env: { scheduler: { every } },
      kubernetes: { nodeName: 'self' },
      membership: { nodes, ownNode: () => nodes.stateOf('self') },
      runner: { status: () => ({ connections: [{ state: world.state }] }) },
    } as object),
  );
  /** Runs periodic checks, and returns what they have written. */
  const run = async (count: number): Promise<string[]> => {
    for (let index = 0; index < count; index++) await check();
    return writes.splice(0);
  };
  return { world, put, run, holdReason };
}

test('pods wait while other Ready nodes reach each other, until this node has a link', () => {
  const { world, holdReason } = startMonitor([CONNECTED, CONNECTED, DEAD, CUT_OFF, LEGACY]);
  for (const state of ['waiting', 'connecting', 'failed', 'retrying', 'pending']) {
    world.state = state;
    assert.match(holdReason() ?? '', /reaches no other node; .*port 6783/, state);
  }
  world.state = 'established';
  assert.equal(holdReason(), null);
});

for (const [situation, others] of Object.entries({
  'on a single node': [],
  'on one of two nodes': [CONNECTED],
  'on the last survivor': [DEAD, DEAD],
  'on one of two survivors': [CONNECTED, DEAD],
  'if no node reaches another': [CUT_OFF, CUT_OFF],
  'if the whole cluster has just booted': [REBOOTED, REBOOTED],
  'if the other nodes run Weave Net 2': [LEGACY, LEGACY],
})) {
  test(`pods start without a link ${situation}`, () => {
    assert.equal(startMonitor(others).holdReason(), null);
  });
}

test('waiting pods start when the other nodes die, or when the API server does', async () => {
  const { world, put, run, holdReason } = startMonitor([CONNECTED, CONNECTED]);
  world.failures.push({ kind: 'nodes' });
  assert.equal(holdReason(), null);
  assert.deepEqual(await run(10), []);
  world.failures.pop();
  assert.notEqual(holdReason(), null);
  put('other-0', DEAD);
  assert.equal(holdReason(), null);
});

test('a lasting isolation is reported once, with an event, and a brief one is not', async () => {
  const { world, run } = startMonitor([CONNECTED]);
  assert.deepEqual(await run(3), []);
  world.state = 'established';
  assert.deepEqual(await run(1), []);
  world.state = 'failed';
  assert.deepEqual(await run(3), []);
  assert.deepEqual(await run(10), ['True', 'Warning for self']);
  world.state = 'established';
  assert.deepEqual(await run(10), ['False']);
});

test('the condition is written again after a reboot, and after the Node has lost it', async () => {
  const { world, put, run } = startMonitor([CONNECTED]);
  world.state = 'established';
  for (const spec of [REBOOTED, LEGACY]) {
    put('self', spec);
    assert.deepEqual(await run(10), ['False']);
  }
});

test('a node is not isolated while no other node has been set up', async () => {
  const { put, run } = startMonitor([{ isSetUp: false }]);
  put('self', {});
  assert.deepEqual(await run(10), ['False']);
});
