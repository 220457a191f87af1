/**
 * Tests that a machine on the underlay cannot use a host as a gateway into the overlay, unless the
 * operator opens it. Reverse path filtering is off. The scenarios build on each other.
 *
 *   outsider ── [h1] ── underlay ── [h2] ── LAN: printer
 *        near ───┘                   └──── far
 *
 * @safety
 * @suite ci
 */

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { formatStatusSummary } from '../../../cli/status-summary.ts';
import { OverviewEndpoints } from '../../../lib/api/network-overview.ts';
import { fromServedReport } from '../../../lib/api/report-layout.ts';
import { e2eWithSharedFixture, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { changeRule, Member, NAMED_ARGS, startNamed } from '../../support/lab/named-hosts.ts';
import { IPP, LAN, PRINTER, printerBehind } from '../../support/lab/printer.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { EtherType, ethernet, ipv4, Protocol, udp } from '../../support/traffic/frames.ts';
import type { NamespaceSockets } from '../../support/traffic/station.ts';
import { waitFor } from '../../support/wait.ts';

type Target = readonly [server: NamespaceSockets, address: string, port?: number];

const DNS = 53;
const PUBLISHED = 8080;

/** Connects a machine in 172.21.N.0/24 and fd21:N::/64 to a new interface of its gateway `host`. */
async function addOutsider(host: Host, subnet: number): Promise<Member> {
  const { lab } = host;
  const device = `out${subnet}`;
  const netns = lab.addNetns(device);
  lab.addVethPair({ netns: host.netns, device }, { netns, device: 'eth0' }, 1500);
  lab.sysctl(host.netns, `net/ipv4/conf/${device}/rp_filter`, '0');
  const addresses = (id: number, dev: string): string[] => [
    `addr add 172.21.${subnet}.${id}/24 dev ${dev}`,
    `addr add fd21:${subnet}::${id}/64 dev ${dev} nodad`,
  ];
  const gateways = [`172.21.${subnet}.1`, `fd21:${subnet}::1`];
  lab.ip(host.netns, addresses(1, device));
  lab.ip(netns, [
    ...addresses(2, 'eth0'),
    ...gateways.map((gateway) => `route add default via ${gateway}`),
  ]);
  const outsider = new Member(lab, netns, [IPP], 'eth0');
  for (const gateway of gateways) await expectOpen(outsider, gateway);
  return outsider;
}

/** Returns what `weave status` prints on a terminal. */
async function readSummary(host: Host): Promise<string> {
  const { body } = await host.api('GET', OverviewEndpoints.overview.path);
  return formatStatusSummary(JSON.parse(body), fromServedReport(await host.report()));
}

const expectOpen = (client: NamespaceSockets, address: string, port = IPP) =>
  waitFor(`a connection to ${address}`, 30_000, () => client.reaches(address, port));

/** Checks that the client can neither connect to a target nor deliver a datagram to it. */
async function expectClosed(client: Member, targets: readonly Target[]) {
  const attempts = targets.map(async ([server, address, port = IPP]) => {
    const text = `${address} port ${port} at ${performance.now()}`;
    client.send(address, port, text);
    return (await client.reaches(address, port)) || server.heard.has(text) ? [text] : [];
  });
  assert.deepEqual((await Promise.all(attempts)).flat(), []);
}

/** Like `expectClosed`, but the client's IPv4 datagrams have a forged source address. */
async function expectForgeryDropped(lab: Lab, client: Member, source: string, to: Target[]) {
  lab.nft(
    client.netns,
    `table ip forge { chain out {
      type filter hook postrouting priority 300; ip saddr set ${source}
    }; }`,
  );
  try {
    await expectClosed(
      client,
      to.filter(([, address]) => !address.includes(':')),
    );
  } finally {
    lab.nft(client.netns, 'delete table ip forge');
  }
}

function publishPort({ lab, netns }: Host, server: Member): void {
  lab.nft(
    netns,
    `add table ip engine; delete table ip engine; table ip engine { chain in {
      type nat hook prerouting priority -100
      meta l4proto { 6, 17 } th dport ${PUBLISHED} dnat to ${server.ipv4}:${IPP}
    }; }`,
  );
}

async function setUp(lab: Lab) {
  const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
  const printer = printerBehind(lab, 'office', [h2]);
  for (const host of [h1, h2]) {
    lab.sysctl(host.netns, 'net/ipv4/ip_forward', '1');
    lab.sysctl(host.netns, 'net/ipv4/conf/all/rp_filter', '0');
    lab.sysctl(host.netns, 'net/ipv6/conf/all/forwarding', '1');
    host.givesGateway = true;
  }
  await startNamed([h1, h2], { password: PASSWORD });
  const near = await Member.attach(h1, ['near'], [IPP]);
  const far = await Member.attach(h2, ['far'], [IPP]);
  await h2.weaveOk('route', 'add', LAN);
  const host = Member.of(h1, [IPP]);
  const overlay = [near, far, host].flatMap((member): Target[] => [
    [member, member.ipv4],
    [member, member.ipv6],
  ]);
  overlay.push([host, host.ipv4, DNS]);
  const targets: Target[] = [...overlay, [printer, PRINTER]];
  for (const [, address, port] of targets) await expectOpen(near, address, port);
  publishPort(h1, far);
  return { h1, h2, host, near, far, overlay, targets, outsider: await addOutsider(h1, 1) };
}

e2eWithSharedFixture<Awaited<ReturnType<typeof setUp>>>('outsiders', setUp, {
  'an outsider reaches no workload, host address or DNS server through a forwarding host': ({
    outsider,
    targets,
  }) => expectClosed(outsider, targets),

  'an outsider neither attracts overlay traffic with a route, nor finds the host by ARP': async (
    fixture,
    lab,
  ) => {
    const { h1, host, far, outsider } = fixture;
    const routes = [`${far.ipv4} via 172.21.1.2 proto dhcp`, `${far.ipv6} via fd21:1::2 proto ra`];
    const addresses = [far.ipv4, far.ipv6].map((address) => `${address} dev lo`);
    lab.ip(
      outsider.netns,
      addresses.map((address) => `addr add ${address}`),
    );
    lab.ip(
      h1.netns,
      routes.map((route) => `route add ${route}`),
    );
    for (const address of [far.ipv4, far.ipv6]) {
      const text = `secret for ${address}`;
      host.send(address, IPP, text);
      await waitFor('the datagram', 5000, () => far.heard.has(text) || outsider.heard.has(text));
      assert.ok(!outsider.heard.has(text), text);
    }
    await waitFor('the warning', 15_000, async () =>
      /ignores that route/.test(await readSummary(h1)),
    );
    lab.ip(
      h1.netns,
      routes.map((route) => `route del ${route}`),
    );
    lab.ip(
      outsider.netns,
      addresses.map((address) => `addr del ${address}`),
    );

    lab.ip(outsider.netns, [`route add ${host.ipv4} dev eth0`]);
    await expectClosed(outsider, [[host, host.ipv4]]);
    const { stdout } = await lab.exec(outsider.netns, ['ip', 'neighbour', 'show', host.ipv4]);
    assert.match(stdout, /INCOMPLETE|FAILED/);
    lab.ip(outsider.netns, [`route del ${host.ipv4}`]);
  },

  "a host's other addresses are open to other hosts only as a route": async (fixture, lab) => {
    const { h1, h2, host, near, far, outsider } = fixture;
    const lanAddress = '172.21.1.1';
    const own = [lanAddress, 'fd21:1::1', '203.0.113.7'];
    const targets = own.map((address): Target => [host, address]);
    targets.push([outsider, lanAddress, PUBLISHED]);
    publishPort(h1, outsider);
    const attacker = await Member.attach(h2, ['attacker'], [IPP]);
    lab.ip(h1.netns, ['addr add 203.0.113.7 dev lo']);
    lab.ip(attacker.netns, [
      `route replace default via ${host.ipv4}`,
      `route add fd21::/16 via ${host.ipv6}`,
    ]);
    for (const address of own) await expectOpen(near, address);
    for (const address of [host.ipv4, host.ipv6]) await expectOpen(attacker, address);
    await expectClosed(attacker, targets);
    for (const command of [['ping'], ['trace', 'attacker']])
      assert.match((await h2.weave(...command, lanAddress)).stderr, /cannot probe/);

    // The attacker forges a request from each victim, so that its own datagrams look like replies.
    const send = (mac: string, from: string, to: string, port: number, text: string): void => {
      const datagram = udp({ from, to }, [IPP, port], Buffer.from(text));
      const packet = ipv4({ from, to }, Protocol.udp, datagram);
      attacker.sendFrame(ethernet({ from: attacker.mac, to: mac }, EtherType.ipv4, packet));
    };
    lab.sysctl(h1.netns, 'net/bridge/bridge-nf-call-iptables', '1');
    // This is what `iptables -t mangle -A POSTROUTING -j CONNMARK --save-mark` does.
    lab.nft(
      h1.netns,
      'table ip marks { chain save { type filter hook postrouting priority mangle; ct mark set meta mark; }; }',
    );
    for (const [index, mac] of [host.mac, near.mac, 'ff:ff:ff:ff:ff:ff'].entries()) {
      for (const victim of [outsider.ipv4, lanAddress]) {
        const accomplice = index === 0 ? attacker.ipv4 : `10.36.0.24${index}`;
        send(mac, victim, accomplice, IPP, 'request');
        send(host.mac, accomplice, victim, IPP, `stolen reply ${index}`);
      }
      for (const port of [IPP, PUBLISHED])
        send(mac, '10.36.0.249', lanAddress, port, `stolen ${mac}`);
    }
    send(host.mac, attacker.ipv4, host.ipv4, IPP, 'masqueraded reply');
    attacker.send(host.ipv4, PUBLISHED, 'last');
    await waitFor('the port on the overlay address', 5000, () => outsider.heard.has('last'));
    const heard = [host, outsider].flatMap((server) => [...server.heard]);
    assert.deepEqual(
      heard.filter((text) => text.startsWith('stolen')),
      [],
    );
    assert.equal(outsider.heard.has('masqueraded reply'), false);
    lab.nft(h1.netns, 'delete table ip marks');

    await h1.weaveOk('route', 'add', '172.21.1.0/24');
    for (const port of [IPP, PUBLISHED]) await expectOpen(attacker, lanAddress, port);
    await h1.weaveOk('route', 'remove', '172.21.1.0/24');
    await expectClosed(attacker, targets);
    publishPort(h1, far);
  },

  'with a DROP policy, only replies and published ports pass': async (fixture, lab) => {
    const { h1, host, outsider, near, far, targets } = fixture;
    lab.nft(
      h1.netns,
      'table ip filter { chain FORWARD { type filter hook forward priority 0; policy drop; }; }',
    );
    for (const address of [outsider.ipv4, outsider.ipv6]) await expectOpen(near, address);
    await expectOpen(outsider, h1.address, PUBLISHED);
    await expectClosed(outsider, [...targets, [far, host.ipv4, PUBLISHED]]);
    lab.nft(h1.netns, 'delete table ip filter');
  },

  'flushing or restoring the ruleset opens nothing, even briefly': async (fixture, lab) => {
    const { h1, host, outsider, near, far, targets } = fixture;
    const shell = async (script: string): Promise<void> => {
      const { stderr } = await lab.exec(h1.netns, ['sh', '-ec', `cd ${lab.folder}; ${script}`]);
      assert.equal(stderr, '', script);
    };
    const db = await Member.attach(h1, ['db'], [IPP]);
    const guarded = [db.ipv4, db.ipv6].map((address): Target => [db, address]);
    for (const client of [near, far, host])
      for (const [, address] of guarded) await expectOpen(client, address);
    await shell('nft list ruleset > outdated');
    await changeRule(h1, 'nobody db');
    await shell('nft list ruleset > current');
    // At boot, none of the interfaces exists.
    await shell('unshare --net nft -f current');
    const assertNoLeaks = (all: readonly Target[]): void =>
      assert.deepEqual(
        all.flatMap(([server, address]) => (server.heard.has('leak') ? address : [])),
        [],
      );
    const flood = setInterval(() => {
      for (const [, address] of targets) outsider.send(address, IPP, 'leak');
      for (const client of [near, far, host])
        for (const [, address] of guarded) client.send(address, IPP, 'leak');
    }, 5);
    try {
      for (const script of [
        'nft -f current',
        'nft flush ruleset',
        '(echo flush ruleset; cat outdated) | nft -f -',
      ]) {
        // Suspend the router, so that the protection has to work without a repair.
        h1.router?.kill('SIGSTOP');
        await shell(script);
        await expectClosed(near, guarded);
        await expectOpen(outsider, h1.address);
        h1.router?.kill('SIGCONT');
        await expectOpen(near, far.ipv4);
      }
      await shell('for n in 1 2 3 4 5; do nft flush ruleset; sleep 0.$n; done');
      await expectOpen(near, far.ipv4);
      // The guard passes from the old router to the new one.
      const old = h1.router;
      const logged = readFileSync(old?.logPath ?? '').length;
      const args = [...NAMED_ARGS, '--take-over'];
      const successor = h1.spawnRouter({ args, password: PASSWORD });
      const log = (): string => readFileSync(successor.logPath).toString('utf8', logged);
      await waitFor('the take-over', 60_000, () => log().includes('released the state lock'), 5);
      successor.kill('SIGSTOP');
      await shell('nft flush ruleset');
      await expectClosed(near, guarded);
      successor.kill('SIGCONT');
      await old?.ended;
      await expectOpen(near, far.ipv4);
      assertNoLeaks([...targets, ...guarded]);
      // A stopped router's rules stay in force, and a flush then cuts the workloads off.
      await expectOpen(host, near.ipv4);
      await h1.stopRouter();
      try {
        await expectOpen(host, near.ipv4);
        await expectOpen(db, near.ipv4);
        for (const script of ['nft flush ruleset', 'nft -f outdated']) {
          await shell(script);
          await expectClosed(near, [...guarded, [host, host.ipv4]]);
          await expectOpen(outsider, h1.address);
        }
      } finally {
        await h1.startRouter({ args: NAMED_ARGS, password: PASSWORD });
      }
      await expectOpen(near, far.ipv4);
      await shell('nft flush ruleset');
      await expectOpen(near, far.ipv4);
      // A stopped router guards its workloads, but not the host's own overlay address.
      assertNoLeaks([...targets, ...guarded].filter(([server]) => server !== host));
    } finally {
      clearInterval(flood);
      h1.router?.kill('SIGCONT');
      publishPort(h1, far);
      await changeRule(h1, 'nobody db', 'remove');
    }
  },

  'a route admits only its own LAN, on its own interface': async (fixture, lab) => {
    const { h1, host, outsider, far, targets } = fixture;
    const admitted = await addOutsider(h1, 2);
    await h1.weaveOk('route', 'add', '172.21.2.0/24');
    await expectClosed(admitted, targets);
    await h1.weaveOk('route', 'add', '172.21.2.0/24', '--no-masquerade');
    await expectOpen(admitted, far.ipv4);
    await expectOpen(admitted, host.ipv4, DNS);
    await expectClosed(outsider, targets);
    await expectForgeryDropped(lab, outsider, admitted.ipv4, targets);
    await h1.weaveOk('route', 'remove', '172.21.2.0/24');
    await expectClosed(admitted, targets);
  },

  "an outsider cannot use the host's exit node or its DNS server": async (fixture, lab) => {
    const { h1, h2, outsider, near } = fixture;
    const server = '203.0.113.80';
    const resolver = '172.30.0.53';
    lab.ip(h2.netns, [`addr add ${server} dev lo`, `route add default via ${PRINTER}`]);
    const exitNode = Member.of(h2, [IPP]);
    const targets: Target[] = [
      [exitNode, server],
      [exitNode, resolver, DNS],
    ];
    await h2.weaveOk('route', 'add', 'default');
    await waitFor('the exit node', 15_000, () => h1.weaveOk('route', 'use', 'host2'));
    try {
      for (const [, address, port] of targets) await expectOpen(near, address, port);
      await expectClosed(outsider, targets);
    } finally {
      await h1.weaveOk('route', 'use', 'none');
    }
  },

  'an interface that is added while the router is stopped is closed too': async (fixture) => {
    const { h1, h2, targets } = fixture;
    await h1.stopRouter();
    try {
      await expectClosed(await addOutsider(h1, 3), targets);
    } finally {
      await h1.startRouter({ args: NAMED_ARGS, password: PASSWORD, peers: [h2.address] });
    }
  },

  'weave expose opens the automatic address, even after a reboot': async (fixture, lab) => {
    const { h1, h2, host, outsider, overlay } = fixture;
    assert.equal((await h1.weaveOk('expose')).trim(), host.ipv4);
    await h1.stopRouter();
    lab.nft(h1.netns, 'delete table inet weave');
    await h1.startRouter({ args: NAMED_ARGS, password: PASSWORD, peers: [h2.address] });
    for (const [, address, port] of overlay) await expectOpen(outsider, address, port);
  },

  'forged overlay sources are dropped, even in an open subnet': (fixture, lab) => {
    const { h1, outsider, far, targets } = fixture;
    return expectForgeryDropped(lab, outsider, '10.36.0.250', [
      ...targets,
      [far, h1.address, PUBLISHED],
    ]);
  },

  'weave status says when the overlay is open': async ({ h1, h2, host }) => {
    const line = new RegExp(`Exposed: +the subnet of ${host.ipv4}/\\d+ is open to every machine`);
    for (const readStatus of [(on: Host) => on.weaveOk('status'), readSummary]) {
      assert.match(await readStatus(h1), line);
      assert.doesNotMatch(await readStatus(h2), /Exposed/);
    }
  },

  'weave doctor prints a command that closes an open subnet': async ({ h1, outsider, targets }) => {
    const { stdout } = await h1.weave('doctor');
    const advice = /is open to every machine.* (expose .*)'/.exec(stdout)?.[1];
    assert.ok(advice, stdout);
    await h1.weaveOk(...advice.split(' '));
    await expectClosed(outsider, targets);
    assert.doesNotMatch((await h1.weave('doctor')).stdout, /isolation:/);
    await h1.weaveOk('expose');
  },

  'weave expose --closed and weave hide close the subnet again': async (fixture) => {
    const { h1, outsider, far, targets } = fixture;
    await h1.weaveOk('expose', '--closed');
    await expectClosed(outsider, targets);
    await h1.weaveOk('expose');
    await expectOpen(outsider, far.ipv4);
    await h1.weaveOk('hide');
    // Attaching a workload gives the host an address again.
    await expectOpen(await Member.attach(h1, ['late']), outsider.ipv4);
    await expectClosed(outsider, targets);
  },

  // This test comes last, because it destroys the fixture.
  'the overlay stays closed during weave reset': async ({ h1, near, outsider }) => {
    const text = 'sent during the reset';
    const address = near.ipv4;
    await expectOpen(near, outsider.ipv4);
    const timer = setInterval(() => outsider.send(address, IPP, text), 1);
    await h1.weaveOk('reset').finally(() => clearInterval(timer));
    assert.equal(near.heard.has(text), false);
  },
});
