/** Tests the events that follow from changes of the gateways' offers. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { OfferEventTracker } from '../../../../../features/gateway/lan/offer-event-tracker.ts';
import type { PeerName } from '../../../../../lib/core/peer-name.ts';
import { testContext } from '../../../../support/context.ts';

test('an event is emitted when a gateway changes its advertised routes, but not when it restarts', () => {
  let offers = ['10.1.0.0/24'];
  let isReachable = true;
  const mesh = {
    canReach: () => isReachable,
    findPeer: () => ({ nickname: 'host1' }),
    hasLeftPermanently: () => false,
  };
  let nowMs = 0;
  const clock = { nowMs: () => nowMs, wallMs: () => 0 };
  const tracker = new OfferEventTracker(testContext({ mesh, env: { clock } }));
  const listOffers = () => new Map(offers.length === 0 ? [] : [[1 as PeerName, offers]]);
  const poll = (count: number): string[] =>
    Array.from({ length: count }, () => {
      nowMs += 1_000;
      return tracker.takeEvents(listOffers());
    })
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
