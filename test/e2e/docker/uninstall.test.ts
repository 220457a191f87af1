/**
 * Uninstalls Weave Net from a host with Compose projects, and follows the advice that is printed.
 *
 * @tools docker iptables
 */

import assert from 'node:assert/strict';
import { DIST } from '../../support/bundles.ts';
import { e2e } from '../../support/e2e.ts';
import {
  bootDockerHosts,
  installCompose,
  removeContainers,
  requireCompose,
} from '../../support/lab/compose-hosts.ts';

const PROJECT = 'services: { db: { image: busybox, stop_signal: SIGKILL } }';

e2e('Compose projects run again after the advice of a purge', ['unshare'], async (lab, t) => {
  const compose = requireCompose(t);
  if (compose === null) return;
  const { machines } = await bootDockerHosts(lab, 1);
  const [host] = machines;
  assert.ok(host);
  try {
    await installCompose(host, compose, []);
    await host.importBusyboxImages();
    // The second project has an override of its own, to which ours is added. It is stopped.
    await host.ok(`set -e; weave launch; mkdir -p /srv/blog /srv/shop
      echo 'services: { db: { hostname: own } }' > /srv/shop/compose.override.yaml
      for name in blog shop; do
        cd /srv/$name; echo '${PROJECT}' > compose.yaml; weave compose host1=db default
        docker compose up -d
      done
      docker compose stop
      mkfifo /srv/fifo
      docker create --label com.docker.compose.project.config_files=/srv/fifo,/dev/zero busybox`);
    // A purge leaves the settings alone if it finds the package's program.
    const output = await host.ok(
      `rm /usr/bin/weave; ${process.execPath} ${DIST}/scripts/stop.js --purge 2>&1`,
    );
    assert.match(output, /^Removed the router/m);
    assert.doesNotMatch(output, /Kept \/etc/);
    const removals = output.match(/(?<=')rm [^']+/g) ?? [];
    assert.deepEqual(removals, ['rm /srv/blog/compose.override.yaml']);
    assert.match(output, /delete the section at the end of \/srv\/shop\/compose.override.yaml/);
    assert.match(output, /delete any COMPOSE_FILE line .* All of its services then run on this/);
    const [up] = /docker compose up[^']*/.exec(output) ?? [];
    const names = await host.ok(`set -e; ${removals.join('; ')}
      sed -i '/^---$/,$d' /srv/shop/compose.override.yaml
      for name in blog shop; do cd /srv/$name; ${up}; done
      docker ps --format '{{.Names}} {{.Networks}}' | sort`);
    assert.equal(names.trim(), 'blog-db-1 blog_default\nshop-db-1 shop_default');
  } finally {
    await removeContainers(machines);
  }
});
