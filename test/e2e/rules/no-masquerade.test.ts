/**
 * Tests `weave route add --no-masquerade`. The scenarios build on each other. h1 is the only admin.
 *
 *         till ──┐                      ┌── phone, Internet
 *   db, evil ── [h1] ─┬─ underlay ─┬─ [h2] .2 ─┬─ LAN: laptop .9, neighbour .10
 *                                  └─ [h3] .3 ─┘
 *
 * @safety
 * @suite ci
 */
import assert from 'node:assert/strict';
import { e2eWithSharedFixture, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import {
  demoteOtherAdmins,
  Member,
  NAMED_ARGS,
  startNamed,
  undoRule,
} from '../../support/lab/named-hosts.ts';
import { IPP, LAN, PRINTER as LAPTOP, printerBehind } from '../../support/lab/printer.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { NamespaceSockets } from '../../support/traffic/station.ts';
import { underLoad, waitFor, waitForProtection } from '../../support/wait.ts';

const OVERLAY = '10.36.0.0/24';
const NEIGHBOUR = '192.168.1.10';
const VIRTUAL_ROUTER = '192.168.1.1';
const PHONE = '10.99.0.2';
const PHONES = '10.99.0.0/24';
const TILL = '192.168.7.2';
const SHOP = '192.168.7.0/24';
const SERVER = '203.0.113.80';
const DROP_POLICY =
  'table ip filter { chain FORWARD { type filter hook forward priority 0; policy drop; }; }';

/** Creates a namespace whose interface eth0 is connected to the interface `name` in `parent`. */
function addMachine(lab: Lab, name: string, parent: string, cidr: string, gateway: string) {
  const netns = lab.addNetns(name);
  lab.addVethPair({ netns: parent, device: name }, { netns, device: 'eth0' }, 1500);
  lab.ip(netns, [`addr add ${cidr} dev eth0`, `route add default via ${gateway} dev eth0 onlink`]);
  const ipv4 = cidr.replace(/\/.*/, '');
  return Object.assign(new NamespaceSockets(lab, netns, [IPP], 'eth0'), { netns, ipv4 });
}

async function setUp(lab: Lab) {
  const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
  const [h1, h2, h3] = hosts;
  const laptop = printerBehind(lab, 'office', [h2, h3]);
  const neighbour = addMachine(lab, 'desk', laptop.netns, `${NEIGHBOUR}/24`, '192.168.1.2');
  lab.ip(laptop.netns, ['link set desk master lan']);
  // The router enables forwarding on host2 itself, so that its filter sees the LANs' traffic.
  for (const host of hosts) lab.sysctl(host.netns, 'net/ipv4/ip_forward', host === h2 ? '0' : '1');
  await startNamed(hosts, { password: PASSWORD });
  await demoteOtherAdmins(h1, [h2, h3]);
  for (const host of [h1, h2]) host.givesGateway = true;
  const db = await Member.attach(h1, ['db'], [IPP]);
  const open = await Member.attach(h2, ['open'], [IPP]);
  const phone = addMachine(lab, 'phone', h2.netns, `${PHONE}/24`, '10.99.0.1');
  const till = addMachine(lab, 'till', h1.netns, `${TILL}/24`, '192.168.7.1');
  const internet = addMachine(lab, 'wan', h2.netns, `${SERVER}/24`, '203.0.113.2');
  lab.ip(h1.netns, ['addr add 192.168.7.1/24 dev till']);
  lab.ip(h2.netns, ['addr add 10.99.0.1/24 dev phone', 'addr add 203.0.113.2/32 dev wan']);
  const gateway = Member.of(h2, [IPP]);
  return { h1, h2, h3, gateway, laptop, neighbour, db, open, phone, till, internet };
}

/** Waits until a connection succeeds and the server sees `source` as the client's address. */
async function expectSource(
  client: NamespaceSockets,
  server: NamespaceSockets,
  address: string,
  source: string,
) {
  server.callers.length = 0;
  await waitFor(`a connection from ${source} to ${address}`, 30_000, async () => {
    return (await client.reaches(address, IPP)) && server.callers.includes(source);
  });
}

/** Sends datagrams, and checks that none has arrived once several from `witness` have arrived. */
async function expectDropped(
  attack: string,
  attacker: NamespaceSockets,
  target: NamespaceSockets & { readonly ipv4: string },
  witness: NamespaceSockets,
  address = target.ipv4,
) {
  for (let round = 0; round < 5; round++) {
    attacker.send(address, IPP, attack);
    await waitFor(`the control datagram for: ${attack}`, 15_000, () => {
      const hasArrived = target.heard.has(`${attack} ${round}`);
      witness.send(target.ipv4, IPP, `${attack} ${round}`);
      return hasArrived;
    });
  }
  assert.ok(!target.heard.has(attack), attack);
}

/** Rewrites the source address of the test datagrams that a namespace sends. */
const forgeSource = (lab: Lab, netns: string, source: string) =>
  lab.nft(
    netns,
    `add table inet forge
    flush table inet forge
    table inet forge {
      chain out {
        type filter hook postrouting priority 300;
        udp dport ${IPP} ${source.includes(':') ? 'ip6' : 'ip'} saddr set ${source}
      }
    }`,
  );

e2eWithSharedFixture<Awaited<ReturnType<typeof setUp>>>('routes without masquerading', setUp, {
  'invalid route arguments are rejected, and an unapproved gateway forwards no LAN traffic':
    async ({ h2, neighbour, db, open }) => {
      const refusal = async (...args: string[]) =>
        (await h2.weave('route', ...args, '--no-masquerade')).stderr;
      assert.match(await refusal('add', 'default'), /must masquerade/);
      assert.match(await refusal('add', 'fd00:1::/64'), /only IPv4/);
      assert.match(await refusal('remove', LAN), /Unknown argument: no-masquerade/);
      await h2.weaveOk('route', 'add', LAN, '--no-masquerade');
      await expectDropped('before the approval', neighbour, db, open);
    },

  'doctor reports a missing return route, and the printed command adds it': async (
    { h1, h2, laptop, neighbour, db, open },
    lab,
  ) => {
    lab.ip(neighbour.netns, ['route del default']);
    await h1.weaveOk('route', 'approve', LAN, 'host2');
    await Member.of(h2).reaches(LAPTOP, IPP);
    const command = await waitFor('the fix suggested by weave doctor', 45_000, async () => {
      const { stdout } = await h1.weave('doctor');
      return /return route may be missing.*?'(ip route [^']*)'/s.exec(stdout)?.[1];
    });
    for (const { netns } of [laptop, neighbour]) await lab.exec(netns, ['sh', '-c', command]);
    for (const workload of [db, open]) {
      await expectSource(laptop, workload, workload.ipv4, LAPTOP);
      await expectSource(workload, laptop, LAPTOP, workload.ipv4);
    }
    assert.match(await h1.weaveOk('route'), /host2 keeps source addresses.*replies to a ping/s);
  },

  'a rule admits one LAN machine and refuses its neighbour': async ({
    h1,
    laptop,
    neighbour,
    db,
  }) => {
    await expectSource(neighbour, db, db.ipv4, NEIGHBOUR);
    await h1.weaveOk('allow', LAPTOP, 'db');
    await expectSource(laptop, db, db.ipv4, LAPTOP);
    await expectDropped('the neighbour', neighbour, db, laptop);
  },

  "a gateway's rules protect its overlay address from its LAN, but not its LAN address": async ({
    h1,
    h2,
    laptop,
    neighbour,
    gateway,
  }) => {
    await expectSource(neighbour, gateway, gateway.ipv4, NEIGHBOUR);
    await h1.weaveOk('allow', LAPTOP, h2.nickname, '--yes');
    await waitForProtection(
      'the rule',
      15_000,
      async () => !(await neighbour.reaches(gateway.ipv4, IPP)),
    );
    await expectDropped('the neighbour', neighbour, gateway, laptop);
    await expectSource(neighbour, gateway, '192.168.1.2', NEIGHBOUR);
    await undoRule(h1, `${LAPTOP} ${h2.nickname}`);
  },

  'workloads and unapproved hosts cannot use the address of a LAN machine': async (
    { h1, h2, h3, laptop, db },
    lab,
  ) => {
    for (const host of [h1, h2, h3]) {
      const evil = await Member.attach(host, ['evil']);
      forgeSource(lab, evil.netns, LAPTOP);
      await expectDropped(`a workload on ${host.label}`, evil, db, laptop);
      forgeSource(lab, evil.netns, db.ipv6.replace(/\w+:\w+$/, 'c0a8:109'));
      await expectDropped(`the derived IPv6 address on ${host.label}`, evil, db, laptop, db.ipv6);
      const docker = addMachine(lab, `ctr${host.label}`, host.netns, '172.17.0.2/24', '172.17.0.1');
      lab.ip(host.netns, [`addr add 172.17.0.1/24 dev ctr${host.label}`]);
      forgeSource(lab, docker.netns, LAPTOP);
      await expectDropped(`a routed container on ${host.label}`, docker, db, laptop);
    }
    forgeSource(lab, h3.netns, LAPTOP);
    await expectDropped('an unapproved host', Member.of(h3), db, laptop);
    lab.nft(h3.netns, 'delete table inet forge');
  },

  'a host that is not a gateway blocks traffic from its LAN to its workloads': async (
    { h3, laptop, neighbour },
    lab,
  ) => {
    const replica = await Member.attach(h3, ['db'], [IPP]);
    lab.ip(neighbour.netns, [`route add ${replica.ipv4} via 192.168.1.3`]);
    forgeSource(lab, neighbour.netns, LAPTOP);
    await expectDropped('through another host', neighbour, replica, laptop);
  },

  'a LAN machine cannot reach the overlay with a spoofed source address or over IPv6': async (
    { h2, gateway, laptop, neighbour, db, open },
    lab,
  ) => {
    for (const source of ['10.36.0.250', '203.0.113.7']) {
      forgeSource(lab, neighbour.netns, source);
      await expectDropped(`the source ${source}`, neighbour, open, laptop);
    }
    lab.sysctl(h2.netns, 'net/ipv6/conf/all/forwarding', '1');
    lab.ip(h2.netns, ['addr add 2001:db8:9::2/64 dev lan nodad']);
    lab.ip(neighbour.netns, [
      'addr add 2001:db8:9::10/64 dev eth0 nodad',
      'route add ::/0 via 2001:db8:9::2',
    ]);
    await expectSource(neighbour, gateway, '2001:db8:9::2', '2001:db8:9::10');
    await expectDropped('IPv6', neighbour, open, db, open.ipv6);
  },

  'a workload whose default route bypasses the overlay gets a return route to the LAN': async (
    { h1, h2, laptop },
    lab,
  ) => {
    h1.givesGateway = false;
    const container = await Member.attach(h1, ['container', 'db'], [IPP]);
    lab.ip(container.netns, ['link add eth1 up type veth', 'route add default dev eth1']);
    lab.sysctl(container.netns, 'net/ipv4/conf/all/rp_filter', '1');
    await expectSource(laptop, container, container.ipv4, LAPTOP);
    await expectSource(container, laptop, LAPTOP, container.ipv4);
    await h2.weaveOk('route', 'add', LAN);
    await expectSource(Member.of(h1), laptop, LAPTOP, '192.168.1.2');
    await waitFor('the removal of the route', 15_000, async () => {
      return !(await lab.exec(container.netns, ['ip', 'rule'])).stdout.includes('22352');
    });
    await h2.weaveOk('route', 'add', LAN, '--no-masquerade');
    // This time, the workload is older than the route.
    await expectSource(laptop, container, container.ipv4, LAPTOP);
    await h1.weaveOk('detach', container.netns);
    assert.doesNotMatch((await lab.exec(container.netns, ['ip', 'rule'])).stdout, /22352/);
  },

  '--no-masquerade survives a restart that loses the firewall rules': async (
    { h2, laptop, db },
    lab,
  ) => {
    await h2.stopRouter();
    lab.nft(h2.netns, 'flush ruleset');
    await h2.startRouter({ args: NAMED_ARGS, password: PASSWORD });
    await expectSource(laptop, db, db.ipv4, LAPTOP);
    await expectSource(db, laptop, LAPTOP, db.ipv4);
  },

  'LANs reach each other behind one gateway or two, despite a DROP policy': async (
    { h1, h2, laptop, phone, till },
    lab,
  ) => {
    for (const { netns } of [h1, h2]) {
      lab.sysctl(netns, 'net/ipv4/conf/all/rp_filter', '1');
      lab.nft(netns, DROP_POLICY);
    }
    await h1.weaveOk('route', 'add', SHOP, '--no-masquerade');
    await h2.weaveOk('route', 'add', PHONES, '--no-masquerade');
    await h1.weaveOk('route', 'approve', PHONES, 'host2');
    const advice = await waitFor('the return routes of the LAN', 15_000, async () => {
      const output = await h1.weaveOk('route');
      return output.includes(`${PHONES} via 192.168.1.2`) && output;
    });
    const command = /'(ip route [^']*192\.168\.1\.2)'/.exec(advice)?.[1] ?? 'false';
    await lab.exec(laptop.netns, ['sh', '-c', command]);
    const machines = [Object.assign(laptop, { ipv4: LAPTOP }), phone, till];
    for (const client of machines) {
      for (const server of machines.filter((machine) => machine !== client)) {
        await expectSource(client, server, server.ipv4, client.ipv4);
      }
    }
    const socket = till.connect(PHONE, IPP).resume();
    socket.write(Buffer.alloc(200_000));
    await waitFor('the echo', 15_000, () => socket.bytesRead === 200_000);
    socket.destroy();
  },

  'rules apply between LANs, and a protected machine still receives replies': async (
    { h1, h2, laptop, phone, till },
    lab,
  ) => {
    for (const [allowed, denied, source] of [
      [till, laptop, TILL],
      [laptop, till, LAPTOP],
    ] as const) {
      await h1.weaveOk('allow', source, PHONE);
      await waitForProtection('the rule', 15_000, async () => !(await denied.reaches(PHONE, IPP)));
      await expectSource(allowed, phone, PHONE, source);
      await expectDropped(`all but ${source}`, denied, phone, allowed);
      forgeSource(lab, denied.netns, source);
      await expectDropped(`a forged ${source}`, denied, phone, allowed);
      lab.nft(denied.netns, 'delete table inet forge');
      for (const address of [LAPTOP, TILL])
        assert.ok(await phone.reaches(address, IPP, underLoad(5000)));
      assert.doesNotMatch((await h2.weave('doctor')).stdout, /FAULT +rule/);
      await undoRule(h1, `${source} ${PHONE}`);
    }
  },

  'a masqueraded LAN replies to other LANs, but neither it nor an outsider connects to them':
    async ({ h1, h2, laptop, phone, till, internet, open }, lab) => {
      await h2.weaveOk('route', 'add', LAN);
      for (const client of [phone, till]) await expectSource(client, laptop, LAPTOP, '192.168.1.2');
      lab.ip(h2.netns, ['route add default dev wan']);
      for (const target of [phone, till]) {
        await expectDropped('a masqueraded LAN', laptop, target, open);
        await expectDropped('an outsider', internet, target, open);
      }
      for (const { netns } of [h1, h2]) lab.sysctl(netns, 'net/ipv4/conf/all/rp_filter', '0');
      forgeSource(lab, internet.netns, PHONE);
      await expectDropped('an outsider with a forged source', internet, till, open);
      await h2.weaveOk('route', 'add', LAN, '--no-masquerade');
    },

  'an exit node masquerades its own LANs and those of its clients': async (
    { h1, h2, phone, till, internet },
    lab,
  ) => {
    await h2.weaveOk('route', 'add', 'default');
    await waitFor('the exit node', 15_000, () => h1.weaveOk('route', 'use', 'host2'));
    for (const client of [phone, till]) await expectSource(client, internet, SERVER, '203.0.113.2');
    await h1.weaveOk('route', 'use', 'none');
    for (const { netns } of [h1, h2]) lab.nft(netns, 'delete table ip filter');
  },

  'connections survive an asymmetric path and a failover': async (
    { h1, h2, h3, laptop, db },
    lab,
  ) => {
    const waitForRoute = (pattern: RegExp) =>
      waitFor(`${pattern}`, 30_000, async () => pattern.exec(await h1.weaveOk('route')));
    await h3.weaveOk('route', 'add', LAN);
    await h1.weaveOk('route', 'approve', LAN, 'host3');
    const [, fix = ''] = await waitForRoute(/host3 masquerades this route.*: weave (.*)/);
    await h3.weaveOk(...fix.split(' '));
    const [, standby] = await waitForRoute(/If host2 fails, that route must move to ([\d.]+)/);
    const sockets = [laptop.connect(db.ipv4, IPP).resume(), db.connect(LAPTOP, IPP).resume()];
    const expectEchoes = async (): Promise<void> => {
      for (const socket of sockets) socket.write(Buffer.alloc(100_000));
      await waitFor('the echoes', 60_000, () =>
        sockets.every((socket) => socket.bytesRead === socket.bytesWritten && !socket.destroyed),
      );
    };
    await expectEchoes();
    lab.ip(laptop.netns, [`route replace ${OVERLAY} via ${standby}`]);
    await expectEchoes();
    await expectSource(laptop, db, db.ipv4, LAPTOP);
    lab.ip(h2.netns, ['link set lan down']);
    await expectEchoes();
    await expectSource(db, laptop, LAPTOP, db.ipv4);
  },

  'a gateway whose switch port stops forwarding reports it, and the other takes over': async (
    { h1, h2, h3, laptop, db },
    lab,
  ) => {
    const shows = (host: Host, command: string, pattern: RegExp) =>
      waitFor(`${pattern}`, 30_000, async () => pattern.test((await host.weave(command)).stdout));
    await shows(h2, 'status', /not advertising a route/);
    assert.doesNotMatch((await h2.weave('status')).stdout, /failed to install routing rules/);
    lab.ip(h2.netns, ['link set lan up']);
    await shows(h1, 'route', /routed through host3, falling back to host2/);
    lab.ip(laptop.netns, ['link set h3 nomaster', `route replace ${OVERLAY} via 192.168.1.2`]);
    await shows(h1, 'route', /192\.168\.1\.0\/24 is routed through host2\./);
    await expectSource(db, laptop, LAPTOP, db.ipv4);
    await shows(h3, 'status', /cut off from 192\.168\.1\.0\/24/);
    assert.doesNotMatch((await h2.weave('status')).stdout, /cut off from/);
    lab.ip(laptop.netns, ['link set h3 master lan']);
    await shows(h1, 'route', /routed through host2, falling back to host3/);
    assert.doesNotMatch((await h3.weave('status')).stdout, /cut off from/);
  },

  'a protected LAN machine gets replies, whichever gateway holds the VRRP address': async (
    { h1, h2, h3, laptop, db },
    lab,
  ) => {
    await h1.weaveOk('allow', 'db', `${LAPTOP}:${IPP}`, '--yes');
    lab.ip(laptop.netns, [`route replace ${OVERLAY} via ${VIRTUAL_ROUTER}`]);
    // The first gateway preempts the second.
    for (const { netns } of [h3, h2]) {
      lab.ip(netns, [`addr add ${VIRTUAL_ROUTER}/32 dev lan`]);
      lab.ip(laptop.netns, ['neigh flush dev lan']);
      await expectSource(laptop, db, db.ipv4, LAPTOP);
      await expectSource(db, laptop, LAPTOP, db.ipv4);
      assert.equal(await Member.of(h1).reaches(LAPTOP, IPP), false);
      lab.ip(netns, [`addr del ${VIRTUAL_ROUTER}/32 dev lan`]);
    }
  },
});
