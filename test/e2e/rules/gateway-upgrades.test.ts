/**
 * Tests that a gateway's upgrade keeps its connections, and leaks nothing.
 *
 *   web ── [h1] ── underlay ── [h2], [h3] ── office
 *
 * @safety
 */
import assert from 'node:assert/strict';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { Member, NAMED_ARGS, startNamed } from '../../support/lab/named-hosts.ts';
import { IPP, LAN, PRINTER, printerBehind } from '../../support/lab/printer.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';

for (const [topology, count, secret] of [
  ['the only gateway', 1, { password: PASSWORD }],
  ['the only gateway of an unencrypted network', 1, {}],
  ['one of two gateways', 2, { password: PASSWORD }],
] as const) {
  e2e(`upgrading ${topology} keeps a TCP connection and leaks no packet`, [], async (lab) => {
    const hosts = switchedHosts(lab, 1 + count).hosts as [Host, Host, ...Host[]];
    const [h1, h2] = hosts;
    const gateways = hosts.slice(1);
    const office = printerBehind(lab, 'office', gateways);
    for (const host of hosts) lab.sysctl(host.netns, 'net/ipv4/ip_forward', '1');
    await startNamed(hosts, secret);
    h1.givesGateway = true;
    const web = await Member.attach(h1, ['web']);
    lab.ip(h1.netns, [
      'link add uplink up type veth peer name isp',
      'link set isp up',
      'route replace default dev uplink',
    ]);
    lab.nft(
      h1.netns,
      `table ip test {
        counter leaks {}
        chain out {
          type filter hook postrouting priority 0;
          oif uplink ip daddr ${LAN} counter name leaks
        }
      }`,
    );
    /** Returns how many packets for the LAN used the default route since the last call. */
    const takeLeaks = async (): Promise<number> => {
      const { stdout } = await lab.exec(h1.netns, ['nft', 'reset counter ip test leaks']);
      return Number(/packets (\d+)/.exec(stdout)?.[1]);
    };
    // TCP backs off during an outage, so datagrams are needed to detect a brief leak.
    const timer = setInterval(() => web.send(PRINTER, IPP, 'probe'), 10);
    lab.onClose(() => clearInterval(timer));
    await waitFor('a leak before the route exists', 5000, async () => (await takeLeaks()) > 0);
    for (const gateway of gateways) {
      await gateway.weaveOk('route', 'add', LAN);
      await waitFor('the printer', 15_000, () => web.reaches(PRINTER, IPP));
    }
    await waitFor('the standby gateway', 20_000, async () => {
      return count === 1 || /host2, falling back to host3/.test(await h1.weaveOk('route'));
    });
    await takeLeaks();

    const socket = web.connect(PRINTER, IPP).resume();
    const writer = setInterval(() => socket.write('x'), 10);
    lab.onClose(() => clearInterval(writer));
    /** Waits for the echo of about a second of further traffic. */
    const expectEchoes = async (): Promise<void> => {
      const total = socket.bytesWritten + 100;
      await waitFor('the echoes', 20_000, () => socket.destroyed || socket.bytesRead > total);
      assert.ok(!socket.destroyed, 'the connection was reset');
    };
    await expectEchoes();
    // A needless failover depends on timing, so the gateway is upgraded several times.
    for (let upgrade = 0; upgrade < 3; upgrade++) {
      const old = h2.router;
      const args = [...NAMED_ARGS, '--take-over'];
      h2.spawnRouter({ ...secret, peers: [h1.address], args });
      await waitFor('the exit of the old router', 15_000, () => old?.running() === false);
      await expectEchoes();
      assert.equal(await takeLeaks(), 0, 'packets left by the default route');
    }
    assert.deepEqual([...new Set(office.callers)], ['192.168.1.2']);
  });
}
