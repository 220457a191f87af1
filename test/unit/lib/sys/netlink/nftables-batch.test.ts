/** Tests nftables transactions whose netlink reply is lost. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { NetlinkReceiveResult } from '../../../../../lib/sys/netlink/netlink-event-socket.ts';
import { NftablesBatch } from '../../../../../lib/sys/netlink/nftables-batch.ts';

test('an nftables transaction fails with ENOBUFS if the kernel drops its reply', () => {
  const answers: NetlinkReceiveResult[] = ['lost', 'nothing'];
  const socket = { send: () => undefined, receive: () => answers.shift() ?? 'nothing' };
  const batch = new NftablesBatch(2).addTable('weave');
  assert.throws(() => batch.commit(socket, 'rules'), { code: 'ENOBUFS' });
  batch.commit(socket, 'rules');
});
