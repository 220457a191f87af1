/**
 * Tests containers created by the Weave Net 2 API proxy, whose entrypoint wrapper waits for the
 * overlay interface on every start. Also tests the warning about a leftover Weave Net 2 router
 * container that Docker would restart.
 *
 *   /w/w ── waits for ── ethwe <── attached by the v3 router
 *
 * @suite ci
 * @tools docker iptables
 */
import assert from 'node:assert/strict';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { e2e } from '../../support/e2e.ts';
import { DockerHost, IMAGE } from '../../support/lab/docker.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';

const SOON_MS = 30_000;
const WAITING = `#!/bin/sh
until ip link show ethwe > /dev/null 2>&1; do sleep 0.1; done
until [ -n "$(ip route show 224.0.0.0/4)" ]; do sleep 0.1; done
exec "$@"
`;

e2e(
  'containers created by the Weave Net 2 API proxy keep their addresses, and are attached every time they start',
  ['tar'],
  async (lab, t) => {
    const [host] = switchedHosts(lab, 1).hosts as [Host];
    await DockerHost.with(t, host, async (docker) => {
      const folder = join(host.folder, 'w');
      mkdirSync(folder);
      writeFileSync(join(folder, 'w'), WAITING, { mode: 0o755 });
      const former = ['-v', `${folder}:/w:ro`, '--entrypoint', '/w/w'];
      const program = [IMAGE, 'sh', '-c', 'ip -o -4 addr show dev ethwe; sleep 1000'];
      const start = (name: string, ...options: string[]) =>
        docker.ok('run', '-d', '--net=none', '--name', name, ...former, ...options, ...program);
      await start('any');
      await start('fixed', '-e', 'WEAVE_CIDR=10.2.1.4/24');
      await start('apart', '-e', 'WEAVE_CIDR=none');
      // Attach one container as Weave Net 2 did, so that it is running when the router starts.
      await start('running');
      const pid = (await docker.ok('inspect', '-f', '{{.State.Pid}}', 'running')).trim();
      const attach = `ip link add weave type bridge; ip link set weave up
        ip link add vethwepl${pid} mtu 1376 type veth peer name ethwe mtu 1376 netns ${pid}
        ip link set vethwepl${pid} master weave up
        nsenter -t ${pid} -n sh -ec 'ip address add 10.36.7.7/16 dev ethwe
          ip link set ethwe up; ip route add 224.0.0.0/4 dev ethwe'`;
      const attached = await lab.exec(host.netns, ['sh', '-ec', attach]);
      assert.equal(attached.code, 0, attached.stderr);
      // An image can supply its own /w/w, even in a volume. That must not get it attached.
      const impostors = { plain: [], volume: ['-v', '/w'] };
      for (const [name, volume] of Object.entries(impostors)) {
        const options = ['--net=none', '--name', name, '--entrypoint', '/w/w', ...volume];
        await docker.ok('create', ...options, ...program);
        await docker.ok('cp', `${folder}/.`, `${name}:/w`);
        await docker.ok('start', name);
      }
      // The image lacks this entrypoint, so the container is created but never started.
      const restarts = ['--restart=always', '--entrypoint', '/home/weave/weaver'];
      await docker.ok('create', '--net=none', '--name', 'weave', ...restarts, IMAGE, '--port');
      await host.startRouter({
        args: ['--ipalloc-range', '10.36.0.0/16', '--resolv-conf=', ...docker.routerArgs],
      });
      const addresses = async (name: string): Promise<readonly string[]> =>
        [...(await docker.ok('logs', name)).matchAll(/inet ([\d./]+)/g)].map(
          ([, cidr]) => `${cidr}`,
        );
      const expectStarts = (name: string, cidr: string, count: number): Promise<unknown> =>
        waitFor(`start ${count} of ${name}`, SOON_MS, async () => {
          const found = await addresses(name);
          assert.deepEqual([...new Set(found)], found.length === 0 ? [] : [cidr]);
          return found.length === count;
        });
      await expectStarts('running', '10.36.7.7/16', 1);
      await waitFor('the name of the running container', SOON_MS, async () =>
        /^running +10\.36\.7\.7 /m.test(await host.weaveOk('status', 'dns')),
      );
      assert.deepEqual(
        (await docker.exec('running', 'ip', '-4', 'addr', 'show', 'ethwe')).match(/inet \S+/g),
        ['inet 10.36.7.7/16'],
      );
      await docker.ok('restart', '--time=0', 'running');
      await expectStarts('running', '10.36.7.7/16', 2);
      await expectStarts('any', '10.36.0.1/16', 1);
      await expectStarts('fixed', '10.2.1.4/24', 1);
      await docker.ok('restart', '--time=0', 'any');
      await expectStarts('any', '10.36.0.1/16', 2);
      for (const name of ['apart', ...Object.keys(impostors)]) {
        assert.deepEqual(await addresses(name), [], name);
      }

      await host.weaveOk('detach', 'any');
      assert.match(await host.weaveOk('status'), /Weave Net 2 router.*"docker rm -f weave"/);
      await docker.ok('rm', '-f', 'weave');
      await waitFor('the warning to clear', SOON_MS, async () => {
        return !(await host.weaveOk('status')).includes('docker rm -f weave');
      });
      // The poll that cleared the warning also attaches waiting containers, but must skip the
      // detached one.
      await delay(2_000);
      assert.doesNotMatch(await docker.exec('any', 'ip', 'link'), /ethwe/);
      await docker.ok('restart', '--time=0', 'any');
      await waitFor('third start', SOON_MS, async () => (await addresses('any')).length === 3);
    });
  },
);
