/**
 * Tests the eBPF program that selects the TAP queue for a frame, by running it in the kernel on
 * individual frames.
 */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { SharedMacTable, TapQueueSteering } from '../../../../fastdp/io/tap-queue-steering.ts';
import { concatBytes } from '../../../../lib/core/bytes.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import {
  ethernet,
  ipv4Packet,
  ipv6Packet,
  MAC_A,
  MAC_B,
  MAC_BROADCAST,
} from '../../../sim/world/frames.ts';
import { arp, NAME_A, NAME_B } from '../../../sim/world/two-planes.ts';
import { requireBpf } from '../../../support/requirements.ts';

const A = NAME_A as PeerName;
const B = NAME_B as PeerName;
const FLOWS = 240;

function setUp(t: TestContext) {
  const steering = new TapQueueSteering();
  t.after(() => steering.close());
  const macs = new SharedMacTable(A, steering.handles);
  macs.onMacLearnt(MAC_A, A);
  macs.onMacLearnt(MAC_B, B);
  // BPF_PROG_TEST_RUN strips an Ethernet header, unlike the TAP device, so prepend a dummy one.
  const queueOf = (frame: Uint8Array): number =>
    steering.program.testRun(concatBytes(new Uint8Array(14), frame)).result;
  return { steering, macs, queueOf };
}

/**
 * Builds a UDP frame of the given flow. Client ports are even, like the ephemeral ports that Linux
 * picks.
 */
function flow(family: 4 | 6, index: number, isReply = false): Uint8Array {
  const packet = family === 4 ? ipv4Packet({ payloadBytes: 30, df: true }) : ipv6Packet(30);
  const [addressesAt, bytes] = family === 4 ? [12, 4] : [8, 16];
  const view = new DataView(packet.buffer, packet.byteOffset);
  const [client, server] = isReply ? [1, 0] : [0, 1];
  packet.fill(7, addressesAt, addressesAt + 2 * bytes);
  packet[addressesAt + client * bytes + bytes - 1] = 1;
  view.setUint16(addressesAt + 2 * bytes + 2 * client, 40_000 + 2 * index);
  view.setUint16(addressesAt + 2 * bytes + 2 * server, 443);
  return ethernet(family === 4 ? 0x0800 : 0x86dd, packet, MAC_A, MAC_B);
}

test('flows are spread across the working TAP queues, with both directions of a flow on the same queue', (t) => {
  if (!requireBpf(t)) return;
  const { steering, queueOf } = setUp(t);
  for (const lanes of [[], [1], [1, 2, 3], [3, 1], []]) {
    for (const lane of [3, 1, 2]) steering.setLaneUsable(B, lane, lanes.includes(lane));
    for (const family of [4, 6] as const) {
      const queues = Array.from({ length: FLOWS }, (_, index) => queueOf(flow(family, index)));
      assert.deepEqual(new Set(queues), new Set([0, ...lanes]));
      for (const lane of [0, ...lanes]) {
        const share = queues.filter((queue) => queue === lane).length / FLOWS;
        assert.ok(share > 0.7 / (lanes.length + 1), `${share} in lane ${lane} of ${lanes}`);
      }
      assert.deepEqual(
        queues.map((_, index) => queueOf(flow(family, index, true))),
        queues,
      );
    }
  }
});

test('only TCP and UDP unicast frames from a local MAC to a remote MAC are steered away from TAP queue 0', (t) => {
  if (!requireBpf(t)) return;
  const { steering, macs, queueOf } = setUp(t);
  steering.setLaneUsable(B, 1, true);
  const inLane = (family: 4 | 6): Uint8Array =>
    Array.from({ length: FLOWS }, (_, index) => flow(family, index)).find(queueOf) as Uint8Array;
  const changed = (family: 4 | 6, at: number, ...bytes: number[]): Uint8Array => {
    const frame = inLane(family);
    frame.set(bytes, at);
    return frame;
  };
  const others = {
    ARP: arp(MAC_A),
    broadcast: ethernet(0x0800, inLane(4).subarray(14), MAC_A, MAC_BROADCAST),
    'unknown destination': changed(4, 5, 9),
    'unknown source': changed(4, 11, 9),
    'source elsewhere': ethernet(0x0800, inLane(4).subarray(14), MAC_B, MAC_B),
    'destination here': ethernet(0x0800, inLane(4).subarray(14), MAC_A, MAC_A),
    VLAN: changed(4, 12, 0x81, 0),
    options: changed(4, 14, 0x46),
    'first fragment': changed(4, 20, 0x20, 0),
    'last fragment': changed(4, 20, 0, 1),
    ICMP: changed(4, 23, 1),
    'neighbour discovery': changed(6, 20, 58),
    'no ports': inLane(4).subarray(0, 36),
  };
  for (const [name, frame] of Object.entries(others)) assert.equal(queueOf(frame), 0, name);
  const tcp = changed(6, 20, 6);
  const { changeCount: changes } = macs;
  assert.deepEqual([queueOf(tcp), macs.lookup(MAC_B)], [1, B]);
  macs.onMacRemoved(MAC_B);
  assert.deepEqual([queueOf(tcp), macs.lookup(MAC_B), macs.changeCount], [0, -1, changes + 1]);
});
