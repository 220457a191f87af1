/**
 * Tests that VMs get an address, DNS name and MTU through DHCP, and keep them.
 *
 *   vm ── [h1] ── [h2] ── [h3]
 *
 * @suite ci
 * @tools dhcp-clients dnsmasq socat
 */
import assert from 'node:assert/strict';
import { parseIp } from '../../../lib/core/ip.ts';
import {
  buildDhcpReply,
  buildDhcpServerProbe,
  DHCP_PROBE_MAC,
  parseDhcp,
} from '../../../workloads/vms/dhcp-message.ts';
import { reportDuration } from '../../support/durations.ts';
import { e2e, startMesh } from '../../support/e2e.ts';
import { DHCP_CLIENTS } from '../../support/lab/dhcp-clients.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { VirtualMachine } from '../../support/lab/virtual-machine.ts';
import { Workload } from '../../support/lab/workload.ts';
import { underLoad, waitFor } from '../../support/wait.ts';

const ARGS = ['--ipalloc-range', '10.36.0.0/24', '--no-expose=false'];

async function start<Count extends number>(lab: Lab, count: Count): Promise<Host[]> {
  const { hosts } = switchedHosts(lab, count);
  await startMesh(hosts, { args: [...ARGS, '--ipalloc-init', `consensus=${count}`] });
  const named = new RegExp(`host${count}.weave.local`);
  for (const host of hosts) {
    await waitFor('the host names in the status', 20_000, async () =>
      named.test(await host.weaveOk('status')),
    );
  }
  return hosts;
}

const resolve = async (host: Host, name: string): Promise<string> => {
  const entry = (await host.report()).DNS?.Entries?.find(
    (entry) => entry.Hostname === `${name}.weave.local.` && entry.Tombstone === 0,
  );
  return entry?.Address ?? '';
};

e2e(
  'each common DHCP client gets an address and is registered in DNS',
  DHCP_CLIENTS,
  async (lab, t) => {
    const [h1, h2] = (await start(lab, 2)) as [Host, Host];
    // Wait for the first lease, because a newly started router first waits for other hosts.
    assert.ok(await new VirtualMachine(h1, 'early', 8).requestLease('udhcpc', 'early'));
    lab.sysctl(h1.netns, 'net/ipv4/ip_forward', '1');
    for (const [index, client] of DHCP_CLIENTS.entries()) {
      // The request is sent before the router has noticed the port, and the client would retry only
      // after 3 s.
      const machine = new VirtualMachine(h1, client, index + 1);
      const tookMs = await machine.requestLease(client, `vm-${client}`);
      assert.ok(tookMs !== null, `${client} got no address`);
      reportDuration('dhcp-lease', tookMs);
      t.diagnostic(`${client}: ${Math.round(tookMs)} ms`);
      const address = (await machine.address()) as string;
      await waitFor(
        "the VM's DNS record",
        10_000,
        async () => (await resolve(h2, `vm-${client}`)) === address,
      );
      // The client's script sets the address first, then the MTU, and then the route.
      await waitFor("the VM's default route", 10_000, async () =>
        /default via 10\.36\.0\./.test((await machine.exec('ip', 'route')).stdout),
      );
      assert.match((await machine.exec('ip', 'link', 'show', 'eth0')).stdout, /mtu 1376/);
      const line = `vm-${client} ${machine.mac} ${address}/24`;
      assert.ok((await h1.weaveOk('ps', '--legacy')).includes(line));
      assert.match((await machine.exec('ping', '-c', '1', '10.36.0.1')).stdout, /1 received/);
    }
    const second = new VirtualMachine(h2, 'second', 9);
    await second.requestLease('udhcpc', 'vm-udhcpc');
    await waitFor("the VM's alternative DNS name", 10_000, () => resolve(h1, 'vm-udhcpc-0009'));
    assert.match(await h1.weaveOk('status'), /Service: dhcp\n +Status: on\n/);
  },
);

e2e(
  'a VM keeps its address, name and TCP connections when it migrates to another host',
  ['udhcpc'],
  async (lab) => {
    const [h1, h2, h3] = (await start(lab, 3)) as [Host, Host, Host];
    const machine = new VirtualMachine(h1, 'vm', 1);
    assert.ok(await machine.requestLease('udhcpc', 'web1'));
    const address = (await machine.address()) as string;
    const client = await Workload.join(h3, 'client');
    lab.start(machine.netns, ['socat', 'TCP-LISTEN:80,fork', 'EXEC:cat'], { label: 'web1' });
    // Send a line to the echo server every 100 ms.
    const lines = 'for i in $(seq 150); do echo $i; sleep 0.1; done';
    const stream = client.exec(['sh', '-c', `(${lines}) | socat -t5 - TCP:${address}:80,retry=30`]);
    await waitFor(
      'the TCP connection',
      5_000,
      async () => (await machine.exec('ss', '-Htn')).stdout !== '',
    );
    machine.moveTo(h2);
    await waitFor("the VM's DNS record on the other host", 10_000, async () => {
      const entries = (await h3.report()).DNS?.Entries ?? [];
      return entries.some(
        (entry) => entry.Address === address && entry.Origin === h2.name && entry.Tombstone === 0,
      );
    });
    await h1.stopRouter('SIGKILL');
    lab.ip(h1.netns, ['link set eth0 down']);
    const { stdout } = await stream;
    assert.equal(stdout.trim().split('\n').length, 150);
    await waitFor('the first host to disconnect', 60_000, async () => {
      const states = (await h3.connections()).map(({ State }) => State);
      return states.filter((state) => state === 'established').length < 2;
    });
    assert.equal(await resolve(h3, 'web1'), address);
    assert.ok((await h2.weaveOk('ps', '--legacy')).includes(`web1 ${machine.mac} ${address}/24`));
    // After a reboot on the new host, the VM gets the same address.
    machine.switchOff();
    machine.switchOn();
    assert.ok(await machine.requestLease('udhcpc', 'web1'));
    assert.equal(await machine.address(), address);
  },
);

e2e(
  'a migrated VM keeps its name if its DNS record reaches the new host after the VM does',
  [],
  async (lab) => {
    const [h1, h2] = (await start(lab, 2)) as [Host, Host];
    // A migrated VM already has an address, and sends no DHCP request that would reveal its name.
    const address = '10.36.0.50';
    const machine = new VirtualMachine(h2, 'vm', 1);
    lab.ip(machine.netns, [`address add ${address}/24 dev eth0`]);
    await waitFor('the VM on its new host', 10_000, async () => {
      await machine.exec('ping', '-c', '1', '-W', '1', '10.36.0.1');
      // A VM without a name is listed under its MAC address.
      return (await h2.weaveOk('ps', '--legacy')).includes(
        `${machine.mac} ${machine.mac} ${address}/24`,
      );
    });
    // Publish the record as the previous host would, if it were slower than the new one.
    const form = { 'Content-Type': 'application/x-www-form-urlencoded' };
    const path = `/name/mac:${machine.mac}/${address}`;
    assert.equal((await h1.api('PUT', path, 'fqdn=web1.weave.local', form)).status, 204);
    await waitFor("the new host's DNS record for the VM", 5_000, async () =>
      (await h2.report()).DNS?.Entries?.some(
        ({ Hostname, Origin, Tombstone }) =>
          Hostname === 'web1.weave.local.' && Origin === h2.name && Tombstone === 0,
      ),
    );
  },
);

/** Returns the UDP payload of an offer that pretends to answer a router's probe. */
function forgeOffer(): Buffer {
  const probe = parseDhcp(buildDhcpServerProbe(DHCP_PROBE_MAC, 1));
  const server = { mac: DHCP_PROBE_MAC, address: parseIp('10.36.0.66') };
  const lease = { prefixLength: 24, gateway: null, nameServer: null, domain: null, mtuBytes: 1376 };
  const headerBytes = 14 + 20 + 8;
  return Buffer.from(buildDhcpReply(probe, server, server.address, lease).subarray(headerBytes));
}

e2e(
  'a workload that imitates or runs a DHCP server does not disable DHCP on another host',
  ['dnsmasq', 'udhcpc'],
  async (lab) => {
    const [h1, h2] = (await start(lab, 2)) as [Host, Host];
    const server = await Workload.join(h1, 'server');
    const expectLease = async (id: number): Promise<void> => {
      const machine = new VirtualMachine(h2, `vm${id}`, id);
      assert.ok(
        await machine.requestLease('udhcpc', `vm${id}`, underLoad(12_000)),
        `vm${id} gets a lease`,
      );
      assert.match(await h2.weaveOk('status'), /Service: dhcp\n +Status: on\n/);
    };
    await expectLease(1);
    const send = `base64 -d <<< ${forgeOffer().toString('base64')} > /dev/udp/${await resolve(h2, 'host2')}/68`;
    assert.equal((await server.exec(['bash', '-c', send])).code, 0);
    await expectLease(2);
    assert.doesNotMatch(await h2.weaveOk('status'), /another DHCP server/);

    // This server answers the routers' probes, but no VM.
    const options = [
      ...['--keep-in-foreground', '--port=0', '--conf-file=/dev/null', '--interface=ethwe'],
      ...['--dhcp-range=10.36.0.210,10.36.0.250,1h', `--dhcp-leasefile=${lab.folder}/leases`],
      ...['--no-ping', '--dhcp-vendorclass=set:probe,weave-net-search', '--dhcp-ignore=tag:!probe'],
    ];
    lab.start(server.netns, ['dnsmasq', ...options], { label: 'dnsmasq' });
    await waitFor('dnsmasq', 10_000, async () =>
      (await server.exec(['ss', '-Huln'])).stdout.includes(':67 '),
    );
    // A new port makes the router probe again.
    await expectLease(3);
    await waitFor('the warning about the other server', 20_000, async () =>
      (await h2.weaveOk('status')).includes(`another DHCP server answers at ${server.address}`),
    );
    await expectLease(4);
  },
);

e2e(
  'DHCP requests from NICs, other bridges and containers are ignored',
  ['udhcpc'],
  async (lab) => {
    const [h1] = (await start(lab, 1)) as [Host];
    // A macvlan port stands in for a physical NIC or VLAN.
    const nic = new VirtualMachine(h1, 'card', 1);
    lab.ip(h1.netns, [
      'link set tap1 nomaster',
      'link add link tap1 name lan0 type macvlan mode passthru',
      'link set lan0 master weave up',
      'link add br9 type bridge',
      'link set br9 up',
    ]);
    const other = new VirtualMachine(h1, 'other', 2);
    lab.ip(h1.netns, ['link set tap2 master br9']);
    const container = await Workload.join(h1, 'container');
    const machine = new VirtualMachine(h1, 'machine', 3);
    assert.ok(
      await machine.requestLease('udhcpc', 'machine'),
      'a VM port on the same bridge gets a lease',
    );
    const [nicLease, otherLease, { code }] = await Promise.all([
      nic.requestLease('udhcpc', 'card', 6_000),
      other.requestLease('udhcpc', 'other', 6_000),
      container.exec(['udhcpc', '-i', 'ethwe', '-n', '-q', '-T', '2', '-s', '/bin/true']),
    ]);
    assert.deepEqual([nicLease, otherLease], [null, null]);
    assert.notEqual(code, 0);
  },
);

e2e('a VM gets a default route only from a host that forwards', ['udhcpc'], async (lab) => {
  const [h1] = (await start(lab, 1)) as [Host];
  const boot = async (number: number, forwarding: string): Promise<VirtualMachine> => {
    lab.sysctl(h1.netns, 'net/ipv4/ip_forward', forwarding);
    const machine = new VirtualMachine(h1, `vm${number}`, number);
    assert.ok(await machine.requestLease('udhcpc', `vm${number}`));
    return machine;
  };
  const hasDefaultRoute = async (machine: VirtualMachine): Promise<boolean> =>
    (await machine.exec('ip', 'route')).stdout.includes('default via');
  const first = await boot(1, '0');
  const second = await boot(2, '1');
  await waitFor('the default route', 10_000, () => hasDefaultRoute(second));
  assert.equal(await hasDefaultRoute(first), false);
  const listOutdated = async (command: string) =>
    (await h1.weave(command)).stdout.match(/vm\d(?= lacks the default route)/g);
  for (const command of ['status', 'doctor'])
    assert.deepEqual(await listOutdated(command), ['vm1']);
  await first.requestLease('udhcpc', 'vm1');
  await waitFor('the renewal', 10_000, () => hasDefaultRoute(first));
  assert.equal(await listOutdated('status'), null);
});
