/** Tests when an exit node is used, and the record in which it is offered. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  adviseOnBlock,
  decideExit,
  EXIT_GRACE_MS,
  ExitGracePeriod,
  type ExitNodeObservation,
} from '../../../../features/gateway/exit-node/exit-selector.ts';
import { askInTurn } from '../../../../features/gateway/exit-node/uplink-dns-lookup.ts';
import { decodeExitRecord, encodeExitRecord } from '../../../../features/gateway/route-record.ts';
import type { Clock } from '../../../../lib/core/clock.ts';
import { DecodeError } from '../../../../lib/core/errors.ts';
import { derive } from '../../../../lib/core/facts.ts';
import { parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import { fake } from '../../../support/context.ts';

const VIA = parseIp('10.32.0.2');
const PRESENT = {
  isSameHost: true,
  hasLeft: false,
  offeredAddresses: [VIA],
  overlayCidrs: [parseCidr('10.32.0.1/12')],
};
const ABSENT = { ...PRESENT, offeredAddresses: null };

const viaAt = (grace: ExitGracePeriod, seen: ExitNodeObservation, nowMs: number) =>
  grace.apply(decideExit(seen), fake<Clock>({ nowMs: () => nowMs })).via;

test('the route through an unreachable exit node is kept only until the grace period expires', () => {
  const grace = new ExitGracePeriod(null);
  assert.equal(viaAt(grace, ABSENT, 0), null);
  assert.equal(viaAt(grace, PRESENT, 1000), VIA);
  assert.equal(viaAt(grace, ABSENT, 90_000), VIA);
  assert.equal(viaAt(grace, ABSENT, 89_999 + EXIT_GRACE_MS), VIA);
  assert.equal(viaAt(grace, ABSENT, 90_000 + EXIT_GRACE_MS), null);
});

test('the end of the grace period changes the decision without another event', (t) => {
  t.mock.timers.enable({ apis: ['setTimeout', 'Date'] });
  const [grace, clock] = [new ExitGracePeriod(VIA), fake<Clock>({ nowMs: () => Date.now() })];
  const decision = derive(() => grace.apply(decideExit(ABSENT), clock));
  assert.equal(decision.value.via, VIA);
  t.mock.timers.tick(EXIT_GRACE_MS);
  assert.equal(decision.value.via, null);
});

test('traffic is blocked immediately if the exit node changes its key, leaves, is withdrawn or has no usable address', () => {
  const unusable = ['192.168.1.1', '10.32.0.1'].map(parseIp);
  for (const change of [
    { isSameHost: false },
    { hasLeft: true, offeredAddresses: null },
    { offeredAddresses: [] },
    { offeredAddresses: unusable },
  ]) {
    const grace = new ExitGracePeriod(VIA);
    assert.equal(viaAt(grace, ABSENT, 1), VIA);
    assert.equal(viaAt(grace, { ...PRESENT, ...change }, 2), null);
    assert.equal(viaAt(grace, ABSENT, 3), null);
  }
});

test('giving up an exit node is advised if it has left, but not if it is only unreachable', () => {
  const advise = (hasLeft: boolean, usable: string[]): string => {
    const decision = decideExit({ ...ABSENT, hasLeft });
    assert.ok(decision.via === null);
    return adviseOnBlock(decision, 'exit', usable);
  };
  assert.equal(advise(false, []), "check that exit is running, and run 'weave doctor' there");
  assert.match(advise(true, []), /weave route use none/);
  assert.equal(advise(true, ['b', 'a']), advise(true, ['a', 'b']));
});

test('the decoder for exit node advertisements ignores trailing bytes, but rejects truncated or oversized input', () => {
  assert.deepEqual([...encodeExitRecord([VIA])], [1, 10, 32, 0, 2]);
  assert.deepEqual(decodeExitRecord(Uint8Array.of(1, 10, 32, 0, 2, 99)), [VIA]);
  for (const bytes of [
    Uint8Array.of(),
    Uint8Array.of(1, 10, 32, 0),
    new Uint8Array(200).fill(33),
  ]) {
    assert.throws(() => decodeExitRecord(bytes), DecodeError);
  }
});

test('a lost A query with an empty AAAA answer does not mean that a peer has no address', async () => {
  const ask = async (resolver: string, type: string): Promise<string[]> => {
    if (type === 'AAAA' || resolver === 'empty') return [];
    if (resolver === 'lossy') throw new Error('timed out');
    return ['192.0.2.1'];
  };
  assert.deepEqual(await askInTurn(['lossy', 'good'], ask), ['192.0.2.1']);
  await assert.rejects(askInTurn(['lossy'], ask), { code: 'upstream-unreachable' });
  assert.deepEqual(await askInTurn(['empty', 'good'], ask), []);
});
