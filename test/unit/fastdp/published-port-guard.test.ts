/** Tests the guard, above all with the packets that e2e/rules/publications does not send. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { PublishedPortGuard } from '../../../fastdp/published-port-guard.ts';
import { parseCidr, parseIp } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { EtherType, ethernet, ipv4, ipv6, Protocol, udp } from '../../support/traffic/frames.ts';

const [SERVER, OTHER, UNPROVEN] = [1, 2, -1] as [PeerName, PeerName, PeerName];
const MACS = { from: '02:00:00:00:00:01', to: '02:00:00:00:00:02' };
const guard = new PublishedPortGuard({
  nonClients: ['10.0.0.0/8', '192.168.0.0/16', '8000::/1', '2001:db8:1:2::/63'].map(parseCidr),
  targets: [
    // This host has announced the address of the next one.
    {
      addresses: [parseIp('10.32.0.1')],
      ports: [{ protocol: Protocol.tcp, first: 80, last: 80, server: OTHER, clientFamilies: [4] }],
    },
    {
      addresses: ['10.32.0.1', 'fd00::1'].map(parseIp),
      ports: [
        { protocol: Protocol.udp, first: 25, last: 27, server: SERVER, clientFamilies: [4, 6] },
        { protocol: Protocol.udp, first: 29, last: 29, server: SERVER, clientFamilies: [4] },
        { protocol: Protocol.udp, first: 53, last: 53, server: SERVER, clientFamilies: [] },
      ],
    },
  ],
});

/** Returns which of the three senders may send a datagram. */
function listSenders(from: string, to: string, port: number, protocol: number = Protocol.udp) {
  const ips = { from, to };
  const [type, header] = to.includes(':') ? [EtherType.ipv6, ipv6] : [EtherType.ipv4, ipv4];
  const buffer = ethernet(MACS, type, header(ips, protocol, udp(ips, [9, port], Buffer.alloc(8))));
  const frame = { buffer, offset: 0, bytes: buffer.length };
  return [SERVER, OTHER, UNPROVEN].filter((peer) => guard.allows(peer, frame, 14));
}

test('only the server sends to a published port from a public address, and from no other', () => {
  for (const port of [25, 27]) {
    assert.deepEqual(listSenders('203.0.113.7', '10.32.0.1', port), [SERVER]);
    assert.deepEqual(listSenders('192.168.255.255', '10.32.0.1', port), [OTHER]);
  }
});

test('a port that accepts no clients yet is closed to the server, but not to other hosts', () => {
  assert.deepEqual(listSenders('203.0.113.7', '10.32.0.1', 53), []);
  assert.deepEqual(listSenders('10.32.0.2', '10.32.0.1', 53), [OTHER]);
});

test('only the server sends from a public IPv6 address, and only to a dual-stack port', () => {
  assert.deepEqual(listSenders('2001:db8:1:4::7', 'fd00::1', 25), [SERVER]);
  assert.deepEqual(listSenders('2001:db8:1:3::7', 'fd00::1', 25), [OTHER]);
  assert.deepEqual(listSenders('2001:db8::7', 'fd00::1', 29), []);
  assert.deepEqual(listSenders('2001:db8::7', 'fd00::1', 9, Protocol.hopByHop), []);
});

test('the first fragment of an IPv6 datagram is judged by its port', () => {
  const listFor = (from: string, offset: number) => {
    const ips = { from, to: 'fd00::1' };
    const header = Buffer.from([Protocol.udp, 0, 0, offset | 1, 0, 0, 0, 1]);
    const payload = Buffer.concat([header, udp(ips, [9, 25], Buffer.alloc(8))]);
    const buffer = ethernet(MACS, EtherType.ipv6, ipv6(ips, 44, payload));
    const frame = { buffer, offset: 0, bytes: buffer.length };
    return [SERVER, OTHER].filter((peer) => guard.allows(peer, frame, 14));
  };
  assert.deepEqual(listFor('2001:db8::7', 0), [SERVER]);
  assert.deepEqual(listFor('fd00::2', 0), [OTHER]);
  assert.deepEqual(listFor('2001:db8::7', 16), [SERVER, OTHER]);
});

test('the server cannot use a private IPv6 address, even behind an extension header', () => {
  assert.deepEqual(listSenders('fd00::2', 'fd00::1', 25), [OTHER]);
  assert.deepEqual(listSenders('fd00::2', 'fd00::1', 9, Protocol.hopByHop), [OTHER]);
});

test('other ports, protocols and destinations are not affected', () => {
  const all = [SERVER, OTHER, UNPROVEN];
  assert.deepEqual(listSenders('10.32.0.2', '10.32.0.1', 28), all);
  assert.deepEqual(listSenders('10.32.0.2', '10.32.0.1', 25, Protocol.tcp), all);
  for (const to of ['10.32.0.3', '10.33.0.1'])
    assert.deepEqual(listSenders('10.32.0.2', to, 25), all);
});
