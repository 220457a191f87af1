/**
 * Tests a User-Mode Linux guest whose TAP device exists only while the guest is running.
 *
 *   guest ── [h1] ── [h2] ── client
 *
 * @tools dhcp-clients user-mode-linux
 */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { e2e, startMesh } from '../../support/e2e.ts';
import { dhcpClient } from '../../support/lab/dhcp-clients.ts';
import type { Host } from '../../support/lab/host.ts';
import { allocateMany, findings } from '../../support/lab/ipam.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { bootCommand } from '../../support/lab/user-mode-linux.ts';
import { Workload } from '../../support/lab/workload.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { waitFor } from '../../support/wait.ts';

const MAC = '52:54:00:00:00:01';
/** More addresses than the guest's host initially owns, so that it exhausts its own range. */
const WORKLOADS = 300;
const BATCH_SIZE = 4;
const ARGS = ['--ipalloc-range', '10.36.0.0/23', '--ipalloc-init', 'consensus=2'];

/** Boots a guest with no stored DHCP lease. Returns a function that shuts it down. */
function boot({ lab, netns }: Host, life: number): () => Promise<void> {
  const port = `vnet${life}`;
  const button = join(lab.folder, `off-${life}`);
  lab.ip(netns, [`tuntap add ${port} mode tap`, `link set ${port} master weave up`]);
  const client = dhcpClient(lab, 'udhcpc', 'guest');
  const script = `ip link set vec0 name eth0 up
    ${client.slice(client.indexOf('udhcpc')).join(' ')} &
    until ls ${lab.folder} | grep -qx off-${life}; do sleep 0.2; done`;
  const hardware = ['mem=128M', `vec0:transport=tap,ifname=${port},mac=${MAC}`];
  const guest = lab.start(netns, bootCommand(lab.folder, script, hardware), { label: 'guest' });
  return async () => {
    writeFileSync(button, '');
    await guest.ended;
    lab.ip(netns, [`link delete ${port}`]);
  };
}

e2e(
  "a stopped VM's address is not reassigned during 300 other allocations",
  ['linux.uml', 'udhcpc'],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    h2.givesGateway = true;
    await startMesh(hosts, { args: [...ARGS, '--no-expose=false'] });
    const client = await Workload.join(h2, 'client');
    const pingByName = (): Promise<string> =>
      waitFor('reply from the guest', 30_000, async () => {
        const { code, stdout } = await client.exec(['ping', '-4nc1', '-W1', 'guest.weave.local']);
        return code === 0 && /bytes from ([\d.]+)/.exec(stdout)?.[1];
      });
    const shutDown = boot(h1, 1);
    const address = await pingByName();
    await shutDown();
    const off = `guest ${MAC} ${address}/23 (off)`;
    await waitFor('the VM to be listed as off', 5_000, async () =>
      (await h1.weaveOk('ps', '--legacy')).includes(off),
    );
    // For speed, most addresses are allocated without attaching a workload.
    const attached = searchSize(BATCH_SIZE, WORKLOADS);
    const given = await allocateMany(h1, WORKLOADS - attached, 4);
    for (let count = 0; count < attached; count += BATCH_SIZE) {
      const batch = Array.from({ length: BATCH_SIZE }, (_, at) =>
        Workload.join(h1, `w${count + at}`),
      );
      given.push(...(await Promise.all(batch)).map(({ cidr }) => cidr));
    }
    assert.equal(new Set([...given, `${address}/23`]).size, WORKLOADS + 1, SAFETY_VIOLATION);
    const shutDownAgain = boot(h1, 2);
    assert.equal(await pingByName(), address);
    for (const host of hosts) assert.deepEqual(await findings(host), []);
    assert.match((await h1.weave('detach', 'guest')).stderr, /shut it down/);
    await shutDownAgain();
    await waitFor('the VM to be detached', 5_000, () => h1.weaveOk('detach', 'guest'));
    assert.ok(!(await h1.weaveOk('ps', '--legacy')).includes(MAC));
  },
);
