/**
 * Tests that the overlay MTU follows the underlay's path MTU, including when it shrinks.
 *
 *   w1 ── [h1] ── switch ── [h2] ── w2          the switch silently drops oversized packets
 *   w1 ── [h1] ── gateway ── [h2] ── w2         the gateway sends ICMP "fragmentation needed"
 *
 * @tools iperf3
 */
import assert from 'node:assert/strict';
import { attachWorkloadPerHost, e2eOnBothPaths, PASSWORD, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { addImpairedLink } from '../../support/lab/impaired-link.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { routedHosts, switchedHosts } from '../../support/lab/topologies.ts';
import { agentIn, type Workload } from '../../support/lab/workload.ts';
import { waitFor } from '../../support/wait.ts';

/** Time allowed for a TCP stream to resume after the path MTU changes. */
const RECOVERY_MS = 30_000;
const SMALL_MTU = 1300;

function overlayMtu(host: Host): () => Promise<number> {
  return async () => Number((await host.connections())[0]?.Attrs?.mtu ?? 0);
}

e2eOnBothPaths('the overlay carries jumbo frames over a 9000-byte underlay', [], async (lab) => {
  const { hosts } = switchedHosts(lab, 2, { mtu: 9000 });
  await startMesh(hosts, { password: PASSWORD, args: ['--mtu', '8900'] });
  const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  const mtu = overlayMtu(w1.host);
  await waitFor('overlay MTU above 8900', 20_000, async () => (await mtu()) >= 8900);
  assert.ok((await mtu()) <= 9000);
  await waitFor('first reply', 5_000, () => w1.reaches(w2.address));
  // The IPv4 and ICMP headers take 28 bytes of the workload's 8900-byte MTU.
  const large = await w1.ping(w2.address, { payloadBytes: 8900 - 28, df: true });
  assert.equal(large.received, 3, large.output);
  const status = await w1.host.weaveOk('status', 'connections');
  assert.match(status, /mtu=89\d\d/);
});

e2eOnBothPaths(
  '1280-byte IPv6 packets are delivered over an underlay with an MTU of 1280',
  [],
  async (lab) => {
    const { hosts } = switchedHosts(lab, 2, { mtu: 1280, underlay: '6' });
    await startMesh(hosts, { password: PASSWORD });
    const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
    await waitFor('first reply', 5_000, () => w1.reaches(w2.address));
    const mtu = overlayMtu(w1.host);
    await waitFor('path MTU discovery', 20_000, async () => (await mtu()) > 0);
    assert.ok((await mtu()) < 1280 && (await mtu()) >= 1172, `${await mtu()}`);
    for (const [index, { netns }] of [w1, w2].entries()) {
      lab.ip(netns, [`addr add fd00:40::${index + 1}/64 dev ethwe nodad`]);
    }
    await waitFor('first reply over IPv6', 10_000, () => w1.reaches('fd00:40::2'));
    // 1280 bytes is the minimum IPv6 MTU, of which 48 bytes are headers.
    const least = await w1.ping('fd00:40::2', { payloadBytes: 1280 - 48 });
    assert.equal(least.received, 3, least.output);
    // The workload learns the path MTU from the first oversized packet.
    await waitFor('replies to larger packets', 10_000, async () => {
      return (await w1.ping('fd00:40::2', { payloadBytes: 1376 - 48 })).received === 3;
    });
    for (const address of [w2.address, 'fd00:40::2']) {
      const receiving = w2.agentResult<{ sha256: string }>(60_000, 'receive', '5002');
      const args = [address, '5002', `${8 * 1024 ** 2}`];
      const sent = await w1.agentResult<{ sha256: string }>(60_000, 'send', ...args);
      assert.equal((await receiving).sha256, sent.sha256);
    }
  },
);

e2eOnBothPaths(
  'TCP recovers when the underlay MTU shrinks and ICMP errors are sent',
  ['iperf3'],
  async (lab) => {
    const { hosts, gatewayNetns } = routedHosts(lab);
    await shrinkUnderLoad(lab, hosts, () =>
      lab.ip(gatewayNetns, [`link set right mtu ${SMALL_MTU}`]),
    );
  },
);

e2eOnBothPaths(
  'TCP recovers when the underlay MTU shrinks without ICMP errors',
  ['iperf3'],
  async (lab) => {
    const { hosts, switchNetns } = switchedHosts(lab, 2);
    await shrinkUnderLoad(lab, hosts, () =>
      lab.ip(switchNetns, [`link set h1 mtu ${SMALL_MTU}`, `link set h2 mtu ${SMALL_MTU}`]),
    );
  },
);

e2eOnBothPaths(
  'large packets without DF pass a firewall that drops datagrams over 700 bytes',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const rule = 'type filter hook input priority 0; udp dport 6783-6784 meta length > 700 drop;';
    lab.nft(hosts[0].netns, `table inet narrow { chain in { ${rule} }; }`);
    await startMesh(hosts, { password: PASSWORD });
    const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
    await waitFor('the reduced path MTU', RECOVERY_MS, async () => {
      const mtu = await overlayMtu(w2.host)();
      return mtu > 600 && mtu < 700;
    });
    await waitFor('replies to large packets', 10_000, async () => {
      return (await w2.ping(w1.address, { payloadBytes: 10_000 })).received === 3;
    });
  },
);

e2eOnBothPaths('a narrow path is a warning only while it loses packets', [], async (lab) => {
  const { hosts } = switchedHosts(lab, 2, { mtu: 1400 });
  const rule =
    'type filter hook prerouting priority -500; iif eth0 ip frag-off & 0x3fff != 0 drop;';
  for (const { netns } of hosts) lab.nft(netns, `table ip line { chain in { ${rule} }; }`);
  await startMesh(hosts, { password: PASSWORD });
  const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  const warns = async () => /larger than the path MTU/.test(await w1.host.weaveOk('status'));
  await waitFor('path MTU discovery', 20_000, async () => (await overlayMtu(w1.host)()) > 1280);
  const ping = ['ping', '-i', '0.02', '-s', '1348'];
  for (let round = 0; round < 2; round++) {
    assert.equal((await w1.exec([...ping, '-c', '30', w2.address])).code, 0);
    assert.equal(await warns(), false);
  }
  // No ICMP error can tell a multicast sender to send smaller packets.
  lab.start(w1.netns, [...ping, '-M', 'do', '-I', 'ethwe', '224.0.0.1'], { label: 'ping' });
  await waitFor('the warning', 20_000, warns);
});

async function shrinkUnderLoad(lab: Lab, hosts: Host[], shrink: () => void): Promise<void> {
  await startMesh(hosts, { password: PASSWORD });
  const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  await waitFor('first reply', 5_000, () => w1.reaches(w2.address));
  const mtu = overlayMtu(w1.host);
  await waitFor('the initial overlay MTU', 20_000, async () => {
    const now = await mtu();
    return now > SMALL_MTU && now < 1500;
  });
  for (const host of hosts) {
    // Disable GSO, because batched datagrams would cross a veth unsegmented and ignore its MTU.
    lab.ip(host.netns, ['link set eth0 gso_max_segs 1']);
  }
  const client = startStream(lab, w1, w2);
  await waitFor('the stream to start', 10_000, () => bytesSeen(w2).then((bytes) => bytes > 1e6));
  shrink();
  // Wait for 20 MB, because up to 10 MB may already be queued along the path.
  const wanted = (await bytesSeen(w2)) + 20e6;
  await waitFor('the stream to resume', RECOVERY_MS, async () => (await bytesSeen(w2)) > wanted);
  await waitFor('smaller overlay MTU', RECOVERY_MS, async () => (await mtu()) < SMALL_MTU);
  client.kill('SIGKILL');
  // The reverse path has carried only small packets, so its MTU is not discovered until large ones
  // are sent.
  await waitFor('replies to pings above the path MTU', RECOVERY_MS, async () => {
    return (await w1.ping(w2.address, { payloadBytes: 1348 })).received === 3;
  });
}

function startStream(lab: Lab, from: Workload, to: Workload) {
  lab.start(to.netns, ['iperf3', '-s'], { label: 'iperf3-server' });
  // Limit the rate, because a faster stream would only waste CPU time.
  const retry = `until iperf3 -c ${to.address} -b 150M -t 120; do sleep 0.2; done`;
  return lab.start(from.netns, ['sh', '-c', `exec 2>&1; ${retry}`], { label: 'iperf3-client' });
}

async function bytesSeen(workload: Workload): Promise<number> {
  const result = await workload.exec(['cat', '/sys/class/net/ethwe/statistics/rx_bytes']);
  return Number(result.stdout);
}

e2eOnBothPaths(
  'MSS clamping keeps TCP working when the workload MTU exceeds the path MTU',
  [],
  async (lab) => {
    const { hosts } = switchedHosts(lab, 2);
    await startMesh(hosts, { password: PASSWORD, args: ['--mtu', '8900'] });
    const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
    await waitFor('first reply', 5_000, () => w1.reaches(w2.address));
    for (const host of hosts)
      await waitFor('path MTU discovery', 20_000, async () => (await overlayMtu(host)()) > 0);
    for (const { netns } of [w1, w2]) {
      const quiet = 'type filter hook input priority 0; meta l4proto icmp drop;';
      lab.nft(netns, `table inet quiet { chain in { ${quiet} }; }`);
    }
    const receiving = w2.agentResult<{ sha256: string }>(60_000, 'receive', '5002');
    const args = [w2.address, '5002', `${8 * 1024 ** 2}`];
    const sent = await w1.agentResult<{ sha256: string }>(60_000, 'send', ...args);
    assert.equal((await receiving).sha256, sent.sha256);
    for (const host of hosts) {
      const { body } = await host.api('GET', '/metrics');
      assert.match(body, /^weave_mss_clamped_total [1-9]/m);
      assert.match(body, /^weave_drops_total\{reason="too-big-answered"\} 0$/m);
    }
  },
);

/**
 * Attaches a simulated VM as libvirt would: its NIC has an MTU of 1500, but its TAP device has the
 * bridge's MTU. The kernel drops frames that exceed the smaller MTU.
 */
async function attachVm(host: Host, name: string, cidr: string): Promise<string> {
  const { lab } = host;
  const netns = lab.addNetns(name);
  await addImpairedLink(lab, [host.netns, netns], { device: name, seed: 1 });
  lab.ip(host.netns, [`link set ${name} mtu 1376 master weave up`]);
  lab.ip(netns, [`link set ${name} mtu 1500 up`, `addr add ${cidr} dev ${name}`]);
  await waitFor('the router to see its port', 15_000, async () => {
    const set = ['nft', 'list', 'set', 'bridge', 'weave-ports', 'others'];
    return (await lab.exec(host.netns, set)).stdout.includes(`"${name}"`);
  });
  return netns;
}

e2eOnBothPaths('TCP works between VMs whose MTU exceeds the bridge MTU', [], async (lab) => {
  const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
  const [h1, h2] = hosts;
  await startMesh(hosts, { password: PASSWORD });
  const sender = await attachVm(h1, 'm1', '10.40.0.1/16');
  const receivers = [
    { host: h1, name: 'm2', address: '10.40.0.2' },
    { host: h2, name: 'm3', address: '10.40.0.3' },
  ];
  for (const { host, name, address } of receivers) {
    const netns = await attachVm(host, name, `${address}/16`);
    const receiving = agentIn<{ sha256: string }>(netns, 60_000, 'receive', '5002');
    const args = [address, '5002', `${1024 ** 2}`];
    const sent = await agentIn<{ sha256: string }>(sender, 60_000, 'send', ...args);
    assert.equal((await receiving).sha256, sent.sha256);
  }
});
