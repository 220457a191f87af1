/** Tests which loss is shown for a connection, and when `--force-tcp` is suggested. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { RouterStatusReport } from '../../../../lib/api/status-report.js';
import {
  adviseForcingTcp,
  describeThrottling,
  losesFramesAtLowRate,
  lossPercentOf,
} from '../../../../lib/health/packet-loss.js';

type Extra = Parameters<typeof describeThrottling>[0];

const connection = ({
  LossPercent = 25,
  Frames = 500,
  LossyIntervals = 8,
  LossyBitsPerSecond = 420_000,
  RoundTrip = { LossPercent: 1, Probes: 100 },
  ErrorCode = '',
  NickName = 'host2',
} = {}) =>
  ({
    Peer: '82:00:00:00:00:02',
    NickName,
    ErrorCode,
    RoundTrip,
    FrameLoss: {
      Outbound: { LossPercent: 0, Frames },
      Inbound: { LossPercent, Frames },
      LossyIntervals,
      LossyBitsPerSecond,
    },
  }) as Extra;

test('the loss of frames is shown if it exceeds that of probes and the sample is large enough', () => {
  const changes = [{}, { LossPercent: 0 }, { Frames: 4 }];
  assert.deepEqual(changes.map(connection).map(lossPercentOf), [25, 1, 1]);
});

test('only persistent loss at a low rate over UDP suggests throttling', () => {
  assert.equal(describeThrottling(connection()), '25 % packet loss at only 0.4 Mbit/s');
  for (const change of [
    { LossPercent: 4 },
    { LossyIntervals: 2 },
    { LossyBitsPerSecond: 900_000_000 },
    { LossyBitsPerSecond: 1_000 },
    { ErrorCode: 'forced-tcp' },
  ]) {
    assert.equal(describeThrottling(connection(change)), null, JSON.stringify(change));
  }
});

test('random loss, which also affects probes, counts as loss but not as throttling', () => {
  for (const RoundTrip of [
    { LossPercent: 19, Probes: 150 },
    { LossPercent: 6, Probes: 150 },
    { LossPercent: 0, Probes: 15 },
  ]) {
    const wifi = connection({ LossPercent: 10, LossyBitsPerSecond: 100_000, RoundTrip });
    assert.deepEqual([losesFramesAtLowRate(wifi), describeThrottling(wifi)], [true, null]);
  }
  const policed = connection({ LossPercent: 75, RoundTrip: { LossPercent: 0, Probes: 7 } });
  assert.notEqual(describeThrottling(policed), null);
});

test('the advice keeps the listed hosts, and names the peer in a way that the option accepts', () => {
  const advise = (NickName: string, WeaveNet: object) =>
    adviseForcingTcp(connection({ NickName }), { WeaveNet } as RouterStatusReport);
  assert.match(advise('host2', { ForceTcp: ['db'] }), /'weave launch --force-tcp=db,host2'$/);
  for (const nickname of ['all', '192.0.2.2', ''])
    assert.match(advise(nickname, {}), /--force-tcp=82:00:00:00:00:02'$/);
  assert.match(advise('host2', { PodNetwork: {} }), /WEAVE_FORCE_TCP=host2 .*every node's link/);
});
