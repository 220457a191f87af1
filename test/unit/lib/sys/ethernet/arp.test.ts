/** Tests building and sending gratuitous ARP packets. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Mac } from '../../../../../lib/core/mac.ts';
import { parseIpv4 } from '../../../../../lib/core/numeric-ipv4.ts';
import { sendGratuitousArp, writeArpRequest } from '../../../../../lib/sys/ethernet/arp.ts';
import { libc } from '../../../../../lib/sys/libc.ts';
import { NativeMemory } from '../../../../../lib/sys/native-memory.ts';
import { withNetns } from '../../../../../lib/sys/netns.ts';
import { PollSet } from '../../../../../lib/sys/poll.ts';
import { AF_PACKET, SOCK_CLOEXEC, SOCK_RAW } from '../../../../../lib/sys/socket-options.ts';
import { requireNetns } from '../../../../support/requirements.ts';
import { addNetns, addVethPair } from '../netns-lab.ts';

const ARP_HEX =
  'ffffffffffff0a0b0c0d0e0f0806000108000604000' + '10a0b0c0d0e0f0a20000100000000000' + '00a200001';

test('a gratuitous ARP packet has the format specified by RFC 5227', () => {
  const memory = new NativeMemory(42);
  const ip = parseIpv4('10.32.0.1');
  writeArpRequest(memory.view, 0, 0x0a0b0c0d0e0f as Mac, ip, ip);
  assert.equal(memory.bytes.toHex(), ARP_HEX);
});

test('a gratuitous ARP packet reaches the other end of a veth pair', (t) => {
  if (!requireNetns(t)) return;
  const left = addNetns(t, 'l');
  const right = addNetns(t, 'r');
  addVethPair(left, 'e0', '10.8.0.1/24', right, 'e0', '10.8.0.2/24');
  const ETH_P_ARP_BE = 0x0608;
  const listener = withNetns(right.path, () =>
    libc.socket(AF_PACKET, SOCK_RAW | SOCK_CLOEXEC, ETH_P_ARP_BE),
  );
  t.after(() => libc.close(listener));
  // A new link may drop its first frames, because the kernel processes the carrier change
  // asynchronously.
  const arrived = new PollSet([listener]);
  for (let attempt = 0; attempt < 10; attempt++) {
    withNetns(left.path, () => sendGratuitousArp('e0', parseIpv4('10.8.0.7')));
    if (arrived.wait(500) === 1) break;
  }
  assert.equal(arrived.wait(0), 1);
  const memory = new NativeMemory(100);
  assert.ok(libc.read(listener, memory.bytes, 100) >= 42);
  assert.equal(memory.view.getUint32(28), parseIpv4('10.8.0.7'));
  assert.equal(memory.view.getUint32(38), parseIpv4('10.8.0.7'));
  assert.throws(() => withNetns(left.path, () => sendGratuitousArp('nope', 1)), {
    code: 'ENODEV',
  });
});
