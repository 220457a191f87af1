/** Tests ECN in the tunnel (RFC 6040), and the congestion signals of a relay. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DataPlaneCounters } from '../../../fastdp/counters.ts';
import { ForwardingLoopDetector } from '../../../fastdp/forwarding-loop-detector.ts';
import { Ecn, markCongestion, readEcn } from '../../../fastdp/packet/ecn.ts';
import { hashFlow } from '../../../fastdp/packet/flow-hash.ts';
import { Frame, parseFrame } from '../../../fastdp/packet/frame.ts';
import { RelayCodel } from '../../../fastdp/queue/relay-codel.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { SocketAddress } from '../../../lib/core/socket-address.ts';
import {
  DataPlaneNetwork,
  type DataPlaneNode,
  PORT,
  type SentDatagram,
  setRoutes,
} from '../../sim/world/data-planes.ts';
import { ipv6Packet, MAC_B, vlanTaggedFrame } from '../../sim/world/frames.ts';
import { arp, exchangeArp, KEY, NAME_A, NAME_B, NAME_C, pair } from '../../sim/world/two-planes.ts';
import { fc } from '../../support/fast-check.ts';
import { buildGsoFrame } from './io/offload/frames.ts';
import { flowFrame } from './queue/frames.ts';

const { notEct, ect0, ect1, ce } = Ecn;

/** Returns the datagrams for a batch of frames, without delivering them. */
function send(network: DataPlaneNetwork, from: DataPlaneNode, ...frames: Uint8Array[]) {
  const sent: SentDatagram[] = [];
  from.datagrams.onFlush = (datagram) => {
    sent.push(datagram);
    return null;
  };
  network.capture(from, ...frames);
  return sent;
}

const addressOf = ({ ip }: DataPlaneNode): SocketAddress => SocketAddress.of({ ip, port: PORT });

test('a datagram to a v3 peer copies the ECN field of its frames, unless they differ', () => {
  const here = pair('aes-256-gcm');
  exchangeArp(here);
  here.network.capture(here.a, flowFrame(1, 0, 100, ect0));
  here.network.run(300);
  const outer = (bytes: number, ...inner: number[]): number[] =>
    send(here.network, here.a, ...inner.map((ecn) => flowFrame(1, 0, bytes, ecn))).map(
      ({ ecn }) => ecn,
    );
  assert.deepEqual(outer(1410, notEct, ect0, ect1, ce), [notEct, ect0, ect1, ce]);
  assert.deepEqual(outer(100, ect0, ect0), [ect0]);
  assert.deepEqual(outer(100, ect0, notEct, ect0), [notEct]);

  const sent = send(here.network, here.a);
  const gsoFrame = buildGsoFrame({
    ipv6: false,
    payload: new Uint8Array(2400),
    segmentBytes: 1200,
  });
  gsoFrame.buffer.set(flowFrame(1, 0, 100, ect1).subarray(0, 16), gsoFrame.offset);
  here.a.plane.handleGsoFrame(gsoFrame, here.network.nowMs);
  here.a.plane.flush(here.network.nowMs);
  assert.deepEqual(
    sent.map(({ ecn }) => ecn),
    [ect1, ect1],
  );
});

test('ECN flows keep working on a path that drops ECN-capable datagrams', () => {
  const here = pair('aes-256-gcm', ({ underlay }) => {
    underlay.dropsEcn = true;
  });
  exchangeArp(here);
  const { network, a, b } = here;
  /** Sends ten frames per second. Returns how many were lost, and the last outer codepoint. */
  const stream = (seconds: number): number[] => {
    b.tap.frames.length = 0;
    let outer = -1;
    for (let i = 0; i < 10 * seconds; i++) {
      network.capture(a, flowFrame(1, i, 200, ect0));
      outer = (a.datagrams.sent.at(-1) as SentDatagram).ecn;
      network.run(100);
    }
    return [10 * seconds - b.tap.frames.length, outer];
  };
  assert.deepEqual(stream(5), [0, notEct]);
  network.underlay.dropsEcn = false;
  assert.deepEqual(stream(2), [0, ect0]);
  network.underlay.dropsEcn = true;
  assert.ok((stream(4)[0] as number) <= 35);
  assert.deepEqual(stream(5), [0, notEct]);
});

test('a datagram to a Weave Net 2 peer is never ECN-capable', () => {
  const here = pair('nacl');
  exchangeArp(here);
  assert.equal(send(here.network, here.a, flowFrame(1, 0, 1400, ect0))[0]?.ecn, notEct);
});

test('a received frame takes over a mark from its datagram, with a valid header checksum', () => {
  const here = pair('aes-256-gcm');
  exchangeArp(here);
  const { network, a, b } = here;
  /** The expected result by inner codepoint, for outer Not-ECT, ECT(1), ECT(0) and CE. */
  const expected = [
    [notEct, notEct, notEct, notEct],
    [ect1, ect1, ect1, ce],
    [ect0, ect1, ect0, ce],
    [ce, ce, ce, ce],
  ];
  for (const [inner, row] of expected.entries()) {
    for (const [outer, result] of row.entries()) {
      const [{ bytes }] = send(network, a, flowFrame(1, 0, 200, inner)) as [SentDatagram];
      b.plane.handleDatagram(bytes, 0, bytes.length, addressOf(a), network.nowMs, 0, outer);
      assert.deepEqual(b.tap.frames.pop(), flowFrame(1, 0, 200, result));
    }
  }
});

test('marking a tagged IPv6 frame changes only its ECN field', () => {
  const frame = vlanTaggedFrame(2, 0x86dd, ipv6Packet(20));
  frame.set([0x6b, 0xaf], 22);
  const marked = frame.slice();
  assert.equal(readEcn(frame, 0, frame.length), ect0);
  assert.ok(markCongestion(marked, 0, marked.length));
  frame[23] = 0xbf;
  assert.deepEqual(marked, frame);
});

test('hashing and marking ignore the bytes that follow a truncated frame', async () => {
  const type = fc.constantFrom([0x08, 0x00], [0x86, 0xdd], [0x81, 0x00, 0, 1, 0x08, 0x00]);
  const bytes = fc.uint8Array({ minLength: 100, maxLength: 100 });
  await fc.assert(
    fc.property(bytes, type, fc.nat(80), (buffer, etherType, length) => {
      buffer.set(etherType, 12);
      const other = buffer.slice().fill(0xff, length);
      assert.equal(hashFlow(buffer, 0, length, 1), hashFlow(other, 0, length, 1));
      const rest = buffer.slice(length);
      markCongestion(buffer, 0, length);
      assert.deepEqual(buffer.slice(length), rest);
    }),
    { numRuns: 500 },
  );
});

test('all fragments of a datagram belong to one flow', () => {
  const [first, last] = [flowFrame(1, 0, 100), flowFrame(2, 0, 100)] as const;
  assert.notEqual(hashFlow(first, 0, 100, 1), hashFlow(last, 0, 100, 1));
  first.set([0x20, 0], 20);
  last.set([0, 8], 20);
  assert.equal(hashFlow(first, 0, 100, 1), hashFlow(last, 0, 100, 1));
});

test('a looping frame is detected even if it was marked on the way', () => {
  const detector = new ForwardingLoopDetector();
  const isLooping = (ecn: number, connId: number): boolean => {
    const frame = parseFrame(new Frame(), flowFrame(1, 0, 200, ecn), 0, 200);
    return detector.isLooping(frame, 1 as PeerName, connId, 0);
  };
  assert.deepEqual([isLooping(ect0, 1), isLooping(ce, 2)], [false, true]);
});

test('a relay with a standing queue drops or marks large frames, and spares small ones', () => {
  const relay = (frameBytes: number, ecn: number): number[] => {
    const network = new DataPlaneNetwork();
    const [a, b, c] = [NAME_A, NAME_B, NAME_C].map((name) => network.addNode(name));
    assert.ok(a !== undefined && b !== undefined && c !== undefined);
    setRoutes(network, [
      [a, b],
      [b, c],
    ]);
    network.connect(a, b, KEY, 'aes-256-gcm');
    network.connect(b, c, KEY, 'aes-256-gcm');
    network.run(400);
    network.capture(c, arp(MAC_B));
    network.run(10);
    for (let ms = 0; ms < 300; ms++) {
      const [{ bytes }] = send(network, a, flowFrame(1, ms, frameBytes, ecn)) as [SentDatagram];
      b.plane.handleDatagram(bytes, 0, bytes.length, addressOf(a), network.nowMs + ms, 0, ecn, 50);
    }
    return [network.drops(b)['queue-delay'] ?? 0, b.plane.status(0).congestionMarks];
  };
  assert.deepEqual(relay(1400, notEct), [3, 0]);
  assert.deepEqual(relay(1400, ect0), [0, 3]);
  assert.deepEqual(relay(98, notEct), [0, 0]);
});

test('a relay spares a flow that waits behind local traffic, or that resumes after a pause', () => {
  const counters = new DataPlaneCounters();
  const codel = new RelayCodel(counters);
  const frame = { buffer: flowFrame(1, 0, 1400), offset: 0, bytes: 1400 };
  const countDrops = (fromMs: number, durationMs: number, localFrames: number): number =>
    Array.from({ length: durationMs }, (_, ms) => fromMs + ms).filter((nowMs) => {
      counters.framesInjected += localFrames;
      return codel.shouldDrop(frame, 50, nowMs);
    }).length;
  assert.equal(countDrops(0, 1000, 200), 0);
  assert.ok(countDrops(1000, 1000, 0) > 0);
  assert.equal(countDrops(60_000, 90, 0), 0);
});
