/**
 * Tests the Docker network plugin with a real daemon: containers' addresses, names and routes.
 *
 *   c1, c2, … (--net=weave) ── [h1] router <── plugin ── dockerd
 *
 * @suite ci
 * @tools docker iptables
 */
import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { sendFrame } from '../../../lib/sys/ethernet/packet-socket.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import { DockerHost, IMAGE } from '../../support/lab/docker.ts';
import type { Host } from '../../support/lab/host.ts';
import { getAddressOwners } from '../../support/lab/ipam.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import {
  advertisement,
  arp,
  BROADCAST,
  EtherType,
  ethernet,
  ipv4,
  ipv6,
  linkLocal,
  Protocol,
  udp,
} from '../../support/traffic/frames.ts';
import { holdFor, secondsUnderLoad, waitFor, waitForProtection } from '../../support/wait.ts';
import {
  findNic,
  type Nic,
  pluginTest,
  RANGE,
  type Rig,
  reaches,
  SOON_MS,
  shellIn,
  waitForName,
  waitForNetwork,
} from './plugin-rig.ts';

/** Claims the victim's addresses and checks that `observer` and the bridge ignore it. */
function assertCannotForge(
  attacker: Nic,
  victim: Nic,
  observer: Nic,
  host: Nic,
  disrupt = (): void => {},
): void {
  const addresses = [victim.ipv4, victim.ipv6].filter((address) => address !== '');
  const ping = addresses.map((address) => `ping -c1 -w${secondsUnderLoad(5)} ${address}`).join(';');
  // The lock time would protect fresh ARP entries.
  shellIn(observer, `echo 0 >/proc/sys/net/ipv4/neigh/${observer.device}/locktime; ${ping}`);
  const observe = (): string[] => [
    ...addresses.map((address) =>
      shellIn(
        observer,
        `ip neighbour show ${address} dev ${observer.device} | grep -o 'lladdr [^ ]*'`,
      ),
    ),
    shellIn(observer, 'nstat -asz UdpNoPorts'),
    shellIn(host, `bridge fdb | grep ${victim.mac}`),
  ];
  const before = observe();
  disrupt();
  const empty = Buffer.alloc(0);
  const ips = { from: victim.ipv4, to: observer.ipv4 };
  const ips6 = { from: linkLocal(attacker.mac), to: 'ff02::1' };
  const payloads: [number, Buffer][] = [
    [EtherType.ipv4, ipv4(ips, Protocol.udp, udp(ips, [9, 9], empty))],
    [EtherType.arp, arp({ operation: 1, macs: { from: attacker.mac, to: BROADCAST }, ips }, empty)],
  ];
  if (victim.ipv6 !== '') {
    const message = advertisement(ips6, victim.ipv6, attacker.mac);
    payloads.push([EtherType.ipv6, ipv6(ips6, Protocol.icmpv6, message, 255)]);
  }
  // A bridge learns from frames for LLDP's address without filtering them.
  const headers = [attacker.mac, victim.mac].flatMap((from) =>
    [observer.mac, BROADCAST, '01:80:c2:00:00:0e'].map((to) => ({ from, to })),
  );
  withNetns(attacker.netns, () => {
    for (const macs of headers)
      for (const [type, payload] of payloads)
        for (const tags of [[], [0], [0, 0]])
          sendFrame(attacker.device, ethernet(macs, type, payload, tags));
  });
  const after = observe();
  assert.deepEqual(
    after,
    before,
    `${SAFETY_VIOLATION}: ${attacker.device} turned ${before} into ${after}`,
  );
}

/** Checks that the host's path to a container carries only the host's own connections. */
async function assertOnlyHostReaches(
  { host, docker }: Rig,
  name: string,
  address: string,
): Promise<void> {
  const own = findNic(`/run/netns/${host.netns}`, '10.36.0.0/21');
  const target = findNic(`/proc/${await docker.pidOf(name)}/ns/net`, address);
  const other = findNic(`/proc/${await docker.pidOf('c1')}/ns/net`, '10.36.0.0/21');
  assert.equal(target.device, 'eth0');
  shellIn(own, 'sysctl net.ipv4.ip_forward=1 net.ipv4.conf.weave.rp_filter=1');
  shellIn(own, `ping -c1 -w${secondsUnderLoad(5)} ${address}`);
  const count = () => [own, target, other].map((nic) => shellIn(nic, 'nstat -asz UdpNoPorts'));
  const send = (from: Nic, to: string): void => {
    const ips = { from: from.ipv4, to };
    const packet = ipv4(ips, Protocol.udp, udp(ips, [9, 9], Buffer.alloc(0)));
    const frame = ethernet({ from: from.mac, to: own.mac }, EtherType.ipv4, packet);
    withNetns(from.netns, () => sendFrame(from.device, frame));
  };
  const before = count();
  const hostAsSeen = address.replace(/\d+$/, '0');
  for (const to of [hostAsSeen, own.ipv4]) send(target, to);
  // With this route, the host masquerades a request as its own, and the container then replies.
  shellIn(own, `ip route add ${address} dev weave`);
  send(other, address);
  send(target, hostAsSeen);
  shellIn(own, `ip route delete ${address}`);
  assert.deepEqual(count(), before, SAFETY_VIOLATION);

  // A VM's forged ARP reply would have this effect.
  shellIn(own, `ip neighbour replace ${address} lladdr ${other.mac} dev weave`);
  shellIn(other, `ip address add ${address} dev lo`);
  shellIn(own, `bash -c 'echo secret >/dev/udp/${address}/9'`);
  shellIn(other, `ip address delete ${address}/32 dev lo`);
  shellIn(own, `ip neighbour delete ${address} dev weave`);
  assert.deepEqual(count(), before, `${SAFETY_VIOLATION}: the host's traffic was diverted`);
}

pluginTest("no port can use another container's addresses", async ({ host, docker, args }) => {
  const outside = '172.30.0.0/24';
  await docker.ok(
    ...['network', 'create', `--subnet=${outside}`, '--ipv6', '--subnet=fd30::/64'],
    ...['--opt=com.docker.network.bridge.name=docker_gwbridge', 'docker_gwbridge'],
  );
  await docker.ok(
    'network',
    'create',
    '--driver=weavemesh',
    '--ipam-driver=weavemesh',
    '--subnet=10.36.8.0/24',
    'blog',
  );
  await host.weaveOk('expose');
  // This engine manages no firewall, so an empty chain stands in for its rules.
  const hostNetns = { netns: `/run/netns/${host.netns}` };
  const addDockerChain = () => shellIn(hostNetns, 'iptables-nft -t nat -N DOCKER');
  addDockerChain();
  const start = async (name: string, network: string): Promise<Nic> => {
    await docker.run(name, `--net=${network}`);
    assert.ok(await reaches(docker, name, '172.30.0.1'), name);
    return findNic(`/proc/${await docker.pidOf(name)}/ns/net`, outside);
  };
  // The last one stands in for a swarm's container, which must keep working.
  const [proxy, blog, swarm] = await Promise.all([
    start('proxy', 'weave'),
    start('blog', 'blog'),
    start('swarm', 'docker_gwbridge'),
  ]);
  const gateway = findNic(hostNetns.netns, outside);
  assertCannotForge(blog, proxy, gateway, gateway);
  assertCannotForge(blog, gateway, proxy, gateway);

  const countBroadcastsAfter = ({ netns, device, mac, ipv4: from }: Nic): number => {
    const ips = { from, to: '255.255.255.255' };
    const packet = ipv4(ips, Protocol.udp, udp(ips, [9, 9], Buffer.alloc(0)));
    const frame = ethernet({ from: mac, to: BROADCAST }, EtherType.ipv4, packet);
    withNetns(netns, () => sendFrame(device, frame));
    return Number(/Multi +(\d+)/.exec(shellIn(proxy, 'nstat -asz UdpIgnoredMulti'))?.[1]);
  };
  assert.equal(countBroadcastsAfter(findNic(blog.netns, '10.36.8.0/24')), 0, SAFETY_VIOLATION);

  await docker.ok('network', 'connect', 'weave', 'blog');
  await waitForName(host, 'proxy', await docker.addressOf('proxy'));
  const onWeave = ({ netns }: Nic): Nic => findNic(netns, '10.36.0.0/21');
  assert.equal(countBroadcastsAfter(onWeave(blog)), 1);
  assertCannotForge(onWeave(blog), onWeave(proxy), onWeave(gateway), gateway);

  // The router looks for Docker's rules every five seconds.
  await holdFor(5000);
  try {
    assertCannotForge(blog, proxy, gateway, gateway, () => {
      host.router?.kill('SIGSTOP');
      shellIn(gateway, 'nft flush ruleset');
    });
  } finally {
    host.router?.kill('SIGCONT');
  }
  await waitFor('the repair', SOON_MS, () => reaches(docker, 'proxy', gateway.ipv4));

  // Without Docker's rules, a machine on the LAN can still only reply to a container.
  await docker.run('lan', '--net=none');
  const lanPid = await docker.pidOf('lan');
  const lan = { netns: `/proc/${lanPid}/ns/net` };
  shellIn(
    gateway,
    `ip link add lan up type veth peer name lan netns ${lanPid}
     ip address add 203.0.113.1/24 dev lan; sysctl net.ipv4.ip_forward=1`,
  );
  shellIn(
    lan,
    'ip link set lan up; ip address add 203.0.113.2/24 dev lan; ip route add default via 203.0.113.1',
  );
  assert.ok(await reaches(docker, 'proxy', '203.0.113.2'));
  assert.match(shellIn(lan, `ping -c1 -w1 ${proxy.ipv4} || true`), / 0 received/, SAFETY_VIOLATION);
  const warns = async () => (await host.weave('status')).stdout.includes("Docker's own rules");
  await waitFor('the warning', SOON_MS, warns, 1000);
  addDockerChain();
  await waitFor('the warning to end', SOON_MS, async () => !(await warns()), 1000);

  // With the router stopped, a new port stays as it is during its first frames.
  await host.stopRouter();
  try {
    const pid = await docker.pidOf('swarm');
    shellIn(
      gateway,
      `ip link add veth0123456 up master docker_gwbridge type veth peer name new netns ${pid}`,
    );
    shellIn(swarm, 'ip address add 192.0.2.9 dev new; ip link set new up');
    await waitFor('the new port', SOON_MS, () =>
      shellIn(gateway, 'bridge link show dev veth0123456').includes('forwarding'),
    );
    const unknown = findNic(swarm.netns, '192.0.2.9');
    assertCannotForge(unknown, proxy, gateway, gateway);
    assertCannotForge(unknown, gateway, proxy, gateway);
  } finally {
    // Containers without a lease are bound too, like those that Weave Net 2 has connected.
    rmSync(join(host.folder, 'dbworkloads.json'));
    shellIn(gateway, 'nft flush ruleset');
    await host.startRouter({ args });
  }
  await waitForProtection('the rules', SOON_MS, async () =>
    shellIn(gateway, 'nft list ruleset').includes(`!= ${blog.mac}`),
  );
  assertCannotForge(blog, proxy, gateway, gateway);
});

pluginTest(
  'containers started with --net=weave get an address, DNS names and routes',
  async ({ lab, host, docker, args }) => {
    await docker.run('c1', '--net=weave');
    await docker.run('c2', '--net=weave', '--net-alias=shop', '--hostname=web');
    const first = await docker.addressOf('c1');
    const second = await docker.addressOf('c2');
    assert.deepEqual([first, second], ['10.36.0.1', '10.36.0.2']);
    assert.deepEqual([...(await getAddressOwners(host)).keys()], [first, second]);
    assert.ok(await reaches(docker, 'c1', second));
    for (const name of ['c2', 'shop', 'web']) await waitForName(host, name, second);
    assert.match(await docker.exec('c1', 'ip', 'route'), /^224\.0\.0\.0\/4 dev ethwe0/m);
    await waitForName(host, 'c1', first);
    assert.match(await host.weaveOk('ps', 'c1'), / 10\.36\.0\.1\/21 fd\S+::a24:1\/117\n$/);
    const [, ipv6 = ''] = / (fd\S+)\/117\n$/.exec(await host.weaveOk('ps', 'c2')) ?? [];
    assert.ok(await reaches(docker, 'c1', ipv6));
    // Entry points expect `hostname -i` to print one address.
    const own = (await docker.exec('c2', 'cat', '/etc/hosts')).match(/\S+(?=\sweb$)/gm);
    assert.deepEqual(
      own?.map((address) => address.replace('::ffff:', '')),
      [second],
    );
    const { body: names } = await host.api('GET', '/status/dns');
    assert.match(names, new RegExp(`^shop +${ipv6} `, 'm'));
    assert.match(await host.weaveOk('status'), /Service: plugin \(legacy\)\n +DriverName: weave\n/);

    // Connect a running container, with a static address, to a user-defined network without
    // multicast.
    const create = ['network', 'create', '--driver=weavemesh', '--ipam-driver=weavemesh'];
    const narrow = '--opt=com.docker.network.driver.mtu=1200';
    await docker.ok(...create, '--subnet=10.36.8.0/24', narrow, 'own');
    await docker.ok('network', 'connect', '--ip=10.36.8.9', '--alias=till', 'own', 'c1');
    assert.equal(await docker.addressOf('c1', 'own'), '10.36.8.9');
    await waitForName(host, 'till', '10.36.8.9');
    await docker.run('c3', '--net=own');
    assert.ok(await reaches(docker, 'c3', '10.36.8.9'));
    await waitFor("both of c1's subnets in its summary", SOON_MS, async () => {
      const summary = (await host.report()).WeaveNet?.containers?.find(({ name }) => name === 'c1');
      return `${summary?.cidrs?.toSorted()}` === '10.36.0.1/21,10.36.8.9/24';
    });
    assert.match(await host.weaveOk('trace', 'c3', 'c1'), /^c1 \(10\.36\.8\.9\) on/m);
    assert.match((await host.weave('trace', 'c3', 'c2')).stdout, /FAULT: .* different subnets/);
    assert.doesNotMatch(await docker.exec('c3', 'ip', 'route'), /224/);
    assert.match(await docker.exec('c3', 'ip', 'link', 'show', 'eth0'), /mtu 1200/);
    const taken = await docker.docker('run', '--net=own', '--ip=10.36.8.9', IMAGE, 'true');
    assert.match(taken.stderr, /10\.36\.8\.9\/24 is already in use on this host by c1/);
    await docker.ok('network', 'disconnect', 'own', 'c1');
    await waitForName(host, 'till', '');
    assert.ok(await reaches(docker, 'c1', second), 'the other network is still reachable');

    // Networks without a subnet are closed, and a container on `weave` can join them too.
    await host.weaveOk('expose');
    const closed: string[] = [];
    for (const name of ['shop', 'blog']) {
      await docker.ok(...create, name);
      await docker.run(`in-${name}`, `--net=${name}`, '--cap-add=NET_ADMIN');
      await docker.exec(`in-${name}`, 'ip', 'route', 'add', '10.0.0.0/8', 'dev', 'eth0');
      closed.push(await docker.addressOf(`in-${name}`, name));
    }
    const [inShop = '', inBlog = ''] = closed;
    await docker.ok('network', 'connect', 'shop', 'c2');
    assert.ok(await reaches(docker, 'c2', inShop));
    for (const address of [inBlog, first])
      assert.notEqual(
        (await docker.docker('exec', 'in-shop', 'ping', '-c1', '-W1', address)).code,
        0,
        SAFETY_VIOLATION,
      );
    assert.match((await host.weave('trace', 'in-shop', 'in-blog')).stdout, /FAULT: /);
    assert.match(await host.weaveOk('trace', 'in-shop', 'c2'), /^c2 \(10\.48\./m);
    await assertOnlyHostReaches({ lab, host, docker, args }, 'in-shop', inShop);
    await assertOnlyHostReaches(
      { lab, host, docker, args },
      'c3',
      await docker.addressOf('c3', 'own'),
    );
    const subnet = inShop.replace(/\d+$/, '0/24');
    await host.weaveOk('trace', 'host1', 'in-shop');
    lab.ip(host.netns, [`route add ${subnet} dev eth0`]);
    await waitFor('the trace to notice that the host has another route', SOON_MS, async () =>
      /networks are closed/.test((await host.weave('trace', 'host1', 'in-shop')).stdout),
    );
    lab.ip(host.netns, [`route del ${subnet}`]);
    assert.ok(
      (await host.weaveOk('status')).includes(`shop ${subnet} (containers: 2; hosts: host1)`),
    );
    await waitFor('the new endpoint to be identified', SOON_MS, async () =>
      /^c2 .* weave,shop$/m.test(await host.weaveOk('ps')),
    );
    // Users copy this value into lists of trusted proxies.
    const shown = await docker.ok(
      'network',
      'inspect',
      '--format={{(index .IPAM.Config 0).Subnet}}',
      'shop',
    );
    assert.match(shown, /^0\.[\d.]+\/32$/m);
    // An old engine rejects every placeholder that such a VPN route covers.
    lab.ip(host.netns, ['route add 0.0.0.0/1 dev eth0']);
    await docker.ok(...create, 'behind-vpn');
    await docker.ok('network', 'connect', 'behind-vpn', 'c2');
    const behindVpn = await docker.addressOf('c2', 'behind-vpn');
    shellIn(
      { netns: `/run/netns/${host.netns}` },
      `ping -c1 -w${secondsUnderLoad(5)} ${behindVpn}`,
    );
    await docker.ok('network', 'disconnect', 'behind-vpn', 'c2');
    lab.ip(host.netns, ['route del 0.0.0.0/1 dev eth0']);
    await docker.ok('network', 'rm', 'behind-vpn');
    await docker.ok('network', 'disconnect', 'shop', 'c2');
    await docker.ok('rm', '-f', 'in-shop', 'in-blog');

    // Each way to write a network that would not work on a second host is refused with advice.
    const refusal = async (...args: string[]) => (await docker.docker(...args)).stderr;
    const drivers = /--driver=weavemesh --ipam-driver=weavemesh/;
    assert.match(await refusal('network', 'create', '--driver=weavemesh', 'foreign'), drivers);
    // Docker 20.10 refuses the global driver itself.
    const global = await refusal('network', 'create', '--driver=weave', 'global');
    assert.match(global, /not a swarm manager|--ipam-driver=weavemesh/);
    await docker.ok('network', 'create', '--ipam-driver=weavemesh', '--subnet=10.36.9.0/24', 'lan');
    assert.match(await refusal('run', '--rm', '--net=lan', IMAGE, 'true'), drivers);
    await docker.ok('network', 'rm', 'lan');
    await docker.ok('network', 'create', '--ipam-driver=weavemesh', 'lan');
    assert.match(await refusal('run', '--rm', '--net=lan', IMAGE, 'true'), drivers);
    await docker.ok('network', 'rm', 'lan');
    await docker.ok(...create, '--subnet=10.36.1.0/24', 'nested');
    assert.match(await refusal('network', 'connect', 'nested', 'c1'), /omit --subnet/);
    await docker.ok(...create, '--subnet=10.36.8.0/25', 'copy');
    assert.match(await refusal('run', '--rm', '--net=copy', IMAGE, 'true'), /the network own on/);
    const fixedMac = [
      'run',
      '--rm',
      '--net=shop',
      '--mac-address=02:00:00:00:00:01',
      IMAGE,
      'true',
    ];
    assert.match(await refusal(...fixedMac), /--subnet=10\.36\.240\.0\/20/);
    await docker.ok(...create, '--subnet=10.36.240.0/20', '--gateway=10.36.240.1', 'advised');
    await docker.ok('network', 'connect', 'advised', 'c1');
    assert.equal(await docker.addressOf('c1', 'advised'), '10.36.240.2');

    const wrong = await docker.docker(...create, '--opt=works.weave.multicast=perhaps', 'wrong');
    assert.match(wrong.stderr, /unrecognized value "perhaps" for option works\.weave\.multicast/);

    // DNS records follow container renames, as in a blue-green deployment.
    await docker.ok('rename', 'c2', 'old');
    await waitForName(host, 'old', second);
    await waitForName(host, 'c2', '');
    for (const name of ['shop', 'web']) await waitForName(host, name, second);
    await docker.ok('rename', 'old', 'c2');
    await waitForName(host, 'c2', second);
    await docker.run('blue');
    const attached = (await host.weaveOk('attach', 'blue')).trim();
    await docker.ok('rename', 'blue', 'green');
    await waitForName(host, 'green', attached);
    await waitForName(host, 'blue', '');

    const stopping = await host.weave('stop');
    assert.match(stopping.stderr, /c1, c2, c3 are attached to a Weave Net Docker network/);
    // Without the plugin, Docker would take minutes to remove the containers.
    await host.startRouter({ args });
  },
);

e2e(
  'on a host with rules, a container whose names are lost is closed until it restarts',
  ['nsenter', 'tar', 'unshare'],
  async (lab, t) => {
    const [host] = switchedHosts(lab, 1).hosts as [Host];
    await DockerHost.with(t, host, async (docker) => {
      const options = { args: [...RANGE, ...docker.routerArgs], password: PASSWORD };
      await host.startRouter(options);
      await waitForNetwork(docker);
      await docker.run('c1', '--net=weave');
      await host.weaveOk('allow', 'web', 'db');
      const client = await Workload.join(host, 'client');
      const answers = async (): Promise<boolean> =>
        (await client.exec(['ping', '-c2', '-W2', await docker.addressOf('c1')])).code === 0;
      await waitFor('a reply', SOON_MS, answers);
      await host.stopRouter();
      rmSync(join(host.folder, 'dbworkloads.json'));
      await host.startRouter(options);
      await host.weaveOk('attach', client.netns);
      await waitForProtection('the port to close', SOON_MS, async () => !(await answers()));
      await docker.ok('restart', '-t', '0', 'c1');
      await waitFor('a reply after the restart', SOON_MS, answers);
    });
  },
);
