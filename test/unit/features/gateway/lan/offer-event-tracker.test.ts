/** Tests the events that follow from changes of the gateways' offers. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { OfferEventTracker } from '../../../../../features/gateway/lan/offer-event-tracker.js';
import type { PeerName } from '../../../../../lib/core/peer-name.js';

test('an event is emitted when a gateway changes its advertised routes, but not when it restarts', () => {
  let offers = ['10.1.0.0/24'];
  let isReachable = true;
  const tracker = new OfferEventTracker({
    listOffers: () => new Map(offers.length === 0 ? [] : [[1 as PeerName, offers]]),
    nicknameOf: () => (isReachable ? 'host1' : null),
    hasLeft: () => false,
    wallMs: () => 0,
  });
  const poll = (count: number): string[] =>
    Array.from({ length: count }, () => tracker.poll())
      .flat()
      .map(({ host, text }) => `${host} ${text}`);
  assert.deepEqual(poll(5), []);
  [offers, isReachable] = [[], false];
  assert.deepEqual(poll(5), []);
  isReachable = true;
  assert.deepEqual(poll(1), []);
  offers = ['10.1.0.0/24'];
  assert.deepEqual(poll(5), []);
  offers = ['10.2.0.0/24'];
  assert.deepEqual(poll(5), [
    'host1 started offering a route to 10.2.0.0/24',
    'host1 stopped offering a route to 10.1.0.0/24',
  ]);
});
