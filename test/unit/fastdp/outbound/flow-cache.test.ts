/** Tests which frames hit the outbound flow cache and which changes invalidate it. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { FLOW_CACHE_TTL_MS } from '../../../../fastdp/mac-table.js';
import { OutboundFlowCache } from '../../../../fastdp/outbound/flow-cache.js';

const NOW = 1000;

test('the outbound flow cache matches only frames with the same MACs and EtherType', () => {
  const run = new OutboundFlowCache();
  const frame = Uint8Array.from({ length: 60 }, (_, i) => i);
  assert.equal(run.matches(frame, 0, 60, NOW, 7), false);
  run.store(frame, 0, NOW, 7);
  assert.ok(run.matches(frame, 0, 60, NOW, 7));
  assert.equal(run.matches(frame, 0, 13, NOW, 7), false);
  assert.equal(run.matches(frame, 0, 65536, NOW, 7), false);
  for (let i = 0; i < 20; i++) {
    const changed = frame.slice();
    changed[i] = 0xff;
    assert.equal(run.matches(changed, 0, 60, NOW, 7), i >= 14, `byte ${i}`);
  }
  assert.ok(run.matches(frame, 0, 60, NOW + FLOW_CACHE_TTL_MS - 1, 7));
  assert.equal(run.matches(frame, 0, 60, NOW + FLOW_CACHE_TTL_MS, 7), false);
  assert.equal(run.matches(frame, 0, 60, NOW, 8), false);
  run.invalidate();
  assert.equal(run.matches(frame, 0, 60, NOW, 7), false);
});
