/**
 * Tests the service that `npm start` installs from a user's clone, with that user's Node and a
 * strict umask, until a package takes it over. The steps build on each other.
 *
 * @tools aegis systemd-nspawn
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { readPackageVersion } from '../../lib/core/io/package-file.ts';
import { Machine } from '../support/lab/machine.ts';
import { providePackages } from '../support/lab/packages.ts';
import { waitFor } from '../support/wait.ts';

const DEADLINE_MS = 60_000;
const VERSION = readPackageVersion(import.meta.url);
const CLONE = '/home/user/clone';
const LIST_FILES = 'find /usr /etc/systemd | sort';
const START_DOCKER = `for each in /sys/fs/cgroup /sys/fs/cgroup/*; do
    ! mountpoint -q $each || mount -o remount,bind,rw $each
  done
  systemctl start docker`;

/** Returns what `npm VERB` runs after it has built the clone. */
const npm = (verb: string): string => `umask 077; /home/user/node ${CLONE}/dist/scripts/${verb}.js`;

test('npm start installs a service that needs neither the clone nor its owner', async (t) => {
  const built = await providePackages(t);
  const host = built && (await Machine.boot(t, { ...built, hasProject: true }));
  if (built === null || host === null) return;
  const pid = () => host.ok('systemctl show --value -p MainPID weave');
  const unitState = () => host.ok('echo $(systemctl is-active weave; systemctl is-enabled weave)');
  const expectService = async (version: string): Promise<void> => {
    const report = await host.ok('weave report');
    const { Version, Router } = JSON.parse(report);
    assert.deepEqual([Version, Router.Encryption], [version, true]);
    assert.doesNotMatch(report, /"subject": ?"installation/);
    assert.equal(await unitState(), 'active enabled\n');
    await host.ok(`test /usr/lib/weave-net/lib/node -ef /proc/${(await pid()).trim()}/exe`);
  };
  await host.ok(`set -e; systemd-id128 new > /etc/machine-id
    umask 077; mkdir -p ${CLONE}/dist; cp /usr/bin/node /home/user; cd /opt/weave-net
    cp -r *.json *.md deploy docs examples spec ${CLONE}; ln -s $PWD/node_modules ${CLONE}
    cd dist; cp -r --parents cli router scripts features/dashboard workloads/cni ${CLONE}/dist
    echo 3.0.1 > ${CLONE}/dist/version; chown -hR 1000 /home/user`);
  const pristine = await host.ok(LIST_FILES);

  await t.test('the files belong to root, and every user can read them', async () => {
    assert.match(await host.ok(npm('start')), /^Installed .*[\s\S]*^Status: +weave status$/m);
    await expectService('3.0.1');
    const unsafe = '! -user root -o -type l -o -perm /022 -o ! -perm -004';
    assert.equal(await host.ok(`find /usr/lib/weave-net ${unsafe}`), '');
    assert.match(await host.ok('weave join-token'), /npm start -- join/);
  });

  await t.test(
    'a failed upgrade leaves the old router, also at a boot without the clone',
    async () => {
      const running = await pid();
      const { code, stderr } = await host.sh(`echo ${VERSION} > ${CLONE}/dist/version
      sed -i '1a if (process.argv.includes("--take-over")) process.exit(1);' ${CLONE}/dist/router/main.js
      ${npm('start')}`);
      assert.match(stderr, /previous version was restored/);
      assert.deepEqual([code, await pid()], [1, running]);
      await host.ok(`sed -i 2d ${CLONE}/dist/router/main.js; mv /home/user /home/moved`);
      await host.reboot();
      await expectService('3.0.1');
      await host.ok(`mv /home/moved /home/user; ${npm('start')}`);
      await expectService(VERSION);
    },
  );

  await t.test('npm stop leaves Docker nothing to wait for, but breaks no container', async () => {
    await host.ok(START_DOCKER);
    await waitFor('the network', DEADLINE_MS, () => host.ok('docker network inspect weave'));
    await host.ok(`tar -c /etc/passwd | docker import - image
      docker create --net=weave --name=app image true`);
    assert.match((await host.sh(npm('stop'))).stderr, /^Nothing was stopped/m);
    await expectService(VERSION);
    await host.ok(`docker rm app; ${npm('stop')}`);
    await host.reboot();
    assert.equal(await unitState(), 'inactive disabled\n');
    const docker = await host.ok(
      `${START_DOCKER}; docker network ls && journalctl -b -u docker -o cat`,
    );
    assert.doesNotMatch(docker, /weavemesh/);
    await host.ok(npm('start'));
    await expectService(VERSION);
  });

  await t.test('a purge keeps another program named weave', async () => {
    await host.ok(`${npm('stop')} --purge && echo TeX > /usr/bin/weave`);
    assert.match(await host.ok(npm('start')), /^Status: +\.\/weave status$/m);
    await host.ok(`${npm('stop')} --purge && grep TeX /usr/bin/weave && rm /usr/bin/weave`);
    assert.equal(await host.ok(LIST_FILES), pristine);
  });

  await t.test('a package takes over, and the clone then leaves its files alone', async () => {
    const identity = () => host.ok("weave report -f '{{.Router.Name}}'; cat /etc/weave/password");
    await host.ok(npm('start'));
    const before = await identity();
    await host.ok(`dpkg --install /mnt/${built.deb}`);
    await expectService(VERSION);
    assert.equal(await identity(), before);
    await host.ok(`echo 3.0.2 > ${CLONE}/dist/version; ${npm('start')}`);
    await expectService(VERSION);
    await host.ok(`${npm('stop')} --purge`);
    assert.equal(await host.ok('dpkg --verify weave-net'), '');
    await host.ok('dpkg --purge weave-net');
    assert.equal(await host.ok(LIST_FILES), pristine);
  });
});
