/**
 * Tests packing frames into datagrams. No frame may be lost, changed or reordered within its DF
 * class.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DataPlaneCounters } from '../../../../fastdp/counters.ts';
import { DropReason } from '../../../../fastdp/drop-reason.ts';
import { openDatagram } from '../../../../fastdp/inbound/open-datagram.ts';
import { Link } from '../../../../fastdp/link/link.ts';
import { OutboundDatagramBuilder } from '../../../../fastdp/outbound/datagram-builder.ts';
import { forEachEncapsulatedFrame } from '../../../../fastdp/packet/datagram-layout.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import type { DataCipher } from '../../../../mesh/transport/overlay-transport.ts';
import { aead, FakeDatagrams, plainSecretbox, UID } from '../../../sim/world/data-planes.ts';
import { ALL_CIPHERS } from '../../../sim/world/two-planes.ts';
import { fc } from '../../../support/fast-check.ts';
import { makeReceivedDatagram } from '../bytes.ts';

const LOCAL = 0x8200_0000_00ff as PeerName;
const KEY = new Uint8Array(32).fill(3);

/** Creates the local end of a link to a peer, or the peer's end if `outbound` is false. */
function linkTo(
  index: number,
  outbound: boolean,
  cipher: DataCipher,
  counters: DataPlaneCounters,
): Link {
  const peer = (0x8200_0000_0000 + index) as PeerName;
  const [localPeer, remotePeer] = outbound ? [LOCAL, peer] : [peer, LOCAL];
  return new Link(
    {
      connId: index,
      localPeer,
      remotePeer,
      connectionUid: UID,
      outbound,
      localIp: '192.0.2.1',
      remoteIp: `198.51.100.${index}`,
      remotePort: 6783,
      cipher,
      sessionKey: cipher === 'none' ? null : KEY,
    },
    { traffic: counters.trafficOf(remotePeer), aesGcm: aead },
  );
}

const routeOf = (link: Link) => ({ link, source: LOCAL, destination: link.remotePeer });

/** Completes PMTU discovery for an underlay MTU of 1,500. */
function settleMtu(link: Link): void {
  link.lifecycle.confirm(0);
  link.lifecycle.handleControl(1, new Uint8Array(0), 0);
  link.lifecycle.handleTooBig(1500, 0);
  const mtu = link.lifecycle.mtu;
  link.lifecycle.handleControl(3, new Uint8Array([mtu >>> 8, mtu & 255]), 0);
  assert.ok(link.lifecycle.isMtuKnown);
}

const frames = fc.array(
  fc.record({
    to: fc.nat({ max: 24 }),
    df: fc.boolean(),
    bytes: fc.oneof(
      fc.nat({ max: 200 }),
      fc.nat({ max: 1500 }),
      fc.nat({ max: 65_535 }),
      fc.integer({ min: 1380, max: 1470 }),
    ),
    endOfBatch: fc.boolean(),
  }),
  { maxLength: 60 },
);

test('frames of any size arrive intact and in order for each combination of next hop and DF flag', async () => {
  await fc.assert(
    fc.property(frames, fc.constantFrom(...ALL_CIPHERS), fc.boolean(), (list, cipher, known) => {
      const datagrams = new FakeDatagrams();
      const counters = new DataPlaneCounters();
      const sealer = new OutboundDatagramBuilder(
        { localPeer: LOCAL },
        { datagramPort: datagrams, secretbox: plainSecretbox, counters },
      );
      const links = Array.from({ length: 25 }, (_, i) => linkTo(i, true, cipher, counters));
      if (known) for (const link of links) settleMtu(link);
      const expected = new Map<string, Uint8Array[]>();
      list.forEach(({ to, df, bytes, endOfBatch }, index) => {
        const link = links[to] as Link;
        const frame = new Uint8Array(bytes).fill(index + 1);
        const source = (index + 7) as PeerName;
        const route = { link, source, destination: link.remotePeer };
        const reason = sealer.append(route, df, { buffer: frame, offset: 0, bytes });
        const limit = (df ? link.lifecycle.maxPayloadBytes : 65_507) - link.overheadBytes - 14;
        assert.equal(reason, bytes <= limit ? DropReason.none : DropReason.exceedsDatagram);
        const lane = `${to} ${df}`;
        if (reason === DropReason.none) {
          expected.getOrInsert(lane, []).push(frame);
        }
        if (endOfBatch) sealer.sealAll();
      });
      sealer.sealAll();
      datagrams.flush();
      const arrived = new Map<string, Uint8Array[]>();
      const receivers = links.map((_, i) => linkTo(i, false, cipher, counters));
      for (const datagram of datagrams.sent) {
        const link = receivers[datagram.connId] as Link;
        const sender = links[datagram.connId] as Link;
        if (datagram.df) assert.ok(datagram.bytes.length <= sender.lifecycle.maxPayloadBytes);
        const { bytes } = datagram;
        assert.equal(
          openDatagram(link, makeReceivedDatagram(bytes), plainSecretbox),
          DropReason.none,
        );
        const lane = `${datagram.connId} ${datagram.df}`;
        forEachEncapsulatedFrame(bytes, link.headerBytes, bytes.length - link.overheadBytes, {
          handleRecord: (buffer, offset, count) => {
            const frame = buffer.slice(offset, offset + count);
            arrived.getOrInsert(lane, []).push(frame);
          },
        });
      }
      assert.deepEqual([...arrived.keys()].sort(), [...expected.keys()].sort());
      for (const [lane, list] of expected) assert.deepEqual(arrived.get(lane), list);
    }),
    { numRuns: 40 },
  );
});

test('small frames share a datagram, with separate sequence numbers for DF and non-DF frames', () => {
  const datagrams = new FakeDatagrams();
  const counters = new DataPlaneCounters();
  const sealer = new OutboundDatagramBuilder(
    { localPeer: LOCAL },
    { datagramPort: datagrams, secretbox: plainSecretbox, counters },
  );
  const link = linkTo(1, true, 'nacl', counters);
  settleMtu(link);
  const frame = new Uint8Array(100);
  for (let i = 0; i < 10; i++) {
    sealer.append(routeOf(link), i % 2 === 0, { buffer: frame, offset: 0, bytes: 100 });
  }
  sealer.sealAll();
  sealer.sealAll();
  datagrams.flush();
  assert.deepEqual(
    datagrams.sent.map(({ df, bytes }) => [df, bytes.length]),
    [
      [true, 30 + 5 * 114],
      [false, 30 + 5 * 114],
    ],
  );
  assert.equal(link.nextDfSequence, 1);
  assert.equal(link.nextNonDfSequence, 1);
  assert.equal(link.traffic.framesSent, 10);
  assert.equal(link.traffic.datagramsSent, 2);
});

test('discard() drops only the frames queued for the given link', () => {
  const datagrams = new FakeDatagrams();
  const counters = new DataPlaneCounters();
  const sealer = new OutboundDatagramBuilder(
    { localPeer: LOCAL },
    { datagramPort: datagrams, secretbox: plainSecretbox, counters },
  );
  const a = linkTo(1, true, 'none', counters);
  const b = linkTo(2, true, 'none', counters);
  const frame = new Uint8Array(100);
  for (const link of [a, b, a]) {
    sealer.append(routeOf(link), true, { buffer: frame, offset: 0, bytes: 100 });
    sealer.append(routeOf(link), false, { buffer: frame, offset: 0, bytes: 100 });
  }
  sealer.discard(a);
  sealer.sealAll();
  datagrams.flush();
  assert.deepEqual(
    datagrams.sent.map(({ connId }) => connId),
    [2, 2],
  );
});
