/** Tests which loss is shown for a connection, and when `--force-tcp` is suggested. */

import assert from 'node:assert/strict';
import { test } from 'node:test';

import {
  adviseForcingTcp,
  describeThrottling,
  losesFramesAtLowRate,
  lossPercentOf,
} from '../../../../lib/health/packet-loss.ts';
import { fake } from '../../../support/context.ts';

type Extra = Parameters<typeof describeThrottling>[0];

const connection = ({
  lossPercent = 25,
  frames = 500,
  lossyIntervals = 8,
  lossyBitsPerSecond = 420_000,
  roundTrip = { lossPercent: 1, probes: 100 },
  errorCode = '',
  nickname = 'host2',
} = {}) =>
  fake<Extra>({
    peer: '82:00:00:00:00:02',
    nickname,
    errorCode,
    roundTrip: { probes: roundTrip.probes, lost: (roundTrip.probes * roundTrip.lossPercent) / 100 },
    frameLoss: {
      outbound: { lost: 0, frames },
      inbound: { lost: (frames * lossPercent) / 100, frames },
      lossyIntervals,
      lossyBitsPerSecond,
    },
  });

test('the loss of frames is shown if it exceeds that of probes and the sample is large enough', () => {
  const changes = [{}, { lossPercent: 0 }, { frames: 4 }];
  assert.deepEqual(changes.map(connection).map(lossPercentOf), [25, 1, 1]);
});

test('only persistent loss at a low rate over UDP suggests throttling', () => {
  assert.equal(describeThrottling(connection()), '25 % packet loss at only 0.4 Mbit/s');
  for (const change of [
    { lossPercent: 4 },
    { lossyIntervals: 2 },
    { lossyBitsPerSecond: 900_000_000 },
    { lossyBitsPerSecond: 1_000 },
    { errorCode: 'forced-tcp' },
  ]) {
    assert.equal(describeThrottling(connection(change)), null, JSON.stringify(change));
  }
});

test('random loss, which also affects probes, counts as loss but not as throttling', () => {
  for (const roundTrip of [
    { lossPercent: 19, probes: 150 },
    { lossPercent: 6, probes: 150 },
    { lossPercent: 0, probes: 15 },
  ]) {
    const wifi = connection({ lossPercent: 10, lossyBitsPerSecond: 100_000, roundTrip });
    assert.deepEqual([losesFramesAtLowRate(wifi), describeThrottling(wifi)], [true, null]);
  }
  const policed = connection({ lossPercent: 75, roundTrip: { lossPercent: 0, probes: 7 } });
  assert.notEqual(describeThrottling(policed), null);
});

test('the advice keeps the listed hosts, and names the peer in a way that the option accepts', () => {
  const advise = (nickname: string, report: object) =>
    adviseForcingTcp(connection({ nickname }), fake(report));
  assert.match(advise('host2', { forceTcp: ['db'] }), /'weave launch --force-tcp=db,host2'$/);
  for (const nickname of ['all', '192.0.2.2', ''])
    assert.match(advise(nickname, {}), /--force-tcp=82:00:00:00:00:02'$/);
  assert.match(advise('host2', { podNetwork: {} }), /WEAVE_FORCE_TCP=host2 .*every node's link/);
});
