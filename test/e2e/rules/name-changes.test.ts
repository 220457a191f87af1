/**
 * Changes or removes the name of each kind of target in every way that we know, while an attacker
 * keeps sending to all of them.
 *
 *   web, evil ── [h1, admin] ─┬─ [h2, gateway] ── db, cache, queue, a VM     h2 and h4 share a LAN
 *                             ├─ [h3, publishes names]                       with the printer
 *                             └─ [h4, a gateway that joins late]
 *
 * @safety
 * @tools dhcp-clients
 */
import assert from 'node:assert/strict';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import { type Host, ownRouter } from '../../support/lab/host.ts';
import {
  changeRule,
  demoteOtherAdmins,
  Member,
  NAMED_ARGS,
  startNamed,
} from '../../support/lab/named-hosts.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { VirtualMachine } from '../../support/lab/virtual-machine.ts';
import { runSync } from '../../support/shell.ts';
import { EtherType, ethernet, ipv4, Protocol, udp } from '../../support/traffic/frames.ts';
import { NamespaceSockets } from '../../support/traffic/station.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

const PORT = 5432;
const LAN = '192.168.1.0/24';
const PRINTER = '192.168.1.9';

interface Target {
  readonly sockets: NamespaceSockets;
  readonly address: string;
  /** The MAC address of the target, or of the gateway in front of it. */
  readonly mac: string;
}

const toTarget = (member: Member): Target => ({
  sockets: member,
  address: member.ipv4,
  mac: member.mac,
});

/** Sends a datagram as a raw frame, so that it depends on neither ARP nor the sender's routes. */
function send(from: Member, { address, mac }: Target, text: string): void {
  const ips = { from: from.ipv4, to: address };
  const packet = ipv4(ips, Protocol.udp, udp(ips, [999, PORT], Buffer.from(text)));
  from.sendFrame(ethernet({ from: from.mac, to: mac }, EtherType.ipv4, packet));
}

const waitForOutput = (host: Host, words: string, pattern: RegExp): Promise<RegExpExecArray> =>
  waitFor(`${pattern} in 'weave ${words}'`, 30_000, async () => {
    const text = await host.weaveOk(...words.split(' '));
    assert.match(text, pattern);
    return pattern.exec(text) as RegExpExecArray;
  });

e2e(
  'access rules keep blocking an attacker when the target is renamed or loses its DNS name',
  [],
  async (lab, t) => {
    const { hosts } = switchedHosts(lab, 4);
    const [h1, h2, h3, h4] = hosts as [Host, Host, Host, Host];
    const lan = lab.addNetns('lan');
    lab.ip(lan, ['link add lan type bridge', `addr add ${PRINTER}/24 dev lan`, 'link set lan up']);
    for (const { label, netns } of [h2, h4]) {
      lab.addVethPair({ netns: lan, device: label }, { netns, device: 'lan' }, 1500);
      lab.ip(lan, [`link set ${label} master lan`]);
      lab.ip(netns, [`addr add 192.168.1.${label.slice(1)}/24 dev lan`]);
      lab.sysctl(netns, 'net/ipv4/ip_forward', '1');
    }
    const options = { args: NAMED_ARGS, password: PASSWORD, peers: [h1.address] };
    await startNamed([h1, h2, h3, h4], { password: PASSWORD });
    for (const gateway of [h2, h4]) await gateway.weaveOk('route', 'add', LAN);
    const lateGatewayMac = Member.of(h4).mac;
    await h4.stopRouter();

    let certifiedName = 'host2';
    /** Restarts h2's router in a UTS namespace of its own, with the hostname as its nickname. */
    const restartH2 = async (hostname: string, ...args: string[]): Promise<void> => {
      await h2.stopRouter();
      const all = { ...options, args: [...NAMED_ARGS, '--nickname', '', ...args] };
      const wrapper = ['unshare', '--uts', 'sh', '-c', `hostname ${hostname}; exec "$@"`, 'sh'];
      h2.router = lab.start(h2.netns, [...wrapper, ...ownRouter.argv(h2, all)], {
        label: h2.label,
        cwd: h2.folder,
        env: { WEAVE_LANES: '0', ...ownRouter.env(h2, all) },
      });
      await waitForOutput(h2, 'status', new RegExp(`${certifiedName}\\.`));
    };
    const rename = (name: string): Promise<string> => {
      certifiedName = name;
      return h1.weaveOk('rename', h2.name, name);
    };
    await restartH2('host2');

    const web = await Member.attach(h1, ['web']);
    const evil = await Member.attach(h1, ['evil']);
    const db = await Member.attach(h2, ['first'], [PORT]);
    const cache = await Member.attach(h2, ['second'], [PORT]);
    const queue = await Member.attach(h2, ['third'], [PORT]);
    const vm = new VirtualMachine(h2, 'vm', 2);
    await waitFor(
      'a lease',
      30_000,
      async () => (await vm.requestLease('udhcpc', 'ledger')) !== null,
    );
    const printer = new NamespaceSockets(lab, lan, [PORT], 'lan');
    const host = toTarget(Member.of(h2, [PORT]));
    const vmTarget = {
      sockets: new NamespaceSockets(lab, vm.netns, [PORT], 'eth0'),
      address: (await vm.address()) as string,
      mac: vm.mac,
    };
    const workloads = { db: toTarget(db), cache: toTarget(cache), queue: toTarget(queue) };
    const targets: Record<string, Target> = {
      ...workloads,
      host2: host,
      ledger: vmTarget,
      printer: { sockets: printer, address: PRINTER, mac: host.mac },
    };
    await h2.weaveOk('dns-add', db.netns, '-h', 'db.weave.local');
    await h3.weaveOk('dns-add', cache.ipv4, '-h', 'cache.weave.local');
    await h3.weaveOk('dns-add', '--cname', 'third.weave.local', '-h', 'queue.weave.local');
    await h3.weaveOk('dns-add', PRINTER, '-h', 'printer.weave.local');
    await waitForOutput(h2, 'status dns', /printer/);
    await changeRule(h2, 'any public');
    for (const name of Object.keys(targets)) await changeRule(h2, `web ${name}`);

    let round = 0;
    const waitForDelivery = (from: Member, target: Target, name: string): Promise<boolean> => {
      const text = `allowed ${++round}`;
      return waitFor(`a datagram to ${name}`, 30_000, () => {
        send(from, target, text);
        return target.sockets.heard.has(text);
      });
    };
    const attack = setInterval(() => {
      for (const target of Object.values(targets)) send(evil, target, 'intrusion');
    }, 10).unref();
    lab.onClose(() => clearInterval(attack));

    const changes: Record<string, () => Promise<unknown>> = {
      'an admin renames the host': async () => {
        await rename('nas');
        await waitForOutput(h1, 'allow', /host nas is still protected under its former name host2/);
        assert.match((await h1.weave('trace', 'evil', 'nas', `${PORT}`)).stdout, /is refused/);
      },
      'the host gets the name of a public server': async () => {
        await rename('public');
        return waitForOutput(h2, 'status', /existing rules for public do not apply/);
      },
      "another host gets a workload's name": async () => {
        await h1.weaveOk('rename', '--force', h1.name, 'db');
        await waitForOutput(h2, 'status', /records for db.weave.local are ignored/);
      },
      'the workload gets its name back': () => h1.weaveOk('rename', h1.name, 'host1'),
      'the VM asks for another name': async () => {
        await vm.requestLease('udhcpc', 'other');
        await waitForOutput(h1, 'allow', /asked to be named other, but keeps the name ledger/);
      },
      "a second VM asks for the first VM's name": async () => {
        await new VirtualMachine(h2, 'clone', 1).requestLease('udhcpc', 'ledger');
        await waitForOutput(h2, 'status dns', /ledger-0001/);
      },
      'the VM asks for the name of a public server': async () => {
        await vm.requestLease('udhcpc', 'public');
        await waitForOutput(h2, 'allow', /asked to be named public/);
      },
      'the VM takes that name with a second MAC address': async () => {
        lab.ip(vm.netns, ['link set eth0 address 52:54:00:00:00:03']);
        await vm.requestLease('udhcpc', 'public');
        await waitForOutput(h2, 'status dns', /public-0003/);
        lab.ip(vm.netns, [`link set eth0 address ${vm.mac}`]);
      },
      'a password rotation demotes the host that published names': () =>
        demoteOtherAdmins(h1, [h2, h3]),
      'that host stops': async () => {
        await h3.stopRouter();
        await waitForOutput(h2, 'allow', /access rules for printer\S* still apply/);
      },
      'a gateway that was off all this time returns': async () => {
        await h4.startRouter(options);
        await waitForOutput(h4, 'allow', /access rules for printer\S* still apply/);
        targets['printer behind h4'] = { sockets: printer, address: PRINTER, mac: lateGatewayMac };
      },
      'the publisher is removed, and an admin then adopts its names as advised': async () => {
        const preview = await h1.weave('remove', 'host3');
        const commands = [
          ...(preview.stdout + preview.stderr).matchAll(/'weave (dns-add [^']+)'/g),
        ];
        assert.equal(commands.length, 3);
        await h1.weaveOk('remove', '--yes', 'host3');
        for (const gateway of [h2, h4])
          await waitForOutput(gateway, 'allow', /192\.168\.1\.\d+ refuses all clients/);
        const { stdout } = await h1.weave('trace', 'web', cache.ipv4, `${PORT}`);
        assert.match(stdout, /is refused: \S+ accepts nothing/);
        await holdFor(600);
        for (const [, command = ''] of commands) await h1.weaveOk(...command.split(' '));
      },
      'the router restarts with another hostname and DNS domain, and then with the former domain':
        async () => {
          await restartH2('storage', '--dns-domain', 'other.local.');
          await waitForOutput(h2, 'allow', /still protected under its former name db/);
          // Deleting the bridge must not make the router forget the former name.
          lab.ip(h2.netns, ['link del weave']);
          await waitFor('the ports to be reattached', 30_000, () =>
            runSync(['ip', '-n', h2.netns, 'link', 'show', 'master', 'weave']).includes('vethwepl'),
          );
          await waitForOutput(h2, 'allow', /still protected under its former name db/);
          await restartH2('storage');
        },
      'the VM migrates': async () => {
        vm.moveTo(h4);
        await waitForOutput(h4, 'ps --legacy', new RegExp(vm.mac));
      },
      'the host reboots': async () => {
        await h2.stopRouter('SIGKILL');
        const links = 'ip -br link | grep -o "^\\(weave\\|vethwe[^@ ]*\\)" | xargs -n1 ip link del';
        await lab.exec(h2.netns, ['sh', '-c', `${links}; nft flush ruleset`]);
        for (const name of Object.keys(workloads)) delete targets[name];
        await restartH2('rebooted');
      },
    };
    for (const [title, change] of Object.entries(changes)) {
      t.diagnostic(title);
      await change();
      // The allowed source shows that the attacker's packets have a path to each target.
      for (const [name, target] of Object.entries(targets))
        await waitForDelivery(web, target, name);
      await holdFor(600);
      const reached = Object.entries(targets).filter(([, server]) =>
        server.sockets.heard.has('intrusion'),
      );
      assert.deepEqual(
        reached.map(([name]) => name),
        [],
        `after ${title}`,
      );
    }

    // The commands in the warnings end the protection.
    const pattern = /'weave (dns-remove \S+ -h host2\.weave\.local)'/;
    const [, command = ''] = await waitForOutput(h2, 'allow', pattern);
    await h2.weaveOk(...command.split(' '));
    await h1.weaveOk('dns-remove', PRINTER, '-h', 'printer.weave.local');
    for (const name of ['host2', 'printer', 'printer behind h4'])
      await waitForDelivery(evil, targets[name] as Target, name);
  },
);
