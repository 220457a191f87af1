/**
 * Runs a network like Mailcow's on two hosts: a subnet outside the allocation range, with fixed and
 * dynamic addresses.
 *
 * @suite release
 * @safety
 * @tools docker iptables
 */
import assert from 'node:assert/strict';
import { e2e } from '../../support/e2e.ts';
import {
  bootDockerHosts,
  connectHosts,
  removeContainers,
  waitNoProblems,
} from '../../support/lab/compose-hosts.ts';
import { ContainerPort } from '../../support/lab/container-port.ts';
import { requireDocker } from '../../support/lab/docker.ts';
import type { Host } from '../../support/lab/host.ts';
import type { WholeHost } from '../../support/lab/whole-host.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';

const SOON_MS = 20_000;
const CREATE =
  'docker network create --driver=weavemesh --ipam-driver=weavemesh --subnet=172.22.1.0/24';

async function start(host: WholeHost, name: string, options = '', network = 'mail') {
  await host.ok(
    `docker run -d --stop-timeout=0 --net=${network} --name=${name} ${options} busybox`,
  );
  return await ContainerPort.find(host, name, network);
}

const waitReaches = (from: ContainerPort, to: ContainerPort): Promise<string> =>
  waitFor(`${from.container} to reach ${to.container}`, SOON_MS, () =>
    from.host.ok(`docker exec ${from.container} ping -c 1 -w 1 ${to.container}`),
  );

e2e('a Docker subnet outside the allocation range', [], async (lab, t) => {
  if (!requireDocker(t)) return;
  const { machines: hosts, labHosts } = await bootDockerHosts(lab, 2);
  const [host1, host2] = hosts as [WholeHost, WholeHost];
  const [link1, link2] = labHosts as [Host, Host];
  await Promise.all(hosts.map((host) => host.importBusyboxImages()));
  await connectHosts(hosts);
  await Promise.all(hosts.map((host) => host.ok(`${CREATE} mail`)));
  const [web, db] = await Promise.all([start(host1, 'web'), start(host2, 'db')]);
  const smtp = await start(host1, 'smtp', '--ip=172.22.1.253');

  await t.test('fixed and dynamic addresses work by name across hosts', async () => {
    await Promise.all([waitReaches(web, db), waitReaches(db, smtp)]);
    await assert.rejects(start(host2, 'copy', `--ip=${smtp.address}`), /already in use/);
    await waitNoProblems(hosts);
  });

  await t.test('the network is closed to others', async () => {
    const outsider = await start(host2, 'outsider', '', 'weave');
    await web.countProbes();
    await outsider.aimAt(web);
    await outsider.probe(web.address);
    await waitReaches(db, web);
    assert.equal(await web.probesReceived(), 0, SAFETY_VIOLATION);
    await db.probe(web.address);
    await waitFor('a probe', SOON_MS, async () => (await web.probesReceived()) > 0);
  });

  await t.test('a subnet that overlaps docker_gwbridge is refused', async () => {
    await host1.ok(`${CREATE.replace('172.22', '172.18')} clash`);
    await assert.rejects(start(host1, 'clash', '', 'clash'), /conflicts with existing route/);
  });

  await t.test('the sides of a partition never use the same address', async () => {
    link1.block(link2);
    link2.block(link1);
    const [left, right] = await Promise.all([start(host1, 'left'), start(host2, 'right')]);
    const addresses = new Set([web, db, left, right].map(({ address }) => address));
    assert.equal(addresses.size, 4, SAFETY_VIOLATION);
    const copy = start(host2, 'late-copy', `--ip=${left.address}`);
    await assert.rejects(copy, /cannot reserve/, SAFETY_VIOLATION);
  });
  await removeContainers(hosts);
});
