/** Tests `--force-tcp` between routers with real data planes. Host 1 pings host 2. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import type { Ip } from '../../../lib/core/ip.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import { TcpCapableDataPath } from '../world/data-path.ts';
import { KernelPath } from '../world/kernel-path.ts';
import { SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNodeOptions } from '../world/sim-node.ts';
import { addWorkloadHost, type WorkloadHost } from '../world/sim-workload.ts';

const password = encodeUtf8('secret');
const SECOND_HOST = formatPeerName(2 as PeerName);

const newNetwork = () =>
  new SimNetwork(new SeededRandom(1), { blockProbability: 0, cutsWrites: false });

/** Starts one host for each set of options. All of them connect to the last one. */
function start(all: readonly Partial<SimNodeOptions>[], { isBehindNat = false } = {}) {
  const network = newNetwork();
  const hosts = all.map((options, i) =>
    addWorkloadHost(
      network,
      { name: (i + 1) as PeerName, password, ...options },
      TcpCapableDataPath,
    ),
  );
  const [h1, h2] = hosts as [WorkloadHost, WorkloadHost];
  for (const { node } of isBehindNat ? [h1, h2] : []) {
    network.underlay.translate(node.ip, true);
    network.closed.add(node.ip);
  }
  for (const { node } of hosts.slice(0, -1)) node.connect([(hosts.at(-1) as WorkloadHost).node]);
  network.run(20_000);
  let pings = 0;
  /** Sends 100 pings in ten seconds. Returns the number of replies. */
  const ping = (): number => {
    const before = h1.workload.answered.size;
    for (let i = 0; i < 100; i++) {
      h1.workload.ping(h2.workload.ip, ++pings);
      network.run(100);
    }
    // The last reply may still be on its way through four simulated TCP hops.
    network.run(500);
    return h1.workload.answered.size - before;
  };
  /** Starts counting the UDP datagrams between two hosts. */
  const countUdp = (a = h1, b = h2): (() => number) => {
    let count = 0;
    for (const direction of [`${a.node.ip} ${b.node.ip}`, `${b.node.ip} ${a.node.ip}`]) {
      network.underlay.impairments.set(direction, () => {
        count += 1;
        return 0;
      });
    }
    return () => count;
  };
  return { network, h1, h2, hosts, ping, countUdp };
}

const noteOn = (from: WorkloadHost, to: WorkloadHost) =>
  from.node.status().connections.find(({ peer }) => peer?.name === to.node.name)?.lastError?.text;
const warningsOf = ({ node }: WorkloadHost) => node.status().warnings.map(({ message }) => message);

for (const [entry, options] of [
  ['all', {}],
  ['host2', {}],
  [SECOND_HOST, { password: null }],
] as const) {
  test(`--force-tcp=${entry} on one host moves both directions to TCP, even if a relay has UDP`, () => {
    const { h1, h2, ping, countUdp } = start([{ ...options, forceTcp: [entry] }, options, options]);
    const udpDatagrams = countUdp();
    assert.deepEqual([ping(), udpDatagrams()], [100, 0]);
    assert.equal(noteOn(h1, h2), 'over TCP: forced by this host');
    assert.equal(noteOn(h2, h1), 'over TCP: forced by the peer');
    for (const host of [h1, h2]) {
      assert.deepEqual([host.node.status().avoidedLinks, warningsOf(host)], [[], []]);
    }
  });
}

test('--force-tcp starts to apply when a connected host gets the listed name', () => {
  const plain = { password: null };
  const { network, h1, h2, ping, countUdp } = start([{ ...plain, forceTcp: ['new'] }, plain]);
  assert.deepEqual([ping(), noteOn(h1, h2)], [100, undefined]);
  assert.deepEqual(warningsOf(h1), ['--force-tcp lists new, but no known host has that name']);
  h2.node.mesh.rename('new', network.nowMs);
  assert.deepEqual([ping(), ping(), ping(), ping()], [100, 100, 100, 100]);
  const udpDatagrams = countUdp();
  assert.deepEqual([ping(), udpDatagrams(), warningsOf(h1)], [100, 0, []]);
});

test('a peer with the protocol of Weave Net 2 keeps using UDP, and causes a warning', () => {
  const { h1, h2, ping } = start([{ forceTcp: ['all'] }, { maxVersion: 2, ciphers: ['nacl'] }]);
  assert.deepEqual([ping(), noteOn(h1, h2)], [100, undefined]);
  assert.match(warningsOf(h1).join(), /^traffic to host2 uses UDP despite --force-tcp/);
});

test('no hole is punched to a listed host, and the advice moves both relayed hops to TCP', () => {
  const secondHop = 'make sure that --force-tcp on host3 lists host2';
  const bothHops = `add host3 to --force-tcp on this host and ${secondHop}`;
  for (const [forceTcp, onRelay, advice, usesUdp] of [
    [['host2'], [], bothHops, [false, true, true]],
    [['host2', 'host3'], [], secondHop, [false, false, true]],
    [['host2', 'host3'], ['host2'], secondHop, [false, false, false]],
  ] as const) {
    const options = [{ forceTcp }, {}, { forceTcp: onRelay }];
    const { h1, h2, hosts, ping, countUdp } = start(options, { isBehindNat: true });
    const relay = hosts[2] as WorkloadHost;
    const counters = [countUdp(h1, h2), countUdp(h1, relay), countUdp(relay, h2)];
    assert.deepEqual([ping(), counters.map((count) => count() > 0)], [100, usesUdp]);
    assert.deepEqual(
      h1.node.status().warnings.map(({ code, fix }) => [code, fix?.text]),
      [['force-tcp-ineffective', `connect the two hosts directly, or ${advice}`]],
    );
    assert.deepEqual(h2.node.status().holePunchFailures, []);
  }
});

test('forcing TCP on one host stops the kernel fast path on both', () => {
  for (const forceTcp of [[], ['all']]) {
    const network = newNetwork();
    const kernelPaths = new Map<Ip, KernelPath>();
    const nodes = ([1, 2] as PeerName[]).map((name) => {
      const kernel = new KernelPath(network, name, kernelPaths);
      const dataPaths = [kernel, new TcpCapableDataPath(network, name)];
      return network.addNode({ name, shortId: name, dataPaths, ...(name === 1 && { forceTcp }) });
    });
    nodes[0]?.connect(nodes.slice(1));
    network.run(20_000);
    const isForced = forceTcp.length > 0;
    for (const path of kernelPaths.values())
      assert.equal(
        path.forward(100, () => {}),
        !isForced,
      );
    for (const node of nodes) {
      const [connection] = node.status().connections;
      assert.equal(connection?.transportError, isForced ? 'TCP is forced' : null);
    }
  }
});
