/**
 * Attacks a home from root on a worker, and checks that a worker with the grants is not affected.
 *
 *   host1  the admin: `db` and `app` on the closed network `private`, and `vault` with a rule
 *   host2  the hacked worker, whose attacker adds ports of its own to the bridge
 *   host3  an honest worker: `backup`, which the rule allows, and `report` on `private`
 *
 * The last cases reuse these hosts, to check whose containers a placement may stop.
 *
 * @suite ci
 * @tools docker iptables tcpdump
 * @safety
 */
import assert from 'node:assert/strict';
import { OVERLAY_INTERFACE_GROUP } from '../../../host/linux/interface-names.ts';
import { e2e } from '../../support/e2e.ts';
import {
  bootDockerHosts,
  connectHosts,
  inspect,
  problemsOn,
  removeContainers,
  waitNoProblems,
} from '../../support/lab/compose-hosts.ts';
import { testPlacementLimits } from '../../support/lab/placement-limits.ts';
import type { WholeHost } from '../../support/lab/whole-host.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';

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
  ip link add vethwe-${name} group ${OVERLAY_INTERFACE_GROUP} up type veth \
    peer name eth0 address ${mac} netns ${name}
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

  /** Runs pings on the hacked host, and returns how many of them a container has received. */
  async function attack(container: string, script: string): Promise<number> {
    const before = await countPings(home, container);
    assert.match(await hacked.ok(`${script} || true`), /\b[1-9]\d* packets transmitted/);
    return (await countPings(home, container)) - before;
  }
  /** Repeats the attacks on a host that may use every address, where each must succeed. */
  const controls: (() => Promise<number>)[] = [];
  async function assertFails(attempt: () => Promise<number>): Promise<void> {
    controls.push(attempt);
    assert.equal(await attempt(), 0, SAFETY_VIOLATION);
  }
  /** Runs a script behind a port of the attacker's, which exists only meanwhile. */
  const fromPort = (mac: string, cidr: string, script: string): string =>
    `${addPort('evil', mac, cidr)}; trap 'ip link delete vethwe-evil; ip netns delete evil' EXIT; ${script}`;
  /** Pings without ARP or NDP, so that the packets reach the home whatever it answers. */
  const ping = (to: string, mac: string, pace = '-c8 -i.2'): string =>
    `ip -n evil neigh replace ${to} lladdr ${mac} dev eth0; ip netns exec evil ping ${pace} -W1 ${to}`;
  const vaultMac = (await home.ok('docker exec vault cat /sys/class/net/ethwe0/address')).trim();
  const poseAs = (cidr: string, script: string) =>
    attack('vault', fromPort('02:00:00:00:00:09', cidr, script));

  await t.test("a worker's container starts only after the command in its error", async () => {
    const error = await honest.ok(`${CREATE}; ! ${run('private', 'report')} 2>&1`);
    await home.ok(/'(weave grant .*?)'/.exec(error)?.[1] ?? assert.fail(error));
    await honest.ok('docker start report');
    await waitForPing(honest, 'report', 'db');
  });

  await t.test("a network's grant does not cover the names of an admin's containers", async () => {
    const service = (name: string, container: string): string =>
      `docker run -d --stop-signal KILL --net private --name ${container} --network-alias ${name} \
        -l com.docker.compose.project=shop -l com.docker.compose.service=${name} \
        -l com.docker.compose.container-number=1 busybox`;
    await home.ok(service('api', 'shop-api-1'));
    const [id] = await Promise.all([
      honest.ok(service('api', 'shop-api-1')),
      honest.ok(run('private', 'db')),
    ]);
    await waitForPing(home, 'app', id.slice(0, 12));
    const count = async (name: string) =>
      (await home.ok(`docker exec app nslookup -type=a ${name}`)).match(/\b10\.[\d.]+/g)?.length;
    const names = ['api', 'shop-api-1', 'api.shop.weave.local', 'shop-api-1.weave.local'];
    for (const name of ['db', ...names]) assert.equal(await count(name), 1, SAFETY_VIOLATION);
    await home.ok('weave grant host3 api.shop');
    for (const name of names)
      await waitFor(`the replica of ${name}`, SOON_MS, async () => (await count(name)) === 2);
    assert.equal(await count('db'), 1, SAFETY_VIOLATION);
    assert.match(JSON.stringify(await problemsOn(honest)), /'weave grant host3 db'/);
    await honest.ok('docker rm -f db shop-api-1');
  });

  await t.test('a rule grants its names to the workers that run them', async () => {
    await waitForPing(home, 'vault', 'backup');
    assert.match(await home.ok('weave allow backup vault'), /granted .*: backup on host3\n/);
    await waitForPing(honest, 'backup', 'vault');
    await waitNoProblems(hosts);
  });

  await t.test('cannot join a closed network, or broadcast into it', async () => {
    for (const mac of [macOf(db), 'ff:ff:ff:ff:ff:ff'])
      await assertFails(() =>
        attack('db', fromPort(macOf(intruder), `${intruder}/24`, ping(db, mac, '-c12 -i.2'))),
      );
    const { message } = await waitFor('the warning', SOON_MS, async () =>
      (await problemsOn(home)).find(({ code }) => code === 'grant-missing'),
    );
    assert.match(message, /^host2 keeps sending .* network:private/);
  });

  await t.test("cannot use the address of a rule's source, in either family", async () => {
    const ipv6Of = async (host: WholeHost, name: string) =>
      /inet6 (fd[^/]+)/.exec(await host.ok(`${within(name)} ip -6 addr`))?.[1] ?? assert.fail();
    const [backup6, vault6] = [await ipv6Of(honest, 'backup'), await ipv6Of(home, 'vault')];
    await assertFails(() => poseAs(`${backup}/12`, ping(vault, vaultMac)));
    await assertFails(() => poseAs(`${backup6}/108`, ping(vault6, vaultMac)));
  });

  await t.test("cannot take a rule's name, or that of an admin's container", async () => {
    await hacked.ok(`${run('weave', 'backup')}; ${run('weave', 'wiki')}`);
    const impostor = await addressOf(hacked, 'backup', 'weave');
    await waitFor('the trace to name the grant', SOON_MS, async () =>
      /host2 has no grant for backup/.test(
        await home.ok(`weave trace ${impostor} vault 22 || true`),
      ),
    );
    await assertFails(() => attack('vault', `${within('backup')} ping -c3 -i.2 -W1 ${vault}`));
    const answers = await home.ok(`for name in backup wiki backup.weave.local wiki.weave.local
      do docker exec vault nslookup -type=a $name; done`);
    assert.equal(answers.match(/^Address: 10\./gm)?.length, 4, `${SAFETY_VIOLATION}: ${answers}`);
    assert.match(JSON.stringify(await problemsOn(hacked)), /weave grant host2 backup wiki/);
  });

  await t.test("cannot answer for a private network's name from another network", async () => {
    await home.ok('docker network connect weave app');
    const id = await hacked.ok('docker run -d --net weave --network-alias db --name decoy busybox');
    await waitFor('the decoy', SOON_MS, () =>
      home.ok(`docker exec app nslookup -type=a ${id.slice(0, 12)}`),
    );
    const answer = await home.ok('docker exec app nslookup -type=a db');
    assert.deepEqual(answer.match(/\b10\.[\d.]+/g), [db], SAFETY_VIOLATION);
  });

  await t.test("cannot read the home's own traffic by claiming a MAC address", async () => {
    const listen = `timeout 4 ip netns exec evil ping -b -i.01 192.168.77.255 >/dev/null 2>&1 &
      timeout 4 tcpdump -lni vethwe-tap icmp and host ${db} 2>&1 || true`;
    await assertFails(async () => {
      await waitForPing(home, 'app', 'db');
      const [captured] = await Promise.all([
        hacked.ok(fromPort(macOf(db), '192.168.77.1/24', listen)),
        home.ok(`${within('app')} ping -c20 -i.2 -W1 ${db} || true`),
      ]);
      return Number(/^(\d+) packets? captured/m.exec(captured)?.[1]);
    });
  });

  await t.test(
    "a source's address stays guarded while its host is down, and after a crash",
    async () => {
      await honest.ok('weave stop');
      await home.ok(`kill -9 $(weave report -f '{{.WeaveNet.pid}}')`);
      const [received] = await Promise.all([
        poseAs(`${backup}/12`, ping(vault, vaultMac, '-c500 -i.01')),
        home.ok('weave launch'),
      ]);
      assert.equal(received, 0, SAFETY_VIOLATION);
      await honest.ok('weave launch');
    },
  );

  await t.test('withdrawing a grant cuts a running container off', async () => {
    await waitForPing(honest, 'report', db);
    await home.ok('weave grant --remove host3 network:private');
    const before = await countPings(home, 'db');
    await honest.ok(`! docker exec report ping -c2 -W1 ${db}`);
    assert.equal(await countPings(home, 'db'), before, SAFETY_VIOLATION);
    assert.match(JSON.stringify(await problemsOn(honest)), /weave grant host3 network:private/);
  });

  await t.test('each attack succeeds once the worker has every grant', async () => {
    await home.ok("weave grant host2 '*'");
    for (const [index, attempt] of controls.entries())
      assert.ok((await attempt()) > 0, `attack ${index}`);
  });
  await testPlacementLimits(t, home, honest);
  await removeContainers(hosts);
});
