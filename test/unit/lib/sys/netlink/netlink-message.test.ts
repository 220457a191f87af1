/** Tests encoding and decoding of netlink messages, including malformed input. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DecodeError } from '../../../../../lib/core/errors.ts';
import {
  NetlinkWriter,
  NLM_F_ACK,
  NLM_F_REQUEST,
  parseNetlinkAttributes,
  parseNetlinkMessages,
  parseStringAttribute,
} from '../../../../../lib/sys/netlink/netlink-message.ts';
import { fc } from '../../../../support/fast-check.ts';

test('a netlink request to bring a link up is encoded as described in rtnetlink(7)', () => {
  const writer = new NetlinkWriter(16, NLM_F_REQUEST | NLM_F_ACK);
  writer.u8(0, 0).u16(0).u32(1).u32(1).u32(1);
  const expected = '20000000100005000700000000000000' + '00000000010000000100000001000000';
  assert.equal(writer.finish(7).toString('hex'), expected);
});

test('netlink attributes are padded, and nested attributes have the correct length and flag', () => {
  const writer = new NetlinkWriter(1, 0).nest(18, (inner) => inner.attributeText(1, 'veth'));
  assert.equal(
    writer.finish(0).subarray(16).toString('hex'),
    '100012800900010076657468' + '00000000',
  );
});

test('netlink messages and attributes survive a round trip', async () => {
  const values = fc.array(fc.tuple(fc.nat(63), fc.uint8Array({ maxLength: 40 })), {
    maxLength: 20,
  });
  await fc.assert(
    fc.property(values, (attributes) => {
      const writer = new NetlinkWriter(16, 5);
      for (const [type, value] of attributes) writer.attribute(type, value);
      const [message, ...more] = parseNetlinkMessages(writer.finish(3));
      assert.deepEqual([more, message?.type, message?.flags, message?.sequence], [[], 16, 5, 3]);
      const read = parseNetlinkAttributes(message?.body as Buffer);
      for (const [type, value] of new Map(attributes)) {
        assert.deepEqual(new Uint8Array(read.get(type) as Buffer), value);
        const only = parseNetlinkAttributes(message?.body as Buffer, new Set([type]));
        assert.deepEqual([...only], [[type, read.get(type)]]);
      }
    }),
  );
  assert.equal(parseStringAttribute(Buffer.from('name\0rest')), 'name');
});

test('the netlink parsers throw only DecodeError on random input', async () => {
  await fc.assert(
    fc.property(fc.uint8Array({ maxLength: 200 }), (bytes) => {
      for (const parse of [parseNetlinkMessages, parseNetlinkAttributes]) {
        try {
          parse(Buffer.from(bytes));
        } catch (error) {
          assert.ok(error instanceof DecodeError);
        }
      }
    }),
  );
});
