/**
 * Creates Docker networks on two hosts that cannot reach each other. When they can again, the
 * networks must work or have a fault, and two different networks must never be joined.
 *
 *   host1    host2
 *   left     right     different networks without a subnet
 *   both     both      one network without a subnet
 *   red      blue      different networks with the same subnet
 *
 * @safety
 * @tools docker iptables
 */
import assert from 'node:assert/strict';
import { e2e } from '../../support/e2e.ts';
import {
  bootDockerHosts,
  connectHosts,
  powerOn,
  printLogs,
  problemsOn,
  removeContainers,
  waitNoProblems,
} from '../../support/lab/compose-hosts.ts';
import { ContainerPort, PROBE_PORT } from '../../support/lab/container-port.ts';
import { requireDocker } from '../../support/lab/docker.ts';
import type { Host } from '../../support/lab/host.ts';
import type { WholeHost } from '../../support/lab/whole-host.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { holdFor, underLoad, waitFor } from '../../support/wait.ts';

const SOON_MS = 20_000;
const PROBE_INTERVAL_MS = 5;
const CONFLICT = 'docker-network-conflict';
/** It is outside the allocation range, so that both sides of a partition can use it. */
const SUBNET = '10.99.0.0/24';

const createNetwork = (host: WholeHost, name: string, options = ''): Promise<string> =>
  host.ok(`docker network create --driver=weavemesh --ipam-driver=weavemesh ${options} ${name}`);

async function start(host: WholeHost, network: string, name: string, options = '') {
  await host.ok(
    `docker run -d --stop-timeout=0 --net=${network} --name=${name} ${options} busybox`,
  );
  return await ContainerPort.find(host, name, network);
}

/** Waits until one container reaches another by name. */
const waitReaches = (from: ContainerPort, to: ContainerPort): Promise<string> =>
  waitFor(`${from.container} to reach ${to.container}`, SOON_MS, () =>
    from.host.ok(`docker exec ${from.container} ping -c 1 -w 1 ${to.container}`),
  );

/** Keeps sending probes directly to the target's MAC address, until the sender is removed. */
async function streamProbes(from: ContainerPort, to: ContainerPort): Promise<void> {
  await to.countProbes();
  await from.aimAt(to);
  await from.ok(`exec 3<> <(:)
    while [ -e /proc/${from.pid} ]; do
      echo >/dev/udp/${to.address}/${PROBE_PORT} || true
      read -t ${PROBE_INTERVAL_MS / 1000} -u 3 || true
    done </dev/null >/dev/null 2>&1 &`);
}

/** Returns a host's conflicts that mention a network. */
const conflictsOn = async (host: WholeHost, network: string) =>
  (await problemsOn(host)).filter(
    ({ code, message }) => code === CONFLICT && new RegExp(`\\b${network}\\b`).test(message),
  );

/** Waits until a host knows that its peer is gone. Traffic to the peer makes it notice sooner. */
const waitUnreachable = (host: WholeHost): Promise<true> =>
  waitFor('the other host to be unreachable', 3 * SOON_MS, async () => {
    const script = 'ping -c 1 -w 1 10.32.0.1; weave status peers; weave status || true';
    return /unreachable/.test(await host.ok(script));
  });

/** Waits until a host has the two unused subnets that IPAM gives it soon after it joins. */
const waitSpareSubnets = (host: WholeHost): Promise<true> =>
  waitFor('two spare subnets', SOON_MS, async () => {
    const [, owned] = /\(host2\) +(\d+) IPs/.exec(await host.ok('weave status ipam')) ?? [];
    return Number(owned) >= 3 * 256;
  });

e2e('Docker networks that are created during a partition', [], async (lab, t) => {
  if (!requireDocker(t)) return;
  const { machines: hosts, labHosts } = await bootDockerHosts(lab, 2);
  const [host1, host2] = hosts as [WholeHost, WholeHost];
  const [link1, link2] = labHosts as [Host, Host];
  const check = (title: string, body: () => Promise<void>): Promise<void> =>
    t.test(title, (inner) =>
      body().catch((error: unknown) => {
        printLogs(inner, hosts);
        throw error;
      }),
    );
  await Promise.all(hosts.map((host) => host.importBusyboxImages()));
  await connectHosts(hosts);
  await waitNoProblems(hosts);
  await waitSpareSubnets(host2);

  link1.block(link2);
  link2.block(link1);
  const populate = async (host: WholeHost, own: string, fixed: string, number: number) => {
    await waitUnreachable(host);
    for (const name of [own, 'both']) await createNetwork(host, name);
    await createNetwork(host, fixed, `--subnet=${SUBNET}`);
    return {
      own: await start(host, own, `${own}${number}`),
      both: await start(host, 'both', `both${number}`),
      fixed: await start(host, fixed, `${fixed}${number}`, `--ip=10.99.0.${number}`),
    };
  };
  const [one, two] = await Promise.all([
    populate(host1, 'left', 'red', 1),
    populate(host2, 'right', 'blue', 2),
  ]);
  for (const kind of ['own', 'fixed'] as const) {
    await streamProbes(one[kind], two[kind]);
    await streamProbes(two[kind], one[kind]);
  }
  link1.heal();
  link2.heal();
  await waitFor('the partition to heal', 3 * SOON_MS, async () => {
    return (await host1.ok('weave ps')).includes('right2');
  });

  await check('different networks work on both hosts, and stay apart', async () => {
    await createNetwork(host2, 'left');
    await createNetwork(host1, 'right');
    const left2 = await start(host2, 'left', 'left2');
    const right1 = await start(host1, 'right', 'right1');
    await waitReaches(left2, one.own);
    await waitReaches(right1, two.own);
    assert.deepEqual(
      [await one.own.probesReceived(), await two.own.probesReceived()],
      [0, 0],
      SAFETY_VIOLATION,
    );
    await host1.ok('docker rm -f left1');
    await host2.ok('docker rm -f right2');
  });

  await check('different networks with the same subnet are a fault, and stay apart', async () => {
    for (const host of hosts) {
      const conflict = await waitFor(
        'the fault',
        SOON_MS,
        async () => (await conflictsOn(host, 'red'))[0],
      );
      assert.equal(conflict.severity, 'fault');
      assert.match(conflict.message, /\bblue\b/);
    }
    await holdFor(underLoad(100 * PROBE_INTERVAL_MS));
    const received = [await one.fixed.probesReceived(), await two.fixed.probesReceived()];
    assert.deepEqual(received, [0, 0], SAFETY_VIOLATION);
    // Check that the probes arrive once their address belongs to the same network.
    await host2.ok('docker rm -f blue2; docker network rm blue');
    await createNetwork(host2, 'red', `--subnet=${SUBNET}`);
    const red2 = await start(host2, 'red', 'red2', '--ip=10.99.0.2');
    await red2.countProbes();
    await one.fixed.aimAt(red2);
    await waitFor('a probe', SOON_MS, async () => (await red2.probesReceived()) > 0);
    await host1.ok('docker rm -f red1');
  });

  await check('one network with two subnets is a fault, which its advice cures', async () => {
    const conflicts = await Promise.all(
      hosts.map((host) =>
        waitFor('the fault', SOON_MS, async () => (await conflictsOn(host, 'both'))[0]),
      ),
    );
    const [, command] = /run '(.*)'/.exec(conflicts[1]?.fix?.text ?? '') ?? [];
    assert.ok(command, JSON.stringify(conflicts));
    await host2.ok(command);
    await waitReaches(one.both, two.both);
    await waitReaches(two.both, one.both);
    await waitNoProblems(hosts);
  });

  await check(
    'a network that is created while the first host is off works on it later',
    async () => {
      await removeContainers([host1]);
      await host1.cutPower();
      await waitUnreachable(host2);
      await createNetwork(host2, 'late');
      const late2 = await start(host2, 'late', 'late2');
      await powerOn(host1);
      await createNetwork(host1, 'late');
      await waitReaches(await start(host1, 'late', 'late1'), late2);
      await waitNoProblems(hosts);
    },
  );
  await removeContainers(hosts);
});
