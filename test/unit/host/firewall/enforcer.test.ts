/** Tables of the packet filter under a fake clock: order of transactions, repairs, retries. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Enforcer, type EnforcerAction } from '../../../../host/firewall/enforcer.js';

interface Rig {
  readonly enforcer: Enforcer<number>;
  /** What the cluster wants, as a number. */
  wanted: number;
  readonly told: string[];
  nowMs: number;
  /** Moves the clock on until something is to be done. */
  next(): EnforcerAction | null;
}

function rig(): Rig {
  const told: string[] = [];
  const self: Rig = {
    enforcer: new Enforcer<number>(
      {
        start: () => -1,
        compile: () => self.wanted,
        renderAll: (state) => `all ${state}`,
        renderChange: (before, after) => (before === after ? null : `${before} to ${after}`),
      },
      {
        applied: ({ full, waitedMs }) => {
          const what = full === null ? 'none' : full ? 'full' : 'change';
          told.push(`${what} ${waitedMs}`);
        },
        failed: ({ code }) => told.push(`failed ${code}`),
        repaired: ({ sinceMs }) => told.push(`repaired ${sinceMs}`),
      },
      3,
    ),
    wanted: 1,
    told,
    nowMs: 1000,
    next: () => {
      for (let due = self.enforcer.nextTimeout(); due !== null; due = self.enforcer.nextTimeout()) {
        self.nowMs = Math.max(self.nowMs, due.atMs);
        const action = self.enforcer.pollAction(self.nowMs);
        if (action !== null) return action;
      }
      return null;
    },
  };
  return self;
}

/** The tables are laid, and their fingerprint is known. */
function enforcing(): Rig {
  const r = rig();
  r.enforcer.handleFound(true, r.nowMs);
  r.enforcer.handleSynced(r.nowMs);
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all 1' });
  r.enforcer.handleApplied(r.nowMs);
  assert.deepEqual(r.next(), { kind: 'read' });
  r.enforcer.handleRead('laid', r.nowMs);
  r.told.length = 0;
  return r;
}

test('tables of an earlier run stay until the full state is known', () => {
  const r = rig();
  r.enforcer.handleFound(true, r.nowMs);
  r.enforcer.handleChange(r.nowMs);
  assert.equal(r.enforcer.nextTimeout()?.reason, 'check');
  r.enforcer.handleSynced(r.nowMs);
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all 1' });
});

test('without tables the start rules come first, in full', () => {
  const r = rig();
  r.enforcer.handleFound(false, r.nowMs);
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all -1' });
  r.enforcer.handleApplied(r.nowMs);
  r.enforcer.handleSynced(r.nowMs);
  assert.deepEqual(r.next(), { kind: 'apply', change: '-1 to 1' });
});

test('start rules that somebody removes before the full state is known come back', () => {
  const r = rig();
  r.enforcer.handleFound(true, r.nowMs);
  r.enforcer.handleTouched(r.nowMs);
  assert.deepEqual(r.next(), { kind: 'read' });
  r.enforcer.handleRead('', r.nowMs);
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all -1' });
  // Nor may others change them.
  r.enforcer.handleApplied(r.nowMs);
  r.enforcer.handleTouched(r.nowMs);
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all -1' });
});

test('a stream of changes delays none of them', () => {
  const r = enforcing();
  r.enforcer.handleChange(2000);
  for (let ms = 2000; ms < 2003; ms++) {
    r.wanted += 1;
    r.enforcer.handleChange(ms);
    assert.equal(r.enforcer.pollAction(ms), null);
  }
  assert.deepEqual(r.enforcer.pollAction(2003), { kind: 'apply', change: '1 to 4' });
  // What changes while a transaction is in flight goes into the next one.
  r.wanted = 9;
  r.enforcer.handleChange(2010);
  assert.equal(r.enforcer.nextTimeout(), null);
  r.enforcer.handleApplied(2020);
  assert.equal(r.enforcer.isSettled, false);
  assert.deepEqual(r.enforcer.pollAction(2020), { kind: 'apply', change: '4 to 9' });
  r.enforcer.handleApplied(2030);
  assert.deepEqual(r.told, ['change 20', 'change 20']);
  assert.equal(r.enforcer.isSettled, true);
});

test('a change that alters no rule runs nothing', () => {
  const r = enforcing();
  r.enforcer.handleChange(2000);
  assert.equal(r.enforcer.pollAction(2003), null);
  assert.equal(r.enforcer.isSettled, true);
  assert.deepEqual(r.told, ['none 3']);
});

test('a refused change is followed by a full one at once, and by others later each time', () => {
  const r = enforcing();
  r.wanted = 2;
  r.enforcer.handleChange(r.nowMs);
  const starts: number[] = [];
  for (let attempt = 0; attempt < 13; attempt++) {
    const action = r.next();
    assert.equal(action?.kind === 'apply' && action.change, attempt === 0 ? '1 to 2' : 'all 2');
    starts.push(r.nowMs);
    r.enforcer.handleApplyFailed(new Error('no'), r.nowMs);
  }
  const waits = starts.slice(1).map((at, index) => at - (starts[index] as number));
  assert.deepEqual(waits.slice(0, 4), [0, 100, 200, 400]);
  assert.equal(waits.at(-1), 10_000);
  assert.equal(r.told.length, 13);
  assert.match(String(r.enforcer.fault), /no/);
  // Somebody waits for a change.
  r.wanted = 3;
  r.enforcer.handleAwaited(r.nowMs);
  assert.deepEqual(r.enforcer.pollAction(r.nowMs), { kind: 'apply', change: 'all 3' });
  r.enforcer.handleApplied(r.nowMs);
  assert.equal(r.enforcer.fault, null);
});

test('foreign work is looked at, and repaired in full only if something differs', () => {
  const r = enforcing();
  r.nowMs = 5000;
  r.enforcer.handleTouched(5000);
  assert.deepEqual(r.next(), { kind: 'read' });
  r.enforcer.handleRead('laid', 5010);
  assert.equal(r.enforcer.isSettled, true);
  r.nowMs = 6000;
  r.enforcer.handleTouched(6000);
  assert.deepEqual(r.next(), { kind: 'read' });
  r.enforcer.handleRead('other', 6010);
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all 1' });
  r.enforcer.handleApplied(6030);
  assert.equal(r.told.at(-1), 'repaired 30');
});

test('right after a transaction, any foreign work is damage', () => {
  const r = enforcing();
  const change = (): void => {
    r.wanted += 1;
    r.enforcer.handleChange(r.nowMs);
    assert.equal(r.next()?.kind, 'apply');
    r.enforcer.handleApplied(r.nowMs);
  };
  change();
  r.enforcer.handleTouched(r.nowMs);
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all 2' });
  r.enforcer.handleApplied(r.nowMs);
  // Also if it came before the fingerprint was read, which has it already.
  assert.deepEqual(r.next(), { kind: 'read' });
  r.enforcer.handleTouched(r.nowMs);
  r.enforcer.handleRead('with foreign work', r.nowMs);
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all 2' });
  r.enforcer.handleApplied(r.nowMs);
  assert.equal(r.told.filter((line) => line.startsWith('repaired')).length, 2);
});

test('tables that change are read once they have been quiet for a second', () => {
  const r = enforcing();
  const reads: number[] = [];
  let changedMs = 0;
  const step = (endMs: number): void => {
    while ((r.enforcer.nextTimeout()?.atMs ?? endMs) < endMs) {
      const action = r.next();
      if (action?.kind === 'apply') r.enforcer.handleApplied(r.nowMs);
      if (action?.kind !== 'read') continue;
      reads.push(r.nowMs - changedMs);
      r.enforcer.handleRead('laid', r.nowMs);
    }
    r.nowMs = endMs;
  };
  for (let count = 0; count < 800; count++) {
    r.wanted += 1;
    r.enforcer.handleChange(r.nowMs);
    changedMs = r.nowMs;
    step(r.nowMs + 50);
  }
  assert.deepEqual(reads, []);
  step(r.nowMs + 10_000);
  assert.equal(reads.length, 1);
  assert.ok((reads[0] ?? 0) >= 1000 && (reads[0] ?? 0) < 1010, `${reads}`);
});

test('a fight with another program is slowed down', () => {
  const r = enforcing();
  r.nowMs = 5000;
  const repairs: number[] = [];
  for (let round = 0; round < 4; round++) {
    r.enforcer.handleTouched(r.nowMs);
    if (round === 0) {
      assert.deepEqual(r.next(), { kind: 'read' });
      r.enforcer.handleRead('', r.nowMs);
    }
    assert.deepEqual(r.next(), { kind: 'apply', change: 'all 1' });
    repairs.push(r.nowMs);
    r.enforcer.handleApplied(r.nowMs);
  }
  for (const [index, at] of repairs.slice(1).entries()) {
    assert.ok(at - (repairs[index] as number) >= 200, repairs.join(' '));
  }
});

test('a repair that fails is still counted once it succeeds', () => {
  const r = enforcing();
  r.enforcer.handleTouched(r.nowMs);
  r.next();
  r.enforcer.handleRead('', r.nowMs);
  r.next();
  r.enforcer.handleApplyFailed(new Error('no'), r.nowMs);
  r.next();
  r.enforcer.handleApplied(r.nowMs);
  assert.deepEqual(r.told.map((line) => line.split(' ')[0]).slice(-3), [
    'failed',
    'full',
    'repaired',
  ]);
});

test('the tables are checked now and then without any notice', () => {
  const r = enforcing();
  const before = r.nowMs;
  assert.deepEqual(r.next(), { kind: 'read' });
  assert.ok(r.nowMs - before <= 30_000);
  // Nobody knows what is there, which is no reason to replace it.
  r.enforcer.handleReadFailed(new Error('no'), r.nowMs);
  assert.deepEqual(r.next(), { kind: 'read' });
});
