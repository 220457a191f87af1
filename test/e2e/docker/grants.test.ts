/**
 * Attacks a home from root on a worker, and checks that a worker with the grants is not affected.
 *
 *   host1  the admin: `db` and `app` on the closed network `private`, and `vault` with a rule
 *   host2  the hacked worker, whose attacker adds ports of its own to the bridge
 *   host3  an honest worker: `backup`, which the rule allows, and `report` on `private`
 *
 * @suite ci
 * @tools docker iptables tcpdump
 * @safety
 */
import assert from 'node:assert/strict';
import { OVERLAY_INTERFACE_GROUP } from '../../../host/linux/interface-names.js';
import { e2e } from '../../support/e2e.js';
import {
  bootDockerHosts,
  connectHosts,
  inspect,
  problemsOn,
  removeContainers,
  waitNoProblems,
} from '../../support/lab/compose-hosts.js';
import type { WholeHost } from '../../support/lab/whole-host.js';
import { SAFETY_VIOLATION } from '../../support/safety.js';
import { waitFor } from '../../support/wait.js';

const SOON_MS = 20_000;
const CREATE = 'docker network create --internal -d weavemesh --ipam-driver weavemesh private';
const run = (network: string, name: string): string =>
  `docker run -d --stop-signal KILL --net ${network} --name ${name} busybox`;
const within = (container: string): string =>
  `nsenter -n -t $(docker inspect -f '{{.State.Pid}}' ${container})`;
/** Returns the MAC address that a closed network expects for an address. */
const macOf = (address: string): string =>
  `0e:78:${Buffer.from(address.split('.').map(Number)).toString('hex').match(/../g)?.join(':')}`;

/** Adds a namespace behind a port that its host's own rules take for the overlay. */
const addPort = (name: string, mac: string, cidr: string): string => `set -e; ip netns add ${name}
  ip link add vethwe-${name} group ${OVERLAY_INTERFACE_GROUP} up type veth peer name eth0 address ${mac} netns ${name}
  ip link set vethwe-${name} master weave; ip -n ${name} link set eth0 up
  ip -n ${name} addr add ${cidr} dev eth0 ${cidr.includes(':') ? 'nodad' : ''}`;

/** Returns the ICMP echo requests that a container has received, over both families. */
async function countPings(host: WholeHost, container: string): Promise<number> {
  const counters = await host.ok(`${within(container)} nstat -asz IcmpInEchos Icmp6InEchos`);
  return [...counters.matchAll(/InEchos +(\d+)/g)].reduce((sum, [, n]) => sum + Number(n), 0);
}

const waitForPing = (host: WholeHost, from: string, to: string) =>
  waitFor(`${from} to reach ${to}`, SOON_MS, () =>
    host.ok(`docker exec ${from} ping -c1 -W1 ${to}`),
  );

e2e('a hacked worker gets only what it was granted', ['tcpdump'], async (lab, t) => {
  const { machines: hosts } = await bootDockerHosts(lab, 3);
  const [home, hacked, honest] = hosts as [WholeHost, WholeHost, WholeHost];
  await Promise.all(hosts.map((host) => host.importBusyboxImages()));
  await connectHosts(hosts, []);
  await Promise.all([
    home.ok(`${CREATE}; ${run('private', 'db')}; ${run('private', 'app')}`),
    home.ok(`${run('weave', 'vault')}; ${run('weave', 'wiki')}`),
    honest.ok(run('weave', 'backup')),
  ]);
  const addressOf = (host: WholeHost, name: string, network: string) =>
    inspect(host, name, `.NetworkSettings.Networks.${network}.IPAddress`);
  const db = await addressOf(home, 'db', 'private');
  const vault = await addressOf(home, 'vault', 'weave');
  const backup = await addressOf(honest, 'backup', 'weave');
  const intruder = db.replace(/\d+$/, '200');

  /** Sends pings from the attacker's namespace, none of which the container may receive. */
  async function assertNotReceived(container: string, script: string): Promise<void> {
    const before = await countPings(home, container);
    assert.match(await hacked.ok(`${script} || true`), /\b[1-9]\d* packets transmitted/);
    assert.equal(await countPings(home, container), before, `${SAFETY_VIOLATION}: ${script}`);
  }
  /** Pings without ARP or NDP, so that the packets reach the home whatever it answers. */
  const ping = (netns: string, to: string, mac: string): string =>
    `ip -n ${netns} neigh replace ${to} lladdr ${mac} dev eth0; ip netns exec ${netns} ping -c10 -i.3 -W1 ${to}`;

  await t.test("a worker's container starts only after the command in its error", async () => {
    const error = await honest.ok(`${CREATE}; ! ${run('private', 'report')} 2>&1`);
    await home.ok(/'(weave grant .*?)'/.exec(error)?.[1] ?? assert.fail(error));
    await honest.ok('docker start report');
    await waitForPing(honest, 'report', 'db');
  });

  await t.test('a rule grants its names to the workers that run them', async () => {
    await waitForPing(home, 'vault', 'backup');
    assert.match(await home.ok('weave allow backup vault'), /Granted.*\n +host3: backup\n/);
    await waitForPing(honest, 'backup', 'vault');
    await waitNoProblems(hosts);
  });

  await t.test('cannot join a closed network, or broadcast into it', async () => {
    await hacked.ok(addPort('in', macOf(intruder), `${intruder}/24`));
    await assertNotReceived('db', ping('in', db, macOf(db)));
    await assertNotReceived('db', ping('in', db, 'ff:ff:ff:ff:ff:ff'));
    const { message } = await waitFor('the warning', SOON_MS, async () =>
      (await problemsOn(home)).find(({ code }) => code === 'grant-missing'),
    );
    assert.match(message, /^host2 keeps sending .* network:private/);
  });

  await t.test("cannot use the address of a rule's source, in either family", async () => {
    const ipv6Of = async (host: WholeHost, name: string) =>
      /inet6 (fd[^/]+)/.exec(await host.ok(`${within(name)} ip -6 addr`))?.[1] ?? assert.fail();
    const mac = (await home.ok('docker exec vault cat /sys/class/net/ethwe0/address')).trim();
    await hacked.ok(addPort('as4', '02:00:00:00:00:04', `${backup}/12`));
    await assertNotReceived('vault', ping('as4', vault, mac));
    await hacked.ok(addPort('as6', '02:00:00:00:00:06', `${await ipv6Of(honest, 'backup')}/108`));
    await assertNotReceived('vault', ping('as6', await ipv6Of(home, 'vault'), mac));
    await hacked.ok('ip netns delete as4; ip netns delete as6');
  });

  await t.test("cannot take a rule's name, or that of an admin's container", async () => {
    await hacked.ok(`${run('weave', 'backup')}; ${run('weave', 'wiki')}`);
    const impostor = await addressOf(hacked, 'backup', 'weave');
    await waitFor('the trace to name the grant', SOON_MS, async () =>
      /host2 has no grant for backup/.test(
        await home.ok(`weave trace ${impostor} vault 22 || true`),
      ),
    );
    await assertNotReceived('vault', `${within('backup')} ping -c3 -i.3 -W1 ${vault}`);
    const answers = await home.ok(`for name in backup wiki backup.weave.local wiki.weave.local
      do docker exec vault nslookup -type=a $name; done`);
    assert.equal(answers.match(/^Address: 10\./gm)?.length, 4, `${SAFETY_VIOLATION}: ${answers}`);
    assert.match(JSON.stringify(await problemsOn(hacked)), /weave grant host2 backup wiki/);
  });

  await t.test("cannot read the home's own traffic by claiming a MAC address", async () => {
    await hacked.ok(addPort('mac', macOf(db), '192.168.77.1/24'));
    await waitForPing(home, 'app', 'db');
    const [captured] = await Promise.all([
      hacked.ok(`timeout 5 ip netns exec mac ping -b -i.01 192.168.77.255 >/dev/null 2>&1 &
        timeout 5 tcpdump -lni vethwe-tap icmp and host ${db} 2>&1 || true`),
      home.ok(`${within('app')} ping -c20 -i.2 -W1 ${db} || true`),
    ]);
    assert.match(captured, /^0 packets captured/m, `${SAFETY_VIOLATION}: ${captured}`);
    await hacked.ok('ip netns delete mac');
  });

  await t.test('the checks outlast a crash of the router', async () => {
    await home.ok(`kill -9 $(weave report -f '{{.WeaveNet.pid}}')`);
    await hacked.ok(addPort('as4', '02:00:00:00:00:04', `${backup}/12`));
    const mac = (await home.ok('docker exec vault cat /sys/class/net/ethwe0/address')).trim();
    await honest.ok('weave stop');
    await Promise.all([
      assertNotReceived('vault', ping('as4', vault, mac).replace('-c10 -i.3', '-c600 -i.01')),
      home.ok('weave launch'),
    ]);
    await hacked.ok('ip netns delete as4');
    await honest.ok('weave launch');
  });

  await t.test('withdrawing a grant cuts a running container off', async () => {
    await waitForPing(honest, 'report', db);
    await home.ok('weave grant --remove host3 network:private');
    const before = await countPings(home, 'db');
    await honest.ok(`! docker exec report ping -c2 -W1 ${db}`);
    assert.equal(await countPings(home, 'db'), before, SAFETY_VIOLATION);
    assert.match(JSON.stringify(await problemsOn(honest)), /weave grant host3 network:private/);
  });
  await removeContainers(hosts);
});
