/**
 * Tests that a founder's containers keep their Docker network when it hands the network over.
 *
 * @tools busybox docker iptables
 */
import assert from 'node:assert/strict';
import { e2e } from '../../support/e2e.ts';
import { bootClones, findTokens, roleOf } from '../../support/lab/clones.ts';
import { requireDocker } from '../../support/lab/docker.ts';
import { waitFor } from '../../support/wait.ts';

e2e("a founder's Docker network keeps working after the hand-over", [], async (lab, t) => {
  if (!requireDocker(t)) return;
  const [server, home] = await bootClones(lab, 2, '192.0.2.');
  await server.startDocker();
  await server.importBusyboxImages();
  await server.ok('mkdir -p /run/docker/plugins; weave launch');
  await server.ok(`docker network create -d weavemesh --ipam-driver weavemesh blog
    for name in web db; do docker run -d --name $name --network blog busybox; done`);
  const ping = () => server.ok('docker exec web ping -c 1 -W 1 db');
  await waitFor('the containers', 20_000, ping);

  const [token] = findTokens(await server.ok('weave join-token --hand-over'));
  await home.ok(`echo ${token} | weave join 192.0.2.1`);
  assert.equal(await roleOf(server), 'worker');
  assert.match(await home.ok('weave status members'), /blog/);
  await ping();
  await server.ok('docker run --rm --network blog busybox ping -c 1 -w 10 db');
  for (const host of [server, home]) assert.doesNotMatch(await host.ok('weave status'), /grant/);
});
