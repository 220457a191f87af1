/** Tests the cache of source addresses for received datagrams. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type Ip, ipFromBytes } from '../../../../../lib/core/ip.ts';
import { SocketAddress } from '../../../../../lib/core/socket-address.ts';
import { NativeMemory, SOCKADDR_BYTES } from '../../../../../lib/sys/native-memory.ts';
import { SenderAddressCache } from '../../../../../lib/sys/udp/sender-address-cache.ts';

/** Returns a distinct IP address for each number from 0 to 65535. */
const senderIp = (number: number, isIpv6: boolean): Ip =>
  ipFromBytes(
    Uint8Array.from({ length: isIpv6 ? 16 : 4 }, (_, i, last = isIpv6 ? 15 : 3) => {
      if (i === last) return number & 255;
      return i === last - 1 ? number >> 8 : 0x20;
    }),
  );

test('the UDP sender address cache stays correct during a flood of new senders', () => {
  const senders = new SenderAddressCache();
  const memory = new NativeMemory(SOCKADDR_BYTES);
  const find = (ip: Ip, port: number): SocketAddress => {
    memory.setSocketAddress(0, SocketAddress.of({ ip, port }));
    return senders.find(memory, 0);
  };
  const neighbour = find(senderIp(1, false), 6783);
  assert.equal(find(senderIp(1, false), 6783), neighbour, 'the cached address is reused');
  for (let number = 0; number < 65536; number += 7) {
    const isIpv6 = number % 2 === 0;
    const ip = senderIp(number, isIpv6);
    const found = find(ip, number);
    assert.equal(found.port, number);
    assert.ok(found.hasSameIp(SocketAddress.of({ ip, port: 0 })));
  }
  assert.ok(find(senderIp(1, false), 6783).equals(neighbour));
});
