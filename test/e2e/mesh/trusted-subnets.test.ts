/**
 * In trusted subnets, peers are authenticated only by source address. Tests that each host prevents
 * its unprivileged users and NATed containers from sending VXLAN packets from that address.
 *
 *   w1 10.40.0.1 ── [h1] 198.51.100.1 ── switch ── 198.51.100.2 [h2] ── 10.40.0.2 w2
 *                     or 2001:db8:1::1           2001:db8:1::2   │
 *                                                 192.0.2.2 container, behind NAT
 *
 * @safety
 * @suite ci
 * @tools tcpdump
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { attachWorkloadPerHost, e2e, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { addAddresses, NEAR_SUBNETS } from '../../support/lab/underlay.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { requireBpf } from '../../support/requirements.ts';
import { waitFor } from '../../support/wait.ts';

const AS_USER = ['setpriv', '--reuid=65534', '--regid=65534', '--clear-groups'];
const PORT = 9009;
const VXLAN_PORT = 6784;
const IP_BYTES = { 4: 20, 6: 40 } as const;
/**
 * Offset of the IP header in the capture: pcap file header, pcap record header and Ethernet header.
 */
const CAPTURED_AT = 24 + 16 + 14;
/** Offset of the inner UDP payload: VXLAN, Ethernet, IP and UDP headers. */
const TEXT_AT = 8 + 14 + 20 + 8;

const say = (text: string, address: string, port: number): string[] => [
  ...['bash', '-c', `printf %s "$0" > /dev/udp/${address}/${port}`, text],
];

/** Captures and returns the VXLAN payload that carries a UDP datagram between the two workloads. */
async function captureFrame(
  lab: Lab,
  family: 4 | 6,
  from: Workload,
  to: Workload,
): Promise<Buffer> {
  const { netns } = from.host;
  const file = join(lab.folder, 'frame.pcap');
  // Match the inner protocol and destination port. Offsets start at the outer IP header, because
  // tcpdump's udp[] does not support IPv6.
  const ip = family === 4 ? 'ip' : 'ip6';
  const udpAt = IP_BYTES[family];
  const isOurs = `${ip}[${udpAt + 39}] = 17 and ${ip}[${udpAt + 52}:2] = ${PORT}`;
  const filter = `udp dst port ${VXLAN_PORT} and ${isOurs}`;
  const argv = ['tcpdump', '-Z', 'root', '-i', 'eth0', '-c', '1', '-w', file, filter];
  const capture = lab.start(netns, argv, { label: 'capture' });
  await waitFor('captured frame', 20_000, async () => {
    await from.exec(say('model', to.address, PORT));
    return !capture.running();
  });
  return readFileSync(file).subarray(CAPTURED_AT + udpAt + 8);
}

/** Returns a base64-encoded copy of the frame with a different payload. */
function forge(frame: Buffer, text: string): string {
  const forged = Buffer.from(frame);
  forged.write(text.padEnd(forged.length - TEXT_AT), TEXT_AT);
  // A zero UDP checksum disables verification.
  forged.writeUInt16BE(0, TEXT_AT - 2);
  return forged.toString('base64');
}

function addContainer(lab: Lab, host: Host): string {
  const container = lab.addNetns('container');
  lab.addVethPair(
    { netns: host.netns, device: 'podman0' },
    { netns: container, device: 'eth0' },
    1500,
  );
  lab.ip(host.netns, addAddresses(['192.0.2.1', 'fd00:2::1'], 'podman0'));
  lab.ip(container, [
    ...addAddresses(['192.0.2.2', 'fd00:2::2'], 'eth0'),
    'route add default via 192.0.2.1',
    'route add default via fd00:2::1',
  ]);
  lab.sysctl(host.netns, 'net/ipv4/ip_forward', '1');
  lab.sysctl(host.netns, 'net/ipv6/conf/all/forwarding', '1');
  lab.nft(
    host.netns,
    `table inet podman {
      chain post {
        type nat hook postrouting priority 100;
        ip saddr 192.0.2.0/24 oifname "eth0" masquerade
        ip6 saddr fd00:2::/64 oifname "eth0" masquerade
      }
    }`,
  );
  return container;
}

for (const family of [4, 6] as const) {
  e2e(
    `unprivileged users and containers cannot inject VXLAN frames over IPv${family}`,
    ['setpriv', 'tcpdump'],
    async (lab, t) => {
      if (!requireBpf(t)) return;
      const hosts = switchedHosts(lab, 2, { underlay: `${family}` }).hosts as [Host, Host];
      const [h1, h2] = hosts;
      const container = addContainer(lab, h2);
      const trusting = { password: PASSWORD, args: ['--trusted-subnets', NEAR_SUBNETS] };
      await h1.startRouter(trusting);
      await h2.startRouter({ ...trusting, peers: [h1.address] });
      const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
      await h2.waitOverlay(h1, 'fastdp');
      await waitFor('reply', 5_000, () => w2.reaches(w1.address));
      const frame = await captureFrame(lab, family, w2, w1);

      const arrived = await w1.collect(PORT, { count: 2 });
      const send = async (netns: string, who: readonly string[], text: string): Promise<string> => {
        const script = `base64 -d > /dev/udp/${h1.address}/${VXLAN_PORT}`;
        const input = forge(frame, text);
        return (await lab.exec(netns, [...who, 'bash', '-c', script], { input })).stderr;
      };
      assert.match(await send(h2.netns, AS_USER, 'user'), /not permitted/);
      await send(container, [], 'box');
      // Root's frame is delivered, which proves that the forged frames are otherwise valid.
      await send(h2.netns, [], 'root');

      // An unprivileged user can still send ordinary overlay traffic over the same path.
      await h2.weaveOk('expose', '10.40.0.12/16');
      const { code } = await lab.exec(h2.netns, ['ping', '-c', '3', '-i', '0.2', w1.address]);
      assert.equal(code, 0);
      await lab.exec(h2.netns, [...AS_USER, ...say('hello', w1.address, PORT)]);
      assert.deepEqual(await arrived(), { 'root ': 1, hello: 1 });
    },
  );
}
