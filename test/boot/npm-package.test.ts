/**
 * Tests the npm package on two booted machines: `server` installs the tarball with its own npm, and
 * `home` gets an installation from a Git URL. Neither has a clone. The steps build on each other.
 *
 * @tools git systemd-nspawn
 */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { Machine } from '../support/lab/machine.ts';
import { inOuterNetwork } from '../support/outer-network.ts';
import { requireTool, requireTun } from '../support/requirements.ts';
import { runOk } from '../support/shell.ts';
import { projectRoot } from '../support/vectors.ts';
import { waitFor } from '../support/wait.ts';

const DEADLINE_MS = 60_000;
const INSTALL_MS = 900_000;
const LIST_FILES = 'find /usr /etc/systemd -path /usr/local -prune -o -print | sort';

/**
 * Fills the directory `$2` from the files of the clone `$1`, and deletes the source of the packages.
 * The machines cannot reach a registry, so they get npm's cache.
 */
const PREPARE = `cd "$2"; export npm_config_audit=false npm_config_fund=false
  git init --quiet source
  git -C "$1" ls-files -z -co --exclude-standard | tar -cC "$1" --null -T - | tar -xC source
  git -C source add .; git -C source -c user.name=test -c user.email=test commit --quiet -m test
  npm install --global --prefix from-git "git+file://$2/source"
  npm pack --quiet ./source; mv weave-net-*.tgz first.tgz
  npm --prefix source pkg set version=9.0.0; npm pack --quiet ./source; mv weave-net-*.tgz next.tgz
  rm -rf source
  npm install --global --prefix unused --cache cache --ignore-scripts ./first.tgz
  printf 'offline=true\\nignore-scripts=true\\nregistry=%s\\n' "$(npm config get registry)" > npmrc
  cp -r "$(dirname "$(readlink -f "$(command -v npm)")")/.." npm; cp "$3" node; chmod -R a+rX .`;

const setUp = (name: string, index: number): string => `set -e
  printf '[Service]\\nType=oneshot\\nExecStart=ip addr add 192.0.2.${index}/24 dev host0
ExecStart=ip link set host0 up\\n[Install]\\nWantedBy=multi-user.target\\n' > /etc/systemd/system/cable.service
  systemctl enable --now cable; systemd-id128 new > /etc/machine-id
  echo ${name} > /etc/hostname; hostname ${name}
  ln -s /mnt/node /usr/local/bin; ln -s /mnt/npm/bin/npm-cli.js /usr/local/bin/npm
  cp -r /mnt/cache /root/.npm; cp /mnt/npmrc /root/.npmrc; echo prefix=/usr/local >> /root/.npmrc`;

test('the npm package installs, upgrades and removes the service', async (t) => {
  const tools = ['systemd-nspawn', 'debootstrap', 'nsenter', 'npm', 'git'];
  if (!requireTun(t) || !tools.every((tool) => requireTool(t, tool))) return;
  const packages = mkdtempSync(join(tmpdir(), 'weave-npm-'));
  t.after(() => rmSync(packages, { recursive: true }));
  const prepare = ['sh', '-ec', PREPARE, 'sh', projectRoot, packages, process.execPath];
  await runOk(inOuterNetwork(prepare), { timeoutMs: INSTALL_MS });
  await runOk(['ip', 'link', 'add', 'cable', 'up', 'type', 'bridge']);
  const server = await Machine.boot(t, { packages, bridge: 'cable' });
  const home = await Machine.boot(t, { packages, bridge: 'cable' });
  if (server === null || home === null) return;
  await server.ok(setUp('server', 1));
  await home.ok(`${setUp('home', 2)}; cp -r /mnt/from-git/* /usr/local`);
  const pristine = await server.ok(LIST_FILES);
  // The test machine's variables would override the machine's own settings.
  const asRoot = (command: string): string =>
    `env -i HOME=/root PATH=/usr/local/bin:/usr/sbin:/usr/bin sh -ec '${command}'`;
  const expectTraffic = async (): Promise<void> => {
    const address = await waitFor(
      'the name of the server',
      DEADLINE_MS,
      async () => (await home.ok(asRoot('weave dns-lookup server'))).split('\n')[0],
    );
    await waitFor('a reply', DEADLINE_MS, () => home.ok(`ping -c1 -W1 ${address}`));
  };

  await t.test('without root, it runs the demo, and names its own command', async () => {
    await server.ok(asRoot('npm install -g /mnt/first.tgz'));
    const asUser = 'setpriv --reuid=65534 --regid=65534 --clear-groups env HOME=/tmp';
    const output = await server.ok(asRoot(`${asUser} weave launch 2>&1`));
    assert.match(output, /sudo env "PATH=\$PATH" weave launch$/m);
    assert.match(output, /The demo has finished|That was only a demo/);
    assert.doesNotMatch(output, /npm start/);
  });

  await t.test('one host founds a network, and the other joins it', async () => {
    assert.match(await server.ok(asRoot('weave launch 2>&1')), /stays after 'npm rm -g'/);
    const invitation = await server.ok(asRoot('weave join-token --admin'));
    await home.ok(asRoot(/echo \S+ \| weave join \S+/.exec(invitation)?.[0] ?? 'false'));
    await expectTraffic();
  });

  await t.test('the next launch upgrades the service', async () => {
    await server.ok(asRoot('npm install -g /mnt/next.tgz; weave launch'));
    assert.match(JSON.parse(await server.ok(asRoot('weave report'))).Version, /^9\.0\.0\+m/);
    await expectTraffic();
  });

  await t.test('the service survives npm rm and a reboot, and can still be removed', async () => {
    await server.ok(asRoot('npm rm -g weave-net; rm /usr/local/bin/node'));
    await server.reboot();
    await expectTraffic();
    assert.match(await server.ok(asRoot('weave join-token')), /\| weave join /);
    await server.ok(asRoot('weave uninstall --yes'));
    assert.equal(await server.ok(LIST_FILES), pristine);
    await home.ok(
      asRoot('weave uninstall --yes; test ! -e /usr/lib/weave-net; test ! -e /etc/weave'),
    );
  });
});
