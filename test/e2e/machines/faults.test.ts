/**
 * Tests misconfigured VMs and bridge ports: duplicate addresses, too many addresses, and a LAN that
 * is bridged on two hosts.
 *
 *   vm1, container ── [h1] ── [h2] ── vm2
 *                       └── LAN ──┘
 *
 * @tools dhcp-clients socat
 */
import assert from 'node:assert/strict';
import { BRIDGE_LOOP_MAX_FRAMES_PER_SECOND } from '../../../host/firewall/port-security-rules.ts';
import { sendFrame } from '../../../lib/sys/ethernet/packet-socket.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { e2e, e2eOnBothPaths, PASSWORD, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { VirtualMachine } from '../../support/lab/virtual-machine.ts';
import { Workload } from '../../support/lab/workload.ts';
import { BROADCAST, ethernet } from '../../support/traffic/frames.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

const ARGS = ['--ipalloc-range', '10.36.0.0/24', '--ipalloc-init', 'consensus=2'];

e2e(
  'weave status reports an address that a VM shares with another VM or a container',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    await startMesh(hosts, { args: [...ARGS, '--no-expose=false'] });
    const container = await Workload.join(h1, 'container');
    const duplicates = [
      [new VirtualMachine(h1, 'vm1', 1), new VirtualMachine(h2, 'vm2', 2), '10.36.0.77'],
      [new VirtualMachine(h1, 'vm3', 3), null, container.address],
    ] as const;
    for (const [first, second, address] of duplicates) {
      for (const machine of [first, second]) {
        if (machine === null) continue;
        lab.ip(machine.netns, [`address add ${address}/24 dev eth0`]);
        lab.start(machine.netns, ['ping', '-i', '1', '10.36.0.99'], { label: machine.mac });
      }
      await waitFor(`warning about ${address}`, 60_000, async () =>
        (await h1.weaveOk('status')).includes(`${address} is in use twice`),
      );
    }
  },
);

e2e('weave status reports a VM that exceeds the limit of 32 addresses', [], async (lab) => {
  const hosts = switchedHosts(lab, 1).hosts as [Host];
  const [h1] = hosts;
  await startMesh(hosts, { args: ['--ipalloc-range', '10.36.0.0/24', '--no-expose=false'] });
  await Workload.join(h1, 'container');
  const machine = new VirtualMachine(h1, 'vm', 1);
  const use = 'ip address add $a/24 dev eth0; ping -c1 -W0.01 -I $a 10.36.0.$((i + 100))';
  await machine.exec('sh', '-c', `for i in $(seq 100 139); do a=10.36.0.$i; ${use}; done`);
  await waitFor('the warning', 10_000, async () =>
    (await h1.weaveOk('status')).includes('the VM on port tap1 exceeds the limit of 32'),
  );
  assert.equal((await h1.weaveOk('ps', '--legacy')).match(/10\.36\.0\.1\d\d/g)?.length, 32);
});

e2eOnBothPaths(
  'a forwarding loop through a LAN bridged on two hosts is rate-limited and reported',
  ['socat'],
  async (lab, t) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    await startMesh(hosts, { args: [...ARGS, '--no-dhcp'], password: PASSWORD });
    const lan = lab.addNetns('lan');
    for (const [index, { netns }] of hosts.entries()) {
      lab.addVethPair({ netns: lan, device: `p${index}` }, { netns, device: 'up0' }, 1376);
      // Like a VLAN or physical NIC, a macvlan port has no veth peer on this host.
      const port = `lan${index + 1}`;
      lab.ip(netns, [`link add link up0 name ${port} type macvlan mode passthru`]);
      lab.ip(netns, [`link set ${port} master weave up`]);
    }
    // Forward the LAN in a process that ends with the test. A loop entirely in the kernel would
    // keep running after its namespaces are deleted, and use every CPU.
    lab.start(lan, ['socat', 'INTERFACE:p0', 'INTERFACE:p1'], { label: 'lan' });
    const waitForLoopWarning = (host: Host, ports: string): Promise<string> =>
      waitFor(`warning about the loop on ${host.label}`, 20_000, async () => {
        const { stdout } = await host.weave('doctor');
        return new RegExp(`forwarding loop through ${ports}: .*\\n.* '(.*)'`).exec(stdout)?.[1];
      });
    await waitForLoopWarning(h2, 'lan2 on this host and lan1 on host1');
    const fixCommand = await waitForLoopWarning(h1, 'lan1 on this host and lan2 on host2');
    const admitted = async (): Promise<number> => {
      const { stdout } = await lab.exec(h1.netns, [
        'cat',
        '/sys/class/net/lan1/statistics/rx_packets',
      ]);
      const dropped = (await h1.report()).WeaveNet?.ports?.dropped ?? [];
      return dropped.reduce((rest, { frames }) => rest - frames, Number(stdout));
    };
    for (const to of [BROADCAST, '02:00:00:00:00:99']) {
      const startedMs = performance.now();
      const before = await admitted();
      for (let count = 0; count < 20; count++) {
        const frame = ethernet({ from: '02:00:00:00:00:01', to }, 0x88b5, Buffer.alloc(46, count));
        withNetns(`/run/netns/${lan}`, () => sendFrame('p0', frame));
        await holdFor(100);
      }
      const rate = (1000 * ((await admitted()) - before)) / (performance.now() - startedMs);
      t.diagnostic(`to ${to}: ${Math.round(rate)} frames per second`);
      // Allow 20% extra for the rate limit's burst.
      assert.ok(
        rate > 0 && rate < 1.2 * BRIDGE_LOOP_MAX_FRAMES_PER_SECOND,
        `to ${to}: ${rate} frames per second`,
      );
    }
    await lab.exec(h1.netns, ['sh', '-c', fixCommand]);
    for (const host of hosts) {
      await waitFor(`the loop warning to clear on ${host.label}`, 20_000, async () => {
        return !(await host.weaveOk('status')).includes('forwarding loop');
      });
    }
  },
);
