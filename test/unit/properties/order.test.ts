/**
 * The Order property: anything computed from replicated records is the same for every order of
 * arrival, after a restart, and after the records' publisher goes offline.
 *
 * One host receives only the final records, in the order of publication. Another also receives
 * outdated and repeated records in any order, while it restarts and publishers come and go.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Arbitrary } from 'fast-check';
import type { TrustEntry, TrustRecord } from '../../../mesh/members/trust-record.ts';
import { HOST_RECORD_TYPE, type SignedRecord } from '../../../mesh/records/signed-record.ts';
import { fc } from '../../support/fast-check.ts';
import { shareRecords } from '../../support/policy-authority.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { RECORD_CONSUMERS } from './order/record-consumers.ts';
import { type Consumer, PUBLISHERS, Replica } from './order/replica.ts';
import { createMember, TRUST_CHANGES, TrustObserver } from './order/trust-consumers.ts';

const RUNS = { numRuns: searchSize(40, 500), endOnFailure: true };
const TIMEOUT = { timeout: 150_000 };

const shuffled = <T>(items: readonly T[]): Arbitrary<T[]> =>
  fc.shuffledSubarray([...items], { minLength: items.length });

function hostRecordProperty(consumer: Consumer) {
  const scenario = consumer.records.chain((published) => {
    const all = published.map(
      (it, at): SignedRecord => ({ ...it, version: at + 1, signature: null }),
    );
    const slots = new Map(all.map((it) => [`${it.origin} ${it.recordType} ${it.number}`, it]));
    const final = all.filter((record) => [...slots.values()].includes(record));
    return fc.record({
      final: fc.constant(final),
      // A peer name in the history makes that publisher go offline, or return.
      history: fc.shuffledSubarray([...all, ...PUBLISHERS, ...PUBLISHERS, 'restart' as const]),
      resync: shuffled(all),
      offline: fc.subarray(PUBLISHERS),
    });
  });
  return fc.property(scenario, async ({ final, history, resync, offline }) => {
    const [orderly, disturbed] = [new Replica(consumer), new Replica(consumer)];
    for (const record of final) orderly.receive(record);
    for (const event of history) {
      if (event === 'restart') disturbed.restart();
      else if (typeof event === 'object') disturbed.receive(event);
      else {
        if (!disturbed.offline.delete(event)) disturbed.offline.add(event);
        disturbed.settle();
      }
    }
    disturbed.offline.clear();
    for (const record of resync) disturbed.receive(record);
    const whileOnline = await orderly.observe();
    assert.deepEqual(await disturbed.observe(), whileOnline);

    for (const replica of [orderly, disturbed])
      for (const host of offline) replica.offline.add(host);
    const whileOffline = await orderly.observe();
    assert.deepEqual(whileOffline.lasting, whileOnline.lasting);
    assert.deepEqual(await disturbed.observe(), whileOffline);

    disturbed.restart();
    for (const record of resync) disturbed.receive(record);
    assert.deepEqual(await disturbed.observe(), whileOffline);
  });
}

for (const consumer of new Set(Object.values(RECORD_CONSUMERS).flat()))
  test(`order does not affect ${consumer.name}`, TIMEOUT, () =>
    fc.assert(hostRecordProperty(consumer), RUNS),
  );

test('each consumer is tested with the type of record that it is listed under', async () => {
  for (const [type, consumers] of Object.entries(RECORD_CONSUMERS)) {
    const number = HOST_RECORD_TYPE[type as keyof typeof HOST_RECORD_TYPE];
    for (const { records, name } of consumers)
      assert.ok(
        (await fc.sample(records, { numRuns: 5 }))
          .flat()
          .some(({ recordType }) => recordType === number),
        `${type}: ${name}`,
      );
  }
});

/** Trust records do not depend on their author's presence, so going offline changes nothing. */
function trustRecordProperty(kind: TrustEntry['type']) {
  const bit = fc.nat(1);
  const step = fc.record({
    kind: fc.constantFrom(kind, kind, kind, 'certificate', 'revocation', 'rule', 'sync' as const),
    admin: bit,
    pick: bit,
    variant: bit,
  });
  const signed = fc.array(step, { minLength: 4, maxLength: 10 }).map((steps) => {
    const admins = [createMember(1), createMember(2)] as const;
    const records = new Map<string, TrustRecord>();
    const collect = (): void => {
      for (const { store } of admins) for (const [id, it] of store.records) records.set(id, it);
    };
    for (const { kind, admin, pick, variant } of steps) {
      const author = admins[admin as 0 | 1];
      if (kind === 'sync') shareRecords(...admins);
      else if (author.isAdmin) TRUST_CHANGES[kind](author, pick, variant);
      collect();
    }
    shareRecords(...admins);
    return { all: [...records.values()], final: [...admins[0].store.records.values()] };
  });
  const scenario = signed.chain(({ all, final }) =>
    fc.record({
      final: fc.constant(final),
      history: shuffled([...all, 'restart' as const]),
      resync: shuffled(final),
    }),
  );
  return fc.property(scenario, ({ final, history, resync }) => {
    const [orderly, disturbed] = [new TrustObserver(), new TrustObserver()];
    for (const record of final) orderly.receive(record);
    // A record that arrives before the snapshot of its CA key is dropped, and is sent again.
    for (const event of [...history, ...resync, ...resync]) {
      if (event === 'restart') disturbed.restart();
      else disturbed.receive(event);
    }
    assert.deepEqual(disturbed.observe(), orderly.observe());
  });
}

for (const kind of Object.keys(TRUST_CHANGES) as TrustEntry['type'][])
  test(`order does not affect what follows from trust entries: ${kind}`, TIMEOUT, () =>
    fc.assert(trustRecordProperty(kind), RUNS),
  );
