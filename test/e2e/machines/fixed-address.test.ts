/**
 * Tests VMs with statically configured addresses.
 *
 *   vm1 ── [h1] ── [h2] ── vm2
 *
 * @tools dhcp-clients
 */
import assert from 'node:assert/strict';
import { e2e, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { allocateMany, findings, ipamSummary } from '../../support/lab/ipam.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { VirtualMachine } from '../../support/lab/virtual-machine.ts';
import { Workload } from '../../support/lab/workload.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';

const ARGS = ['--ipalloc-range', '10.36.0.0/24', '--ipalloc-init', 'consensus=2'];

/** Configures an address inside the VM, and pings a neighbour so that the router learns it. */
async function configureAddress(
  machine: VirtualMachine,
  address: string,
  neighbour: string,
): Promise<void> {
  machine.host.lab.ip(machine.netns, [`address replace ${address}/24 dev eth0`]);
  await machine.exec('ping', '-c', '1', '-W', '1', neighbour);
}

const lineOf = async (host: Host, { mac }: VirtualMachine): Promise<string> =>
  (await host.weaveOk('ps', '--legacy')).split('\n').find((line) => line.includes(mac)) ?? '';

e2e(
  "a VM's static address stays reserved while the VM is off and across a router restart",
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    await startMesh(hosts, { args: ARGS });
    const first = await Workload.join(h1, 'first');
    // Use one address from each host's range, each of which would be allocated next.
    const machines = ['10.36.0.2', '10.36.0.129'].map((address, index) => {
      return { address, machine: new VirtualMachine(h1, `vm${index + 1}`, index + 1) };
    });
    for (const { machine, address } of machines)
      await configureAddress(machine, address, first.address);
    for (const { machine, address } of machines) {
      const expected = `${machine.mac} ${machine.mac} ${address}/24`;
      await waitFor(
        'the VM to be listed',
        5_000,
        async () => (await lineOf(h1, machine)) === expected,
      );
      machine.switchOff();
      const off = `${expected} (off)`;
      await waitFor(
        'the VM to be listed as off',
        5_000,
        async () => (await lineOf(h1, machine)) === off,
      );
    }
    await h1.stopRouter();
    await h1.startRouter({ args: ARGS, peers: [h2.address] });
    await h1.waitEstablished(h2);
    const given = [...(await allocateMany(h1, 60, 4)), ...(await allocateMany(h2, 60, 4))];
    for (const { machine, address } of machines) {
      assert.ok(!given.includes(`${address}/24`), `${SAFETY_VIOLATION}: ${address}`);
      machine.switchOn();
      await configureAddress(machine, address, first.address);
    }
    for (const host of hosts) {
      assert.deepEqual(await findings(host), []);
      assert.equal(await ipamSummary(host), 'ready');
    }
  },
);
