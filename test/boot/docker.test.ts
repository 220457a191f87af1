/**
 * Tests the commands in docs/docker.md on booted machines that have the package and Debian's
 * Docker installed.
 *
 *   [p1] 192.0.2.1 ── bridge ── 192.0.2.2 [p2]
 *
 * @suite explore
 * @tools aegis busybox rpm systemd-nspawn
 */
import assert from 'node:assert/strict';
import { copyFileSync } from 'node:fs';
import { test } from 'node:test';
import { Machine } from '../support/lab/machine.ts';
import { providePackages } from '../support/lab/packages.ts';
import { requireTool } from '../support/requirements.ts';
import { waitFor } from '../support/wait.ts';

const DEADLINE_MS = 60_000;
/** Starts Docker with writable cgroups, as on a real host, and imports a minimal busybox image. */
const START_DOCKER = `
  for each in /sys/fs/cgroup /sys/fs/cgroup/*; do
    ! mountpoint -q $each || mount -o remount,bind,rw $each
  done
  systemctl start docker
  mkdir -p /run/image/bin; cd /run/image/bin; mv /root/busybox .; chmod +x busybox
  ln -s busybox sleep; ln -s busybox ping; tar -C /run/image -c . | docker import - busybox`;

test('containers on two hosts installed from the package reach each other by name', async (t) => {
  const built = requireTool(t, 'busybox') ? await providePackages(t) : null;
  if (built === null) return;
  const p1 = await Machine.boot(t, built);
  const p2 = await Machine.boot(t, built);
  if (p1 === null || p2 === null) return;
  for (const [index, machine] of [p1, p2].entries()) {
    copyFileSync('/bin/busybox', machine.fileOf('/root/busybox'));
    await machine.ok(`
      systemd-id128 new > /etc/machine-id; hostname p${index + 1}
      ip addr add 192.0.2.${index + 1}/24 dev host0; ip link set host0 up
      dpkg --install /mnt/${built.deb}`);
  }
  await p1.ok('weave launch');
  const token = await p1.ok('weave join-token');
  await p2.ok(/echo \S+ \| weave join \S+/.exec(token)?.[0] ?? '');
  for (const machine of [p1, p2]) {
    await machine.ok(START_DOCKER);
    await waitFor('network for containers', DEADLINE_MS, async () =>
      (await machine.ok('docker network ls')).includes('weavemesh'),
    );
  }
  await p1.ok('docker run -d --net=weave --name db busybox sleep 600');
  const ping = 'docker run --rm --net=weave busybox ping -c 3 db';
  assert.match(await p2.ok(ping), /3 packets transmitted, 3 packets received/);
});
