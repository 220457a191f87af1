/** Tests that the numeric form of a socket address agrees with its string form. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ipFromBytes, parseIp } from '../../../../lib/core/ip.ts';
import { SocketAddress } from '../../../../lib/core/socket-address.ts';
import { fc } from '../../../support/fast-check.ts';

const bytes = fc
  .constantFrom(4, 16)
  .chain((length) => fc.uint8Array({ minLength: length, maxLength: length }));

test('a SocketAddress round-trips any IP address and compares by address and port', async () => {
  await fc.assert(
    fc.property(bytes, bytes, fc.integer({ min: 0, max: 65535 }), (first, other, port) => {
      const a = ipFromBytes(first);
      const b = ipFromBytes(other);
      const address = SocketAddress.of({ ip: a, port });
      const { family, word0: w0, word1: w1, word2: w2, word3: w3 } = address;
      const again = new SocketAddress(family, port, w0, w1, w2, w3);
      assert.deepEqual([again.ip, again.port], [a, port]);
      assert.ok(again.equals(address));
      assert.equal(address.hasSameIp(SocketAddress.of({ ip: b, port: 1 })), a === b);
      assert.equal(address.equals(SocketAddress.of({ ip: a, port: port ^ 1 })), false);
    }),
  );
});

test('an IPv4 and an IPv6 socket address with the same leading bytes are not equal', () => {
  const [ipv4, ipv6] = ['1.2.3.4', '102:304::'].map((ip) =>
    SocketAddress.of({ ip: parseIp(ip), port: 1 }),
  ) as [SocketAddress, SocketAddress];
  assert.equal(ipv4.word0, ipv6.word0);
  assert.equal(ipv4.hasSameIp(ipv6), false);
});
