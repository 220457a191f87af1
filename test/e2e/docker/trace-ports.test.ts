/**
 * Compares the verdict of `weave trace` with a real connection, for each kind of port that a member
 * can aim at on another host.
 *
 * @tools docker iptables
 */
import assert from 'node:assert/strict';
import { e2e } from '../../support/e2e.ts';
import {
  bootDockerHosts,
  connectHosts,
  removeContainers,
} from '../../support/lab/compose-hosts.ts';
import { requireDocker } from '../../support/lab/docker.ts';
import type { WholeHost } from '../../support/lab/whole-host.ts';
import { waitFor } from '../../support/wait.ts';

const SOON_MS = 20_000;
const SERVE = 'busybox busybox httpd -f -p 80';

e2e('weave trace agrees with real connections to the ports of another host', [], async (lab, t) => {
  if (!requireDocker(t)) return;
  const { machines: hosts } = await bootDockerHosts(lab, 2);
  const [host1, host2] = hosts as [WholeHost, WholeHost];
  await host2.importBusyboxImages();
  await connectHosts(hosts);
  const run = 'docker run -d --stop-timeout=0';
  await host2.ok(`set -e
    docker network create --driver=weavemesh --ipam-driver=weavemesh closed
    ${run} --name=open --net=weave -p 8001:80 -p 0.0.0.0:8002:80 ${SERVE}
    ${run} --name=inner --net=closed -p 8003:80 ${SERVE}
    ${run} --name=local -p 8004:80 ${SERVE}
    ${run} --name=attached -p 8005:80 ${SERVE}; weave attach attached
    busybox httpd -p 8006`);
  const succeeds = async (command: string): Promise<boolean> =>
    (await host1.ok(`${command} >/dev/null 2>&1; echo $?`)).trim() === '0';
  const connects = (name: string, port: number) =>
    succeeds(`timeout 3 bash -c "</dev/tcp/$(weave dns-lookup ${name} | head -1)/${port}"`);
  await waitFor('the containers', SOON_MS, () => connects('open', 80));
  await waitFor('the containers', SOON_MS, () => connects('attached', 80));
  const cases = [
    ...[8001, 8002, 8003, 8004, 8005, 8006, 6783].map((port) => ['host2', port] as const),
    ...['open', 'attached', 'inner'].map((name) => [name, 80] as const),
  ];
  const [real, traced] = [[], []] as [string[], string[]];
  for (const [name, port] of cases) {
    real.push(`${name}:${port} ${await connects(name, port)}`);
    traced.push(`${name}:${port} ${await succeeds(`weave trace host1 ${name} ${port}`)}`);
  }
  t.diagnostic(real.join(', '));
  assert.deepEqual(traced, real);
  assert.ok(real.includes('host2:8006 true') && real.includes('host2:6783 false'), `${real}`);
  await removeContainers(hosts);
});
