/**
 * Tests what a gateway forwards, and what its clients are told. The scenarios build on each other.
 *
 *   web ── [h1] ─┬─ underlay ─┬─ [h2] .2 ── office: 192.168.1.9, 169.254.169.254, 198.20.0.9
 *                             └─ [h3] .3 ── branch: another 192.168.1.9
 *
 * @safety
 * @suite ci
 */
import assert from 'node:assert/strict';
import { e2eWithSharedFixture } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { Member, NAMED_ARGS, startNamed } from '../../support/lab/named-hosts.ts';
import { IPP, LAN, PRINTER, printerBehind } from '../../support/lab/printer.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { EtherType, ethernet, ipv4, Protocol, udp } from '../../support/traffic/frames.ts';
import { NamespaceSockets } from '../../support/traffic/station.ts';
import { waitFor } from '../../support/wait.ts';

const METADATA = '169.254.169.254';
const PUBLIC_RANGE = '198.20.0.0/16';
const PUBLIC_ADDRESS = '198.20.0.9';
const FORWARDING = 'net/ipv4/ip_forward';

async function setUp(lab: Lab) {
  const [h1, h2, h3] = switchedHosts(lab, 3).hosts as [Host, Host, Host];
  const office = printerBehind(lab, 'office', [h2]);
  const branch = printerBehind(lab, 'branch', [h3]);
  lab.ip(office.netns, [
    `addr add ${METADATA}/32 dev lan`,
    `addr add ${PUBLIC_ADDRESS}/32 dev lan`,
  ]);
  lab.ip(h2.netns, [`route add ${METADATA} dev lan`, `route add ${PUBLIC_RANGE} dev lan`]);
  lab.ip(h1.netns, [`route replace default via ${h3.addresses.at(-1)}`]);
  for (const host of [h1, h2, h3]) lab.sysctl(host.netns, FORWARDING, host === h2 ? '1' : '0');
  await startNamed([h1, h2, h3]);
  for (const host of [h1, h2]) host.givesGateway = true;
  const web = await Member.attach(h1, ['web']);
  const shell = async ({ netns }: Host, script: string): Promise<string> =>
    (await lab.exec(netns, ['sh', '-c', script])).stdout;
  const pathTo = async (address: string): Promise<string> =>
    /dev (\S+)/.exec(await shell(h1, `ip route get ${address}`))?.[1] ?? 'blocked';
  const waitForPath = (address: string, device: string) =>
    waitFor(`a route via ${device}`, 20_000, async () => (await pathTo(address)) === device);
  const waitForOutput = (command: string, pattern: RegExp) =>
    waitFor(`${pattern}`, 20_000, async () => pattern.test((await h1.weave(command)).stdout));
  return { h1, h2, h3, office, branch, web, shell, pathTo, waitForPath, waitForOutput };
}

const reaches = (from: NamespaceSockets, address: string) =>
  waitFor(`a connection to ${address}`, 15_000, () => from.reaches(address, IPP));

e2eWithSharedFixture<Awaited<ReturnType<typeof setUp>>>('gateways fail closed', setUp, {
  'a host forwards traffic from other hosts only to the subnets that it advertises': async (
    { h1, h2, office },
    lab,
  ) => {
    const own = await Member.attach(h2, ['own']);
    const attacker = await Member.attach(h1, ['evil']);
    const gateway = Member.of(h2).ipv4;
    await h2.weaveOk('expose', `${gateway}/24`);
    lab.ip(attacker.netns, [`route replace default via ${gateway}`]);
    // The first rule overwrites packet marks, as multi-WAN setups do. The second imports a service.
    lab.nft(
      h2.netns,
      `table ip other {
        chain marks { type filter hook prerouting priority -150; meta mark set ct mark; }
        chain services {
          type nat hook prerouting priority -100;
          ip daddr ${gateway} tcp dport ${IPP} dnat to ${PRINTER}
        }
      }`,
    );
    const all = [PRINTER, METADATA, PUBLIC_ADDRESS];
    const reachable = async (): Promise<string[]> => {
      const results = await Promise.all(all.map((address) => attacker.reaches(address, IPP)));
      return all.filter((_, at) => results[at]);
    };
    for (const isFiltered of ['0', '1']) {
      lab.sysctl(h2.netns, 'net/bridge/bridge-nf-call-iptables', isFiltered);
      for (const address of all) await reaches(own, address);
      await reaches(attacker, gateway);
      for (const address of all) attacker.send(address, IPP, 'intrusion');
      assert.deepEqual(await reachable(), []);
      assert.deepEqual([...office.heard], []);
    }
    await h2.weaveOk('route', 'add', 'default');
    await reaches(attacker, PUBLIC_ADDRESS);
    assert.deepEqual(await reachable(), [PUBLIC_ADDRESS]);
    await h2.weaveOk('route', 'remove', 'default');
    await h2.weaveOk('route', 'add', LAN);
    await reaches(attacker, PRINTER);
    assert.deepEqual(await reachable(), [PRINTER]);
  },

  "a forwarding workload does not lend its host's LAN to other hosts": async ({ h1, h2 }, lab) => {
    const lan = printerBehind(lab, 'den', []);
    const [nas, nas6, own] = ['172.22.0.9', 'fd22::9', '172.22.0.2'];
    lab.addVethPair({ netns: lan.netns, device: 'h2' }, { netns: h2.netns, device: 'den' }, 1500);
    lab.ip(lan.netns, [`addr add ${nas}/24 dev h2`, `addr add ${nas6}/64 dev h2`]);
    lab.ip(h2.netns, [`addr add ${own}/24 dev den`, 'addr add fd22::2/64 dev den']);
    const host = Member.of(h2, [IPP]);
    const attacker = await Member.attach(h1, ['intruder']);
    const idle = await Member.attach(h2, ['idle']);
    // This container's default route is on a Docker bridge, where it has a neighbour.
    const container = await Member.attach(h2, ['container']);
    const sibling = lab.addNetns('sibling');
    lab.ip(h2.netns, ['link add br-app up type bridge', 'addr add 172.18.0.1/24 dev br-app']);
    for (const [id, netns] of [
      [2, container.netns],
      [3, sibling],
    ] as const) {
      lab.addVethPair({ netns: h2.netns, device: `veth${id}` }, { netns, device: 'eth0' }, 1500);
      lab.ip(h2.netns, [`link set veth${id} master br-app`]);
      lab.ip(netns, [
        `addr add 172.18.0.${id}/24 dev eth0`,
        'route replace default via 172.18.0.1',
      ]);
    }
    const database = new NamespaceSockets(lab, sibling, [IPP], 'eth0');
    lab.ip(idle.netns, [
      `route replace default via ${host.ipv4}`,
      `route add ${nas6} via ${host.ipv6}`,
    ]);
    for (const { netns } of [h2, idle]) lab.sysctl(netns, 'net/ipv6/conf/all/forwarding', '1');
    const servers = [lan, host, database];
    const targets = [nas, own, '172.18.0.3'];
    const routeVia = ({ ipv4 }: Member) =>
      lab.ip(attacker.netns, [`route replace 172.16.0.0/12 via ${ipv4}`]);
    lab.ip(attacker.netns, [`route add ${nas6} via ${idle.ipv6}`]);

    for (const isFiltered of ['0', '1']) {
      lab.sysctl(h2.netns, 'net/bridge/bridge-nf-call-iptables', isFiltered);
      for (const address of [nas, nas6, own]) await reaches(idle, address);
      for (const pivot of [idle, container]) {
        routeVia(pivot);
        const answers = await Promise.all(
          [...targets, nas6].map((to) => attacker.reaches(to, IPP)),
        );
        assert.ok(!answers.includes(true), `${answers}`);
        for (const from of [attacker.ipv4, '10.36.0.250', '172.18.0.7', '203.0.113.1']) {
          for (const to of targets) {
            const datagram = udp({ from, to }, [IPP, IPP], Buffer.from(`pivot ${from} ${to}`));
            const packet = ipv4({ from, to }, Protocol.udp, datagram);
            const macs = { from: attacker.mac, to: pivot.mac };
            for (const tags of [[0, 0], [0], []])
              attacker.sendFrame(ethernet(macs, EtherType.ipv4, packet, tags));
          }
        }
      }
      attacker.send(nas6, IPP, 'pivot over IPv6');
      attacker.send(host.ipv4, IPP, `last ${isFiltered}`);
      await waitFor('the last datagram', 5000, () => host.heard.has(`last ${isFiltered}`));
      // The attack does not cost the workloads their own access.
      await reaches(idle, nas);
      await reaches(container, '172.18.0.3');
      const heard = servers.flatMap((server) => [...server.heard]);
      assert.deepEqual(
        heard.filter((text) => text.startsWith('pivot')),
        [],
      );
    }

    // A forged packet does not block a container that is not attached.
    const bystander = { from: '172.18.0.3', to: '172.18.0.1' };
    const forged = ipv4(bystander, Protocol.udp, udp(bystander, [IPP, IPP], Buffer.from('x')));
    await waitFor('the bystander', 15_000, async () => {
      attacker.sendFrame(
        ethernet({ from: attacker.mac, to: 'ff:ff:ff:ff:ff:ff' }, EtherType.ipv4, forged),
      );
      await reaches(attacker, host.ipv4);
      return await database.reaches(bystander.to, IPP);
    });
    // Once it is attached, its first interface is filtered too.
    await h2.weaveOk('attach', sibling);
    const latecomer = new Member(lab, sibling, []);
    routeVia(latecomer);
    attacker.send(nas, IPP, 'through the latecomer');
    await reaches(latecomer, host.ipv4);
    assert.equal(await attacker.reaches(nas, IPP), false);
    assert.ok(!lan.heard.has('through the latecomer'));

    // A subnet behind a workload, a floating address and deliberate masquerading keep working.
    const behind = lab.addNetns('behind');
    lab.addVethPair({ netns: idle.netns, device: 'vpn' }, { netns: behind, device: 'eth0' }, 1500);
    lab.ip(idle.netns, ['addr add 172.23.0.1/24 dev vpn', 'addr add 10.36.0.251/24 dev ethwe']);
    lab.ip(behind, ['addr add 172.23.0.2/24 dev eth0', 'route add default via 172.23.0.1']);
    new NamespaceSockets(lab, behind, [IPP], 'eth0');
    routeVia(idle);
    await reaches(attacker, '172.23.0.2');
    lab.ip(idle.netns, [`route add ${nas} via ${host.ipv4} src 10.36.0.251`]);
    await reaches(idle, nas);
    lab.nft(
      idle.netns,
      'table ip nat { chain out { type nat hook postrouting priority 100; masquerade; }; }',
    );
    await reaches(attacker, nas);
    lab.ip(h2.netns, ['link del br-app', 'link del den']);
    lab.sysctl(h2.netns, 'net/ipv6/conf/all/forwarding', '0');
  },

  'an exit node does not open ports that are published on loopback': async (
    { h1, h2, office },
    lab,
  ) => {
    // This is what `docker run -p 127.0.0.1:5432:631` does.
    lab.nft(
      h2.netns,
      `table ip engine { chain in {
        type nat hook prerouting priority -100
        ip daddr { 127.0.0.1, 240.0.0.1, 203.0.113.5 } udp dport 5432 dnat to ${PRINTER}:${IPP}
      }; }`,
    );
    await h2.weaveOk('route', 'add', 'default');
    const remote = await Member.attach(h1, ['remote']);
    const local = await Member.attach(h2, ['local']);
    const { mac } = Member.of(h2);
    const send = (sender: Member, to: string, text: string): void => {
      const ends = { from: sender.ipv4, to };
      const packet = ipv4(ends, Protocol.udp, udp(ends, [IPP, 5432], Buffer.from(text)));
      sender.sendFrame(ethernet({ from: sender.mac, to: mac }, EtherType.ipv4, packet));
    };
    for (const isFiltered of ['0', '1']) {
      lab.sysctl(h1.netns, 'net/bridge/bridge-nf-call-iptables', '0');
      lab.sysctl(h2.netns, 'net/bridge/bridge-nf-call-iptables', isFiltered);
      await waitFor('the port on the public address', 15_000, () => {
        send(local, '127.0.0.1', 'private: from a local workload');
        for (const to of ['127.0.0.1', '240.0.0.1']) send(remote, to, `private: ${to}`);
        send(remote, '203.0.113.5', `public ${isFiltered}`);
        return office.heard.has(`public ${isFiltered}`);
      });
      assert.deepEqual(
        [...office.heard].filter((text) => text.startsWith('private')),
        [],
      );
    }
    lab.sysctl(h1.netns, 'net/bridge/bridge-nf-call-iptables', '1');
    await h2.weaveOk('route', 'remove', 'default');
    lab.nft(h2.netns, 'delete table ip engine');
  },

  "a gateway's replies from its LAN address stay in the overlay": async ({ h1, h3 }, lab) => {
    Member.of(h3, [IPP]);
    lab.ip(h3.netns, ['addr add 192.168.7.3/24 dev lan', `route add default via ${PRINTER}`]);
    await h3.weaveOk('route', 'add', '192.168.7.0/24');
    await reaches(Member.of(h1), '192.168.7.3');
    await h3.weaveOk('route', 'remove', '192.168.7.0/24');
    lab.ip(h3.netns, ['route del default', 'addr del 192.168.7.3/24 dev lan']);
  },

  'disabled IP forwarding is reported, and the printed fix works': async (fixture) => {
    const { h1, web, waitForOutput } = fixture;
    await waitForOutput('route', /host1 has IP forwarding disabled/);
    const { stdout: trace } = await h1.weave('trace', 'web', PRINTER, `${IPP}`);
    assert.match(trace, /-> host2.*FAULT: [^\n]*IP forwarding is disabled[^\n]*\n {2}-> sysctl/s);
    assert.doesNotMatch(trace, /legacy|null|no reply/);
    const fix = /-> run 'weave (route .*)'/.exec((await h1.weave('doctor')).stdout)?.[1] ?? '';
    await h1.weaveOk(...fix.split(' '));
    await reaches(web, PRINTER);
  },

  'doctor reports a route that the kernel does not use, or that drops packets': async (fixture) => {
    const { h1, h2, shell, waitForOutput } = fixture;
    await waitForOutput('route', /192\.168\.1\.9 replies to a ping/);
    await shell(h1, `ip rule add to ${LAN} lookup main priority 10`);
    assert.match(await h1.weaveOk('route'), /FAULT: .* the kernel sends it out through eth0/);
    await shell(h1, 'ip rule del priority 10');
    const chain = 'chain ip other deny';
    await shell(h2, `nft 'add ${chain} { type filter hook forward priority 0; oif lan drop; }'`);
    const { stdout } = await h1.weave('doctor');
    await shell(h2, `nft 'flush ${chain}'`);
    assert.match(stdout, /FAULT +routes: .*192\.168\.1\.9 did not reply; the cause is unknown/);
  },

  'a host uses a public range only after accepting it, and can decline any route': async (
    fixture,
  ) => {
    const { h1, h2, web, pathTo, waitForPath, waitForOutput } = fixture;
    await h2.weaveOk('route', 'add', PUBLIC_RANGE);
    await waitForOutput('route', /198\.20\.0\.0\/16 is a public range/);
    assert.equal(await pathTo(PUBLIC_ADDRESS), 'eth0');
    await h1.weaveOk('route', 'accept', PUBLIC_RANGE);
    await reaches(web, PUBLIC_ADDRESS);
    await h1.weaveOk('route', 'decline', LAN);
    await waitForPath(PRINTER, 'eth0');
    await h1.weaveOk('route', 'accept', LAN);
    await waitForPath(PRINTER, 'weave');
  },

  'a container with a larger MTU receives data from a machine that ignores ICMP': async (
    { h1, office },
    lab,
  ) => {
    const netns = lab.addNetns('container');
    lab.addVethPair({ netns: h1.netns, device: 'ctr' }, { netns, device: 'eth0' }, 1500);
    lab.ip(h1.netns, [
      'link add docker0 up type bridge',
      'link set ctr master docker0',
      'addr add 172.17.0.1/24 dev docker0',
    ]);
    lab.ip(netns, ['addr add 172.17.0.2/24 dev eth0', 'route add default via 172.17.0.1']);
    const hook = (rule: string): string => `table ip test { chain only { ${rule}; }; }`;
    lab.nft(h1.netns, hook('type nat hook postrouting priority 100; iif docker0 masquerade'));
    lab.nft(office.netns, hook('type filter hook input priority 0; icmp type 3 drop'));
    await h1.weaveOk('attach', netns);
    const container = new NamespaceSockets(lab, netns, [], 'eth0');
    await reaches(container, PRINTER);
    const socket = container.connect(PRINTER, IPP).resume();
    socket.write(Buffer.alloc(2_000_000));
    await waitFor('the echo', 15_000, () => socket.bytesRead === 2_000_000);
    socket.destroy();
    await h1.weaveOk('detach', netns);
    lab.ip(h1.netns, ['link del docker0']);
  },

  'connections survive a gateway restart, and an outage does not divert traffic to another site':
    async ({ h2, h3, branch, web, pathTo, waitForPath, waitForOutput }, lab) => {
      await h3.weaveOk('route', 'add', LAN);
      await waitForOutput('route', /host3 is not used, because it may lead to a different LAN/);
      const socket = web.connect(PRINTER, IPP).resume();
      const paths = new Set<string>();
      const timer = setInterval(() => {
        socket.write('x');
        void pathTo(PRINTER).then((path) => paths.add(path));
      }, 200);
      lab.onClose(() => clearInterval(timer));
      await waitFor('an echo', 5000, () => socket.bytesRead > 0);
      await h2.stopRouter();
      // A reboot would also disable forwarding.
      lab.sysctl(h2.netns, FORWARDING, '0');
      await h2.startRouter({ args: NAMED_ARGS });
      const sent = socket.bytesWritten;
      await waitFor('an echo after the restart', 30_000, () => socket.bytesRead > sent);
      await h2.stopRouter('SIGKILL');
      await waitForPath(PRINTER, 'blocked');
      clearInterval(timer);
      assert.ok(!paths.has('eth0'), 'packets left by the default route');
      assert.deepEqual(branch.callers, []);
    },

  'weave reset disables forwarding again if a route enabled it': async ({ h3, shell }) => {
    const listEnabled = () => shell(h3, 'cd /proc/sys/net/ipv4/conf; grep -l 1 */forwarding');
    assert.match(await listEnabled(), /^lan\//m);
    await h3.weaveOk('reset');
    assert.equal(await listEnabled(), '');
  },
});
