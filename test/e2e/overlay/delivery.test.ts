/**
 * Tests that a host counts as connected only while workloads' traffic arrives. Each fault leaves the
 * routers' sessions and their own probes intact.
 *
 *   w1 10.40.0.1 ── [h1] ── switch ── [h2] ── 10.40.0.2 w2
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { closeSync, writeSync } from 'node:fs';
import { openPacketSocket } from '../../../lib/sys/ethernet/packet-socket.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { attachWorkloadPerHost, e2e, PASSWORD, startMesh } from '../../support/e2e.ts';
import type { Host, RouterOptions } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { waitFor } from '../../support/wait.ts';

const DETECTION_MS = 30_000;

async function startHosts(lab: Lab, options: RouterOptions, overlay: string, mtu = 1500) {
  const hosts = switchedHosts(lab, 2, { underlay: '4' }).hosts as [Host, Host];
  const [h1, h2] = hosts;
  for (const { netns } of hosts) {
    lab.ip(netns, [`link set eth0 mtu ${mtu}`]);
    // Conntrack must see the session's handshake. Otherwise a firewall that is added later takes
    // its segments for new connections, and drops them until its own host happens to send one.
    lab.nft(netns, 'table inet tracking { chain c { ct state new; }; }');
  }
  await startMesh(hosts, options);
  const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  await h1.waitOverlay(h2, overlay);
  await h2.waitOverlay(h1, overlay);
  await waitFor('the first reply', 5_000, () => w1.reaches(w2.address));
  return { h1, h2, w1, w2 };
}

const addFilter = (host: Host, family: string, hook: string, rule: string): void =>
  host.lab.nft(
    host.netns,
    `table ${family} other {\nchain c {\ntype filter hook ${hook} priority -500;\n${rule}\n}\n}`,
  );

async function faultOf(host: Host): Promise<string | undefined> {
  const problems = (await host.report()).WeaveNet?.problems ?? [];
  return problems.find(({ code }) => code === 'not-delivered')?.message;
}

/** Checks delivery as `weave status` does, and asserts that it was confirmed. */
async function assertDelivers(host: Host): Promise<void> {
  const { body } = await host.api('GET', '/liveness?delivery=true');
  const { silent, unchecked } = JSON.parse(body);
  assert.deepEqual({ silent, unchecked }, { silent: [], unchecked: [] });
  assert.equal(await faultOf(host), undefined);
}

/** Loses traffic in the data plane and in nftables, and asserts that both commands say why. */
async function assertReportsDrops(host: Host, from: Workload, to: Workload): Promise<void> {
  const { lab } = host;
  // An address that is still being resolved may be reported as unreachable, which ends `ping -w`.
  await waitFor('a reply', 5_000, () => from.reaches(to.address));
  // The link's own datagrams have other sizes, so it stays on UDP.
  addFilter(host, 'inet', 'output', 'udp dport 6783 meta length 900-1000 drop');
  const ping = ['ping', '-q', '-s', '850', '-i', '0.01', '-w', '60', to.address];
  const senders = [1, 2, 3].map((n) => lab.start(from.netns, ping, { label: `sender${n}` }));
  const fd = withNetns(`/run/netns/${from.netns}`, () => openPacketSocket('ethwe', 0, () => {}));
  lab.onClose(() => closeSync(fd));
  // The bridge never forwards a frame whose destination is its own source.
  const frame = Buffer.from('02aa0000000002aa0000000088b5'.padEnd(120, '0'), 'hex');
  let macs = 0;
  const sendFromNewMacs = (count: number): void => {
    for (const end = macs + count; macs < end; macs++) {
      for (const offset of [2, 8]) frame.writeUInt32BE(macs, offset);
      writeSync(fd, frame);
    }
  };
  const findings = [
    /^ *fault.*dropped by the local firewall \(send-forbidden: \d+ in .*\n?.*'nft list ruleset'/im,
    /^ *warning.*rate limit for broadcasts.*\(port-rate-limit: \d+ in .*\n?.*'weave top'/im,
  ];
  await waitFor(
    'both problems',
    DETECTION_MS,
    async () => {
      sendFromNewMacs(1100);
      const problems = (await host.report()).WeaveNet?.problems ?? [];
      return (
        problems.filter(({ subject }) => subject.startsWith('drops/')).length >= findings.length
      );
    },
    500,
  );
  for (const sender of senders) sender.kill('SIGKILL');
  lab.nft(host.netns, 'delete table inet other');
  for (const { stdout } of await Promise.all([host.weave('status'), host.weave('doctor')]))
    for (const finding of findings) assert.match(stdout, finding);
}

e2e('faults at the bridge are reported at both ends, and others are avoided', [], async (lab) => {
  const { h1, h2, w1, w2 } = await startHosts(lab, { password: PASSWORD }, 'sleeve');

  // Neither a hardened firewall, a reverse path filter nor a narrow path is a fault.
  for (const host of [h1, h2]) {
    addFilter(host, 'inet', 'prerouting', 'fib saddr . iif oif missing drop');
    lab.nft(
      host.netns,
      'add chain inet other f { type filter hook forward priority 0; policy drop; }',
    );
    lab.nft(
      host.netns,
      `add chain inet other p { type filter hook prerouting priority -150; }
      add rule inet other p tcp flags & (fin | syn | rst | ack) != syn ct state new drop
      add rule inet other p tcp flags syn tcp option maxseg size 1-536 drop`,
    );
    lab.ip(host.netns, ['link set weave type bridge nf_call_iptables 1', 'link set eth0 mtu 1300']);
  }
  await assertDelivers(h1);
  for (const host of [h1, h2]) lab.nft(host.netns, 'delete table inet other');

  // The probes are unicast, so the port's own check must find this.
  lab.ip(h1.netns, ['link set vethwe-tap type bridge_slave bcast_flood off']);
  await waitFor('the warning', DETECTION_MS, async () =>
    (await h1.report()).WeaveNet?.problems.some(({ message }) => /flooding is off/.test(message)),
  );
  lab.ip(h1.netns, ['link set vethwe-tap type bridge_slave bcast_flood on']);

  const argv = ['ping', '-q', '-i', '0.5', w2.address];
  lab.start(w1.netns, argv, { label: 'traffic' });
  addFilter(h2, 'bridge', 'prerouting', 'iifname vethwe-tap drop');
  for (const host of [h1, h2]) {
    await waitFor('the metric', DETECTION_MS, async () =>
      /^weave_problems\{code="not-delivered",severity="fault".* 1$/m.test(
        (await host.api('GET', '/metrics')).body,
      ),
    );
  }
  assert.equal(await faultOf(h1), "connected, but ARP frames are lost at that host's bridge");
  assert.equal(await faultOf(h2), "connected, but ARP frames are lost at this host's bridge");
  assert.match((await h1.weave('status')).stdout, /^FAULT.*; on host2, run 'weave doctor'/ms);
  lab.nft(h2.netns, 'delete table bridge other');
  for (const host of [h1, h2])
    await waitFor('the end of the fault', 5_000, async () => (await faultOf(host)) === undefined);

  await assertReportsDrops(h1, w1, w2);

  // ARP travels in datagrams without the DF bit.
  addFilter(h2, 'ip', 'prerouting', 'udp dport 6783 ip frag-off & 0x4000 == 0 drop');
  lab.ip(w1.netns, ['neigh flush all']);
  lab.ip(w2.netns, ['neigh flush all']);
  await waitFor('the fallback to TCP', DETECTION_MS, async () =>
    (await h1.connections()).some(({ Info }) => Info.includes('over TCP')),
  );
  await waitFor('a reply', 5_000, () => w1.reaches(w2.address));
});

e2e("traffic leaves the kernel fast path if VXLAN's inner TCP is lost", [], async (lab) => {
  // On a narrow path, workloads' SYNs leave the kernel to be clamped. The probes must not.
  const { h1, h2, w1, w2 } = await startHosts(lab, { args: ['--mtu=1376'] }, 'fastdp', 1400);
  await assertDelivers(h1);
  // While h2 sends frames and receives none, it keeps leaving VXLAN until the next heartbeat.
  lab.nft(w1.netns, 'table ip deaf { chain c { type filter hook input priority 0; drop; }; }');
  lab.start(w2.netns, ['ping', '-q', '-i', '0.1', '-w', '60', w1.address], { label: 'traffic' });
  addFilter(h2, 'ip', 'prerouting', 'udp dport 6784 @th,224,16 0x0800 @th,312,8 6 drop');
  const { stdout, stderr } = await h1.weave('status');
  // A periodic check of either host may move the traffic before the command has its result.
  const hasMoved = (await h1.connections()).some(({ Attrs }) => Attrs?.name === 'sleeve');
  assert.ok(/^FAULT/m.test(stdout) || (hasMoved && stderr === ''), stdout + stderr);
  await h1.waitOverlay(h2, 'sleeve');
  await h2.waitOverlay(h1, 'sleeve');
  await waitFor('the end of the fault', 5_000, async () => (await faultOf(h1)) === undefined);
  await assertDelivers(h2);
});
