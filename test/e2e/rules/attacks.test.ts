/**
 * Tries to bypass `weave allow web db:5432` from workloads that have root in their own namespaces.
 *
 *   web, near ── [h1] ── [h2] ── db, beside
 *                  └─ [h3] ─┘── far, a virtual machine
 *
 * @safety
 * @suite ci
 * @tools dhcp-clients iptables
 */
import assert from 'node:assert/strict';
import { e2eWithSharedFixture, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { changeRule, Member, startNamed } from '../../support/lab/named-hosts.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { VirtualMachine } from '../../support/lab/virtual-machine.ts';
import {
  arp,
  BROADCAST,
  EtherType,
  ethernet,
  ipv4,
  ipv6,
  Protocol,
  udp,
} from '../../support/traffic/frames.ts';
import { NamespaceSockets } from '../../support/traffic/station.ts';
import {
  holdFor,
  secondsUnderLoad,
  underLoad,
  waitFor,
  waitForProtection,
} from '../../support/wait.ts';

const DB = 5432;
const SSH = 22;

interface Fixture {
  readonly hosts: readonly [Host, Host, Host];
  readonly web: Member;
  readonly db: Member;
  /** One attacker on each host: web's, db's and the third. */
  readonly attackers: readonly [Member, Member, Member];
}

/** Builds an Ethernet frame that carries a UDP datagram. `tags` are VLAN IDs. */
function frame(
  macs: [string, string],
  [from, to]: [string, string],
  ports: [number, number],
  text: string,
  tags: number[] = [],
): Buffer {
  const datagram = udp({ from, to }, ports, Buffer.from(text));
  const isIpv6 = to.includes(':');
  const packet = (isIpv6 ? ipv6 : ipv4)({ from, to }, Protocol.udp, datagram);
  return ethernet(
    { from: macs[0], to: macs[1] },
    isIpv6 ? EtherType.ipv6 : EtherType.ipv4,
    packet,
    tags,
  );
}

let marks = 0;
/**
 * Waits for an allowed datagram to arrive, by which time earlier packets have been delivered or
 * dropped.
 */
async function passes(from: Member, to: Member, port = DB): Promise<void> {
  const mark = `allowed ${++marks}`;
  await waitFor(`a datagram to ${to.ipv4}`, 10_000, () => {
    from.send(to.ipv4, port, mark);
    return to.heard.has(mark);
  });
  await holdFor(200);
}

const intrusions = ({ heard }: NamespaceSockets): string[] =>
  [...heard].filter((text) => !text.startsWith('allowed'));

const isRefused = (from: NamespaceSockets, to: string, port: number): Promise<boolean> =>
  waitForProtection(
    `connections to ${to} to be blocked`,
    10_000,
    async () => !(await from.reaches(to, port)),
  );

e2eWithSharedFixture<Fixture>(
  'allow rules cannot be bypassed',
  async (lab) => {
    const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    for (const { netns } of hosts) lab.sysctl(netns, 'net/ipv4/ip_forward', '1');
    // As on hosts without Docker, bridged connections are not tracked until the first rule is
    // added.
    for (const key of ['iptables', 'ip6tables'])
      lab.sysctl(hosts[1].netns, `net/bridge/bridge-nf-call-${key}`, '0');
    await startNamed(hosts, { password: PASSWORD });
    const web = await Member.attach(hosts[0], ['web']);
    const db = await Member.attach(hosts[1], ['db'], [DB]);
    const attackers = await Promise.all(hosts.map((host) => Member.attach(host, ['evil'], [4000])));
    await waitFor("the workloads' names on db's host", 10_000, async () => {
      const names = await hosts[1].weaveOk('status', 'dns');
      return [web, ...attackers].every(({ ipv4 }) => names.includes(` ${ipv4} `));
    });
    return { hosts, web, db, attackers: attackers as [Member, Member, Member] };
  },
  {
    'the first allow rule cuts off existing denied connections, even if the server sends first':
      async ({ hosts, web, db, attackers }) => {
        const [good, bad] = [web, attackers[2]].map((client) => client.connect(db.ipv4, DB));
        let echoed = '';
        good?.on('data', (data) => (echoed += data));
        await waitFor('connections', 5000, () => db.accepted.length === 2);
        const text = await hosts[1].weaveOk('allow', 'web', `db:${DB}`);
        assert.equal(
          text,
          `db now accepts only:\n  web -> db tcp/${DB}\nExisting connections that are now denied: evil (port ${DB})\n`,
        );
        await changeRule(hosts[0], `web db:${DB}/udp`);
        for (const socket of db.accepted) socket.write('news ');
        await waitFor("the server's message", 5000, () => echoed === 'news ');
        bad?.write('intrusion');
        good?.write('query');
        await waitFor('the echo', 5000, () => echoed === 'news query');
        await passes(web, db);
        assert.deepEqual(db.accepted.map(({ bytesRead }) => bytesRead).sort(), [0, 5]);
      },

    'a protected workload can still open connections and reach the DNS server': async (
      { hosts, db, attackers },
      lab,
    ) => {
      for (const attacker of attackers)
        assert.ok(await db.reaches(attacker.ipv6, 4000, underLoad(5000)));
      const gateway = Member.of(hosts[1]).ipv4;
      assert.ok(await db.reaches(gateway, 53, underLoad(5000)));
      const large = await lab.exec(db.netns, [
        'ping',
        '-c1',
        `-W${secondsUnderLoad(5)}`,
        '-s',
        '4000',
        attackers[0].ipv4,
      ]);
      assert.equal(large.code, 0, large.stdout);
    },

    'packets that spoof an allowed source address are dropped, from any host': async (
      { hosts, web, db, attackers },
      lab,
    ) => {
      for (const attacker of attackers) {
        const ips = { from: web.ipv4, to: db.ipv4 };
        for (const operation of [1, 2]) {
          const claim = arp(
            { operation, macs: { from: attacker.mac, to: db.mac }, ips },
            Buffer.alloc(0),
          );
          attacker.sendFrame(ethernet({ from: attacker.mac, to: BROADCAST }, EtherType.arp, claim));
        }
        for (const way of ['ipv4', 'ipv6'] as const) {
          for (const tags of [[], [0], [0, 0]]) {
            attacker.sendFrame(
              frame([attacker.mac, db.mac], [web[way], db[way]], [999, DB], `${way} ${tags}`, tags),
            );
          }
        }
        attacker.sendFrame(
          frame([web.mac, db.mac], [web.ipv4, db.ipv4], [999, DB], 'with its MAC'),
        );
      }
      await holdFor(300);
      assert.doesNotMatch(
        (await lab.exec(db.netns, ['ip', 'neigh', 'show', web.ipv4])).stdout,
        new RegExp(attackers.map(({ mac }) => mac).join('|')),
      );
      await passes(web, db);
      assert.deepEqual(intrusions(db), []);
      await waitFor('the spoofing report in weave allow', 5000, async () =>
        (await hosts[2].weaveOk('allow')).includes(`spoofed source web -> db udp/${DB}`),
      );
    },

    'spoofed packets routed in from an external network are dropped': async (
      { hosts, web, db },
      lab,
    ) => {
      const [, , { netns }] = hosts;
      const outside = lab.addNetns('outside');
      lab.addVethPair({ netns, device: 'lan' }, { netns: outside, device: 'eth0' }, 1500);
      lab.ip(netns, ['link set lan address 02:00:00:00:00:09', 'addr add 172.30.0.1/24 dev lan']);
      for (const key of ['all', 'lan']) lab.sysctl(netns, `net/ipv4/conf/${key}/rp_filter`, '0');
      const forged = frame(
        ['02:00:00:00:00:08', '02:00:00:00:00:09'],
        [web.ipv4, db.ipv4],
        [999, DB],
        'routed',
      );
      new NamespaceSockets(lab, outside, [], 'eth0').sendFrame(forged);
      await passes(web, db);
      assert.deepEqual(intrusions(db), []);
    },

    'a spoofed request from the protected workload does not let replies through': async ({
      web,
      db,
      attackers,
    }) => {
      const [, beside, far] = attackers;
      for (const [asker, helper] of [
        [far, beside],
        [beside, far],
      ] as const) {
        for (const way of ['ipv4', 'ipv6', 'linkLocal'] as const) {
          asker.sendFrame(
            frame([asker.mac, helper.mac], [db[way], helper[way]], [DB, 4000], 'question'),
          );
          await holdFor(100);
          helper.sendFrame(
            frame([helper.mac, db.mac], [helper[way], db[way]], [4000, DB], `answer ${way}`),
          );
        }
      }
      await passes(web, db);
      assert.deepEqual(intrusions(db), []);
    },

    'allow rules also cover secondary addresses, broadcasts and all-hosts multicast': async (
      { hosts, web, db, attackers },
      lab,
    ) => {
      lab.ip(db.netns, ['addr add 10.36.0.250/24 dev ethwe']);
      const gateway = Member.of(hosts[1]);
      for (const attacker of attackers) {
        for (const to of ['10.36.0.250', '10.36.0.255', '255.255.255.255', '224.0.0.1']) {
          for (const mac of [db.mac, BROADCAST, gateway.mac]) {
            attacker.sendFrame(frame([attacker.mac, mac], [attacker.ipv4, to], [999, DB], to));
          }
        }
        for (const to of [db.linkLocal, 'ff02::1']) attacker.send(to, DB, to);
      }
      gateway.send(db.ipv4, DB, 'its own host');
      await passes(web, db);
      assert.deepEqual(intrusions(db), []);
    },

    'a DHCP or DHCPv6 source port does not open the ports of a protected workload': async ({
      web,
      db,
      attackers,
    }) => {
      const sendFromDhcpPorts = (sender: Member, label: string): string[] =>
        (['ipv4', 'ipv6'] as const).flatMap((way) =>
          [67, 68, 546, 547].map((port) => {
            const text = `${label} from ${sender[way]} port ${port}`;
            sender.sendFrame(frame([sender.mac, db.mac], [sender[way], db[way]], [port, DB], text));
            return text;
          }),
        );
      await waitFor('the same datagrams from an allowed workload', 10_000, () =>
        sendFromDhcpPorts(web, 'allowed').every((text) => db.heard.has(text)),
      );
      for (const attacker of attackers) sendFromDhcpPorts(attacker, 'intrusion');
      await passes(web, db);
      assert.deepEqual(intrusions(db), []);
    },

    'a workload cannot use masquerading to pass as its allowed host': async ({
      hosts,
      web,
      db,
      attackers,
    }) => {
      const h1 = Member.of(hosts[0]);
      await hosts[0].weaveOk('expose', `${h1.ipv4}/24`);
      await changeRule(hosts[0], 'host1 db');
      await passes(h1, db);
      attackers[0].sendFrame(
        frame([attackers[0].mac, h1.mac], ['203.0.113.9', db.ipv4], [999, DB], 'masqueraded'),
      );
      await passes(web, db);
      assert.deepEqual(intrusions(db), []);
      await changeRule(hosts[0], 'host1 db', 'remove');
    },

    'a protected host blocks overlay traffic to all of its addresses, but not underlay traffic':
      async ({ hosts, web, attackers }) => {
        const [h1, , h3] = hosts;
        const host = Member.of(h3, [SSH]);
        const other = Member.of(h1);
        const attacker = attackers[2];
        const session = other.connect(host.ipv4, SSH);
        await waitFor('a session', 5000, () => host.accepted.length === 1);
        for (const place of [h3, h1]) {
          const asked = await place.weave('allow', 'nobody', 'host3');
          assert.equal(asked.code, 1);
          assert.match(
            asked.stderr,
            place === h3
              ? /Currently connected: host1 \(port 22\)/
              : /will block all overlay traffic to host3/,
          );
        }
        session.destroy();
        await h3.weaveOk('allow', '--yes', 'nobody', 'host3');
        await isRefused(other, host.ipv4, SSH);
        for (const to of [
          host.ipv4,
          host.ipv6,
          host.linkLocal,
          '10.36.0.255',
          '224.0.0.1',
          ...h3.addresses,
        ]) {
          const from = to.startsWith('fe80')
            ? attacker.linkLocal
            : to.includes(':')
              ? attacker.ipv6
              : attacker.ipv4;
          attacker.sendFrame(frame([attacker.mac, host.mac], [from, to], [999, SSH], to));
        }
        await changeRule(h3, 'web host3');
        for (const tags of [[], [0], [0, 0]]) {
          attacker.sendFrame(
            frame([attacker.mac, host.mac], [web.ipv4, host.ipv4], [999, SSH], `${tags}`, tags),
          );
        }
        await passes(web, host, SSH);
        const admin = web.connect(host.ipv4, SSH);
        await waitFor('another session', 5000, () => admin.readyState === 'open');
        assert.match(
          (await h3.weave('allow', '--remove', 'web', 'host3')).stderr,
          /web \(port 22\)/,
        );
        await changeRule(h3, 'web host3', 'remove');
        assert.ok(
          await other.reaches(h3.address, SSH, underLoad(5000)),
          'the underlay address stays reachable',
        );
        assert.ok(
          await attacker.reaches(host.ipv4, 53, underLoad(5000)),
          "the host's DNS server stays reachable",
        );
        assert.ok(
          await host.reaches(attackers[0].ipv4, 4000, underLoad(5000)),
          "the host's outbound connections still work",
        );
        assert.deepEqual(intrusions(host), []);
        await changeRule(h3, 'nobody host3', 'remove');
      },

    'a DHCP hostname matches a VM as a rule destination, but not as a source': async (
      { hosts, web, db, attackers },
      lab,
    ) => {
      const [h1, , h3] = hosts;
      await changeRule(h1, 'backup db');
      await changeRule(h1, 'web backup');
      await waitFor("the rule on the VM's host", 10_000, async () =>
        (await h3.weaveOk('allow')).includes('web -> backup'),
      );
      const machine = new VirtualMachine(h3, 'vm', 1);
      const listener = new NamespaceSockets(lab, machine.netns, [DB], 'eth0');
      const all = Array.from({ length: 254 }, (_, at) => `10.36.0.${at + 1}`);
      lab.ip(
        attackers[2].netns,
        all.map((to) => `neigh replace ${to} lladdr ${machine.mac} dev ethwe`),
      );
      const fire = setInterval(() => {
        for (const to of all) attackers[2].send(to, DB, 'early');
      }, 50).unref();
      await waitFor(
        "the VM's DHCP lease",
        30_000,
        async () => (await machine.requestLease('udhcpc', 'backup', 5000)) !== null,
      ).finally(() => clearInterval(fire));
      const address = (await machine.address()) as string;
      await waitFor('web to reach the VM', 10_000, () => web.reaches(address, DB));
      assert.deepEqual(intrusions(listener), []);
      await isRefused(listener, db.ipv4, DB);
      // IPAM lets a VM claim any address that it uses, so try web's address.
      lab.ip(machine.netns, [`addr add ${web.ipv4}/32 dev eth0`]);
      await lab.exec(machine.netns, [
        'ping',
        '-c',
        '4',
        '-w',
        '4',
        '-I',
        web.ipv4,
        attackers[1].ipv4,
      ]);
      listener.sendFrame(frame([machine.mac, db.mac], [web.ipv4, db.ipv4], [999, DB], 'as web'));
      await passes(web, db);
      assert.deepEqual(intrusions(db), []);
      lab.ip(machine.netns, [`addr del ${web.ipv4}/32 dev eth0`]);
      await h3.weaveOk('dns-add', address, '-h', 'backup.weave.local');
      await waitFor('the confirmed VM to reach db', 10_000, () => listener.reaches(db.ipv4, DB));
    },

    'weave trace, weave doctor and the dashboard report denied connections': async ({
      hosts: [, h2],
      db,
      attackers,
    }) => {
      await isRefused(attackers[1], db.ipv4, DB);
      const refused = await h2.weave('trace', 'evil', 'db', `${DB}`);
      assert.match(
        refused.stdout,
        /Policies: tcp\/5432 is refused: db accepts only\n {2}backup -> db\n/,
      );
      assert.deepEqual([refused.code, refused.stdout.includes('FAULT')], [1, false]);
      assert.match(
        await h2.weaveOk('trace', 'web', 'db', `${DB}`),
        /allowed by the rule web -> db tcp\/5432/,
      );
      assert.match((await h2.weave('trace', 'host1', 'db')).stdout, /tcp\/443 is refused/);
      assert.match((await h2.weave('doctor')).stdout, /rules: denied evil -> db tcp\/5432/);
      assert.match(
        (await h2.api('GET', '/overview')).body,
        /denied by allow rules: evil -> db tcp\/5432/,
      );
      assert.match(
        (await h2.api('GET', '/metrics')).body,
        /^weave_rules_denied_connections_total\{target="db",reason="no-rule"\} [1-9]/m,
      );
    },
  },
);
