/** Frames while routers disagree about the topology. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../../../core/peer-name.js';
import { LOOP_MS } from '../../../../fastdp/inbound/loop-guard.js';
import { checksumAdd, foldSum } from '../../../../fastdp/packet/checksum.js';
import { writeU16 } from '../../../../fastdp/packet/datagram-layout.js';
import type { DataCipher } from '../../../../mesh/overlay.js';
import { Network, type Node, setRoutes } from '../../../sim/world/data-planes.js';
import { ethernet, ipv4Packet, MAC_A, MAC_ALL, MAC_B } from '../../../sim/world/frames.js';
import { KEY } from '../../../sim/world/two-planes.js';

const FRAME = ethernet(0x88b5, new Uint8Array(60).fill(7), MAC_A, MAC_ALL);

/**
 *   1 ── 2 ── 3      whoever gets a broadcast of 1 passes it on as `next` says
 *    \   │   /
 *     ╰─ 4 ─╯
 */
function square(cipher: DataCipher = 'none'): {
  network: Network;
  nodes: Node[];
  pass: (next: number[][]) => void;
} {
  const network = new Network();
  const nodes = [1, 2, 3, 4].map((name) => network.addNode(name));
  for (const a of nodes) {
    for (const b of nodes) {
      const isFirst = a.name === 1 && b.name === 2;
      if (isFirst && cipher !== 'none') network.connect(a, b, KEY, cipher);
      else if (a.name < b.name) network.connect(a, b, null);
    }
  }
  const peers = new Set(nodes.map(({ name }) => name));
  const unicast = new Map([...peers].map((peer) => [peer, peer]));
  const pass = (next: number[][]): void => {
    for (const [i, node] of nodes.entries()) {
      const broadcast = new Map([[1 as PeerName, next[i] as PeerName[]]]);
      node.plane.setForwarding({ peers, unicast, broadcast });
    }
  };
  network.run(2_000);
  return { network, nodes, pass };
}

const received = (nodes: readonly Node[]): number[] => nodes.map(({ tap }) => tap.frames.length);

test('a broadcast that goes round in circles reaches each host once', () => {
  const { network, nodes, pass } = square();
  pass([[2], [3], [4], [2]]);
  network.capture(nodes[0] as Node, FRAME);
  network.run(1_000);
  assert.deepEqual(received(nodes), [0, 1, 1, 1]);
  assert.equal(network.drops(nodes[1] as Node)['looping'], 1);
});

test('what a workload repeats arrives as often as it was sent, also by another way', () => {
  const { network, nodes, pass } = square();
  pass([[2], [3], [4], []]);
  network.capture(nodes[0] as Node, FRAME, FRAME);
  network.run(100);
  network.capture(nodes[0] as Node, FRAME);
  network.run(2 * LOOP_MS);
  assert.deepEqual(received(nodes), [0, 3, 3, 3]);
  pass([[4], [], [2], [3]]);
  network.capture(nodes[0] as Node, FRAME);
  network.run(100);
  assert.deepEqual(received(nodes), [0, 4, 4, 4]);
});

test('frames that differ in one byte are two frames', () => {
  const { network, nodes, pass } = square();
  pass([[2, 4], [3], [], [3]]);
  // Both ways lead to 3, which gets each frame once all the same.
  for (let at = 14; at < FRAME.length; at++) {
    const other = FRAME.slice();
    other[at] = 8;
    network.capture(nodes[0] as Node, other);
  }
  network.run(100);
  const sent = FRAME.length - 14;
  assert.deepEqual(received(nodes), [0, sent, sent, sent]);
});

/** The circle is 2 → 3 → 4 → 2, and frames come from 1. @returns what each node moved. */
function relayInCircle(cipher: DataCipher, frames: readonly Uint8Array[]) {
  const { network, nodes } = square(cipher);
  const [first] = nodes as [Node];
  const far = network.addNode(5);
  network.connect(first, far, null);
  network.run(1_000);
  setRoutes(network, [[first, far]]);
  network.capture(far, ethernet(0x88b5, new Uint8Array(60), MAC_B, MAC_ALL));
  network.run(100);
  // The connection ends, and each of the others believes that the next one knows a way.
  const peers = new Set(network.nodes.map(({ name }) => name));
  for (const [i, hop] of [2, 3, 4, 2].entries()) {
    const unicast = new Map([[far.name, hop as PeerName]]);
    nodes[i]?.plane.setForwarding({ peers, unicast, broadcast: new Map() });
  }
  const before = nodes.map(({ plane }) => plane.framesMoved);
  network.capture(first, ...frames);
  network.run(1_000);
  return {
    moved: nodes.map(({ plane }, i) => plane.framesMoved - (before[i] as number)),
    dropped: network.drops(nodes[1] as Node)['looping'],
  };
}

test('a relayed frame goes round in a circle once', () => {
  const frames = [1, 2, 3].map((value) => ethernet(0x88b5, new Uint8Array(1_400).fill(value)));
  assert.deepEqual(relayInCircle('none', frames), { moved: [3, 3, 3, 3], dropped: 3 });
});

test('also if a router on the circle changes it', () => {
  // A SYN whose checksum is open, and whose segment size is too large for the way.
  const packet = ipv4Packet({ payloadBytes: 24, df: true, protocol: 6 });
  packet.set([0x60, 0x02], 20 + 12);
  packet.set([2, 4, 0xff, 0x00], 40);
  writeU16(packet, 20 + 16, foldSum(checksumAdd(6 + 24, packet, 12, 8)));
  const frame = ethernet(0x0800, packet);
  assert.deepEqual(relayInCircle('aes-256-gcm', [frame]), { moved: [1, 1, 1, 1], dropped: 1 });
});
