/**
 * Tests that hosts route neither unattached containers into the overlay, nor one overlay subnet to
 * another. The underlay is trusted, so they use the kernel fast path where that is available.
 * The scenarios build on each other.
 *
 *   containers ── bridges ── [h1] ── underlay ── [h2] ── LAN: printer
 *                    near ────┘                   └──── far
 *
 * @safety
 * @suite ci
 */
import assert from 'node:assert/strict';
import { sendFrame } from '../../../lib/sys/ethernet/packet-socket.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { e2eWithSharedFixture, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import {
  changeRule,
  Member,
  NAMED_KERNEL_ARGS,
  startNamed,
  undoRule,
} from '../../support/lab/named-hosts.ts';
import { IPP, LAN, PRINTER, printerBehind } from '../../support/lab/printer.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import {
  BROADCAST,
  EtherType,
  ethernet,
  ipv4,
  Protocol,
  udp,
} from '../../support/traffic/frames.ts';
import type { NamespaceSockets } from '../../support/traffic/station.ts';
import { WG_QUICK_MARK_TABLE } from '../../support/vpn-rules.ts';
import { waitFor, waitForProtection } from '../../support/wait.ts';

const BRIDGES = ['docker0', 'docker_gwbridge', 'br-0a1b2c3d4e5f', 'podman0', 'custom'];

/** Creates a bridge for 172.20.N.0/24 and fd20:N::/64, and returns a container on it. */
function addBridge(host: Host, bridge: string, subnet: number): Member {
  host.lab.ip(host.netns, [
    `link add ${bridge} address 02:00:00:00:00:0${subnet} up type bridge`,
    `addr add 172.20.${subnet}.1/24 dev ${bridge}`,
    `addr add fd20:${subnet}::1/64 dev ${bridge} nodad`,
  ]);
  return addContainer(host, bridge, subnet, 2);
}

function addContainer(host: Host, bridge: string, subnet: number, id: number): Member {
  const { lab } = host;
  const device = `c${subnet}-${id}`;
  const netns = lab.addNetns(device);
  lab.addVethPair({ netns: host.netns, device }, { netns, device: 'eth0' }, 1500);
  lab.ip(host.netns, [`link set ${device} master ${bridge}`]);
  lab.ip(netns, [
    `addr add 172.20.${subnet}.${id}/24 dev eth0`,
    `addr add fd20:${subnet}::${id}/64 dev eth0 nodad`,
    `route add default via 172.20.${subnet}.1`,
    `route add ::/0 via fd20:${subnet}::1`,
  ]);
  return new Member(lab, netns, [IPP], 'eth0');
}

const expectOpen = (client: NamespaceSockets, address: string, port = IPP) =>
  waitFor(`a connection to ${address}`, 20_000, () => client.reaches(address, port));

type Target = readonly [server: NamespaceSockets, address: string];

const bothFamilies = (member: Member): Target[] => [
  [member, member.ipv4],
  [member, member.ipv6],
];

/** Checks that no client can connect to a target, or deliver a datagram to it. */
async function expectClosed(clients: readonly Member[], targets: readonly Target[]) {
  const attempts = clients.flatMap((client) =>
    targets.map(async ([server, address]) => {
      const path = `${client.netns} -> ${address}`;
      client.send(address, IPP, path);
      return (await client.reaches(address, IPP, 1500)) || server.heard.has(path) ? [path] : [];
    }),
  );
  assert.deepEqual((await Promise.all(attempts)).flat(), []);
}

async function setUp(lab: Lab) {
  const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
  const printer = printerBehind(lab, 'office', [h2]);
  for (const host of [h1, h2]) {
    lab.sysctl(host.netns, 'net/ipv4/ip_forward', '1');
    lab.sysctl(host.netns, 'net/ipv6/conf/all/forwarding', '1');
    host.givesGateway = true;
  }
  await startNamed([h1, h2], { password: PASSWORD, args: NAMED_KERNEL_ARGS });
  const containers = BRIDGES.map((bridge, index) => addBridge(h1, bridge, index + 1));
  lab.nft(
    h1.netns,
    `table ip engine { chain out {
      type nat hook postrouting priority 100; ip saddr 172.20.0.0/16 masquerade
    }; }`,
  );
  const near = await Member.attach(h1, ['near'], [IPP]);
  const far = await Member.attach(h2, ['far'], [IPP]);
  await h2.weaveOk('route', 'add', LAN);
  const members = [near, far, Member.of(h2, [IPP])];
  const targets: Target[] = [...members.flatMap(bothFamilies), [printer, PRINTER]];
  const host = Member.of(h1, [IPP]);
  for (const [, address] of targets) await expectOpen(host, address);
  return { h1, h2, host, containers, near, far, printer, targets };
}

e2eWithSharedFixture<Awaited<ReturnType<typeof setUp>>>('isolation', setUp, {
  'unattached containers reach the underlay, but no workload or routed LAN': async (fixture) => {
    const { h2, host, containers, targets } = fixture;
    for (const container of containers) {
      for (const address of [h2.address, host.ipv6]) await expectOpen(container, address);
    }
    await expectClosed(containers, targets);
  },

  'a container cannot forge a request in order to send a workload replies': async (fixture) => {
    const { h2, containers, near } = fixture;
    const [container] = containers as [Member];
    const send = (mac: string, from: string, to: string): void => {
      const datagram = udp({ from, to }, [IPP, IPP], Buffer.from('forged'));
      const packet = ipv4({ from, to }, Protocol.udp, datagram);
      const frame = ethernet({ from: '02:00:00:00:01:02', to: mac }, EtherType.ipv4, packet);
      withNetns(`/run/netns/${container.netns}`, () => sendFrame('eth0', frame));
    };
    for (const mac of [BROADCAST, '02:00:00:00:01:03']) send(mac, near.ipv4, '172.20.1.2');
    send('02:00:00:00:00:01', '172.20.1.2', near.ipv4);
    await expectOpen(container, h2.address);
    assert.equal(near.heard.has('forged'), false);
  },

  'a rule that admits a host does not admit its unattached containers': async (fixture) => {
    const { h1, h2, host, containers, near, far } = fixture;
    await changeRule(h2, `${h1.nickname} far`);
    await waitForProtection(
      'the rules to take effect',
      10_000,
      async () => !(await near.reaches(far.ipv4, IPP)),
    );
    await expectOpen(host, far.ipv4);
    await expectClosed(containers, bothFamilies(far));
    await undoRule(h2, `${h1.nickname} far`);
  },

  'containers cannot send VXLAN packets to another host': async ({ h2, containers }, lab) => {
    lab.nft(
      h2.netns,
      `table ip watch { chain in {
        type filter hook prerouting priority -400; udp dport 6784 udp length 9 counter
      }; }`,
    );
    for (const container of containers) {
      container.send(h2.address, 6784, 'x');
      await expectOpen(container, h2.address);
    }
    const { stdout } = await lab.exec(h2.netns, ['nft', 'list', 'table', 'ip', 'watch']);
    assert.match(stdout, /counter packets 0 /);
  },

  'Docker and Podman containers cannot connect to a router': async (fixture) => {
    const { h1, h2, host, containers } = fixture;
    const recognised = containers.filter((_, index) => BRIDGES[index] !== 'custom');
    for (const { address } of [h1, h2]) {
      await expectOpen(host, address, 6783);
      await waitForProtection(`the mesh port of ${address} to close`, 20_000, async () => {
        const attempts = recognised.map((container) => container.reaches(address, 6783, 1000));
        return !(await Promise.all(attempts)).includes(true);
      });
    }
  },

  'replies and published ports still work': async ({ h1, containers, near, far }, lab) => {
    lab.nft(
      h1.netns,
      `table ip engine { chain in {
        type nat hook prerouting priority -100; tcp dport 8080 dnat to ${far.ipv4}:${IPP}
      }; }`,
    );
    for (const [index, container] of containers.entries()) {
      // The containers on the gateway bridge belong to closed Docker networks.
      if (BRIDGES[index] === 'docker_gwbridge') await expectClosed([near], bothFamilies(container));
      else await expectOpen(near, container.ipv4);
      await expectOpen(container, h1.address, 8080);
    }
  },

  'only the attached container on a bridge reaches a routed LAN': async (fixture) => {
    const { h1, containers, printer, targets } = fixture;
    const attached = addContainer(h1, 'docker0', 1, 3);
    await h1.weaveOk('attach', attached.netns);
    await expectOpen(attached, PRINTER);
    h1.lab.nft(h1.netns, WG_QUICK_MARK_TABLE);
    await waitFor('a datagram beside wg-quick', 10_000, () => {
      attached.send(PRINTER, IPP, 'attached');
      return printer.heard.has('attached');
    });
    await expectClosed(containers, targets);
    await h1.weaveOk('detach', attached.netns);
    await waitForProtection(
      'access to the LAN to be blocked',
      10_000,
      async () => !(await attached.reaches(PRINTER, IPP)),
    );
  },

  'a route without masquerading admits one bridge until it is removed': async (fixture) => {
    const { h1, containers, far, targets } = fixture;
    const admitted = addBridge(h1, 'admitted', 6);
    await expectOpen(admitted, h1.address);
    await h1.weaveOk('route', 'add', '172.20.6.0/24', '--no-masquerade');
    await expectOpen(admitted, far.ipv4);
    await expectClosed(containers, targets);
    await h1.weaveOk('route', 'remove', '172.20.6.0/24');
    await expectClosed([admitted], targets);
  },

  'a host with addresses in two subnets does not route between them': async (fixture, lab) => {
    const { h1, host, near, far } = fixture;
    await h1.weaveOk('expose', '10.37.0.1/24');
    // One workload's default route uses Docker's bridge, and the other's uses the overlay.
    const namespaces = [addContainer(h1, 'docker0', 1, 4).netns, lab.addNetns('other')];
    const others: Member[] = [];
    for (const [index, netns] of namespaces.entries()) {
      await h1.weaveOk('attach', `10.37.0.${index + 2}/24`, netns);
      const member = new Member(lab, netns, index === 0 ? [] : [IPP]);
      await expectOpen(host, member.ipv4);
      await expectOpen(member, host.ipv4);
      others.push(member);
    }
    const [first, second] = others as [Member, Member];
    await expectOpen(first, second.ipv4);
    await expectClosed(others, [near, far].flatMap(bothFamilies));
    await expectClosed([near], bothFamilies(second));
  },

  'a bridge that is created while the router is stopped is isolated too': async (fixture) => {
    const { h1, host, containers, near, targets } = fixture;
    await h1.stopRouter();
    const late = addBridge(h1, 'late', 7);
    await expectOpen(late, host.ipv6);
    await expectOpen(near, late.ipv4);
    await expectClosed([late, ...containers], targets);
  },
});
