/** Tests netlink dumps that are interrupted by concurrent changes (NLM_F_DUMP_INTR). */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { readConsistentDump } from '../../../../../lib/sys/netlink/netlink.ts';
import {
  type NetlinkMessage,
  NLM_F_DUMP_INTR,
  NLMSG_DONE,
} from '../../../../../lib/sys/netlink/netlink-message.ts';

const RTM_NEWLINK = 16;
const message = (type: number, text: string, flags = 0): NetlinkMessage => ({
  type,
  flags,
  sequence: 1,
  portId: 0,
  body: Buffer.from(text),
});
const a = message(RTM_NEWLINK, 'a');
const b = message(RTM_NEWLINK, 'b');
const end = message(NLMSG_DONE, '');

test('an interrupted netlink dump is retried until it is consistent', () => {
  const readings = [
    [a, message(NLMSG_DONE, '', NLM_F_DUMP_INTR)],
    [message(RTM_NEWLINK, 'b', NLM_F_DUMP_INTR), end],
    [a, b, end],
    [a, end],
  ];
  assert.deepEqual(
    readConsistentDump(() => readings.shift() ?? []),
    [a, b, end],
  );
  assert.equal(readings.length, 1);
});

test('a netlink dump that is repeatedly interrupted is retried a limited number of times and returns the last result', () => {
  let readings = 0;
  const last = readConsistentDump(() => [
    message(RTM_NEWLINK, `${++readings}`, NLM_F_DUMP_INTR),
    end,
  ]);
  assert.equal(last[0]?.body.toString(), `${readings}`);
  assert.ok(readings > 1 && readings < 20);
});
