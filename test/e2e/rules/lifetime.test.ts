/**
 * Tests that allow rules are enforced from a workload's first packet until the last rule is
 * removed.
 *
 *   web, evil ── [h1] ── [h2] ── db, evil
 *
 * @safety
 * @suite ci
 * @tools dhcp-clients
 */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { sendFrame } from '../../../lib/sys/ethernet/packet-socket.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { changeRule, Member, NAMED_ARGS, startNamed } from '../../support/lab/named-hosts.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { VirtualMachine } from '../../support/lab/virtual-machine.ts';
import { runSync } from '../../support/shell.ts';
import { searchSize } from '../../support/thoroughness.ts';
import {
  BROADCAST,
  EtherType,
  ethernet,
  ipv4,
  Protocol,
  udp,
} from '../../support/traffic/frames.ts';
import { NamespaceSockets } from '../../support/traffic/station.ts';
import { holdFor, underLoad, waitFor, waitForProtection } from '../../support/wait.ts';

const DB = '10.36.0.77';
const PORT = 5432;

/**
 * Floods the targets with broadcast frames, which need no ARP and arrive as soon as an interface
 * exists. Returns a function that stops the flood.
 */
function startFlood(senders: readonly Member[], targets: readonly string[]): () => void {
  for (const { netns } of senders) {
    for (const to of targets) {
      runSync(['ip', '-n', netns, 'neigh', 'replace', to, 'lladdr', BROADCAST, 'dev', 'ethwe']);
    }
  }
  const timer = setInterval(() => {
    for (const sender of senders) for (const to of targets) sender.send(to, PORT, 'fire');
  }, 1).unref();
  return () => clearInterval(timer);
}

const waitForDelivery = (
  from: NamespaceSockets,
  to: NamespaceSockets,
  address: string,
  text: string,
): Promise<boolean> =>
  waitFor(`"${text}"`, 20_000, () => {
    from.send(address, PORT, text);
    return to.heard.has(text);
  });

e2e(
  'allow rules apply from the first packet after a workload is attached or its host reboots',
  [],
  async (lab) => {
    const { hosts } = switchedHosts(lab, 2);
    const [h1, h2] = hosts as [Host, Host];
    await startNamed(hosts, { password: PASSWORD });
    const web = await Member.attach(h1, ['web']);
    const far = await Member.attach(h1, ['evil']);
    const beside = await Member.attach(h2, ['evil']);
    const netns = lab.addNetns('db');
    const db = new NamespaceSockets(lab, netns, [PORT]);
    const host = Member.of(h2, [PORT]);
    const start = () => h2.weaveOk('attach', `${DB}/24`, '--name', 'db', netns);
    let stopFlood = startFlood([far, beside], [DB, host.ipv4]);
    await start();
    await waitFor(
      'the flood to arrive before any rule exists',
      5000,
      () => db.heard.has('fire') && host.heard.has('fire'),
    );
    stopFlood();
    await changeRule(h2, 'web db');
    await changeRule(h2, 'web host2');
    await waitForDelivery(web, db, DB, 'ruled');
    db.heard.clear();
    host.heard.clear();
    stopFlood = startFlood([far, beside], [DB, host.ipv4]);
    for (let count = 0; count < searchSize(10, 50); count++) {
      await h2.weaveOk('detach', netns);
      await start();
      await waitForDelivery(web, db, DB, `start ${count}`);
    }
    stopFlood();
    stopFlood = startFlood([far], [DB, host.ipv4]);

    // The rules stay in the kernel while the router is down, and the next router adopts them.
    const options = { args: NAMED_ARGS, password: PASSWORD, peers: [h1.address] };
    await h2.stopRouter('SIGKILL');
    await h2.startRouter(options);
    await waitForDelivery(web, db, DB, 'restarted');

    // Simulate a reboot with the other host down, so that the rules must be loaded from disk.
    await h2.stopRouter('SIGKILL');
    await h1.stopRouter();
    await lab.exec(h2.netns, [
      'sh',
      '-c',
      'nft flush ruleset; ip -br link | grep -o "^\\(weave\\|vethwe[^@ ]*\\)" | xargs -n1 ip link del',
    ]);
    await h2.startRouter(options);
    const again = await Member.attach(h2, ['evil2']);
    const stopLocalFlood = startFlood([again], [DB, host.ipv4]);
    await start();
    await h1.startRouter({ ...options, peers: [] });
    await waitForDelivery(web, db, DB, 'booted');
    await waitForDelivery(web, host, host.ipv4, 'booted');
    stopFlood();
    stopLocalFlood();
    assert.deepEqual([db.heard.has('fire'), host.heard.has('fire')], [false, false]);
  },
);

e2e(
  'allow rules stay in force until they are deleted, even if the host that added them is gone',
  [],
  async (lab) => {
    const { hosts } = switchedHosts(lab, 3);
    const [h1, h2, h3] = hosts as [Host, Host, Host];
    await startNamed([h1, h2], { password: PASSWORD });
    const db = await Member.attach(h2, ['db'], [PORT]);
    const state = async (): Promise<string> => {
      const script = 'nft list tables | sort; ip -d link show weave | grep -o "nf_call_ip[^ ]* ."';
      return (await lab.exec(h2.netns, ['sh', '-c', script])).stdout;
    };
    const before = await state();
    assert.doesNotMatch(before, /weave-rules/);
    await changeRule(h1, 'nobody db');
    await waitFor('the nftables tables', 5000, async () => (await state()).includes('weave-rules'));
    await lab.exec(h2.netns, ['nft', 'flush', 'ruleset']);
    await waitFor('the tables to be restored', 5000, async () =>
      (await state()).includes('weave-rules'),
    );
    assert.equal(await Member.of(h2).reaches(db.ipv4, PORT), false);
    await changeRule(h2, 'nobody db', 'remove');
    await waitFor('the original state to be restored', 10_000, async () => {
      assert.equal(await state(), before);
      return true;
    });

    await changeRule(h1, 'web db:5432');
    await waitForProtection('the rule', 5000, async () =>
      (await h2.weaveOk('allow')).includes('web -> db'),
    );
    await h1.weaveOk('reset');
    assert.equal((await lab.exec(h1.netns, ['nft', 'list', 'tables'])).stdout, '');
    await h3.startRouter({
      args: [...NAMED_ARGS, '--no-dns'],
      password: PASSWORD,
      peers: [h2.address],
    });
    const expected =
      /^web -> db tcp\/5432 \(added by .*\)\nNot enforced on: host3 \(DNS is disabled\)\n/;
    for (const host of [h3, h2]) {
      await waitFor('the rule to reach the new host', 20_000, async () =>
        expected.test(await host.weaveOk('allow')),
      );
    }
    assert.match(await h2.weaveOk('status'), /Not enforced: host3/);

    // A host that has lost its password must not start with its targets open.
    await h2.stopRouter();
    for (const name of readdirSync(h2.folder)) {
      if (name.includes('members.json')) rmSync(join(h2.folder, name));
    }
    const refused = h2.spawnRouter({ args: NAMED_ARGS });
    await waitFor('the refusal', 20_000, () =>
      readFileSync(refused.logPath, 'utf8').includes("'weave reset --force"),
    );
    assert.match(await state(), /weave-rules/);

    await h1.startRouter({ args: NAMED_ARGS });
    assert.match((await h1.weave('allow', 'web', 'db')).stderr, /need a network password/);
    assert.match((await h1.weave('allow')).stderr, /need a network password/);
  },
);

e2e('a target stays closed if its host loses every record of its name', ['udhcpc'], async (lab) => {
  const { hosts } = switchedHosts(lab, 2);
  const [h1, h2] = hosts as [Host, Host];
  await startNamed(hosts, { password: PASSWORD });
  const web = await Member.attach(h1, ['web']);
  const attacker = await Member.attach(h1, ['evil']);
  const db = await Member.attach(h2, ['db'], [PORT]);
  const unnamed = await Member.attach(h2, [], [PORT]);
  await changeRule(h2, 'web db');
  await waitForDelivery(web, db, db.ipv4, 'before');
  const machine = new VirtualMachine(h2, 'vm', 1);
  const store = new NamespaceSockets(lab, machine.netns, [PORT], 'eth0');
  assert.ok(await machine.requestLease('udhcpc', 'store'));
  const vmAddress = (await machine.address()) ?? '';
  await changeRule(h2, 'web store');
  await waitForProtection(
    'the rule',
    10_000,
    async () => !(await attacker.reaches(vmAddress, PORT)),
  );
  await waitForDelivery(web, store, vmAddress, 'before');
  const stopFlood = startFlood([attacker], [db.ipv4, vmAddress]);
  // The second start finds intact files, from which the names are still missing.
  for (const lostFiles of [['dbstate.json', 'dbworkloads.json'], []]) {
    await h2.stopRouter();
    for (const name of lostFiles) writeFileSync(join(h2.folder, name), '');
    await h2.startRouter({ args: NAMED_ARGS, password: PASSWORD, peers: [h1.address] });
    await h2.weaveOk('attach', unnamed.netns);
    await waitFor('the reattached workload', 10_000, () => attacker.reaches(unnamed.ipv4, PORT));
    await waitForProtection(
      'the port to close',
      10_000,
      async () => !(await web.reaches(db.ipv4, PORT)),
    );
    assert.equal(await web.reaches(vmAddress, PORT), false);
    const { stdout } = await h2.weave('status');
    assert.match(stdout, /names and options of .* access rules may block it/);
    assert.match(stdout, /VM on port tap1 .* access rules may block it/);
  }
  lab.ip(machine.netns, ['address flush dev eth0']);
  assert.ok(await machine.requestLease('udhcpc', 'store'));
  await waitForDelivery(web, store, vmAddress, 'after');
  await waitFor('the warning to clear', 10_000, async () => {
    return !(await h2.weave('status')).stdout.includes('VM on port tap1');
  });
  await h2.weaveOk('attach', '--name', 'db', db.netns);
  await waitForDelivery(web, db, db.ipv4, 'after');
  stopFlood();
  assert.deepEqual([db.heard.has('fire'), store.heard.has('fire')], [false, false]);
});

e2e('allow rules apply to a VM that starts while the router is down', [], async (lab) => {
  const [host] = switchedHosts(lab, 1).hosts as [Host];
  await startNamed([host], { password: PASSWORD });
  const web = await Member.attach(host, ['web']);
  const attacker = await Member.attach(host, ['evil']);
  const machine = new VirtualMachine(host, 'vm', 1);
  const db = new NamespaceSockets(lab, machine.netns, [PORT], 'eth0');
  const configure = () => lab.ip(machine.netns, [`addr add ${DB}/24 dev eth0`]);
  configure();
  await waitFor("the VM's address in weave ps", 10_000, async () => {
    await lab.exec(machine.netns, ['ip', 'neigh', 'flush', 'all']);
    db.send(web.ipv4, PORT, 'hello');
    return (await host.weaveOk('ps', '--legacy')).includes(DB);
  });
  // `weave ps` can show the address before IPAM has recorded the VM's claim.
  await waitFor('the claim', 10_000, async () => {
    return (await host.api('GET', '/ip')).body.includes(DB);
  });
  await host.weaveOk('dns-add', DB, '-h', 'db.weave.local');
  await changeRule(host, 'web db');
  await host.stopRouter();
  const stopFlood = startFlood([attacker], [DB]);
  machine.switchOff();
  machine.switchOn();
  configure();
  await waitForDelivery(web, db, DB, 'started');
  await holdFor(200);
  stopFlood();
  assert.deepEqual([...db.heard], ['started']);
});

e2e("a VM that starts while the router is down cannot pose as a rule's source", [], async (lab) => {
  const [host] = switchedHosts(lab, 1).hosts as [Host];
  await startNamed([host], { password: PASSWORD });
  const web = await Member.attach(host, ['web']);
  const db = await Member.attach(host, ['db'], [PORT]);
  const open = await Member.attach(host, ['open'], [PORT]);
  await changeRule(host, 'web db');
  await host.stopRouter();
  const machine = new VirtualMachine(host, 'vm', 1);
  const send = (source: string, to: Member, text: string): void => {
    const ips = { from: source, to: to.ipv4 };
    const packet = ipv4(ips, Protocol.udp, udp(ips, [999, PORT], Buffer.from(text)));
    const frame = ethernet({ from: machine.mac, to: to.mac }, EtherType.ipv4, packet);
    withNetns(`/run/netns/${machine.netns}`, () => sendFrame('eth0', frame));
  };
  await waitFor("the VM's own datagram", 10_000, () => {
    send(web.ipv4, db, 'forged');
    send(DB, open, 'own');
    return open.heard.has('own');
  });
  await waitForDelivery(web, db, db.ipv4, 'allowed');
  assert.deepEqual([...db.heard], ['allowed']);
});

e2e('tables that a saved ruleset restores at boot are deleted', [], async (lab) => {
  const [host] = switchedHosts(lab, 1).hosts as [Host];
  for (const table of ['ip weave-exit', 'inet weave-npc', 'inet own'])
    lab.nft(host.netns, `table ${table} { chain stale { counter; }; }`);
  await startNamed([host], { password: PASSWORD });
  const { stdout } = await lab.exec(host.netns, ['nft', 'list', 'tables']);
  assert.deepEqual(stdout.match(/weave-exit|weave-npc|own/g), ['own']);
});

e2e('allow rules coexist with other tools that change the firewall', [], async (lab, t) => {
  const [host] = switchedHosts(lab, 1).hosts as [Host];
  await startNamed([host], { password: PASSWORD });
  const db = await Member.attach(host, ['db'], [PORT]);
  const other = await Member.attach(host, ['other'], [PORT]);
  const nft = (script: string) => runSync(['ip', 'netns', 'exec', host.netns, 'nft', script]);
  // Track a connection from before the first rule, for which the kernel cannot store labels.
  lab.sysctl(host.netns, 'net/bridge/bridge-nf-call-iptables', '1');
  nft('add table ip track; add chain ip track flows; add rule ip track flows ct state new accept');
  const early = db.connect(other.ipv4, PORT).resume();
  await waitFor('the connection', 5000, () => other.accepted.length === 1);
  await changeRule(host, 'nobody db');
  const saved = join(lab.folder, 'ruleset.nft');
  writeFileSync(saved, nft('list ruleset'));

  await t.test(
    'a connection that a target opened before the first rule keeps working',
    async () => {
      early.write('ping');
      await waitFor('the echo', 5000, () => early.bytesRead === 4);
    },
  );

  await t.test('a target receives replies although the conntrack mark is overwritten', async () => {
    // This is what `iptables -t mangle -A POSTROUTING -j CONNMARK --save-mark` does.
    nft(
      'add table inet marks; add chain inet marks save { type filter hook postrouting priority mangle; }; add rule inet marks save ct mark set meta mark',
    );
    assert.ok(await db.reaches(other.ipv4, PORT, underLoad(5000)));
    assert.equal(await other.reaches(db.ipv4, PORT), false);
  });

  await t.test('a removed rule that `nft -f` restores is deleted again', async () => {
    await changeRule(host, 'nobody db', 'remove');
    runSync(['ip', 'netns', 'exec', host.netns, 'nft', '-f', saved]);
    await waitFor(
      'the tables to be removed',
      5000,
      () => !nft('list tables').includes('weave-rules'),
    );
    assert.ok(await other.reaches(db.ipv4, PORT, underLoad(5000)));
  });
});
