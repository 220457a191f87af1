/**
 * Tests `weave route add` with a LAN behind two gateways, a remote host, and a host whose own LAN
 * uses the same subnet.
 *
 *   printer 192.168.1.9 ── LAN ─┬─ .1 [h1] ─┬─ underlay ─┬─ [h3] ── web, app
 *                               └─ .2 [h2] ─┘            └─ [h4] .4 ── its own 192.168.1.9
 */
import assert from 'node:assert/strict';
import { e2e, e2eOnBothPaths, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import {
  changeRule,
  demoteOtherAdmins,
  Member,
  NAMED_ARGS,
  startNamed,
  undoRule,
} from '../../support/lab/named-hosts.ts';
import { IPP, LAN, PRINTER, printerBehind } from '../../support/lab/printer.ts';
import { routedHosts, switchedHosts } from '../../support/lab/topologies.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { NamespaceSockets } from '../../support/traffic/station.ts';
import { underLoad, waitFor, waitForProtection } from '../../support/wait.ts';

/** Sends data to the printer, and returns the source address that it saw. */
async function print(from: NamespaceSockets, printer: NamespaceSockets): Promise<string> {
  await waitFor('the printer', 30_000, () => from.reaches(PRINTER, IPP));
  const socket = from.connect(PRINTER, IPP);
  const count = printer.accepted.length;
  socket.write(Buffer.alloc(100_000));
  socket.resume();
  await waitFor('the echo', 5000, () => socket.bytesRead === 100_000);
  socket.destroy();
  const index = printer.accepted.findIndex(({ bytesRead }, at) => at >= count && bytesRead > 0);
  return printer.callers[index] ?? '';
}

e2eOnBothPaths(
  'hosts and workloads reach an advertised LAN, and fail over between its gateways',
  [],
  async (lab) => {
    const { hosts } = switchedHosts(lab, 4);
    const [h1, h2, h3, h4] = hosts as [Host, Host, Host, Host];
    const printer = printerBehind(lab, 'lan', [h1, h2]);
    const other = printerBehind(lab, 'own', [h4]);
    for (const host of hosts)
      lab.sysctl(host.netns, 'net/ipv4/ip_forward', host === h1 ? '0' : '1');
    await startNamed(hosts, { password: PASSWORD });
    h3.givesGateway = true;
    const web = await Member.attach(h3, ['web']);
    const app = await Member.attach(h3, ['app']);
    const refusal = async (network: string) => (await h1.weave('route', 'add', network)).stderr;
    assert.match(await refusal('0.0.0.0/0'), /default route/);
    assert.match(await refusal('10.0.0.0/8'), /overlaps the overlay/);
    assert.match(await refusal('192.168.2.0/24'), /has no route to/);
    assert.equal(await h3.weaveOk('route'), 'No routes are advertised.\n');

    await h1.weaveOk('route', 'add', LAN);
    await h2.weaveOk('route', 'add', LAN);
    const expected =
      `${LAN} is routed through host1, falling back to host2.\n` +
      '  host1 was approved by host1.\n  host2 was approved by host2.\n' +
      `  host4 uses its own route to ${LAN} instead.\nOn this host:\n`;
    await waitFor('the route list', 15_000, async () =>
      (await h3.weaveOk('route')).startsWith(expected),
    );
    assert.equal(await print(web, printer), '192.168.1.1');
    assert.equal(await print(Member.of(h3), printer), '192.168.1.1');
    assert.equal(await print(Member.of(h4), other), '192.168.1.4');

    // The gateway applies allow rules to the workload's address, before masquerading.
    await h1.weaveOk('dns-add', PRINTER, '-h', 'printer.weave.local');
    await changeRule(h3, `web printer:${IPP}`);
    await waitForProtection(
      'the connection to be blocked',
      10_000,
      async () => !(await app.reaches(PRINTER, IPP)),
    );
    assert.equal(await print(web, printer), '192.168.1.1');
    await waitFor('the skipped probe', 20_000, async () =>
      (await h3.weaveOk('route')).includes('not probed because access rules block pings'),
    );
    for (const gateway of [h1, h2])
      assert.doesNotMatch(await gateway.weaveOk('allow'), /host3 -> printer icmp/);
    await undoRule(h3, `web printer:${IPP}`);

    await h1.stopRouter('SIGKILL');
    lab.ip(h1.netns, ['link set eth0 down']);
    assert.equal(await print(web, printer), '192.168.1.2');
    lab.ip(h2.netns, ['link set lan down']);
    await waitFor('the route to be withdrawn', 10_000, async () =>
      (await h3.weaveOk('route')).startsWith(`Traffic to ${LAN} is blocked`),
    );
    assert.match(
      await h2.weaveOk('status'),
      /not advertising a route to 192.168.1.0\/24: this host has no route/,
    );
    assert.match((await h2.weave('doctor')).stdout, /-> .*'weave route remove 192.168.1.0\/24'/);
    lab.ip(h2.netns, ['link set lan up']);
    await print(app, printer);

    await h3.weaveOk('reset');
    const left = await lab.exec(h3.netns, ['sh', '-c', 'ip rule; ip route show table all']);
    assert.doesNotMatch(left.stdout, /192\.168|2235\d/);
  },
);

e2e(
  'a subnet route can include the underlay network without breaking the mesh',
  [],
  async (lab) => {
    const { hosts, gatewayNetns } = routedHosts(lab, { underlay: '4' });
    const [h1, h2] = hosts;
    lab.sysctl(h1.netns, 'net/ipv4/ip_forward', '1');
    lab.sysctl(h2.netns, 'net/ipv4/conf/all/rp_filter', '1');
    await startNamed(hosts, { password: PASSWORD });
    const network = h1.address.replace(/\d+$/, '0/24');
    const neighbour =
      /via (\S+)/.exec((await lab.exec(h1.netns, ['ip', 'route'])).stdout)?.[1] ?? '';
    const router = new NamespaceSockets(lab, gatewayNetns, [IPP], 'left');
    const far = Member.of(h2, [22]);
    await h1.weaveOk('route', 'add', network);
    await h2.weaveOk('route', 'accept', network);
    await waitFor('a connection from the gateway', 10_000, async () => {
      await far.reaches(neighbour, IPP);
      return router.callers.includes(h1.address);
    });
    assert.ok(
      await Member.of(h1).reaches(h2.address, 22, underLoad(5000)),
      'SSH from the routed subnet still works',
    );
    // New mesh connections also stay on the underlay.
    await h2.stopRouter();
    // Without its routes, as after a reboot, the router first blocks the approved network.
    lab.ip(h2.netns, ['route flush table 22352']);
    await h2.startRouter({ args: NAMED_ARGS, password: PASSWORD, peers: [h1.address] });
    await h2.waitEstablished(h1);
    await waitFor('the route', 10_000, () => far.reaches(neighbour, IPP));
    const way = await lab.exec(h2.netns, [
      'ip',
      'route',
      'get',
      h1.address,
      'ipproto',
      'udp',
      'dport',
      '6783',
    ]);
    assert.match(way.stdout, /dev eth0/);
    await h1.weaveOk('route', 'remove', network);
    await waitFor(
      'the routing rules to be removed',
      10_000,
      async () => !/2235[12]/.test((await lab.exec(h2.netns, ['ip', 'rule'])).stdout),
    );
  },
);

e2e("a worker's route is used only while an admin approves it", [], async (lab) => {
  const { hosts } = switchedHosts(lab, 2);
  const [h1, h2] = hosts as [Host, Host];
  const printer = printerBehind(lab, 'lan', [h2]);
  lab.sysctl(h2.netns, 'net/ipv4/ip_forward', '1');
  lab.ip(h1.netns, [`route replace default via ${h2.addresses.at(-1)}`]);
  await startNamed(hosts, { password: PASSWORD });
  await demoteOtherAdmins(h1, [h2]);
  const path = async (): Promise<string> => {
    const { stdout } = await lab.exec(h1.netns, ['ip', 'route', 'get', PRINTER]);
    return /dev (\S+)/.exec(stdout)?.[1] ?? 'blocked';
  };
  const waitForPath = (device: string) =>
    waitFor(`a route via ${device}`, 20_000, async () => (await path()) === device);

  const offer = await h2.weaveOk('route', 'add', LAN);
  const approve = /Run this on an admin: weave (.*)/.exec(offer)?.[1]?.split(' ') ?? [];
  assert.deepEqual(approve, ['route', 'approve', LAN, 'host2']);
  assert.match((await h2.weave(...approve)).stderr, /host2 is a worker/);
  await waitFor('the offer', 10_000, async () =>
    (await h1.weaveOk('route')).includes('host2 offers it and is waiting for approval'),
  );
  assert.equal(await path(), 'eth0', SAFETY_VIOLATION);

  assert.match(await h1.weaveOk(...approve), /through host2\.\n {2}host2 was approved by host1\./);
  await waitForPath('weave');
  assert.equal(await print(Member.of(h1), printer), '192.168.1.2');
  assert.match((await h2.weave('route', 'revoke', LAN, 'host2')).stderr, /host2 is a worker/);
  await h1.weaveOk('route', 'revoke', LAN, 'host2');
  await waitForPath('eth0');
  await h1.weaveOk(...approve);
  await waitForPath('weave');

  // Simulate a reboot with a new password, after which the gateway is no longer a member.
  await h1.stopRouter();
  lab.ip(h1.netns, ['route flush table 22352']);
  await h1.startRouter({ args: NAMED_ARGS, password: `new-${PASSWORD}` });
  assert.equal(await path(), 'blocked', SAFETY_VIOLATION);
  assert.ok((await h1.weaveOk('status')).includes(`weave route approve ${LAN} ${h2.name}`));
  await h1.weaveOk('route', 'revoke', LAN, h2.name);
  await waitForPath('eth0');
});
