/**
 * Tests the workload registry when workloads start, stop, restart or disappear without an event.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { ContainerState } from '../../../../lib/core/containers.ts';
import { formatProblem } from '../../../../lib/core/problem.ts';
import {
  type AttachSpec,
  EMPTY_ATTACH_SPEC,
  type StoredWorkload,
  WorkloadRegistry,
  type WorkloadRegistryAction,
} from '../../../../workloads/registry/workload-registry.ts';

const ID = 'ab'.repeat(32);
const SECOND = 1000;

const attachSpec = (changed: Partial<AttachSpec> = {}): AttachSpec => ({
  ...EMPTY_ATTACH_SPEC,
  cidrs: ['10.36.0.1/16'],
  names: ['web.weave.local.'],
  ...changed,
});

function rig(stored: readonly StoredWorkload[] = []) {
  const ports = new Set<string>();
  const namespaces = new Set<string>();
  const state = { nowMs: 0, container: null as ContainerState | null };
  const registry = new WorkloadRegistry(stored, {
    containerState: () => state.container,
    engineOf: () => (state.container === null ? null : 'its socket'),
    namespaceExists: (target) => namespaces.has(target),
  });
  const describe = (action: WorkloadRegistryAction): string =>
    action.type === 'attach'
      ? `attach ${action.id.slice(0, 4)} ${action.addresses.join(' ')}`
      : `${action.type} ${action.type === 'save' ? '' : action.id.slice(0, 4)}`.trim();
  /** Returns the actions requested since the last call, except saves. */
  const done = (): string[] => {
    const actions: string[] = [];
    for (let next = registry.pollAction(); next !== null; next = registry.pollAction()) {
      if (next.type !== 'save') actions.push(describe(next));
    }
    return actions;
  };
  /**
   * Advances the clock, polling the interfaces every five seconds as the router does. Returns the
   * resulting actions.
   */
  const pass = (ms: number): string[] => {
    const actions: string[] = [];
    for (const endMs = state.nowMs + ms; state.nowMs < endMs;) {
      state.nowMs += 5 * SECOND;
      registry.handleLivenessCheck(ports, state.nowMs);
      actions.push(...done());
    }
    return actions;
  };
  const happens = (kind: 'started' | 'died' | 'destroyed'): string[] => {
    registry.handleContainer({ kind, id: ID }, state.nowMs);
    return done();
  };
  return { registry, ports, namespaces, state, done, pass, happens };
}

test('a workload without a bridge port is treated as gone after two checks find that it is not running', () => {
  const { registry, namespaces, state, pass } = rig();
  namespaces.add('blue');
  for (const id of ['blue', 'gone', ID]) registry.expectWorkload(id);
  assert.deepEqual(pass(5 * SECOND), [], 'the start event may arrive late');
  assert.deepEqual(
    pass(5 * SECOND),
    ['ended gone'],
    'an unreachable engine does not end its workloads',
  );
  assert.ok(registry.mayRun(ID));
  state.container = 'stopped';
  assert.ok(!registry.mayRun(ID));
  assert.deepEqual(pass(10 * SECOND), ['ended abab']);
});

test('a stopped container counts as attached only while its bridge port exists, for example in a shared namespace', () => {
  const { registry, ports, state, pass, happens } = rig();
  registry.expectWorkload(ID, 'p1');
  ports.add('p1');
  state.container = 'stopped';
  happens('died');
  pass(5 * SECOND);
  ports.clear();
  assert.deepEqual(
    pass(30 * SECOND),
    ['release-addresses abab'],
    "the delay counts from the container's exit",
  );
  registry.expectWorkload(ID, 'p1');
  ports.add('p1');
  happens('died');
  assert.deepEqual(pass(60 * SECOND), []);
  assert.ok(registry.isAttached(ID));
});

test('reusing a bridge port name does not restore the workload that previously had that port', () => {
  const { registry, ports, state, pass, happens } = rig();
  ports.add('p1');
  registry.expectWorkload(ID, 'p1');
  state.container = 'stopped';
  happens('died');
  // The kernel reuses the namespace inode number, so the next workload gets the same port name.
  registry.expectWorkload('blue', 'p1');
  assert.deepEqual(pass(40 * SECOND), ['release-addresses abab']);
  assert.deepEqual([...registry.ports()], [['p1', 'blue']]);
});

test('a running container that lost an interface is not treated as gone while its container engine restarts', () => {
  const { registry, state, pass } = rig();
  registry.expectWorkload(ID, 'p1');
  state.container = 'running';
  pass(5 * SECOND);
  state.container = null;
  assert.deepEqual(pass(60 * SECOND), []);
  state.container = 'stopped';
  assert.deepEqual(pass(10 * SECOND), ['ended abab']);
});

test('a container that is unknown to every container engine is forgotten once its bridge port or last address is removed', () => {
  const { registry, ports, pass } = rig();
  for (const end of [() => ports.clear(), () => registry.detach(ID, ['10.36.0.1/16'], true)]) {
    ports.add('p1');
    registry.expectWorkload(ID, 'p1');
    registry.addSpec(ID, attachSpec());
    pass(5 * SECOND);
    end();
    pass(40 * SECOND);
    assert.deepEqual(
      [registry.list(), registry.getSpec(ID), registry.isDetached(ID)],
      [[], null, false],
    );
  }
});

test('workloads that exited while the router was down lose their addresses at startup', () => {
  const stored = { port: 'p1', engine: null, spec: null, routes: [] };
  const { registry, ports, done } = rig([
    { ...stored, id: 'blue' },
    { ...stored, id: 'gone', port: 'p2' },
  ]);
  ports.add('p1');
  // The allocator knows two more owners. One is a container that may still be running, because its
  // engine has not responded yet.
  const holders = [ID, 'lost', 'gone'].map((id): [string, null] => [id, null]);
  registry.begin(new Map(holders), ports, 0);
  assert.deepEqual(done(), ['release-addresses gone', 'release-addresses lost']);
  assert.deepEqual(registry.list(), [{ ...stored, id: 'blue' }]);
});

test('a restarted container is reattached with its previous addresses and names', () => {
  const { registry, state, done, happens } = rig();
  assert.deepEqual(happens('started'), [], 'not attached by this router');
  registry.addSpec(ID, attachSpec());
  registry.addSpec(
    ID,
    attachSpec({ cidrs: ['10.36.0.2/16'], names: [], cidrsWithoutDns: ['10.36.0.2/16'] }),
  );
  happens('died');
  assert.deepEqual(happens('started'), ['attach abab 10.36.0.1/16 10.36.0.2/16']);
  // The container restarts again, so the attach in progress targets a namespace that no longer
  // exists.
  assert.deepEqual(happens('started'), []);
  registry.handleAttached(ID, ['10.36.0.1/16', '10.36.0.2/16'], 0);
  assert.deepEqual(done(), ['attach abab 10.36.0.1/16 10.36.0.2/16']);
  registry.handleAttached(ID, ['10.36.0.1/16', '10.36.0.2/16'], 0);
  assert.deepEqual(registry.getSpec(ID)?.names, ['web.weave.local.']);
  assert.deepEqual(registry.getSpec(ID)?.cidrsWithoutDns, ['10.36.0.2/16']);
  registry.detach(ID, ['10.36.0.1/16'], false);
  assert.deepEqual(registry.getSpec(ID)?.cidrs, ['10.36.0.2/16']);
  state.container = 'running';
  registry.detach(ID, ['10.36.0.2/16'], true);
  assert.deepEqual(
    [registry.getSpec(ID), registry.isDetached(ID), registry.list()],
    [null, true, []],
  );
  assert.deepEqual(happens('started'), []);
  assert.ok(!registry.isDetached(ID));
});

test('the /etc/hosts entries of a container are remembered until its last address is detached', () => {
  const { registry } = rig();
  for (const hosts of [{ own: true, others: [] }, { own: false, others: ['10.2.1.9\tdb'] }, null]) {
    registry.addSpec(ID, attachSpec({ hosts }));
  }
  assert.deepEqual(registry.getSpec(ID)?.hosts, { own: true, others: ['10.2.1.9\tdb'] });
  registry.detach(ID, ['10.36.0.1/16'], true);
  registry.addSpec(ID, attachSpec());
  assert.equal(registry.getSpec(ID)?.hosts, null);
});

test('an address added while a container is being reattached is also restored the next time it is reattached', () => {
  const { registry, happens } = rig();
  registry.addSpec(ID, attachSpec({ cidrs: ['net:10.36.0.0/16'] }));
  happens('started');
  registry.addSpec(ID, attachSpec({ cidrs: ['10.2.1.1/24'], cidrsWithoutDns: ['10.2.1.1/24'] }));
  registry.handleAttached(ID, ['10.36.0.7/16'], 0);
  assert.deepEqual(registry.getSpec(ID)?.cidrs, ['10.36.0.7/16', '10.2.1.1/24']);
  assert.deepEqual(registry.getSpec(ID)?.cidrsWithoutDns, ['10.2.1.1/24']);
});

test('a reattached container gets a new address if its previous automatically allocated address has been reused', () => {
  const { registry, done, happens } = rig();
  const refusal = { code: 'address-in-use', text: 'taken' };
  const cidrs = ['net:10.37.0.0/16', '10.36.0.1/16'];
  registry.addSpec(ID, attachSpec({ cidrs, cidrsWithoutDns: ['10.36.0.1/16'] }));
  happens('started');
  registry.handleRefused(ID, refusal, 0);
  assert.deepEqual(done(), ['attach abab net:10.37.0.0/16 net:10.36.0.0/16']);
  registry.handleAttached(ID, ['10.37.0.4/16', '10.36.0.9/16'], 0);
  assert.deepEqual(registry.getSpec(ID)?.cidrs, ['10.37.0.4/16', '10.36.0.9/16']);
  assert.deepEqual(registry.getSpec(ID)?.cidrsWithoutDns, ['10.36.0.9/16']);
  happens('destroyed');
  registry.addSpec(ID, attachSpec({ hasStaticAddresses: true }));
  happens('started');
  registry.handleRefused(ID, refusal, 0);
  assert.deepEqual([done(), registry.getSpec(ID)?.cidrs], [[], ['10.36.0.1/16']]);
});

test('a failure to reattach a container is reported and retried', () => {
  const { registry, state, done, pass, happens } = rig();
  state.container = 'running';
  const refuse = (code: string): void =>
    registry.handleRefused(ID, { code, text: 'no way' }, state.nowMs);
  registry.addSpec(ID, attachSpec({ hasStaticAddresses: true }));
  happens('started');
  refuse('ipam-not-free');
  assert.match(
    registry.warnings().map(formatProblem).join(),
    /^failed to reattach .* abababababab: no way; /,
  );
  assert.deepEqual(pass(15 * SECOND), ['attach abab 10.36.0.1/16']);
  refuse('ipam-not-free');
  pass(15 * SECOND);
  registry.handleAttached(ID, ['10.36.0.1/16'], state.nowMs);
  assert.deepEqual([registry.warnings(), pass(60 * SECOND)], [[], []]);
  happens('started');
  refuse('container-not-running');
  assert.deepEqual([registry.warnings(), done()], [[], []], 'the container has exited again');
  happens('started');
  happens('died');
  refuse('ipam-cancelled');
  assert.deepEqual(registry.warnings(), [], 'the container exited while waiting for an address');
  happens('started');
  registry.detach(ID, ['10.36.0.1/16'], true);
  refuse('address-released');
  assert.deepEqual(
    [registry.warnings(), pass(60 * SECOND)],
    [[], []],
    'the container was detached in the meantime',
  );
});

test('container events missed while the engine was unreachable are reconciled on reconnect', () => {
  const { registry, state, ports, done, pass } = rig();
  ports.add('p1');
  registry.expectWorkload(ID, 'p1');
  registry.addSpec(ID, attachSpec());
  const list = (container: ContainerState | null, ...cidrs: string[]): string[] => {
    state.container = container;
    registry.handleListed(new Map([['p1', cidrs]]), state.nowMs);
    return done();
  };
  assert.deepEqual(list('running', '10.36.0.1/16'), []);
  assert.deepEqual(list(null), [], 'the engine is unreachable');
  assert.deepEqual(list('running'), ['attach abab 10.36.0.1/16']);
  assert.deepEqual(list('running'), [], 'already in progress');
  registry.handleAttached(ID, ['10.36.0.1/16'], state.nowMs);
  assert.deepEqual(list('stopped', '10.36.0.1/16'), ['ended abab'], 'the namespace still exists');
  pass(60 * SECOND);
  assert.ok(registry.isAttached(ID));
  assert.deepEqual(list('gone'), ['ended abab', 'release-addresses abab']);
  assert.equal(registry.getSpec(ID), null);
});

test('each address keeps its anycast setting, and an anycast address is never replaced', () => {
  const { registry, done, happens } = rig();
  const anycastCidrs = ['10.99.0.7/24'];
  registry.addSpec(ID, attachSpec({ cidrs: anycastCidrs, anycastCidrs }));
  registry.addSpec(ID, attachSpec());
  assert.deepEqual(registry.getSpec(ID)?.anycastCidrs, anycastCidrs);
  assert.deepEqual(happens('started'), ['attach abab 10.99.0.7/24 10.36.0.1/16']);
  registry.handleRefused(ID, { code: 'ipam-address-in-use', text: 'in use' }, 0);
  assert.deepEqual(done(), ['attach abab 10.99.0.7/24 net:10.36.0.0/16']);
  registry.handleAttached(ID, ['10.99.0.7/24', '10.36.0.5/16'], 0);
  assert.deepEqual(registry.getSpec(ID)?.cidrsWithoutDns, []);
});
