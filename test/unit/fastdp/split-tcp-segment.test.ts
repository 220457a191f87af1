/** Tests that a TCP segment which exceeds the path MTU arrives in pieces. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ethernet } from '../../sim/world/frames.ts';
import { exchangeArp, pair } from '../../sim/world/two-planes.ts';
import { EtherType, ipv4, ipv6, Protocol, tcp } from '../../support/traffic/frames.ts';

const [ACK, FIN] = [0x10, 0x01];
const DATA = Buffer.from(Array.from({ length: 1450 }, (_, at) => at % 251));

function buildFrame(family: 4 | 6, flags: number): Buffer {
  const ips =
    family === 4
      ? { from: '203.0.113.7', to: '10.32.0.1' }
      : { from: '2001:db8::7', to: 'fd00::1' };
  const packet = (family === 4 ? ipv4 : ipv6)(ips, Protocol.tcp, tcp(ips, [9, 80], DATA, flags));
  // Set the DF bit.
  if (family === 4) packet[6] = 0x40;
  return Buffer.from(ethernet(family === 4 ? EtherType.ipv4 : EtherType.ipv6, packet));
}

for (const family of [4, 6] as const) {
  const start = family === 4 ? 34 : 54;

  test(`an oversized IPv${family} segment is split, and its sender gets an occasional ICMP error`, () => {
    const here = pair('nacl');
    const { network, a, b } = here;
    exchangeArp(here);
    network.capture(a, buildFrame(family, ACK | FIN));
    network.run(5);
    const pieces = b.tap.frames.map((frame) => Buffer.from(frame));
    assert.deepEqual(Buffer.concat(pieces.map((piece) => piece.subarray(start + 20))), DATA);
    assert.deepEqual(
      pieces.map((piece) => [piece.readUInt32BE(start + 4), piece[start + 13]]),
      [
        [1, ACK],
        [1 + 1414 + 14 - start - 20, ACK | FIN],
      ],
    );
    network.capture(a, buildFrame(family, ACK));
    assert.equal(a.tap.frames.length, 1);
  });

  test(`a corrupted IPv${family} segment gets no valid checksum from being split`, () => {
    const here = pair('nacl');
    exchangeArp(here);
    here.network.capture(here.a, buildFrame(family, ACK).fill(0xff, 200, 201));
    here.network.run(5);
    assert.deepEqual(here.b.tap.frames, []);
  });
}
