/**
 * Places services whose ports, images or data depend on more than their own definitions. It runs
 * with the oldest and the newest Compose that we support.
 *
 * @tools docker iptables
 */
import assert from 'node:assert/strict';
import { installFromCondaForge } from '../../support/conda-forge.ts';
import { e2e } from '../../support/e2e.ts';
import {
  bootDockerHosts,
  connectHosts,
  createProject,
  installCompose,
  move,
  removeContainers,
  requireCompose,
} from '../../support/lab/compose-hosts.ts';
import { defaultEngineName } from '../../support/lab/docker-engines.ts';
import type { WholeHost } from '../../support/lab/whole-host.ts';
import { waitFor } from '../../support/wait.ts';

const IDLE = 'image: busybox, stop_signal: SIGKILL';

for (const version of ['2.26.0', '5']) {
  e2e(`Compose ${version}`, [], async (lab, t) => {
    const compose = requireCompose(t, version);
    if (compose === null) return;
    const { machines: hosts } = await bootDockerHosts(lab, 2);
    const [host1, host2] = hosts as [WholeHost, WholeHost];
    await host1.importBusyboxImages();
    await installCompose(host1, compose, []);
    await connectHosts(hosts, []);

    await t.test('a service that is also on a macvlan keeps its port and its route', async () => {
      const iot = createProject(host1, 'iot', {
        'compose.yaml': `
services:
  hub: { ${IDLE}, command: busybox httpd -f, ports: ['8082:80'], networks: [default, lan] }
  far: { ${IDLE} }
networks:
  lan: { driver: macvlan, driver_opts: { parent: iot }, ipam: { config: [{ subnet: 198.51.100.0/24 }] } }`,
      });
      await iot('ip link add iot up type veth peer name iot1; ip link set iot1 up');
      const look = async (): Promise<void> => {
        await waitFor('the port', 20_000, async () => {
          await host2.ok('bash -c ": </dev/tcp/192.0.2.1/8082"');
          return true;
        });
        assert.match(await iot('docker compose exec hub ip route'), /^default via 172\./m);
      };
      await iot('docker compose up -d');
      await look();
      await move(iot, 'host1=hub host2=far');
      await look();
      await iot('docker compose down; weave compose --remove');
    });

    await t.test("a service can be built from the image of another host's", async () => {
      const built = createProject(host1, 'built', {
        'compose.yaml': `
services:
  web:
    build: { context: ., dockerfile_inline: 'FROM base', additional_contexts: { base: 'service:db' } }
    command: [sleep, '600']
    stop_signal: SIGKILL
  db: { build: { context: ., dockerfile_inline: 'FROM busybox' } }`,
      });
      assert.match(await built('weave compose host1=web host2=db; docker compose config'), /web:/);
      // Older versions cannot build such a service on one host either.
      if (version !== '5' || defaultEngineName() === 'system') return;
      const [buildx] = installFromCondaForge('buildx', ['docker-buildx']);
      // This build of buildx does not know its version, which Compose checks.
      await built(`cat >/root/.docker/cli-plugins/docker-buildx <<'END'
#!/bin/sh
[ "$1" = docker-cli-plugin-metadata ] || exec ${buildx}/docker-buildx "$@"
echo '{"SchemaVersion":"0.1.0","Vendor":"Docker Inc.","Version":"v0.33.0"}'
END
        chmod +x /root/.docker/cli-plugins/docker-buildx; docker compose up -d`);
      const names = await built("docker ps -a --format '{{.Names}}'; docker compose down");
      assert.deepEqual(names.match(/built-\w+/g), ['built-web']);
    });

    await t.test('a volume is the same under another key, or as a directory', async () => {
      const files = createProject(host1, 'files', {});
      await files(
        'mkdir up; ln -s up link; docker volume create -o type=none -o o=bind -o device=$PWD/up old',
      );
      for (const [a, b, volumes] of [
        ['one', 'two', 'one: { name: uploads }, two: { name: uploads }'],
        ['one', './up', 'one: { driver_opts: { type: none, o: bind, device: /root/files/up } }'],
        ['one', './up', 'one: { name: old, external: true }'],
        ['./link/new', './up', ''],
      ]) {
        const yaml = `services: { a: { ${IDLE}, volumes: ["${a}:/h"] }, b: { ${IDLE}, volumes: ["${b}:/h:ro"] } }\nvolumes: { ${volumes} }`;
        const output = await files(
          `echo '${yaml}' >compose.yaml; ! weave compose host1=a host2=b 2>&1`,
        );
        assert.match(output, /a, b belong on one host/, yaml);
      }
    });
    await removeContainers(hosts);
  });
}
