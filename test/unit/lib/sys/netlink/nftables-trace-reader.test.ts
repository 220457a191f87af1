/** Tests reading nftables packet traces, which workloads can generate in unlimited numbers. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { NetlinkEventSocket } from '../../../../../lib/sys/netlink/netlink-event-socket.ts';
import { NftablesTraceReader } from '../../../../../lib/sys/netlink/nftables-trace-reader.ts';
import { fake } from '../../../../support/context.ts';

test('a flood of traced packets does not block the event loop', (t) => {
  let reads = 0;
  const receive = (): 'lost' => {
    reads += 1;
    assert.ok(reads < 100_000, 'the read loop does not terminate');
    return 'lost';
  };
  t.mock.method(NetlinkEventSocket, 'open', () => fake<NetlinkEventSocket>({ receive }));
  assert.deepEqual(new NftablesTraceReader().read(), []);
});
