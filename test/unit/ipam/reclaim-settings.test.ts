/** Tests automatic takeovers between hosts whose `--ipalloc-reclaim-after` settings differ. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { IpamRig } from '../../sim/world/ipam-rig.ts';

const MINUTE = 60_000;

function restart(rig: IpamRig, host: number, minutes: number | null): void {
  rig.add(host, rig.get(host).disk, [], minutes && minutes * MINUTE);
  rig.introduce();
  rig.gossip();
  rig.pass(MINUTE);
}

/** Starts one host for each setting, numbered from 1. */
function start(...minutes: (number | null)[]): IpamRig {
  const rig = new IpamRig(minutes.map((_, at) => at + 1));
  for (const [at, setting] of minutes.entries()) restart(rig, at + 1, setting);
  rig.pass(3 * MINUTE);
  return rig;
}

const ownsRanges = (rig: IpamRig, host: number): boolean =>
  rig.ringOf(1).some((line) => line.endsWith(` ${host}`));

test("one host's reclaim delay does not cause another host's address to be allocated twice", () => {
  const rig = start(null, null, null, 5);
  const address = rig.allocate(2, 'db') as string;
  rig.down.add(rig.get(2).name);
  rig.pass(20 * MINUTE);
  const request = rig.claim(1, 'duplicate', address);
  rig.pass(MINUTE);
  assert.notEqual(rig.resultOf(1, request), 'granted');
  assert.ok(ownsRanges(rig, 2));
});

test("one host's reclaim delay does not pause allocation on another host that is isolated", () => {
  const rig = start(null, null, 5);
  for (const host of [2, 3]) rig.down.add(rig.get(host).name);
  rig.pass(20 * MINUTE);
  assert.equal(rig.allocate(1, 'late'), '10.0.0.1');
});

for (const [others, target] of [
  [5, 30],
  [30, 5],
] as const) {
  test(`hosts with a delay of ${others} minutes reclaim from a host with ${target} after the longer delay`, () => {
    const rig = start(others, others, target);
    rig.down.add(rig.get(3).name);
    rig.pass(29 * MINUTE);
    assert.ok(ownsRanges(rig, 3));
    rig.pass(3 * MINUTE);
    assert.ok(!ownsRanges(rig, 3));
  });
}

test('a host that drops its reclaim delay while isolated does not allocate until its peers know', () => {
  const rig = start(5, 5, 5);
  const restartAlone = (): void => {
    for (const host of [2, 3]) rig.down.add(rig.get(host).name);
    restart(rig, 1, null);
  };
  for (const ident of ['first', 'second']) assert.ok(rig.allocate(1, ident));
  for (const ident of ['first', 'second']) {
    restartAlone();
    assert.equal(rig.allocate(1, 'late'), null);
    // A release makes the allocator save its state.
    rig.get(1).allocator.freeAll(ident, rig.nowMs);
    rig.drain(rig.get(1));
  }
  rig.down.clear();
  rig.introduce();
  rig.pass(MINUTE);
  restartAlone();
  assert.match(`${rig.allocate(1, 'later')}`, /^10\./);
});
