/**
 * Tests that `weave rmpeer` is neither suggested nor allowed for a peer that may still be alive.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { IpamFailure } from '../../../ipam/allocator-types.ts';
import { IpamRig } from '../../sim/world/ipam-rig.ts';
import { ipamCheckLines } from '../../support/ipam-advice.ts';

const SECOND = 1000;
const MINUTE = 60 * SECOND;

/** Makes the given peers unreachable. */
function disconnect(rig: IpamRig, ...names: number[]): void {
  for (const name of names) rig.down.add(rig.get(name).name);
  rig.introduce();
}

/** Runs rmpeer on peer `by`. Returns the error message, or null on success. */
function remove(rig: IpamRig, by: number, peer: string, force = false): string | null {
  const { allocator, results } = rig.get(by);
  const id = allocator.takeOver(peer, { force }, rig.nowMs);
  rig.drain(rig.get(by));
  rig.deliver();
  const result = results.get(id);
  assert.ok(result !== undefined, 'not answered');
  return result.status === 'failed' ? (result as IpamFailure).text : null;
}

const adviceFor = (rig: IpamRig, name: number): string =>
  ipamCheckLines(rig.get(name).allocator, rig.nowMs).join('\n');

test('on an isolated host, weave rmpeer requires --force and advises checking the local network', () => {
  const rig = new IpamRig([1, 2]);
  rig.gossip();
  disconnect(rig, 2);
  const before = rig.ringOf(1);
  for (const awayMs of [29 * SECOND, 31 * 24 * 60 * MINUTE]) {
    rig.nowMs += awayMs;
    rig.pass(5 * SECOND);
    assert.match(
      adviceFor(rig, 1),
      /cannot reach any other range owner \(.*\bhost2\b.*ip -br link/,
    );
    assert.doesNotMatch(adviceFor(rig, 1), /rmpeer/);
    assert.match(
      remove(rig, 1, 'host2') ?? '',
      /cannot reach any other host.*--force .*duplicate addresses/,
    );
    assert.deepEqual(rig.ringOf(1), before);
    // Even --force is refused this early, because the outage may be a brief local problem.
    if (awayMs < MINUTE) {
      assert.match(
        remove(rig, 1, 'host2', true) ?? '',
        /only been unreachable for \d+ s.* after 5 min/,
      );
    }
  }
  assert.equal(remove(rig, 1, 'host2', true), null);
  assert.deepEqual(rig.ringOf(1), ['10.0.0.0 1', '10.0.0.128 1']);
});

test('the suggested weave rmpeer command succeeds on any host once the peer has been down long enough', () => {
  const rig = new IpamRig([1, 2, 3]);
  rig.gossip();
  disconnect(rig, 3);
  rig.pass(MINUTE);
  assert.equal(adviceFor(rig, 1), '', 'the peer may just be restarting');
  assert.match(remove(rig, 1, 'host3') ?? '', /may come back/);
  rig.pass(10 * MINUTE);
  const [, advised = ''] = /'weave rmpeer ([\d:]+)' on an admin/.exec(adviceFor(rig, 1)) ?? [];
  // The peer comes back before the user runs the command.
  rig.down.clear();
  rig.introduce();
  assert.match(remove(rig, 2, advised, true) ?? '', /is alive/);
  disconnect(rig, 3);
  assert.match(remove(rig, 2, advised, true) ?? '', /may come back/);
  rig.pass(6 * MINUTE);
  assert.equal(remove(rig, 2, advised), null);
  assert.ok(!rig.ringOf(1).some((line) => line.endsWith(' 3')));
});

test('weave rmpeer is refused on the minority side of a partition', () => {
  for (const [hosts, lost] of [
    [
      [1, 2, 3, 4],
      [3, 4],
    ],
    [
      [1, 2, 3, 4, 5],
      [3, 4, 5],
    ],
  ] as const) {
    const rig = new IpamRig(hosts);
    rig.gossip();
    disconnect(rig, ...lost);
    rig.pass(60 * MINUTE);
    assert.doesNotMatch(adviceFor(rig, 1), /rmpeer/);
    assert.match(adviceFor(rig, 1), /can reach only 2 of \d range owners/);
    assert.match(remove(rig, 1, 'host3') ?? '', /can reach only 2 of \d range owners, and/);
  }
});

test('a host that leaves during a takeover does not keep the ranges that it asked for', () => {
  const rig = new IpamRig([1, 2, 3]);
  rig.gossip();
  disconnect(rig, 3);
  rig.pass(6 * MINUTE);
  const { allocator } = rig.get(1);
  const id = allocator.takeOver('host3', { force: false }, rig.nowMs);
  allocator.leave(rig.nowMs);
  rig.drain(rig.get(1));
  rig.deliver();
  assert.equal(rig.resultOf(1, id), 'ipam-take-over-refused');
  assert.ok(!rig.ringOf(1).some((line) => line.endsWith(' 1')));
});
