/**
 * Tests hosts whose UDP is blocked, so that their datagrams travel over the TCP sessions.
 *
 *   w1 ── [h1] ── switch ── [h2] ── w2
 *                  [h3]                      a relay, in some of the tests
 *
 * @tools dig socat
 */
import assert from 'node:assert/strict';
import type { TestContext } from 'node:test';
import {
  attachWorkloadPerHost,
  e2e,
  e2eOnBothPaths,
  PASSWORD,
  startMesh,
} from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { nftMatch } from '../../support/lab/underlay.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { digShort } from '../../support/traffic/dns-client.ts';
import { waitFor } from '../../support/wait.ts';

const DEADLINE_MS = 20_000;
const TRANSFER_BYTES = 20_000_000;
const ALL_UDP = 'meta l4proto udp';
const DNS = ['--resolv-conf=', '--dns-listen-address=0.0.0.0:53'];

/** Makes the host drop the underlay packets that match, replacing any earlier rules. */
function setDrops(host: Host, inbound?: string, outbound?: string): void {
  host.lab.nft(
    host.netns,
    `table inet strict; delete table inet strict
    table inet strict {
      chain in { type filter hook input priority 0; ${inbound ? `iifname eth0 ${inbound} drop;` : ''} }
      chain out { type filter hook output priority 0; ${outbound ? `oifname eth0 ${outbound} drop;` : ''} }
    }`,
  );
}

const waitOverTcp = (host: Host, count: number): Promise<unknown> =>
  waitFor(`${count} connections over TCP on ${host.label}`, DEADLINE_MS, async () =>
    (await host.api('GET', '/metrics')).body.includes(`\nweave_connections_over_tcp ${count}\n`),
  );

const waitRoute = (from: Host, to: Host, via: Host): Promise<unknown> =>
  waitFor(`route from ${from.label} to ${to.label} via ${via.label}`, DEADLINE_MS, async () =>
    (await from.report()).Router.UnicastRoutes?.some(
      ({ Dest, Via }) => Dest === to.name && Via === via.name,
    ),
  );

async function attachPair(h1: Host, h2: Host): Promise<[Workload, Workload]> {
  const [w1, w2] = (await attachWorkloadPerHost([h1, h2])) as [Workload, Workload];
  await waitFor('ping reply', DEADLINE_MS, () => w1.reaches(w2.address));
  return [w1, w2];
}

/** Checks large pings, a DNS query across the overlay, and a bulk transfer. */
async function checkTraffic(w1: Workload, w2: Workload, t: TestContext): Promise<void> {
  assert.equal((await w2.ping(w1.address, { payloadBytes: 8_000 })).received, 3);
  await w2.host.weaveOk('expose', '10.40.0.254/16');
  await w1.host.weaveOk('dns-add', w1.address, '-h', 'first.weave.local');
  await waitFor('DNS response', DEADLINE_MS, async () =>
    (await digShort(w1.host.lab, w1.netns, '10.40.0.254', 'first.weave.local')).includes(
      w1.address,
    ),
  );
  const startedMs = Date.now();
  const [received, sent] = await Promise.all([
    w2.agentResult<{ sha256: string }>(120_000, 'receive', '5001'),
    w1.agentResult<{ sha256: string }>(120_000, 'send', w2.address, '5001', `${TRANSFER_BYTES}`),
  ]);
  assert.equal(received.sha256, sent.sha256);
  t.diagnostic(`${TRANSFER_BYTES} bytes in ${Date.now() - startedMs} ms`);
}

/** Starts an endless transfer. Returns a function that waits for it to deliver more data. */
function startStream(from: Workload, to: Workload): () => Promise<void> {
  const { lab } = from.host;
  lab.start(to.netns, ['socat', '-u', 'TCP4-LISTEN:5002', '/dev/null'], { label: 'sink' });
  const target = `TCP4:${to.address}:5002,retry=100,interval=0.1`;
  const source = lab.start(from.netns, ['socat', '-u', '/dev/zero', target], { label: 'source' });
  const delivered = async (): Promise<number> =>
    Number(/bytes_received:(\d+)/.exec((await to.exec(['ss', '-Htin'])).stdout)?.[1] ?? 0);
  return async () => {
    const wanted = (await delivered()) + 10_000_000;
    await waitFor(
      'progress of the transfer',
      DEADLINE_MS,
      async () => (await delivered()) > wanted,
    );
    assert.ok(source.running(), 'the connection was reset');
  };
}

e2eOnBothPaths(
  'traffic falls back to TCP only while UDP is blocked, and workload connections survive each switch',
  ['dig', 'socat'],
  async (lab, t) => {
    lab.hasDns = true;
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    setDrops(h2, ALL_UDP, ALL_UDP);
    await h1.startRouter({ password: PASSWORD, args: DNS });
    await h2.startRouter({ password: PASSWORD, args: DNS, peers: [h1.address] });
    const [w1, w2] = await attachPair(h1, h2);
    await checkTraffic(w1, w2, t);
    for (const host of [h1, h2]) {
      assert.match(await host.weaveOk('status', 'connections'), / established .*over TCP/);
    }
    assert.match(await h1.weaveOk('doctor'), /open UDP port 6783/);
    assert.match(await h2.weaveOk('doctor'), /udp dport 6783 accept/);
    assert.match(await h1.weaveOk('ping', '--count', '1', h2.nickname), /over TCP/);

    const progress = startStream(w1, w2);
    await progress();
    setDrops(h2);
    for (const host of [h1, h2]) await waitOverTcp(host, 0);
    if (lab.kernelForwards) await h1.waitOverlay(h2, 'fastdp');
    await progress();
    const sentOverTcp = async () =>
      (await h1.report()).WeaveNet?.counters['tcp-datagrams-sent'] ?? 0;
    const before = await sentOverTcp();
    assert.ok(before > 0);
    await progress();
    assert.equal(await sentOverTcp(), before);

    // Block only one direction of the link that is now up.
    setDrops(h2, ALL_UDP);
    for (const host of [h1, h2]) await waitOverTcp(host, 1);
    await progress();
    assert.equal((await h1.report()).Router.TerminationCount, 0);
  },
);

e2eOnBothPaths(
  'a host on port 443 relays between two hosts that can only dial that TCP port',
  ['dig', 'socat'],
  async (lab, t) => {
    lab.hasDns = true;
    const [h1, h2, relay] = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    await relay.startRouter({ password: PASSWORD, args: [...DNS, '--port', '443'] });
    const target = relay.address.includes(':') ? `[${relay.address}]:443` : `${relay.address}:443`;
    for (const host of [h1, h2]) {
      setDrops(host, ALL_UDP, 'meta l4proto { tcp, udp } meta l4proto . th dport != { tcp . 443 }');
      await host.startRouter({ password: PASSWORD, args: DNS, peers: [target] });
    }
    const [w1, w2] = await attachPair(h1, h2);
    await waitRoute(h1, h2, relay);
    await checkTraffic(w1, w2, t);
    assert.match(await relay.weaveOk('doctor'), /open UDP port 443/);
    assert.match((await h1.weave('doctor')).stdout, /udp dport 443 accept/);

    const progress = startStream(w1, w2);
    await progress();
    h1.block(h2);
    h2.block(h1);
    // After the first step, the relay forwards between a UDP link and a TCP link.
    for (const [index, host] of [h1, h2].entries()) {
      setDrops(host);
      await waitOverTcp(relay, 1 - index);
      await progress();
    }
    assert.equal((await relay.report()).Router.TerminationCount, 0);
  },
);

e2eOnBothPaths(
  'a relay with working UDP is preferred to a direct link over TCP',
  [],
  async (lab) => {
    const [h1, h2, relay] = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    await startMesh([h1, h2, relay], { password: PASSWORD });
    const [w1, w2] = await attachPair(h1, h2);
    lab.start(w1.netns, ['ping', '-i', '0.05', w2.address], { label: 'ping' });
    setDrops(h2, `${nftMatch('saddr', h1.address)} ${ALL_UDP}`);
    for (const host of [h1, h2]) await waitOverTcp(host, 1);
    assert.equal((await w1.ping(w2.address, { count: 10 })).received, 10);
    await waitRoute(h1, h2, relay);
    await waitRoute(h2, h1, relay);
    await relay.stopRouter();
    await waitRoute(h1, h2, h2);
    await waitFor('ping reply over TCP', DEADLINE_MS, () => w1.reaches(w2.address));
  },
);

e2e(
  'throttled UDP shows as loss, and the option that weave doctor suggests moves all traffic to TCP',
  [],
  async (lab) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    const options = { password: PASSWORD, env: { WEAVE_LANES: '1' } };
    await startMesh([h1, h2], options);
    const [w1, w2] = await attachPair(h1, h2);
    // Police only large datagrams, so that no latency probe is lost.
    setDrops(h2, `${ALL_UDP} meta length > 1300 limit rate over 30 kbytes/second`);
    // ping slows down while replies are missing, so a socket sends the traffic at a fixed rate.
    const flood = `const socket = require('node:dgram').createSocket('udp4');
      setInterval(() => {
        for (let i = 0; i < 20; i++) socket.send(Buffer.alloc(1300), 9, '${w2.address}');
      }, 100);`;
    lab.start(w1.netns, [process.execPath, '-e', flood], { label: 'flood' });
    const suggestedOption = async () =>
      /packet loss at only.*'weave launch (\S+)'/s.exec((await h1.weave('doctor')).stdout)?.[1];
    const option = await waitFor('advice from weave doctor', 2 * DEADLINE_MS, suggestedOption);
    assert.match(await h1.weaveOk('status', 'connections'), / loss=\d\d/);
    const { body } = await h1.api('GET', '/metrics');
    assert.match(body, /weave_peer_frames_total\{.*direction="sent",result="lost"\} [1-9]/);

    await h1.stopRouter();
    await h1.startRouter({ ...options, args: [option as string], peers: [h2.address] });
    await waitFor('ping reply', DEADLINE_MS, () => w1.reaches(w2.address));
    assert.equal((await w1.ping(w2.address, { count: 10, payloadBytes: 1_300 })).received, 10);
    assert.match(await h2.weaveOk('status', 'connections'), /over TCP: forced by the peer/);
    for (const host of [h1, h2]) {
      assert.doesNotMatch(await host.weaveOk('status', 'connections'), /lanes=|blocked=/);
      assert.doesNotMatch(await host.weaveOk('doctor'), /packet loss|UDP is blocked|force-tcp/);
    }
  },
);

e2e(
  'gossip gets through while a workload floods a slow link over TCP',
  ['socat'],
  async (lab, t) => {
    lab.hasDns = true;
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    setDrops(h2, ALL_UDP, ALL_UDP);
    await h1.startRouter({ password: PASSWORD, args: DNS });
    await h2.startRouter({ password: PASSWORD, args: DNS, peers: [h1.address] });
    const [w1, w2] = await attachPair(h1, h2);
    const shape = 'tc qdisc add dev eth0 root tbf rate 4mbit burst 32k latency 50ms';
    assert.equal((await lab.exec(h1.netns, shape.split(' '))).code, 0);
    const flood = ['socat', '-u', '-b1200', '/dev/zero', `UDP4-SENDTO:${w2.address}:9`];
    lab.start(w1.netns, flood, { label: 'flood' });
    await waitFor(
      'dropped datagrams',
      DEADLINE_MS,
      async () => ((await h1.report()).WeaveNet?.counters['tcp-datagrams-dropped'] ?? 0) > 2_000,
    );
    await h1.weaveOk('dns-add', w1.address, '-h', 'first.weave.local');
    const startedMs = Date.now();
    await waitFor('name on the other host', 5_000, async () =>
      (await h2.api('GET', '/status/dns')).body.includes('first'),
    );
    t.diagnostic(`${Date.now() - startedMs} ms`);
    assert.equal((await h1.report()).Router.TerminationCount, 0);
  },
);
