/**
 * Tests that containers keep their addresses, names and routes when they, the daemon or the router
 * restart.
 *
 * @tools docker iptables
 */
import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { sendContainerEngineRequest } from '../../../workloads/registry/container-engine-api.ts';
import { e2e } from '../../support/e2e.ts';
import { DockerHost } from '../../support/lab/docker.ts';
import type { Host } from '../../support/lab/host.ts';
import { getAddressOwners } from '../../support/lab/ipam.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';
import {
  findNic,
  pluginTest,
  RANGE,
  reaches,
  SOON_MS,
  waitForName,
  waitForNetwork,
} from './plugin-rig.ts';

pluginTest('an updater can recreate a container from its settings', async ({ docker }) => {
  await docker.ok('network', 'create', '--driver=weavemesh', '--ipam-driver=weavemesh', 'closed');
  for (const network of ['closed', 'weave']) {
    const [app, other] = [`app-${network}`, `other-${network}`];
    await docker.run(app, `--net=${network}`);
    const [{ Config, HostConfig, NetworkSettings }] = JSON.parse(await docker.ok('inspect', app));
    await docker.ok('rm', '-f', app);
    // Another container can take over the IP address, and with it the derived MAC address.
    await docker.run(other, `--net=${network}`);
    const address = await docker.addressOf(other, network);
    const NetworkingConfig = { EndpointsConfig: NetworkSettings.Networks };
    const { status, body } = await sendContainerEngineRequest(docker.socket, {
      method: 'POST',
      path: `/containers/create?name=${app}`,
      json: { ...Config, HostConfig, NetworkingConfig },
      timeoutMs: SOON_MS,
    });
    assert.equal(status, 201, body);
    await docker.ok('start', app);
    const macOf = async (name: string): Promise<string> => {
      const subnet = address.replace(/\d+$/, '0/24');
      return findNic(`/proc/${await docker.pidOf(name)}/ns/net`, subnet).mac;
    };
    assert.notEqual(await macOf(app), await macOf(other), SAFETY_VIOLATION);
    assert.ok(await reaches(docker, app, address), network);
    // Engines before Docker 25 ignore a copied MAC address, so the checks above cannot fail there.
    assert.equal(NetworkSettings.Networks[network].MacAddress, '');
  }
});

pluginTest('DNS leaves out starting, paused and stopping containers', async ({ host, docker }) => {
  const becomes = (...names: string[]) =>
    waitFor(`app to resolve to ${names}`, SOON_MS, async () => {
      const stdout = await host.weaveOk('dns-lookup', 'app');
      const wanted = await Promise.all(names.map((name) => docker.addressOf(name)));
      return `${stdout.trim().split('\n').sort()}` === `${wanted.sort()}`;
    });
  await host.weaveOk('expose');
  const check = ['--health-cmd=test -e /ready', '--health-interval=200ms'];
  await docker.run('c1', '--net=weave', '--net-alias=app', ...check, '--health-start-period=1h');
  await docker.run('c2', '--net=weave', '--net-alias=app', '--stop-signal=SIGWINCH');
  await waitForName(host, 'c2', await docker.addressOf('c2'));
  await becomes('c2');
  await docker.exec('c1', 'sh', '-c', ': > /ready');
  await becomes('c1', 'c2');
  await docker.ok('pause', 'c2');
  await becomes('c1');
  await docker.ok('unpause', 'c2');
  await becomes('c1', 'c2');
  // The process ignores its stop signal, and so keeps its names.
  await docker.ok('kill', '--signal=WINCH', 'c2');
  await becomes('c1');
  await docker.ok('restart', '-t', '0', 'c2');
  await becomes('c1', 'c2');
});

pluginTest(
  'containers keep their addresses and names when the container, router or Docker daemon restarts',
  async ({ host, docker, args }) => {
    await docker.run('c1', '--net=weave');
    await docker.run('c2', '--net=weave');
    const addresses = { c1: await docker.addressOf('c1'), c2: await docker.addressOf('c2') };
    const check = async (when: string): Promise<void> => {
      for (const [name, address] of Object.entries(addresses)) {
        assert.equal(await docker.addressOf(name), address, `${name} ${when}`);
        await waitForName(host, name, address);
      }
      assert.ok(await reaches(docker, 'c1', addresses.c2), when);
      assert.equal((await getAddressOwners(host)).size, 2, when);
    };
    await check('at first');
    await docker.ok('restart', '-t', '0', 'c1');
    await check('after restarting one container');
    // Start the containers in a different order. A container created in between must not take
    // either address.
    await docker.ok('stop', '-t', '0', 'c2', 'c1');
    await docker.run('c3', '--net=weave');
    assert.equal(await docker.addressOf('c3'), '10.36.0.3');
    await docker.ok('rm', '-f', 'c3');
    await docker.ok('start', 'c1', 'c2');
    await check('after stopping both containers');

    await host.stopRouter('SIGKILL');
    await host.startRouter({ args });
    await check('after a router restart');
    await docker.ok('restart', '-t', '0', 'c2');
    await check('after restarting the router and a container');

    await docker.stop();
    await docker.start();
    await check('after a dockerd restart');
    await docker.ok('restart', '-t', '0', 'c1');
    await check('after restarting dockerd and a container');

    // Restart the router while the container is stopped.
    await docker.ok('stop', '-t', '0', 'c1');
    await host.stopRouter();
    await host.startRouter({ args });
    await docker.ok('start', 'c1');
    await check('after a restart of the router while it was stopped');

    // `weave reset` also removes the Docker network that the router created.
    await host.weaveOk('reset');
    assert.doesNotMatch(await docker.ok('network', 'ls'), /weave/);
  },
);

pluginTest(
  'Compose replicas keep their addresses when they are replaced, and after a reboot',
  async ({ host, docker, args }) => {
    const create = ['network', 'create', '--driver=weavemesh', '--ipam-driver=weavemesh', 'shop'];
    const up = async (service: string): Promise<void> => {
      const labels = ['project=shop', `service=${service}`, 'container-number=1'];
      const flags = labels.map((label) => `--label=com.docker.compose.${label}`);
      await docker.run(service, '--net=shop', '--restart=always', '--stop-timeout=0', ...flags);
    };
    const services = ['db', 'app', 'web'];
    let prefix = '';
    const check = async (when: string): Promise<void> => {
      for (const [index, service] of services.entries()) {
        const address = await waitFor(`${service} ${when}`, SOON_MS, async () => {
          const found = await docker.addressOf(service, 'shop');
          return found.startsWith('10.') && found;
        });
        assert.equal(address, `${prefix}${index + 1}`, `${service} ${when}`);
        await waitFor(`the name of ${service} ${when}`, SOON_MS, async () => {
          const { body } = await host.api('GET', '/status/dns');
          return new RegExp(`^${service}\\.shop\\S* +${address} `, 'm').test(body);
        });
      }
    };
    await docker.ok(...create);
    for (const service of services) await up(service);
    prefix = (await docker.addressOf('db', 'shop')).replace(/\d+$/, '');
    await check('at first');

    await docker.ok('rm', '-f', ...services);
    await docker.ok('network', 'rm', 'shop');
    await docker.ok(...create);
    await docker.run('other', '--net=shop');
    for (const service of services.toReversed()) await up(service);
    await check('after replacing the containers and their network');

    await docker.run('sidecar', '--net=container:app', '--restart=always', '--stop-timeout=0');
    await host.stopRouter('SIGKILL');
    await docker.cutPower();
    await host.startRouter({ args });
    await docker.start();
    await check('after a power failure');
    await waitFor('the sidecar', SOON_MS, async () =>
      (await docker.exec('sidecar', 'ip', 'addr')).includes(`${prefix}2/24`),
    );
    assert.equal(await docker.pidOf('other'), '0', 'started without a restart policy');

    await docker.stop();
    await docker.start();
    await check('after a dockerd restart');
  },
  { liveRestore: false },
);

pluginTest(
  'containers get their multicast route back after a link flap, and lost names are reported',
  async ({ host, docker, args }) => {
    await docker.run('c1', '--net=weave', '--cap-add=NET_ADMIN');
    await docker.run('c2');
    const attached = (await host.weaveOk('attach', '--name', 'shop', 'c2')).trim();
    await waitForName(host, 'c1', await docker.addressOf('c1'));
    for (const state of ['down', 'up'])
      await docker.exec('c1', 'ip', 'link', 'set', 'ethwe0', state);
    await waitFor('the multicast route', 7_000, async () =>
      /^224\.0\.0\.0\/4 dev ethwe0/m.test(await docker.exec('c1', 'ip', 'route')),
    );

    const waitForWarnings = (count: number): Promise<string> =>
      waitFor(`${count} warnings about lost names`, 7_000, async () => {
        const { stdout } = await host.weave('status');
        return stdout.split('are missing from').length === count + 1 && stdout;
      });
    await host.stopRouter();
    await host.startRouter({ args });
    assert.doesNotMatch((await host.weave('status')).stdout, /are missing from/);
    await host.stopRouter();
    rmSync(join(host.folder, 'dbworkloads.json'));
    await host.startRouter({ args });
    const [, id = ''] = /'docker restart (\w+)'/.exec(await waitForWarnings(2)) ?? [];
    await docker.ok('restart', '-t', '0', id);
    await waitForName(host, 'c1', await docker.addressOf('c1'));
    await host.weaveOk('attach', '--name', 'shop', 'c2');
    await waitForName(host, 'shop', attached);
    await waitForWarnings(0);
    assert.equal((await getAddressOwners(host)).size, 2, 'an address has leaked');
  },
);

e2e(
  'containers with conflicting addresses are renumbered when their host joins another network',
  ['nsenter', 'tar', 'unshare'],
  async (lab, t) => {
    const [host, other] = switchedHosts(lab, 2).hosts as [Host, Host];
    await other.startRouter({ args: RANGE });
    const web = await Workload.join(other, 'web');
    await DockerHost.with(t, host, async (docker) => {
      await host.startRouter({ args: [...RANGE, ...docker.routerArgs] });
      await waitForNetwork(docker);
      await docker.run('c1', '--net=weave', '--net-alias=shop');
      assert.equal(await docker.addressOf('c1'), web.address);
      await host.weaveOk('connect', other.address);
      await host.waitEstablished(other);
      const now = await docker.addressOf('c1');
      assert.notEqual(now, web.address, SAFETY_VIOLATION);
      const { WeaveNet } = await host.report();
      assert.deepEqual(WeaveNet?.ipam?.renumbered, [`c1: ${web.address} -> ${now}`]);
      for (const name of ['c1', 'shop']) await waitForName(host, name, now);
      assert.ok(await reaches(docker, 'c1', web.address));
    });
  },
);
