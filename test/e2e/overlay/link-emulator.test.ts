/**
 * Tests the link emulator that the impaired-link benchmark relies on. It must treat each segment of
 * a GSO frame as a packet of its own, or overlays that send large batches would have an advantage.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { GSO_UDP, VnetHeaderOffset } from '../../../fastdp/io/offload/vnet-header.ts';
import { e2e } from '../../support/e2e.ts';
import { addImpairedLink } from '../../support/lab/impaired-link.ts';
import { ImpairedDirection, REORDER_DELAY_MS } from '../../support/lab/impairments.ts';
import { agentIn } from '../../support/lab/workload.ts';

/** The combined size of the virtio-net, Ethernet, IPv4 and UDP headers. */
const HEADER_BYTES = 10 + 14 + 20 + 8;
const PACKETS = 100_000;
const FAULTS = { lossPercent: 1, reorderPercent: 2, delayMs: 25 };

/** Builds a UDP GSO frame in which each datagram holds its own four-byte sequence number. */
function buildBatch(first: number, count: number): Buffer {
  const frame = Buffer.alloc(HEADER_BYTES + 4 * count);
  frame[VnetHeaderOffset.gsoType] = count > 1 ? GSO_UDP : 0;
  frame.writeUInt16LE(4, VnetHeaderOffset.gsoSize);
  frame.writeUInt16LE(14 + 20, VnetHeaderOffset.checksumStart);
  frame.writeUInt16LE(6, VnetHeaderOffset.checksumOffset);
  frame.writeUInt16BE(8 + 4 * count, HEADER_BYTES - 4);
  for (let i = 0; i < count; i++) frame.writeUInt32BE(first + i, HEADER_BYTES + 4 * i);
  return frame;
}

/** Sends numbered datagrams, and returns the numbers that arrived early, on time and late. */
function sendInBatches(size: number): number[][] {
  const link = new ImpairedDirection(1);
  const arrivals = [-1, 0, REORDER_DELAY_MS].map((ms) => ({ ms, numbers: [] as number[] }));
  for (let first = 0; first < PACKETS; first += size) {
    link.send(buildBatch(first, size), FAULTS, 0);
    for (const { ms, numbers } of arrivals) {
      const nowMs = FAULTS.delayMs + ms;
      for (let frame = link.receive(nowMs); frame !== null; frame = link.receive(nowMs)) {
        assert.equal(frame.readUInt16BE(HEADER_BYTES - 4), frame.length - HEADER_BYTES + 8);
        for (let at = HEADER_BYTES; at < frame.length; at += 4)
          numbers.push(frame.readUInt32BE(at));
      }
    }
  }
  return arrivals.map(({ numbers }) => numbers);
}

test('the link emulator drops and reorders the same packets with and without GSO', () => {
  const batched = sendInBatches(50);
  assert.deepEqual(
    batched.map(({ length }) => Math.round((100 * length) / PACKETS)),
    [0, 97, 2],
  );
  assert.ok(JSON.stringify(batched) === JSON.stringify(sendInBatches(1)));
});

e2e('TCP segments keep valid headers and checksums when a GSO frame is split', [], async (lab) => {
  const sender = lab.addNetns('a');
  const bridge = lab.addNetns('b');
  const receiver = lab.addNetns('c');
  const link = await addImpairedLink(lab, [sender, bridge], {
    device: 'eth0',
    seed: 1,
    hasOffloads: true,
  });
  await link.impair({ ...FAULTS, delayMs: 0 });
  // A second link without offloads makes the kernel complete and then verify every checksum.
  await addImpairedLink(lab, [bridge, receiver], { device: 'eth1', seed: 1 });
  lab.ip(bridge, [
    'link add br0 up type bridge',
    'link set eth0 master br0',
    'link set eth1 master br0',
  ]);
  lab.ip(sender, ['addr add 10.40.0.1/24 dev eth0', 'addr add fd00::1/64 dev eth0']);
  lab.ip(receiver, ['addr add 10.40.0.2/24 dev eth1', 'addr add fd00::2/64 dev eth1']);
  for (const address of ['10.40.0.2', 'fd00::2']) {
    const receiving = agentIn<{ sha256: string }>(receiver, 60_000, 'receive', '5002');
    const sent = await agentIn<{ sha256: string }>(
      sender,
      60_000,
      'send',
      address,
      '5002',
      `${4 << 20}`,
    );
    assert.equal((await receiving).sha256, sent.sha256);
  }
  for (const netns of [bridge, receiver]) {
    const { stdout } = await lab.exec(netns, ['nstat', '--ignore', '--noupdate']);
    assert.match(stdout, /InReceives/);
    assert.doesNotMatch(stdout, /CsumErrors|HdrErrors|Truncated/);
  }
});
