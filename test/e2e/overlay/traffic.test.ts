/**
 * Tests each kind of traffic between two hosts.
 *
 *   w1 10.40.0.1 ── [h1] 198.51.100.1 ── switch ── 198.51.100.2 [h2] ── 10.40.0.2 w2
 *
 * @tools socat tcpdump
 */
import assert from 'node:assert/strict';
import { attachWorkloadPerHost, e2eOnBothPaths, PASSWORD, startMesh } from '../../support/e2e.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { searchSize } from '../../support/thoroughness.ts';
import type { GroupsResult } from '../../support/traffic/udp-groups.ts';
import { vlanPing } from '../../support/traffic/vlan-ping.ts';
import { waitFor } from '../../support/wait.ts';

const STREAM_BYTES = searchSize(48, 1024) * 1024 ** 2;
const TRANSFER_LIMIT_MS = 300_000;

async function twoWorkloads(lab: Lab): Promise<[Workload, Workload]> {
  const { hosts } = switchedHosts(lab, 2);
  await startMesh(hosts, { password: PASSWORD });
  return (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
}

e2eOnBothPaths(
  'the overlay carries IPv4, IPv6, multicast, VLAN-tagged and bulk TCP traffic',
  ['tcpdump', 'socat'],
  async (lab, t) => {
    const [w1, w2] = await twoWorkloads(lab);
    const connection = (await w1.host.connections())[0];
    assert.equal(connection?.Attrs?.encrypted === true, !lab.kernelForwards);
    assert.equal(connection?.Attrs?.name, lab.kernelForwards ? 'fastdp' : 'sleeve');
    await t.test('workloads on two hosts can ping each other', () => pingBothWays(w1, w2));
    await t.test('IPv6 ping works with small, MTU-sized and fragmented packets', () =>
      ping6(w1, w2),
    );
    await t.test('UDP multicast is delivered to a group member on another host', () =>
      multicast(w1, w2),
    );
    await t.test('batched UDP datagrams arrive intact over IPv4 and IPv6', () => groups(w1, w2));
    await t.test('a VLAN-tagged ping receives a tagged reply', (inner) => vlanPing(inner, w1, w2));
    await t.test('a TCP stream crosses the overlay without corruption', () =>
      transfer(w1, w2, STREAM_BYTES),
    );
    const down = await w2.host.connections();
    assert.equal(down[0]?.State, 'established', 'the connection survives the load');
  },
);

async function pingBothWays(w1: Workload, w2: Workload): Promise<void> {
  for (const [from, to] of [[w1, w2] as const, [w2, w1] as const]) {
    await waitFor('first reply', 5_000, () => from.reaches(to.address));
    const result = await from.ping(to.address, { count: 10 });
    assert.equal(result.received, 10, result.output);
  }
}

async function ping6(w1: Workload, w2: Workload): Promise<void> {
  const { lab } = w1.host;
  lab.ip(w1.netns, ['addr add fd00:40::1/64 dev ethwe nodad']);
  lab.ip(w2.netns, ['addr add fd00:40::2/64 dev ethwe nodad']);
  await waitFor('first reply over IPv6', 10_000, () => w1.reaches('fd00:40::2'));
  // The IPv6 and ICMPv6 headers take 48 bytes of the 1376-byte MTU.
  for (const payloadBytes of [56, 1376 - 48, 4000]) {
    const result = await w1.ping('fd00:40::2', { payloadBytes });
    assert.equal(result.received, 3, result.output);
  }
}

async function multicast(w1: Workload, w2: Workload): Promise<void> {
  const collected = await w2.collect(5001, { count: 20, group: '224.1.2.3' });
  await w1.agentResult(120_000, 'scatter', '224.1.2.3', '5001', '20', 'group');
  const payloads = await collected();
  const expected = Object.fromEntries(Array.from({ length: 20 }, (_, i) => [`group-${i}`, 1]));
  assert.deepEqual(payloads, expected);
}

async function groups(w1: Workload, w2: Workload): Promise<void> {
  w2.agent('echo', '5003');
  for (const address of [w2.address, 'fd00:40::2']) {
    const result = await w1.agentResult<GroupsResult>(60_000, 'groups', address, '5003');
    assert.equal(result.changed + result.misplaced, 0);
  }
}

async function transfer(w1: Workload, w2: Workload, bytes: number): Promise<void> {
  type Stream = { bytes: number; sha256: string };
  const receiving = w2.agentResult<Stream>(TRANSFER_LIMIT_MS, 'receive', '5002');
  const args = [w2.address, '5002', `${bytes}`];
  const sent = await w1.agentResult<Stream>(TRANSFER_LIMIT_MS, 'send', ...args);
  const received = await receiving;
  assert.equal(received.bytes, bytes);
  assert.equal(received.sha256, sent.sha256);
}
