/** Tests which peer is asked for free address space, and when the request is retried. */
import assert from 'node:assert/strict';
import { describe, it } from 'node:test';
import { FreeSpaceRequestTracker } from '../../../../ipam/allocation/free-space-request-tracker.ts';
import type { AddressRange } from '../../../../ipam/space/address-range.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';

const RANGE: AddressRange = { start: 0x0a200000, end: 0x0a300000 };
const ONE = 1 as PeerName;
const TWO = 2 as PeerName;

function peersOf(...names: PeerName[]) {
  return {
    isReachable: (peer: PeerName) => names.includes(peer),
    rank: () => ({ all: names, preferred: [] }),
  };
}

describe('IPAM space requests', () => {
  it('an unanswered request for address space is retried with backoff before a donor peer is selected again', () => {
    const searches = new FreeSpaceRequestTracker();
    const asked: [number, PeerName][] = [];
    let peers = peersOf(ONE, TWO);
    for (let nowMs = 0; nowMs <= 14_000; nowMs += 100) {
      if (nowMs === 7_000) peers = peersOf(TWO, ONE);
      const peer = searches.chooseDonor(RANGE, peers, nowMs);
      if (peer !== null) asked.push([nowMs, peer]);
    }
    assert.deepEqual(asked, [
      [0, ONE],
      [500, ONE],
      [1_500, ONE],
      [3_500, ONE],
      [7_500, ONE],
      [12_500, TWO],
      [13_000, TWO],
      [14_000, TWO],
    ]);
  });

  it('a request for address space that one peer denies is sent to a different peer', () => {
    const searches = new FreeSpaceRequestTracker();
    assert.equal(searches.chooseDonor(RANGE, peersOf(ONE, TWO), 0), ONE);
    searches.handleDenied(RANGE, ONE);
    assert.equal(searches.chooseDonor(RANGE, peersOf(ONE, TWO), 1), TWO);
    assert.equal(searches.chooseDonor(RANGE, peersOf(ONE), 2), null, 'the peer already refused');
    searches.forgetDenials();
    assert.equal(searches.chooseDonor(RANGE, peersOf(ONE), 3), ONE);
  });

  it('a request for address space is retried with backoff while all peers with free addresses are unreachable', () => {
    const searches = new FreeSpaceRequestTracker();
    let isReachable = false;
    const peers = { isReachable: () => isReachable, rank: () => ({ all: [ONE], preferred: [] }) };
    const tries: number[] = [];
    for (let nowMs = 0; nowMs <= 4_000; nowMs = searches.nextRepeatMs()) {
      assert.equal(searches.chooseDonor(RANGE, peers, nowMs), null);
      assert.equal(searches.chooseDonor(RANGE, peers, nowMs + 1), null, 'no immediate retry');
      tries.push(nowMs);
    }
    assert.deepEqual(tries, [0, 500, 1_500, 3_500]);
    isReachable = true;
    assert.equal(searches.chooseDonor(RANGE, peers, 3_600), ONE, 'a peer can be reached');
    assert.equal(searches.nextRepeatMs(), 4_100);
  });

  it('a preferred donor gets a moment to become reachable before another peer is asked', () => {
    const rank = () => ({ all: [ONE, TWO], preferred: [ONE] });
    const searches = new FreeSpaceRequestTracker();
    assert.equal(searches.chooseDonor(RANGE, { ...peersOf(TWO), rank }, 0), null);
    assert.equal(searches.chooseDonor(RANGE, { ...peersOf(ONE, TWO), rank }, 200), ONE);
    searches.clear();
    assert.equal(searches.chooseDonor(RANGE, { ...peersOf(TWO), rank }, 1_000), null);
    assert.equal(searches.nextRepeatMs(), 1_500);
    assert.equal(searches.chooseDonor(RANGE, { ...peersOf(TWO), rank }, 1_500), TWO);
  });

  it('a pending request for address space reports when its next retry is due, until that time passes', () => {
    const searches = new FreeSpaceRequestTracker();
    assert.equal(searches.nextRepeatMs(), Number.POSITIVE_INFINITY);
    searches.chooseDonor(RANGE, peersOf(ONE), 1_000);
    assert.equal(searches.nextRepeatMs(), 1_500);
    searches.clearOverdueRequests(1_499);
    assert.equal(searches.nextRepeatMs(), 1_500);
    searches.clearOverdueRequests(1_500);
    assert.equal(searches.nextRepeatMs(), Number.POSITIVE_INFINITY);
    searches.retainSearches(() => false);
    assert.equal(searches.chooseDonor(RANGE, peersOf(ONE), 1_500), ONE);
  });
});
