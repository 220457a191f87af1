/**
 * Tests that forged DHCP messages change nothing for another VM, that less common DHCP messages are
 * answered, that `weave doctor` finds broken VM ports, and that VMs survive common changes.
 *
 *   db, vm, container ── [h1] ── [h2] ── vm, container
 *
 * @safety
 */

import assert from 'node:assert/strict';
import { truncateSync } from 'node:fs';
import { join } from 'node:path';
import type { Problem } from '../../../lib/core/problem.ts';
import { sendFrame } from '../../../lib/sys/ethernet/packet-socket.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { DhcpMessageType as Type } from '../../../workloads/vms/dhcp-message.ts';
import { e2e, PASSWORD, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { VirtualMachine } from '../../support/lab/virtual-machine.ts';
import { Workload } from '../../support/lab/workload.ts';
import { type DhcpRequestFields, dhcpRequest } from '../../support/traffic/dhcp.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

const ARGS = ['--ipalloc-range', '10.36.0.0/24', '--no-expose=false'];

function send(netns: string, device: string, fields: DhcpRequestFields): void {
  withNetns(`/run/netns/${netns}`, () => sendFrame(device, dhcpRequest(fields)));
}

/** Gets a lease, configures the address in the VM, and returns the address. */
async function lease(vm: VirtualMachine, name: Pick<DhcpRequestFields, 'hostName' | 'fqdn'>) {
  const { given } = await vm.askDhcp({ type: Type.discover, ...name });
  assert.equal((await vm.askDhcp({ type: Type.request, wanted: given, ...name })).type, Type.ack);
  vm.host.lab.ip(vm.netns, [`address replace ${given}/24 dev eth0`]);
  return given;
}

async function resolve(host: Host, name: string): Promise<string> {
  const entries = (await host.report()).DNS?.Entries ?? [];
  const live = entries.filter(
    (entry) => entry.Hostname === `${name}.weave.local.` && !entry.Tombstone,
  );
  return live.map((entry) => entry.Address).join(' ');
}

const waitForName = (host: Host, name: string, address: string) =>
  waitFor(`the name ${name}`, 15_000, async () => (await resolve(host, name)) === address);

e2e('the DHCP server identifies clients by their bridge port', [], async (lab, t) => {
  const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
  const [h1, h2] = hosts;
  const args = [...ARGS, '--ipalloc-init', 'consensus=2'];
  await startMesh(hosts, { args, password: PASSWORD });
  const db = new VirtualMachine(h1, 'db', 50);
  const near = new VirtualMachine(h1, 'near', 1);
  const far = new VirtualMachine(h2, 'far', 2);
  const [address, nearAddress, farAddress] = await Promise.all([
    lease(db, { hostName: 'db' }),
    lease(near, { fqdn: 'web21.example.com' }),
    lease(far, { hostName: 'far' }),
  ]);
  await waitForName(h2, 'db', address);
  const containers = await Promise.all(hosts.map((host) => Workload.join(host, `c-${host.label}`)));
  const attackers = [
    ...containers.map(({ netns }) => ({ netns, device: 'ethwe', mac: '02:00:00:00:00:09' })),
    ...[near, far].map(({ netns, mac }) => ({ netns, device: 'eth0', mac })),
  ];

  await t.test('a VM gets its DNS name from the DHCP client FQDN option', async () => {
    await waitForName(h2, 'web21', nearAddress);
  });

  await t.test('a DHCP request for a lease from another network gets a NAK', async () => {
    const vm = new VirtualMachine(h1, 'roaming', 3);
    for (const wanted of ['192.168.122.7', address, farAddress]) {
      assert.equal((await vm.askDhcp({ type: Type.request, wanted })).type, Type.nak, wanted);
    }
  });

  await t.test('DHCPINFORM gets an ACK without an address', async () => {
    const reply = await near.askDhcp({ type: Type.inform, current: nearAddress });
    assert.deepEqual([reply.type, reply.given], [Type.ack, '0.0.0.0']);
  });

  await t.test('a released address is freed, and offered to the same VM again', async () => {
    const vm = new VirtualMachine(h1, 'short-lived', 4);
    const current = await lease(vm, { hostName: 'ci' });
    await vm.exec('ping', '-c', '1', nearAddress);
    lab.ip(vm.netns, ['address flush dev eth0']);
    send(vm.netns, 'eth0', { type: Type.release, mac: vm.mac, current });
    const isFree = async (): Promise<boolean> =>
      !(await h1.weaveOk('ps', '--legacy')).includes(`${current}/`);
    await waitFor('the release', 5_000, isFree);
    await holdFor(1_500);
    assert.ok(await isFree(), 'the earlier traffic does not reserve the address again');
    assert.equal(await lease(vm, {}), current);
  });

  await t.test(
    'a VM that requests a hostname that is already in use gets a different name',
    async () => {
      await lease(near, { hostName: 'db' });
      await waitForName(h2, 'db-0001', nearAddress);
      assert.equal(await resolve(h2, 'db'), address);
      assert.match(await h1.weaveOk('ps', '--legacy'), new RegExp(`^db-0001 ${near.mac}`, 'm'));
    },
  );

  const attack = async (): Promise<void> => {
    for (const type of [Type.discover, Type.request, Type.inform, Type.decline, Type.release]) {
      for (const { netns, device, mac } of attackers) {
        const forged = { type, mac: db.mac, hostName: 'x', wanted: address, current: address };
        for (const sourceMac of [mac, db.mac]) send(netns, device, { ...forged, sourceMac });
      }
    }
    await holdFor(2_500);
    assert.match(
      await h1.weaveOk('ps', '--legacy'),
      new RegExp(`^db ${db.mac} ${address}/24$`, 'm'),
    );
    assert.ok(!(await h2.weaveOk('ps', '--legacy')).includes(db.mac));
    for (const host of hosts) {
      assert.deepEqual([await resolve(host, 'db'), await resolve(host, 'x')], [address, '']);
    }
  };
  await t.test("spoofed DHCP messages cannot change another VM's address or name", attack);

  await t.test(
    'an idle VM keeps its bridge port binding and DNS name across a router restart',
    async () => {
      await h1.stopRouter();
      await h1.startRouter({ args, password: PASSWORD, peers: [h2.address] });
      await h1.waitEstablished(h2);
      await near.askDhcp({ type: Type.discover });
      await waitForName(h2, 'db', address);
      await attack();
    },
  );

  await t.test(
    'a VM protected by access rules keeps its address and name after releasing its DHCP lease',
    async () => {
      await h1.weaveOk('allow', 'far', 'db');
      await db.askDhcp({ type: Type.request, wanted: address });
      send(db.netns, 'eth0', { type: Type.release, mac: db.mac, current: address });
      await attack();
    },
  );
});

e2e('weave doctor finds broken VM ports, and its fixes work', [], async (lab) => {
  const hosts = switchedHosts(lab, 1).hosts as [Host];
  const [h1] = hosts;
  await startMesh(hosts, { args: ARGS });
  const vm = new VirtualMachine(h1, 'vm', 1);
  const address = await lease(vm, { hostName: 'vm' });
  const shell = async (command: string): Promise<void> => {
    const [program, ...args] = command.split(' ');
    if (program === 'weave') await h1.weaveOk(...args);
    else assert.equal((await lab.exec(h1.netns, ['sh', '-c', command])).code, 0, command);
  };
  const diagnose = async (): Promise<Problem[]> => {
    const { stdout } = await h1.weave('doctor', '--output=json');
    const { problems, passed } = JSON.parse(stdout) as Record<'problems' | 'passed', Problem[]>;
    return [...problems, ...passed].filter(({ subject }) => /^(VM port|DHCP)/.test(subject));
  };
  const drop = (hook: string, match: string): string =>
    `nft 'table bridge other { chain c { type filter hook ${hook} priority -300; ${match} drop; }; }'`;
  const faults: readonly (readonly [command: string, finding: RegExp])[] = [
    ['ip link set tap1 mtu 1300', /MTU is smaller/],
    ['ip link set tap1 type bridge_slave isolated on', /is isolated/],
    [drop('postrouting', 'oifname tap1'), /does not answer ARP .* the cause is unknown/],
    // In a user namespace, the router cannot inject the test request.
    [drop('prerouting', 'udp dport 67'), /did not reach the router|DHCP was not checked/],
    ['weave hide', /this host has no overlay address/],
    ['ip link set tap1 down', /the port is down/],
  ];
  assert.match(
    (await diagnose())[0]?.message ?? '',
    new RegExp(`the VM answers ARP requests for ${address};`),
  );
  for (const [command, expected] of faults) {
    await shell(command);
    const findings = await diagnose();
    const found = findings.find(({ message }) => expected.test(message));
    assert.ok(found && found.severity !== 'ok', `${command}: ${JSON.stringify(findings)}`);
    // Only the filters of the test need a probe, so `weave status` must list everything else.
    const isFilter = command.startsWith('nft');
    if (!isFilter) assert.match(await h1.weaveOk('status'), expected);
    const quoted = /'(.*)'/.exec(found.fix?.text ?? '')?.[1] ?? '';
    await shell(isFilter ? 'nft delete table bridge other' : (found.fix?.command ?? quoted));
  }
  await vm.exec('ping', '-c', '1', '-W', '1', '10.36.0.99');
  await waitFor('a working port', 10_000, async () => {
    const findings = await diagnose();
    return findings.length === 1 && findings[0]?.message.startsWith('the VM answers');
  });
});

e2e('VMs keep working through changes to themselves and to the bridge', [], async (lab, t) => {
  const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
  const [h1, h2] = hosts;
  lab.sysctl(h1.netns, 'net/ipv4/ip_forward', '0');
  const args = [...ARGS, '--ipalloc-init', 'consensus=2'];
  await startMesh(hosts, { args, password: PASSWORD });
  const first = new VirtualMachine(h1, 'first', 1);
  await waitForName(h2, 'app1', await lease(first, { hostName: 'app1' }));
  const far = await Workload.join(h2, 'far');

  const assertNoFalseFault = async (): Promise<void> => {
    assert.doesNotMatch((await h1.weave('doctor')).stdout, /blocks packets between workloads/);
  };
  await t.test('weave doctor finds no firewall fault when all VMs are stopped', async () => {
    first.switchOff();
    await assertNoFalseFault();
    first.switchOn();
    await waitForName(h2, 'app1', await lease(first, { hostName: 'app1' }));
  });

  await t.test('weave doctor finds no firewall fault for a VM on a TAP device', async () => {
    // Like a TAP device, a veth whose other end is on the host does not lead to a workload.
    lab.ip(first.netns, [`link set eth0 netns ${h1.netns} name guest0`]);
    lab.ip(h1.netns, ['link set guest0 up']);
    const withAddress = await h1.weave('doctor');
    // Without an overlay address, the host's route to the VM's subnet is its default route.
    await h1.weaveOk('hide');
    lab.ip(h1.netns, ['route replace default dev eth0']);
    const withoutAddress = await h1.weave('doctor');
    lab.ip(h1.netns, ['route del default']);
    await h1.weaveOk('expose', '--closed');
    lab.ip(h1.netns, [`link set guest0 netns ${first.netns} name eth0`]);
    lab.ip(first.netns, ['link set eth0 up']);
    await waitForName(h2, 'app1', await lease(first, { hostName: 'app1' }));
    for (const { stdout } of [withAddress, withoutAddress])
      assert.doesNotMatch(stdout, /blocks packets between workloads/);
  });

  first.switchOff();
  const vm = new VirtualMachine(h1, 'second', 2);
  const address = await lease(vm, { hostName: 'app1' });
  await t.test('a VM that replaces another one immediately gets its name', async () => {
    await waitForName(h2, 'app1', address);
    assert.equal(await resolve(h2, 'app1-0002'), '');
  });

  await t.test("a guest with an MTU of 1500 learns the bridge's MTU", async () => {
    const near = await Workload.join(h1, 'near');
    lab.ip(h1.netns, ['link set tap2 mtu 1500']);
    lab.ip(vm.netns, ['link set eth0 mtu 1500']);
    const ping = (to: string, ...options: string[]) => vm.exec('ping', ...options, to);
    await waitFor('a reply', 10_000, async () => (await ping(far.address, '-c1')).code === 0);
    assert.match((await ping(far.address, '-c1', '-s1472', '-Mdo')).stdout, /mtu = 1376/);
    // The smallest packets fit the path between the hosts, and the largest are sent without DF.
    for (const size of [1360, 1472, 3000]) {
      for (const to of [near.address, far.address]) {
        lab.ip(vm.netns, ['route flush cache']);
        await waitFor(`a reply to ${size} bytes from ${to}`, 20_000, async () => {
          return (await ping(to, '-c1', '-W2', `-s${size}`)).code === 0;
        });
      }
    }
  });

  await t.test(
    'VMs are reattached with their port settings after the bridge is deleted',
    async () => {
      const unplugged = new VirtualMachine(h1, 'unplugged', 3);
      await waitForName(h2, 'unplugged', await lease(unplugged, { hostName: 'unplugged' }));
      lab.ip(h1.netns, ['link set tap2 type bridge_slave isolated on', 'link set tap3 nomaster']);
      await waitForName(h2, 'unplugged', '');
      const assertRestored = async (): Promise<void> => {
        await waitFor('a reply from the VM', 30_000, () => far.reaches(address));
        await waitForName(h2, 'app1', address);
        const { stdout } = await lab.exec(h1.netns, [
          'ip',
          '-d',
          '-o',
          'link',
          'show',
          'master',
          'weave',
        ]);
        assert.match(stdout, /tap2.* isolated on/);
        assert.doesNotMatch(stdout, /tap3/);
      };
      lab.ip(h1.netns, ['link del weave']);
      await assertRestored();
      await h1.stopRouter();
      lab.ip(h1.netns, ['link del weave']);
      await h1.startRouter({ args, password: PASSWORD, peers: [h2.address] });
      await assertRestored();
    },
  );

  await t.test('a protected name passes to a new VM only after weave detach', async () => {
    await h1.weaveOk('allow', 'host2', 'app1');
    await vm.askDhcp({ type: Type.request, wanted: address });
    vm.switchOff();
    const newAddress = await lease(new VirtualMachine(h1, 'third', 4), { hostName: 'app1' });
    await waitForName(h2, 'app1-0004', newAddress);
    await holdFor(6_000);
    assert.equal(await resolve(h2, 'app1'), address);
    await h1.weaveOk('detach', vm.mac);
    await waitForName(h2, 'app1', newAddress);
  });

  await t.test("a deleted VM is not taken to be running on its successor's port", async () => {
    const deleted = new VirtualMachine(h2, 'deleted', 5, 'vnet0');
    await waitForName(h2, 'app2', await lease(deleted, { hostName: 'app2' }));
    await waitFor('a reply', 10_000, async () => {
      return (await deleted.exec('ping', '-c1', far.address)).code === 0;
    });
    deleted.switchOff();
    const successor = new VirtualMachine(h2, 'successor', 6, 'vnet0');
    await waitForName(h2, 'app2', await lease(successor, { hostName: 'app2' }));
  });

  await t.test('the link-local address of a new workload is usable immediately', async () => {
    const netns = lab.addNetns('fresh');
    // Make duplicate address detection, which the lab disables, take a long time.
    lab.sysctl(netns, 'net/ipv6/conf/default/accept_dad', '1');
    lab.sysctl(netns, 'net/ipv6/conf/default/dad_transmits', '100');
    await h2.weaveOk('attach', netns);
    const { stdout } = await lab.exec(netns, ['ip', '-6', 'address', 'show', 'ethwe']);
    assert.match(stdout, /inet6 fe80:/);
    assert.doesNotMatch(stdout, /tentative/);
  });

  const readStatus = async (): Promise<string> => (await h1.weave('status')).stdout;
  const waitForStatus = (pattern: RegExp) =>
    waitFor(`${pattern}`, 30_000, async () => pattern.exec(await readStatus()));
  const store = lab.addNetns('store');
  const storeAddress = (await h1.weaveOk('attach', '--name', 'store', store)).trim();

  await t.test('lost names are reported, and a protected VM gets its name back', async () => {
    await h1.weaveOk('allow', 'host2', 'store');
    const vmAddress = await resolve(h1, 'app1');
    await h1.stopRouter();
    truncateSync(join(h1.folder, 'dbworkloads.json'), 100);
    await h1.startRouter({ args, password: PASSWORD, peers: [h2.address] });
    await waitForStatus(new RegExp(`names and options of \\S*${store} are missing`));
    const [, command = ''] = await waitForStatus(/former name store\b[^']*'weave (dns-add [^']+)'/);
    await h1.weaveOk(...command.split(' '));
    await waitFor('the name store', 15_000, async () => {
      return (await resolve(h2, 'store')).split(' ').includes(storeAddress);
    });
    await waitForName(h1, 'app1', vmAddress);
    await h1.weaveOk('attach', '--name', 'store', store);
    assert.doesNotMatch(await readStatus(), new RegExp(`former name|${store} are missing`));
  });
});
