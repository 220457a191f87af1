/** Lists, watches, failures and old versions under a fake clock. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  Reflector,
  type ReflectorAction,
  type ReflectorSink,
  WATCH_SECONDS,
} from '../../../../kubernetes/client/reflector.js';

interface Rig {
  readonly reflector: Reflector;
  readonly told: string[];
  nowMs: number;
  /** Moves the clock to the next request and returns it. */
  next(): ReflectorAction | null;
}

function rig(): Rig {
  const told: string[] = [];
  const sink: ReflectorSink = {
    replaceAll: (objects) => told.push(`all ${objects.length}`),
    set: (object) => told.push(`set ${JSON.stringify(object)}`),
    remove: () => told.push('remove'),
    failing: (reason) => told.push(`failing ${reason}`),
  };
  const self: Rig = {
    reflector: new Reflector({ sink, random: () => 0.5 }, 0),
    told,
    nowMs: 0,
    next: () => {
      self.nowMs = Math.max(self.nowMs, self.reflector.nextTimeout()?.atMs ?? self.nowMs);
      return self.reflector.pollAction(self.nowMs);
    },
  };
  return self;
}

const object = (resourceVersion: string) => ({ metadata: { resourceVersion } });
const page = (count: number, continueToken = '') => ({
  items: new Array<object>(count).fill({}),
  resourceVersion: '10',
  continueToken,
});

function watching(): Rig {
  const r = rig();
  r.next();
  r.reflector.handlePage(page(1), r.nowMs);
  assert.deepEqual(r.next(), { kind: 'watch', resourceVersion: '10' });
  r.reflector.handleWatchOpen(r.nowMs);
  r.told.length = 0;
  return r;
}

test('all pages are one state, and the watch begins at its version', () => {
  const r = rig();
  assert.deepEqual(r.next(), { kind: 'list', continueToken: '' });
  assert.equal(r.reflector.nextTimeout(), null);
  r.reflector.handlePage(page(500, 'more'), r.nowMs);
  assert.deepEqual(r.told, []);
  assert.equal(r.reflector.synced, false);
  assert.deepEqual(r.next(), { kind: 'list', continueToken: 'more' });
  r.reflector.handlePage(page(2), r.nowMs);
  assert.deepEqual(r.told, ['all 502']);
  assert.equal(r.reflector.synced, true);
  assert.deepEqual(r.next(), { kind: 'watch', resourceVersion: '10' });
});

test('a watch that ends as asked goes on from the last version seen, bookmarks included', () => {
  const r = watching();
  r.reflector.handleEvent('MODIFIED', object('11'));
  r.reflector.handleEvent('DELETED', object('12'));
  r.reflector.handleEvent('BOOKMARK', object('20'));
  assert.deepEqual(r.told, ['set {"metadata":{"resourceVersion":"11"}}', 'remove']);
  r.nowMs += WATCH_SECONDS * 1000 - 50;
  r.reflector.handleWatchEnd(r.nowMs);
  assert.deepEqual(r.next(), { kind: 'watch', resourceVersion: '20' });
});

test('after any other end of a watch, what the API has counts, whatever its version', () => {
  const ends: ((r: Rig) => void)[] = [
    // An API server that shuts down, e.g. since its store is restored from a backup.
    (r) => r.reflector.handleWatchEnd(r.nowMs),
    (r) => r.reflector.handleFailure('too old resource version', r.nowMs),
    (r) => r.reflector.handleFailure('socket hang up', r.nowMs),
  ];
  for (const ageMs of [0, 60_000, WATCH_SECONDS * 900]) {
    for (const end of ends) {
      const r = watching();
      r.nowMs += ageMs;
      end(r);
      const endedMs = r.nowMs;
      assert.deepEqual(r.next(), { kind: 'list', continueToken: '' });
      assert.ok(r.nowMs - endedMs <= 200);
      assert.deepEqual(r.told, [], 'no alarm');
      r.reflector.handlePage(page(3), r.nowMs);
      assert.deepEqual(r.told, ['all 3']);
    }
  }
});

test('an absence of hours keeps the state; tries become rare and its end is told', () => {
  const r = watching();
  r.reflector.handleFailure('refused', r.nowMs);
  const waits: number[] = [];
  for (let tries = 0; tries < 200; tries++) {
    const before = r.nowMs;
    assert.deepEqual(r.next(), { kind: 'list', continueToken: '' });
    waits.push(r.nowMs - before);
    r.reflector.handleFailure('refused', r.nowMs);
  }
  assert.ok((waits[0] as number) <= 200);
  assert.ok(Math.max(...waits) <= 30_000);
  assert.ok((waits.at(-1) as number) >= 15_000);
  assert.equal(r.told.length, 200);
  assert.ok(r.told.every((line) => line === 'failing refused'));
  r.next();
  r.reflector.handlePage(page(1), r.nowMs);
  assert.deepEqual(r.next(), { kind: 'watch', resourceVersion: '10' });
  r.reflector.handleWatchOpen(r.nowMs);
  assert.equal(r.told.at(-1), 'failing null');
});

test('watches that the API accepts and breaks off become rare, and are told', () => {
  const r = watching();
  let lists = 0;
  const startMs = r.nowMs;
  while (r.nowMs < startMs + 600_000) {
    r.reflector.handleEvent('MODIFIED', object('11'));
    r.reflector.handleFailure('broken', r.nowMs);
    assert.equal(r.next()?.kind, 'list');
    lists += 1;
    r.reflector.handlePage(page(1), r.nowMs);
    assert.equal(r.next()?.kind, 'watch');
    r.reflector.handleWatchOpen(r.nowMs);
  }
  assert.ok(lists >= 20 && lists < 50, `${lists} lists in ten minutes`);
  assert.ok(r.told.includes('failing broken'));
});

test('a list that fails half-way starts over with its first page', () => {
  const r = rig();
  r.next();
  r.reflector.handlePage(page(500, 'more'), r.nowMs);
  r.next();
  r.reflector.handleFailure('timeout', r.nowMs);
  assert.deepEqual(r.next(), { kind: 'list', continueToken: '' });
  r.reflector.handlePage(page(3), r.nowMs);
  assert.equal(r.told.at(-1), 'all 3');
});

test('a kind that the API does not know has no objects, until somebody adds it', () => {
  const r = rig();
  r.next();
  r.reflector.handleAbsence(r.nowMs);
  assert.deepEqual([r.told, r.reflector.synced], [['all 0'], true]);
  assert.deepEqual(r.next(), { kind: 'list', continueToken: '' });
  assert.equal(r.nowMs, 15_000);
  r.reflector.handlePage(page(2), r.nowMs);
  assert.deepEqual(r.next(), { kind: 'watch', resourceVersion: '10' });
  assert.deepEqual(r.told, ['all 0', 'all 2']);
});
