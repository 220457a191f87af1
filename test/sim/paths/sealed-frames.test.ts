/**
 * Checks that routers agree on end-to-end keys for relayed frames, so that the relay cannot read
 * them or forge their source.
 *
 *   [h1] ── [h2] ── [h3]         no connection between h1 and h3
 *
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { makeVni } from '../../../fastdp/kernel/bpf-map-layout.ts';
import { writeU48 } from '../../../fastdp/packet/datagram-layout.ts';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { forSeeds, SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import { addWorkloadHost, type WorkloadHost } from '../world/sim-workload.ts';

const NAMES = [1, 2, 3] as PeerName[];
/** Marker in the ping payload, used to detect plaintext at the relay. */
const MARK = 0x5ea1_ed00;

/**
 * Pings h3 from h1. Returns the number of ping frames that h2 could read and the number of pings
 * answered.
 */
function run({ seals }: { readonly seals: boolean }): { readonly read: number; answered: number } {
  const network = new SimNetwork(new SeededRandom(5), { blockProbability: 0, cutsWrites: false });
  // Protocol 2 is the Weave Net 2 protocol, which has no host keys.
  const maxVersion = seals ? 3 : 2;
  const hosts = NAMES.map((name) =>
    addWorkloadHost(network, { name, password: encodeUtf8('secret'), maxVersion }),
  );
  const [h1, h2, h3] = hosts as [WorkloadHost, WorkloadHost, WorkloadHost];
  network.cut(h1.node, h3.node);
  h2.node.connect([h1.node, h3.node]);
  network.run(20_000);
  let read = 0;
  const mark = Buffer.alloc(4);
  mark.writeUInt32BE(MARK);
  h2.path.onRead = (datagram) => {
    if (Buffer.from(datagram).includes(mark.subarray(0, 3))) read++;
  };
  for (let i = 0; i < 100; i++) {
    h1.workload.ping(h3.workload.ip, MARK + i);
    network.run(100);
  }
  return { read, answered: h1.workload.answered.size };
}

test('a relay can read pings between protocol 2 peers but not between authenticated v3 peers', () => {
  assert.deepEqual(run({ seals: true }), { read: 0, answered: 100 });
  assert.deepEqual(run({ seals: false }), { read: 200, answered: 100 });
});

test('traffic fails over to an end-to-end encrypted relay path within 1.6 s of a one-way link failure', () => {
  forSeeds(6, 5, (random) => {
    for (const isForward of [true, false]) {
      const network = new SimNetwork(random, { blockProbability: 0, maxLatencyMs: 5 });
      const hosts = NAMES.map((name) =>
        addWorkloadHost(network, { name, password: encodeUtf8('secret') }),
      );
      const [h1, h2, h3] = hosts as [WorkloadHost, WorkloadHost, WorkloadHost];
      h2.node.connect([h1.node, h3.node]);
      network.run(20_000);
      const { answered } = h1.workload;
      let pauseMs = 0;
      let longestMs = 0;
      for (let ms = 0; ms < 6000; ms += 10) {
        const [from, to] = isForward ? [h1, h3] : [h3, h1];
        if (ms === 2000) {
          network.underlay.blocked.add(`${from.node.ip} ${to.node.ip}`);
          // Without acknowledgements, TCP stalls in both directions.
          network.cut(from.node, to.node);
        }
        const before = answered.size;
        h1.workload.ping(h3.workload.ip, ms);
        network.run(10);
        pauseMs = answered.size > before ? 0 : pauseMs + 10;
        longestMs = Math.max(longestMs, pauseMs);
      }
      assert.ok(longestMs > 500 && longestMs <= 1600, `no reply for ${longestMs} ms`);
    }
  });
});

type Hosts = [WorkloadHost, WorkloadHost, WorkloadHost];
const PATHS = ['relay', 'session', 'direct link'] as const;
const FORGED_MAC = 0x0200_0000_0bad;

/** Starts three hosts, and pings h3 from h1 over the given kind of path. */
function connect(path: (typeof PATHS)[number], minVersion: 2 | 3 = 2) {
  const network = new SimNetwork(new SeededRandom(5), { blockProbability: 0, cutsWrites: false });
  const options = { password: encodeUtf8('secret'), discovery: path !== 'relay', minVersion };
  const [h1, h2, h3] = NAMES.map((name) => addWorkloadHost(network, { name, ...options })) as Hosts;
  for (const { node } of [h1, h3]) {
    if (path === 'direct link') network.closed.add(node.ip);
    node.connect([h2.node]);
  }
  network.run(20_000);
  h1.workload.ping(h3.workload.ip, 0);
  network.run(5_000);
  const opened = h1.node.status().counters['direct-links-opened'] ?? 0;
  assert.equal(opened, path === 'direct link' ? 1 : 0);
  /** Makes h2 send h3 a frame with h1's peer name. Returns whether it reached h3's bridge. */
  const forge = (destinationMac = 0x0200_0000_0003): boolean => {
    const frame = new Uint8Array(60).fill(0x99);
    writeU48(frame, 0, destinationMac);
    writeU48(frame, 6, FORGED_MAC);
    let isDelivered = false;
    h3.path.onFrame = () => {
      isDelivered = true;
    };
    const [from, to] = [h1, h3].map(({ node }) => node.mesh.topology.self.shortId);
    const vni = makeVni(from as number, to as number);
    h2.path.plane.handlePuntedFrame(vni, frame, 0, frame.length, network.nowMs);
    h2.path.plane.flush(network.nowMs);
    network.run(1_000);
    return isDelivered;
  };
  return { network, h1, h3, forge };
}

for (const path of PATHS) {
  test(`a member cannot send unicast frames in another host's name (${path})`, () => {
    const { network, h3, forge } = connect(path);
    assert.equal(forge(), false);
    assert.equal(forge(0x0200_0000_0777), false, 'as a flood to an unknown MAC address');
    const { drops, macs } = h3.path.plane.status(network.nowMs);
    assert.equal(drops['unsealed'], 2);
    assert.ok(macs.every(({ mac }) => mac !== FORGED_MAC));
  });

  test(`no frame is lost or duplicated after the MAC tables have expired (${path})`, () => {
    const { network, h1, h3 } = connect(path);
    const { onFrame } = h3.path;
    let received = 0;
    h3.path.onFrame = (frame) => {
      received += 1;
      onFrame(frame);
    };
    // A direct link closes before the tables expire, so clear them while it is still open.
    if (path === 'direct link') for (const host of [h1, h3]) host.path.forgetPeer(h3.node.name);
    for (let i = 1; i <= 5; i++) h1.workload.ping(h3.workload.ip, i);
    network.run(12 * 60_000);
    for (let i = 6; i <= 10; i++) h1.workload.ping(h3.workload.ip, i);
    network.run(2_000);
    assert.deepEqual([received, h1.workload.answered.size], [10, 11]);
  });
}

/** Changes the key that a host has for a peer. */
function setKey({ node }: WorkloadHost, peer: PeerName, key: Uint8Array | null): void {
  const { members } = node;
  assert.ok(members !== null);
  const keyOf = members.keyOf.bind(members);
  members.keyOf = (name) => (name === peer ? key : keyOf(name));
  const holderOf = members.store.holderOf.bind(members.store);
  members.store.holderOf = (name) => (name === peer && key === null ? null : holderOf(name));
}

for (const [title, path, key] of [
  ['whose certificate is missing, if Weave Net 2 is refused', 'relay', null],
  ['whose key has been replaced', 'direct link', new Uint8Array(64).fill(9)],
] as const) {
  test(`no unicast frames are accepted from a host ${title}`, () => {
    const { network, h1, h3, forge } = connect(path, 3);
    setKey(h3, h1.node.name, key);
    // A new member makes every host review its keys.
    const late = { name: 4 as PeerName, password: encodeUtf8('secret'), discovery: false };
    h3.node.connect([addWorkloadHost(network, late).node]);
    network.run(10_000);
    h1.workload.ping(h3.workload.ip, 1);
    network.run(5_000);
    assert.equal(h1.workload.answered.has(1), false);
    assert.equal(forge(), false);
  });
}
