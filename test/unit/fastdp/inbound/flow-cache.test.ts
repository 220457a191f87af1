/** Tests which frames hit the inbound flow cache and which changes invalidate it. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { InboundFlowCache } from '../../../../fastdp/inbound/flow-cache.ts';
import { ReceivedDatagram } from '../../../../fastdp/inbound/received-datagram.ts';
import type { Link } from '../../../../fastdp/link/link.ts';
import { FLOW_CACHE_TTL_MS } from '../../../../fastdp/mac-table.ts';
import { SocketAddress } from '../../../../lib/core/socket-address.ts';

const LINK = {} as Link;
const OTHER = {} as Link;
const NOW = 1000;

const SENDERS = [0, 1, 2].map((number) => new SocketAddress(4, 6783, number));
const from = (link: Link, sender: number, nowMs: number): ReceivedDatagram =>
  Object.assign(new ReceivedDatagram(), { link, from: SENDERS[sender], nowMs });

test('the inbound flow cache matches only frames with the same peers, MAC addresses, EtherType and link', () => {
  const run = new InboundFlowCache();
  const first = Uint8Array.from({ length: 80 }, (_, i) => i);
  const again = (change = -1): Uint8Array => {
    const record = first.slice();
    if (change >= 0) record[change] = 0xff;
    return record;
  };
  const at = 14;
  assert.equal(run.matches(again(), at, 66, from(LINK, 1, NOW), 7), false);
  run.store(first, at, from(LINK, 1, NOW), 7);
  assert.ok(run.matches(again(), at, 66, from(LINK, 1, NOW), 7));
  for (let i = 0; i < 28; i++) {
    const isLength = i === 12 || i === 13;
    assert.equal(run.matches(again(i), at, 66, from(LINK, 1, NOW), 7), isLength, `byte ${i}`);
  }
  assert.equal(run.matches(again(), at, 13, from(LINK, 1, NOW), 7), false);
  assert.equal(run.matches(again(), at, 66, from(OTHER, 1, NOW), 7), false);
  assert.equal(run.matches(again(), at, 66, from(LINK, 2, NOW), 7), false);
  assert.ok(run.matches(again(), at, 66, from(LINK, 1, NOW + FLOW_CACHE_TTL_MS - 1), 7));
  assert.equal(run.matches(again(), at, 66, from(LINK, 1, NOW + FLOW_CACHE_TTL_MS), 7), false);
  assert.equal(run.matches(again(), at, 66, from(LINK, 1, NOW), 8), false);
  run.invalidate();
  assert.equal(run.matches(again(), at, 66, from(LINK, 1, NOW), 7), false);
});
