/** What the book has done when workloads come, end, start anew or are missed by everybody. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { ContainerState } from '../../../../core/containers.js';
import {
  NO_WISH,
  type StoredWorkload,
  type Wish,
  WorkloadBook,
  type WorkloadBookAction,
} from '../../../../workloads/registry/workload-book.js';

const ID = 'ab'.repeat(32);
const SECOND = 1000;

const wish = (changed: Partial<Wish> = {}): Wish => ({
  ...NO_WISH,
  cidrs: ['10.36.0.1/16'],
  names: ['web.weave.local.'],
  ...changed,
});

function rig(stored: readonly StoredWorkload[] = []) {
  const ports = new Set<string>();
  const namespaces = new Set<string>();
  const state = { nowMs: 0, container: null as ContainerState | null };
  const book = new WorkloadBook(stored, {
    containerState: () => state.container,
    engineOf: () => (state.container === null ? null : 'its socket'),
    namespaceExists: (target) => namespaces.has(target),
  });
  const describe = (action: WorkloadBookAction): string =>
    action.type === 'attach'
      ? `attach ${action.id.slice(0, 4)} ${action.addresses.join(' ')}`
      : `${action.type} ${action.type === 'save' ? '' : action.id.slice(0, 4)}`.trim();
  /** All that was asked for since the last call, but for writes to disk. */
  const done = (): string[] => {
    const actions: string[] = [];
    for (let next = book.pollAction(); next !== null; next = book.pollAction()) {
      if (next.type !== 'save') actions.push(describe(next));
    }
    return actions;
  };
  /** Looks at the host every five seconds, as the router does. */
  const pass = (ms: number): string[] => {
    const actions: string[] = [];
    for (const endMs = state.nowMs + ms; state.nowMs < endMs; ) {
      state.nowMs += 5 * SECOND;
      book.handleInterfaces(ports, state.nowMs);
      actions.push(...done());
    }
    return actions;
  };
  const happens = (kind: 'started' | 'died' | 'destroyed'): string[] => {
    book.handleContainer({ kind, id: ID }, state.nowMs);
    return done();
  };
  return { book, ports, namespaces, state, done, pass, happens };
}

test('without a port the namespace or the engine decides, and it is asked twice', () => {
  const { book, namespaces, state, pass } = rig();
  namespaces.add('blue');
  for (const id of ['blue', 'gone', ID]) book.expect(id);
  assert.deepEqual(pass(5 * SECOND), [], 'news of its start may be late');
  assert.deepEqual(pass(5 * SECOND), ['ended gone'], 'an engine that is away ends nothing');
  assert.ok(book.mayRun(ID));
  state.container = 'stopped';
  assert.ok(!book.mayRun(ID));
  assert.deepEqual(pass(10 * SECOND), ['ended abab']);
});

test('a port that the kernel is removing revives no container, one shared with others does', () => {
  const { book, ports, state, pass, happens } = rig();
  book.expect(ID, 'p1');
  ports.add('p1');
  state.container = 'stopped';
  happens('died');
  pass(5 * SECOND);
  ports.clear();
  assert.deepEqual(pass(30 * SECOND), ['release-addresses abab'], 'since its end');
  book.expect(ID, 'p1');
  ports.add('p1');
  happens('died');
  assert.deepEqual(pass(60 * SECOND), []);
  assert.ok(book.isAttached(ID));
});

test('a port with the name of a former one does not revive the former workload', () => {
  const { book, ports, state, pass, happens } = rig();
  ports.add('p1');
  book.expect(ID, 'p1');
  state.container = 'stopped';
  happens('died');
  // The kernel gives the number of its namespace to the next one.
  book.expect('blue', 'p1');
  assert.deepEqual(pass(40 * SECOND), ['release-addresses abab']);
  assert.deepEqual([...book.ports()], [['p1', 'blue']]);
});

test('a container that has lost one of its interfaces runs on while its engine restarts', () => {
  const { book, state, pass } = rig();
  book.expect(ID, 'p1');
  state.container = 'running';
  pass(5 * SECOND);
  state.container = null;
  assert.deepEqual(pass(60 * SECOND), []);
  state.container = 'stopped';
  assert.deepEqual(pass(10 * SECOND), ['ended abab']);
});

test('of a container that no engine has, nothing is left', () => {
  const { book, ports, pass } = rig();
  for (const end of [() => ports.clear(), () => book.detach(ID, ['10.36.0.1/16'], true)]) {
    ports.add('p1');
    book.expect(ID, 'p1');
    book.wish(ID, wish());
    pass(5 * SECOND);
    end();
    pass(40 * SECOND);
    assert.deepEqual([book.list(), book.wishOf(ID), book.isDetached(ID)], [[], null, false]);
  }
});

test('what ended while no router ran loses its addresses at the start', () => {
  const stored = { port: 'p1', engine: null, spec: null, routes: [] };
  const { book, ports, done } = rig([
    { ...stored, id: 'blue' },
    { ...stored, id: 'gone', port: 'p2' },
  ]);
  ports.add('p1');
  // The allocator knows of two more, one of which may run: its engine does not answer yet.
  const holders = [ID, 'lost', 'gone'].map((id): [string, null] => [id, null]);
  book.begin(new Map(holders), ports, 0);
  assert.deepEqual(done(), ['release-addresses gone', 'release-addresses lost']);
  assert.deepEqual(book.list(), [{ ...stored, id: 'blue' }]);
});

test('a restarted container is attached as before', () => {
  const { book, state, done, happens } = rig();
  assert.deepEqual(happens('started'), [], 'not attached by us');
  book.wish(ID, wish());
  book.wish(ID, wish({ cidrs: ['10.36.0.2/16'], names: [], nameless: ['10.36.0.2/16'] }));
  happens('died');
  assert.deepEqual(happens('started'), ['attach abab 10.36.0.1/16 10.36.0.2/16']);
  // It starts once more: the interface that is being made is in a namespace that has gone.
  assert.deepEqual(happens('started'), []);
  book.handleAttached(ID, ['10.36.0.1/16', '10.36.0.2/16'], 0);
  assert.deepEqual(done(), ['attach abab 10.36.0.1/16 10.36.0.2/16']);
  book.handleAttached(ID, ['10.36.0.1/16', '10.36.0.2/16'], 0);
  assert.deepEqual(book.wishOf(ID)?.names, ['web.weave.local.']);
  assert.deepEqual(book.wishOf(ID)?.nameless, ['10.36.0.2/16']);
  book.detach(ID, ['10.36.0.1/16'], false);
  assert.deepEqual(book.wishOf(ID)?.cidrs, ['10.36.0.2/16']);
  state.container = 'running';
  book.detach(ID, ['10.36.0.2/16'], true);
  assert.deepEqual([book.wishOf(ID), book.isDetached(ID), book.list()], [null, true, []]);
  assert.deepEqual(happens('started'), []);
  assert.ok(!book.isDetached(ID));
});

test('lines of /etc/hosts are remembered until the last address is gone', () => {
  const { book } = rig();
  for (const hosts of [{ own: true, others: [] }, { own: false, others: ['10.2.1.9\tdb'] }, null]) {
    book.wish(ID, wish({ hosts }));
  }
  assert.deepEqual(book.wishOf(ID)?.hosts, { own: true, others: ['10.2.1.9\tdb'] });
  book.detach(ID, ['10.36.0.1/16'], true);
  book.wish(ID, wish());
  assert.equal(book.wishOf(ID)?.hosts, null);
});

test('an address that the user adds while a container is attached again is remembered', () => {
  const { book, happens } = rig();
  book.wish(ID, wish({ cidrs: ['net:10.36.0.0/16'] }));
  happens('started');
  book.wish(ID, wish({ cidrs: ['10.2.1.1/24'], nameless: ['10.2.1.1/24'] }));
  book.handleAttached(ID, ['10.36.0.7/16'], 0);
  assert.deepEqual(book.wishOf(ID)?.cidrs, ['10.36.0.7/16', '10.2.1.1/24']);
  assert.deepEqual(book.wishOf(ID)?.nameless, ['10.2.1.1/24']);
});

test('addresses that others have by now are replaced, unless the user chose them', () => {
  const { book, done, happens } = rig();
  const refusal = { code: 'address-in-use', text: 'taken' };
  const cidrs = ['net:10.37.0.0/16', '10.36.0.1/16'];
  book.wish(ID, wish({ cidrs, nameless: ['10.36.0.1/16'] }));
  happens('started');
  book.handleRefused(ID, refusal, 0);
  assert.deepEqual(done(), ['attach abab net:10.37.0.0/16 net:10.36.0.0/16']);
  book.handleAttached(ID, ['10.37.0.4/16', '10.36.0.9/16'], 0);
  assert.deepEqual(book.wishOf(ID)?.cidrs, ['10.37.0.4/16', '10.36.0.9/16']);
  assert.deepEqual(book.wishOf(ID)?.nameless, ['10.36.0.9/16']);
  happens('destroyed');
  book.wish(ID, wish({ isExact: true }));
  happens('started');
  book.handleRefused(ID, refusal, 0);
  assert.deepEqual([done(), book.wishOf(ID)?.cidrs], [[], ['10.36.0.1/16']]);
});

test('a container that cannot be attached is in the status, and tried again', () => {
  const { book, state, done, pass, happens } = rig();
  state.container = 'running';
  const refuse = (code: string): void =>
    book.handleRefused(ID, { code, text: 'no way' }, state.nowMs);
  book.wish(ID, wish({ isExact: true }));
  happens('started');
  refuse('ipam-not-free');
  assert.match(book.faults().join(), /^failed to reattach .* abababababab .*: no way$/);
  assert.deepEqual(pass(15 * SECOND), ['attach abab 10.36.0.1/16']);
  refuse('ipam-not-free');
  pass(15 * SECOND);
  book.handleAttached(ID, ['10.36.0.1/16'], state.nowMs);
  assert.deepEqual([book.faults(), pass(60 * SECOND)], [[], []]);
  happens('started');
  refuse('container-not-running');
  assert.deepEqual([book.faults(), done()], [[], []], 'it has ended again');
  happens('started');
  happens('died');
  refuse('ipam-cancelled');
  assert.deepEqual(book.faults(), [], 'it ended while it waited for an address');
  happens('started');
  book.detach(ID, ['10.36.0.1/16'], true);
  refuse('address-released');
  assert.deepEqual([book.faults(), pass(60 * SECOND)], [[], []], 'it was detached meanwhile');
});

test('an engine that is reached again makes up for what it did not tell', () => {
  const { book, state, ports, done, pass } = rig();
  ports.add('p1');
  book.expect(ID, 'p1');
  book.wish(ID, wish());
  const list = (container: ContainerState | null, ...cidrs: string[]): string[] => {
    state.container = container;
    book.handleListed(new Map([['p1', cidrs]]), state.nowMs);
    return done();
  };
  assert.deepEqual(list('running', '10.36.0.1/16'), []);
  assert.deepEqual(list(null), [], 'the engine is away');
  assert.deepEqual(list('running'), ['attach abab 10.36.0.1/16']);
  assert.deepEqual(list('running'), [], 'under way');
  book.handleAttached(ID, ['10.36.0.1/16'], state.nowMs);
  assert.deepEqual(list('stopped', '10.36.0.1/16'), ['ended abab'], 'its namespace lives on');
  pass(60 * SECOND);
  assert.ok(book.isAttached(ID));
  assert.deepEqual(list('gone'), ['ended abab', 'release-addresses abab']);
  assert.equal(book.wishOf(ID), null);
});
