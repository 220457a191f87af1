/** Tests loop suppression while routers have inconsistent views of the topology. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { LOOP_DETECTION_WINDOW_MS } from '../../../fastdp/forwarding-loop-detector.ts';
import { checksumAdd, foldChecksum } from '../../../fastdp/packet/checksum.ts';
import { writeU16 } from '../../../fastdp/packet/datagram-layout.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { DataCipher } from '../../../mesh/transport/overlay-transport.ts';
import { DataPlaneNetwork, type DataPlaneNode, setRoutes } from '../../sim/world/data-planes.ts';
import { ethernet, ipv4Packet, MAC_A, MAC_B, MAC_BROADCAST } from '../../sim/world/frames.ts';
import { KEY } from '../../sim/world/two-planes.ts';

const FRAME = ethernet(0x88b5, new Uint8Array(60).fill(7), MAC_A, MAC_BROADCAST);

/**
 * Builds a full mesh of four hosts. `pass(next)` sets the next hops to which each host forwards
 * broadcasts from host 1.
 */
function square(cipher: DataCipher = 'none'): {
  network: DataPlaneNetwork;
  nodes: DataPlaneNode[];
  pass: (next: number[][]) => void;
} {
  const network = new DataPlaneNetwork();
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

const received = (nodes: readonly DataPlaneNode[]): number[] =>
  nodes.map(({ tap }) => tap.frames.length);

test('a broadcast caught in a forwarding loop reaches each host only once', () => {
  const { network, nodes, pass } = square();
  pass([[2], [3], [4], [2]]);
  network.capture(nodes[0] as DataPlaneNode, FRAME);
  network.run(1_000);
  assert.deepEqual(received(nodes), [0, 1, 1, 1]);
  assert.equal(network.drops(nodes[1] as DataPlaneNode)['looping'], 1);
});

test('identical broadcasts repeated by a workload are all delivered, even after a route change', () => {
  const { network, nodes, pass } = square();
  pass([[2], [3], [4], []]);
  network.capture(nodes[0] as DataPlaneNode, FRAME, FRAME);
  network.run(100);
  network.capture(nodes[0] as DataPlaneNode, FRAME);
  network.run(2 * LOOP_DETECTION_WINDOW_MS);
  assert.deepEqual(received(nodes), [0, 3, 3, 3]);
  pass([[4], [], [2], [3]]);
  network.capture(nodes[0] as DataPlaneNode, FRAME);
  network.run(100);
  assert.deepEqual(received(nodes), [0, 4, 4, 4]);
});

test('frames that differ in a single byte are not treated as duplicates', () => {
  const { network, nodes, pass } = square();
  pass([[2, 4], [3], [], [3]]);
  // Host 3 is reachable over two paths, but must receive each frame only once.
  for (let at = 14; at < FRAME.length; at++) {
    const other = FRAME.slice();
    other[at] = 8;
    network.capture(nodes[0] as DataPlaneNode, other);
  }
  network.run(100);
  const sent = FRAME.length - 14;
  assert.deepEqual(received(nodes), [0, sent, sent, sent]);
});

/**
 * Sends frames from host 1 into the routing loop 2 → 3 → 4 → 2. Returns the number of frames that
 * each host handled and the number that host 2 dropped as looping.
 */
function relayInLoop(cipher: DataCipher, frames: readonly Uint8Array[]) {
  const { network, nodes } = square(cipher);
  const [first] = nodes as [DataPlaneNode];
  const far = network.addNode(5);
  network.connect(first, far, null);
  network.run(1_000);
  setRoutes(network, [[first, far]]);
  network.capture(far, ethernet(0x88b5, new Uint8Array(60), MAC_B, MAC_BROADCAST));
  network.run(100);
  // Simulate a lost connection to the destination, after which each host routes through the next
  // host in the loop.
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
    dropped: network.drops(nodes[1] as DataPlaneNode)['looping'],
  };
}

test('a relayed unicast frame is dropped after one pass around a routing loop', () => {
  const frames = [1, 2, 3].map((value) => ethernet(0x88b5, new Uint8Array(1_400).fill(value)));
  assert.deepEqual(relayInLoop('none', frames), { moved: [3, 3, 3, 3], dropped: 3 });
});

test('a looping frame is detected even if a relay rewrites its MSS and checksum', () => {
  // Build a SYN with a partial checksum and an MSS that exceeds the path MTU.
  const packet = ipv4Packet({ payloadBytes: 24, df: true, protocol: 6 });
  packet.set([0x60, 0x02], 20 + 12);
  packet.set([2, 4, 0xff, 0x00], 40);
  writeU16(packet, 20 + 16, foldChecksum(checksumAdd(6 + 24, packet, 12, 8)));
  const frame = ethernet(0x0800, packet);
  assert.deepEqual(relayInLoop('aes-256-gcm', [frame]), { moved: [1, 1, 1, 1], dropped: 1 });
});
