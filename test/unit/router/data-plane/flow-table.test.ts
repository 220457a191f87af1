/** Tests building flow statistics from the headers of sampled frames. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { FLOW_MEASUREMENT_PERIOD_MS, FlowTable } from '../../../../router/data-plane/flow-table.ts';

const MACS = '020000000001020000000002';
/** Headers of a 1000-byte TCP frame from 10.0.0.1:40000 to 10.0.0.2:80. */
const TCP = `${MACS}0800450003da00004000400600000a0000010a0000029c400050`;
/** Headers of an ICMPv6 frame with a 946-byte payload. */
const ICMP6 = `${MACS}86dd6000000003b23a40fd${'00'.repeat(14)}01fd${'00'.repeat(14)}0280000000`;

test('the flow table aggregates sampled frames into per-flow rates and lists the largest flows first', () => {
  const table = new FlowTable(0);
  table.addSample(Uint8Array.fromHex(TCP), 2);
  for (let i = 0; i < 10; i++) table.addSample(Uint8Array.fromHex(ICMP6), 1);
  assert.deepEqual(table.busiestFlows(5), [], 'the first period is not over');
  table.handleTimeout(FLOW_MEASUREMENT_PERIOD_MS);
  assert.deepEqual(table.busiestFlows(5), [
    { from: 'fd00::1', to: 'fd00::2', service: 'icmp', bytesPerSecond: 2000 },
    { from: '10.0.0.1', to: '10.0.0.2', service: 'tcp/80', bytesPerSecond: 400 },
  ]);
  table.handleTimeout(2 * FLOW_MEASUREMENT_PERIOD_MS);
  assert.deepEqual(table.busiestFlows(5), [], 'no traffic');
});

test('the flow table records an IP fragment without port numbers and ignores truncated frames', () => {
  const table = new FlowTable(0);
  const fragment = Uint8Array.fromHex(TCP);
  fragment[21] = 100;
  table.addSample(fragment, 1);
  for (let length = 0; length < 34; length++)
    table.addSample(Uint8Array.fromHex(TCP).subarray(0, length), 1);
  table.handleTimeout(FLOW_MEASUREMENT_PERIOD_MS);
  assert.deepEqual(
    table.busiestFlows(5).map(({ service }) => service),
    ['tcp'],
  );
});
