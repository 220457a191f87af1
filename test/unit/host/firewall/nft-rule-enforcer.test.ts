/** Tests the nftables enforcer with a fake clock: transaction ordering, repairs and retries. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  type NftEnforcerAction,
  NftRuleEnforcer,
} from '../../../../host/firewall/nft-rule-enforcer.ts';

interface Fixture {
  readonly enforcer: NftRuleEnforcer<number>;
  /** The desired state, represented by a number. */
  wanted: number;
  readonly events: string[];
  nowMs: number;
  /** Advances the clock until the enforcer has an action, and returns that action. */
  next(): NftEnforcerAction | null;
}

function createFixture(): Fixture {
  const events: string[] = [];
  const self: Fixture = {
    enforcer: new NftRuleEnforcer<number>(
      {
        start: () => -1,
        compile: () => self.wanted,
        renderAll: (state) => `all ${state}`,
        renderChange: (before, after) => (before === after ? null : `${before} to ${after}`),
      },
      {
        onApplied: ({ full, waitedMs }) => {
          const what = full === null ? 'none' : full ? 'full' : 'change';
          events.push(`${what} ${waitedMs}`);
        },
        onFailed: ({ code }) => events.push(`failed ${code}`),
        onRepaired: ({ sinceMs }) => events.push(`repaired ${sinceMs}`),
      },
      3,
    ),
    wanted: 1,
    events,
    nowMs: 1000,
    next: () => {
      for (
        let dueMs = self.enforcer.nextTimeoutMs();
        dueMs !== Infinity;
        dueMs = self.enforcer.nextTimeoutMs()
      ) {
        self.nowMs = Math.max(self.nowMs, dueMs);
        const action = self.enforcer.pollAction(self.nowMs);
        if (action !== null) return action;
      }
      return null;
    },
  };
  return self;
}

/** Returns a fixture whose tables have been applied and fingerprinted. */
function enforcing(): Fixture {
  const r = createFixture();
  r.enforcer.handleTablesFound(true, r.nowMs);
  r.enforcer.handleSynced(r.nowMs);
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all 1' });
  r.enforcer.handleApplied(r.nowMs);
  assert.deepEqual(r.next(), { kind: 'read' });
  r.enforcer.handleRead('applied', r.nowMs);
  r.events.length = 0;
  return r;
}

test('nftables rules from before a restart are kept until the router has finished its initial sync', () => {
  const r = createFixture();
  r.enforcer.handleTablesFound(true, r.nowMs);
  r.enforcer.handleChange(r.nowMs);
  assert.equal(r.enforcer.isCheckNext, true);
  r.enforcer.handleSynced(r.nowMs);
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all 1' });
});

test("the startup ruleset is applied first if the router's nftables tables do not exist yet", () => {
  const r = createFixture();
  r.enforcer.handleTablesFound(false, r.nowMs);
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all -1' });
  r.enforcer.handleApplied(r.nowMs);
  r.enforcer.handleSynced(r.nowMs);
  assert.deepEqual(r.next(), { kind: 'apply', change: '-1 to 1' });
});

test('the startup nftables rules are restored if they are deleted before the initial sync finishes', () => {
  const r = createFixture();
  r.enforcer.handleTablesFound(true, r.nowMs);
  r.enforcer.handleExternalChange(r.nowMs);
  assert.deepEqual(r.next(), { kind: 'read' });
  r.enforcer.handleRead('', r.nowMs);
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all -1' });
  // The rules are also restored if another program modifies them.
  r.enforcer.handleApplied(r.nowMs);
  r.enforcer.handleExternalChange(r.nowMs);
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all -1' });
});

test('a continuous stream of changes does not postpone the next nftables transaction', () => {
  const r = enforcing();
  r.enforcer.handleChange(2000);
  for (let ms = 2000; ms < 2003; ms++) {
    r.wanted += 1;
    r.enforcer.handleChange(ms);
    assert.equal(r.enforcer.pollAction(ms), null);
  }
  assert.deepEqual(r.enforcer.pollAction(2003), { kind: 'apply', change: '1 to 4' });
  // Changes made while a transaction is in flight go into the next transaction.
  r.wanted = 9;
  r.enforcer.handleChange(2010);
  assert.equal(r.enforcer.nextTimeoutMs(), Infinity);
  r.enforcer.handleApplied(2020);
  assert.equal(r.enforcer.isSettled, false);
  assert.deepEqual(r.enforcer.pollAction(2020), { kind: 'apply', change: '4 to 9' });
  r.enforcer.handleApplied(2030);
  assert.deepEqual(r.events, ['change 20', 'change 20']);
  assert.equal(r.enforcer.isSettled, true);
});

test('a change that affects no rule triggers no nftables transaction', () => {
  const r = enforcing();
  r.enforcer.handleChange(2000);
  assert.equal(r.enforcer.pollAction(2003), null);
  assert.equal(r.enforcer.isSettled, true);
  assert.deepEqual(r.events, ['none 3']);
});

test('a failed incremental nftables update is retried as a full update, immediately at first and then with backoff', () => {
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
  assert.equal(r.events.length, 13);
  assert.match(String(r.enforcer.lastError), /no/);
  // A caller that is waiting for a change bypasses the backoff.
  r.wanted = 3;
  r.enforcer.handleUrgentChange({ resolve: () => {}, reject: () => {} }, r.nowMs);
  assert.notEqual(r.enforcer.lastError, null, 'the rules are still missing');
  assert.deepEqual(r.enforcer.pollAction(r.nowMs), { kind: 'apply', change: 'all 3' });
  r.enforcer.handleApplied(r.nowMs);
  assert.equal(r.enforcer.lastError, null);
});

test('after another program changes nftables, the Weave Net rules are reapplied only if they were affected', () => {
  const r = enforcing();
  r.nowMs = 5000;
  r.enforcer.handleExternalChange(5000);
  assert.deepEqual(r.next(), { kind: 'read' });
  r.enforcer.handleRead('applied', 5010);
  assert.equal(r.enforcer.isSettled, true);
  r.nowMs = 6000;
  r.enforcer.handleExternalChange(6000);
  assert.deepEqual(r.next(), { kind: 'read' });
  r.enforcer.handleRead('other', 6010);
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all 1' });
  r.enforcer.handleApplied(6030);
  assert.equal(r.events.at(-1), 'repaired 30');
});

test('if another program changes nftables right after an update, the router reapplies its rules unconditionally', () => {
  const r = enforcing();
  const change = (): void => {
    r.wanted += 1;
    r.enforcer.handleChange(r.nowMs);
    assert.equal(r.next()?.kind, 'apply');
    r.enforcer.handleApplied(r.nowMs);
  };
  change();
  r.enforcer.handleExternalChange(r.nowMs);
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all 2' });
  r.enforcer.handleApplied(r.nowMs);
  // The same applies to a change during the fingerprint read, because the fingerprint may include
  // it.
  assert.deepEqual(r.next(), { kind: 'read' });
  r.enforcer.handleExternalChange(r.nowMs);
  r.enforcer.handleRead('with foreign work', r.nowMs);
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all 2' });
  r.enforcer.handleApplied(r.nowMs);
  assert.equal(r.events.filter((line) => line.startsWith('repaired')).length, 2);
});

test('the router reads the checksum of its nftables rules only after they have been unchanged for one second', () => {
  const r = enforcing();
  const reads: number[] = [];
  let changedMs = 0;
  const step = (endMs: number): void => {
    while (r.enforcer.nextTimeoutMs() < endMs) {
      const action = r.next();
      if (action?.kind === 'apply') r.enforcer.handleApplied(r.nowMs);
      if (action?.kind !== 'read') continue;
      reads.push(r.nowMs - changedMs);
      r.enforcer.handleRead('applied', r.nowMs);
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

test('the router rate-limits its repairs when another program keeps changing its nftables rules', () => {
  const r = enforcing();
  r.nowMs = 5000;
  const repairs: number[] = [];
  for (let round = 0; round < 4; round++) {
    r.enforcer.handleExternalChange(r.nowMs);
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

test('restoring externally modified nftables rules emits a "repaired" event, even if it takes a retry', () => {
  const r = enforcing();
  r.enforcer.handleExternalChange(r.nowMs);
  r.next();
  r.enforcer.handleRead('', r.nowMs);
  r.next();
  r.enforcer.handleApplyFailed(new Error('no'), r.nowMs);
  r.next();
  r.enforcer.handleApplied(r.nowMs);
  assert.deepEqual(r.events.map((line) => line.split(' ')[0]).slice(-3), [
    'failed',
    'full',
    'repaired',
  ]);
});

test('the nftables rules are checked periodically even without a change notification', () => {
  const r = enforcing();
  const before = r.nowMs;
  assert.deepEqual(r.next(), { kind: 'read' });
  assert.ok(r.nowMs - before <= 30_000);
  // A failed read is retried and does not cause the tables to be replaced.
  r.enforcer.handleReadFailed(new Error('no'), r.nowMs);
  assert.deepEqual(r.next(), { kind: 'read' });
});

test('a change by another program is repaired even if the read that should find it fails', () => {
  const r = enforcing();
  r.enforcer.handleExternalChange(r.nowMs);
  assert.deepEqual(r.next(), { kind: 'read' });
  r.enforcer.handleReadFailed(new Error('no'), r.nowMs);
  r.wanted = 2;
  r.enforcer.handleChange(r.nowMs);
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all 2' });
});

/** Adds a caller that waits for a change, and records its outcome among the events. */
function waitFor(r: Fixture, wanted: number): void {
  r.wanted = wanted;
  const resolve = (): void => void r.events.push(`resolved ${wanted}`);
  const reject = (): void => void r.events.push(`rejected ${wanted}`);
  r.enforcer.handleUrgentChange({ resolve, reject }, r.nowMs);
}

const outcomes = ({ events }: Fixture): string[] => events.filter((line) => /^re[sj]/.test(line));

test('a caller gets the outcome of the transaction that contains its change, and of no other', () => {
  const r = enforcing();
  waitFor(r, 2);
  assert.deepEqual(r.next(), { kind: 'apply', change: '1 to 2' });
  r.enforcer.handleApplyFailed(new Error('no'), r.nowMs);
  assert.deepEqual([outcomes(r), r.enforcer.lastError], [[], null], 'a fallback remains');
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all 2' });
  waitFor(r, 3);
  r.enforcer.handleApplyFailed(new Error('no'), r.nowMs);
  assert.deepEqual(r.enforcer.pollAction(r.nowMs), { kind: 'apply', change: 'all 3' });
  waitFor(r, 4);
  r.enforcer.handleApplied(r.nowMs);
  assert.deepEqual(outcomes(r), ['rejected 2', 'resolved 3']);
});

test('the startup rules do not end the wait for a change', () => {
  const r = createFixture();
  r.enforcer.handleTablesFound(false, r.nowMs);
  waitFor(r, 2);
  assert.deepEqual(r.next(), { kind: 'apply', change: 'all -1' });
  r.enforcer.handleSynced(r.nowMs);
  r.enforcer.handleApplied(r.nowMs);
  assert.deepEqual(outcomes(r), []);
  assert.deepEqual(r.next(), { kind: 'apply', change: '-1 to 2' });
  r.enforcer.handleApplied(r.nowMs);
  assert.deepEqual(outcomes(r), ['resolved 2']);
});
