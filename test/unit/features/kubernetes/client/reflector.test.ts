/**
 * Tests the reflector's list and watch cycle with a fake clock, including failures and expired
 * resource versions.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  Reflector,
  type ReflectorAction,
  type ReflectorSink,
} from '../../../../../features/kubernetes/client/reflector.ts';

interface Rig {
  readonly reflector: Reflector;
  readonly sinkCalls: string[];
  nowMs: number;
  /** Advances the clock to the next request and returns that request. */
  next(): ReflectorAction | null;
}

function rig(): Rig {
  const sinkCalls: string[] = [];
  const sink: ReflectorSink = {
    replaceAll: (objects) => sinkCalls.push(`all ${objects.length}`),
    set: (object) => sinkCalls.push(`set ${JSON.stringify(object)}`),
    remove: () => sinkCalls.push('remove'),
  };
  const self: Rig = {
    reflector: new Reflector(sink, () => 0.5, 0),
    sinkCalls,
    nowMs: 0,
    next: () => {
      const dueMs = self.reflector.nextTimeoutMs();
      if (dueMs !== Infinity) self.nowMs = Math.max(self.nowMs, dueMs);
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
  r.sinkCalls.length = 0;
  return r;
}

test('the Kubernetes reflector combines a paginated list into one snapshot and then watches from its resource version', () => {
  const r = rig();
  assert.deepEqual(r.next(), { kind: 'list', continueToken: '' });
  assert.equal(r.reflector.nextTimeoutMs(), Infinity);
  r.reflector.handlePage(page(500, 'more'), r.nowMs);
  assert.deepEqual(r.sinkCalls, []);
  assert.equal(r.reflector.isSynced, false);
  assert.deepEqual(r.next(), { kind: 'list', continueToken: 'more' });
  r.reflector.handlePage(page(2), r.nowMs);
  assert.deepEqual(r.sinkCalls, ['all 502']);
  assert.equal(r.reflector.isSynced, true);
  assert.deepEqual(r.next(), { kind: 'watch', resourceVersion: '10' });
});

test('the Kubernetes reflector resumes a timed-out watch from the last event or bookmark', () => {
  const r = watching();
  r.reflector.handleEvent('MODIFIED', object('11'));
  r.reflector.handleEvent('DELETED', object('12'));
  r.reflector.handleEvent('BOOKMARK', object('20'));
  assert.deepEqual(r.sinkCalls, ['set {"metadata":{"resourceVersion":"11"}}', 'remove']);
  r.nowMs += r.reflector.watchTimeoutSeconds * 1000 - 50;
  r.reflector.handleWatchEnd(r.nowMs);
  assert.deepEqual(r.next(), { kind: 'watch', resourceVersion: '20' });
});

test('the Kubernetes reflector relists all resources when a watch ends early or fails', () => {
  const ends: ((r: Rig) => void)[] = [
    // The API server shuts down, for example to restore etcd from a backup.
    (r) => r.reflector.handleWatchEnd(r.nowMs),
    (r) => r.reflector.handleFailure('too old resource version', r.nowMs),
    (r) => r.reflector.handleFailure('socket hang up', r.nowMs),
  ];
  for (const ageMs of [0, 60_000, rig().reflector.watchTimeoutSeconds * 900]) {
    for (const end of ends) {
      const r = watching();
      r.nowMs += ageMs;
      end(r);
      const endedMs = r.nowMs;
      assert.deepEqual(r.next(), { kind: 'list', continueToken: '' });
      assert.ok(r.nowMs - endedMs <= 200);
      assert.deepEqual([r.sinkCalls, r.reflector.failure], [[], null]);
      r.reflector.handlePage(page(3), r.nowMs);
      assert.deepEqual(r.sinkCalls, ['all 3']);
    }
  }
});

test('the reflector keeps its cached objects and retries with backoff during a long API server outage', () => {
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
  assert.deepEqual([r.sinkCalls, r.reflector.failure], [[], 'refused']);
  r.next();
  r.reflector.handlePage(page(1), r.nowMs);
  assert.deepEqual(r.next(), { kind: 'watch', resourceVersion: '10' });
  r.reflector.handleWatchOpen(r.nowMs);
  assert.equal(r.reflector.failure, null);
});

test('the reflector backs off and reports a failure when the API server keeps dropping watches', () => {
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
  r.reflector.handleFailure('broken', r.nowMs);
  assert.equal(r.reflector.failure, 'broken');
});

test('the reflector restarts a paginated list from the first page if any page fails', () => {
  const r = rig();
  r.next();
  r.reflector.handlePage(page(500, 'more'), r.nowMs);
  r.next();
  r.reflector.handleFailure('timeout', r.nowMs);
  assert.deepEqual(r.next(), { kind: 'list', continueToken: '' });
  r.reflector.handlePage(page(3), r.nowMs);
  assert.equal(r.sinkCalls.at(-1), 'all 3');
});

test('the Kubernetes reflector treats a resource type as empty until the API server supports it', () => {
  const r = rig();
  r.next();
  r.reflector.handleMissingKind(r.nowMs);
  assert.deepEqual([r.sinkCalls, r.reflector.isSynced], [['all 0'], true]);
  assert.deepEqual(r.next(), { kind: 'list', continueToken: '' });
  assert.equal(r.nowMs, 15_000);
  r.reflector.handlePage(page(2), r.nowMs);
  assert.deepEqual(r.next(), { kind: 'watch', resourceVersion: '10' });
  assert.deepEqual(r.sinkCalls, ['all 0', 'all 2']);
});

test('reports a broken watch while the list that follows it hangs', () => {
  const r = watching();
  const brokenMs = r.nowMs;
  r.reflector.handleFailure('read ETIMEDOUT', brokenMs);
  r.next();
  assert.equal(r.reflector.failureAt(brokenMs + 9000), null);
  assert.equal(r.reflector.failureAt(brokenMs + 10_000), 'read ETIMEDOUT');
  r.reflector.handlePage(page(1), brokenMs + 20_000);
  assert.equal(r.reflector.failureAt(brokenMs + 20_000), null);
});

test('the reflector tries to connect at least every two seconds', () => {
  const r = watching();
  for (let tries = 0; tries < 20; tries++) {
    r.reflector.handleUnreachable('timed out', r.nowMs);
    assert.ok(r.reflector.nextTimeoutMs() <= r.nowMs + 2_000);
    r.next();
  }
});

test('a throttled page is requested again, after Retry-After, and earlier pages are kept', () => {
  const r = rig();
  r.next();
  r.reflector.handlePage(page(500, 'more'), r.nowMs);
  r.next();
  r.reflector.handleThrottled('busy', r.nowMs);
  r.reflector.postpone(3000);
  assert.deepEqual(r.next(), { kind: 'list', continueToken: 'more' });
  assert.ok(r.nowMs >= 3000 && r.nowMs <= 3200, `${r.nowMs} ms`);
  r.reflector.handlePage(page(2), r.nowMs);
  assert.deepEqual(r.sinkCalls, ['all 502']);
  assert.equal(r.reflector.failureAt(r.nowMs + 60_000), null);
});

test('a throttled watch is repeated with backoff and without a list, and is reported after 10 s', () => {
  const r = watching();
  r.reflector.handleEvent('MODIFIED', object('11'));
  let requests = 0;
  for (; r.nowMs < 300_000; requests++) {
    r.reflector.handleThrottled('busy', r.nowMs);
    assert.equal(r.reflector.failureAt(r.nowMs), r.nowMs < 10_000 ? null : 'busy');
    assert.deepEqual(r.next(), { kind: 'watch', resourceVersion: '11' });
  }
  assert.ok(requests < 25, `${requests} requests in five minutes`);
  r.reflector.handleWatchOpen(r.nowMs);
  assert.equal(r.reflector.failureAt(r.nowMs), null);
});

test('reflectors that start together renew their watches at different times', () => {
  const sink = { replaceAll() {}, set() {}, remove() {} };
  const timeouts = [0, 0.5, 0.999].map((n) => new Reflector(sink, () => n, 0).watchTimeoutSeconds);
  assert.deepEqual(timeouts, [240, 270, 300]);
});
