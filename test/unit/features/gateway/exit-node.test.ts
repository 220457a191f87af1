/** Tests when an exit node is used, and the record in which it is offered. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  adviseOnBlock,
  EXIT_GRACE_MS,
  ExitSelector,
} from '../../../../features/gateway/exit-node/exit-selector.ts';
import { askInTurn } from '../../../../features/gateway/exit-node/uplink-dns-lookup.ts';
import { decodeExitRecord, encodeExitRecord } from '../../../../features/gateway/route-record.ts';
import { DecodeError } from '../../../../lib/core/errors.ts';
import { parseCidr, parseIp } from '../../../../lib/core/ip.ts';

const VIA = parseIp('10.32.0.2');
const PRESENT = {
  isSameHost: true,
  hasLeft: false,
  offeredAddresses: [VIA],
  overlayCidrs: [parseCidr('10.32.0.1/12')],
};
const ABSENT = { ...PRESENT, offeredAddresses: null };

test('the route through an unreachable exit node is kept only until the grace period expires', () => {
  const selector = new ExitSelector(null, 0);
  assert.equal(selector.decide(ABSENT, 0).via, null);
  assert.equal(selector.decide(PRESENT, 1000).via, VIA);
  assert.equal(selector.decide(ABSENT, 999 + EXIT_GRACE_MS).via, VIA);
  assert.equal(selector.decide(ABSENT, 1000 + EXIT_GRACE_MS).via, null);
});

test('traffic is blocked immediately if the exit node changes its key, leaves, is withdrawn or has no usable address', () => {
  const unusable = ['192.168.1.1', '10.32.0.1'].map(parseIp);
  for (const change of [
    { isSameHost: false },
    { hasLeft: true, offeredAddresses: null },
    { offeredAddresses: [] },
    { offeredAddresses: unusable },
  ]) {
    const selector = new ExitSelector(VIA, 0);
    assert.equal(selector.decide(ABSENT, 1).via, VIA);
    assert.equal(selector.decide({ ...PRESENT, ...change }, 2).via, null);
    assert.equal(selector.decide(ABSENT, 3).via, null);
  }
});

test('giving up an exit node is advised if it has left, but not if it is only unreachable', () => {
  const advise = (hasLeft: boolean, usable: string[]): string => {
    const decision = new ExitSelector(null, 0).decide({ ...ABSENT, hasLeft }, 0);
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
