/** Tests which bridge ports are blocked as new while their workloads' names are registered. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { LinkState } from '../../../../host/linux/link-state.js';
import { BridgePortTracker } from '../../../../policy/allow/bridge-port-tracker.js';
import type { RuleEvaluator } from '../../../../policy/allow/rule-evaluator.js';

const PORT = 'vethwepl1';
const linkOf = (index: number) => ({ index, name: PORT, alias: '', up: true }) as LinkState;

/** Returns the kinds of the ports. The workload on `PORT` is always registered. */
function kindsOf(tracker: BridgePortTracker, links: readonly LinkState[]): string[] {
  const sources = {
    links,
    workloadIds: new Map([[PORT, 'web']]),
    addressesOf: () => [],
    vms: [],
    portOf: () => null,
    isLocal: () => true,
    workloadLabelsOf: () => [],
    vmLabelsOf: () => [],
  };
  // The evaluator is only used for VMs.
  return tracker.identifyPorts(sources, {} as RuleEvaluator, 0).ports.map(({ kind }) => kind);
}

test('a port that returns to the bridge is not blocked again', () => {
  const tracker = new BridgePortTracker([linkOf(5)]);
  assert.deepEqual(kindsOf(tracker, []), []);
  assert.deepEqual(kindsOf(tracker, [linkOf(5)]), ['workload']);
});

test('a new interface is blocked, even if it has the name of a former port', () => {
  const tracker = new BridgePortTracker([linkOf(5)]);
  assert.deepEqual(kindsOf(tracker, []), []);
  assert.deepEqual(kindsOf(tracker, [linkOf(6)]), ['new']);
});
