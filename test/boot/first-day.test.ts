/**
 * Follows the README on booted machines, from clones that belong to an ordinary user. No home
 * router forwards a port, both homes use the same LAN range, and the server's MTU is 1460.
 *
 *   [home] 192.168.1.5 ── NAT ──┬── NAT ── 192.168.1.6 [cabin]
 *                     198.51.100.10 [server]
 *
 * @tools systemd-nspawn
 */
import assert from 'node:assert/strict';
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import type { NetworkOverview } from '../../lib/api/network-overview.ts';
import { hostsBehindNat } from '../support/lab/homes.ts';
import { Lab } from '../support/lab/lab.ts';
import { Machine } from '../support/lab/machine.ts';
import { inOuterNetwork } from '../support/outer-network.ts';
import { requireTool, requireTun } from '../support/requirements.ts';
import { runOk } from '../support/shell.ts';
import { projectRoot } from '../support/vectors.ts';
import { waitFor } from '../support/wait.ts';

const DEADLINE_MS = 30_000;
const INTERVAL_MS = 1_000;
/** Without `offline`, npm would retry the download of Node.js for over a minute. */
const IN_CLONE =
  'export HOME=/root PATH=/home/node/bin:$PATH npm_config_offline=true; cd /home/clone;';

/** Copies the sources and Node, and does the downloads, because the machines have no Internet. */
const PREPARE_HOME_DIRECTORY = `cd "$1"; mkdir -p clone node/bin
  tar -cC "$2" --exclude='./.*' --exclude='./dist*' --exclude=node_modules . | tar -xC clone
  cp "$3" node/bin; cp -aL "$(dirname "$(realpath "$(command -v npm)")")/.." node/npm
  ln -s ../npm/bin/npm-cli.js node/bin/npm
  cd clone; npm install --omit=dev --no-save --no-audit --prefer-offline`;

/** Lists what an installation could leave behind, except in the system's own logs and caches. */
const LIST_MACHINE_STATE = `ip -brief link | cut -d' ' -f1 | cut -d@ -f1; ip rule; nft list tables
  cat /etc/hosts /etc/passwd /etc/group; systemctl list-units --all --no-legend 'weave*'
  find /etc /opt /usr/bin /usr/local | sort; find /run /tmp /usr /var -iname '*weave*' | sort`;

/** Connects a new bridge to a bridge of the lab, and boots a machine on it. */
async function bootAt(
  t: TestContext,
  lab: Lab,
  name: string,
  { netns, bridge, network }: { netns: string; bridge: string; network: string },
): Promise<Machine | null> {
  await runOk([
    'sh',
    '-ec',
    `ip link add ${name} up type bridge
    ip link add to-${name} up master ${name} type veth peer name ${name} netns ${netns}
    ip -n ${netns} link set ${name} up master ${bridge}`,
  ]);
  const machine = await Machine.boot(t, { bridge: name, packages: join(lab.folder, 'home') });
  await machine?.ok(`set -e
    systemd-id128 new > /etc/machine-id; echo ${name} > /etc/hostname; hostname ${name}
    echo '[Match]\nName=host0\n[Network]\n${network}' > /etc/systemd/network/10-host0.network
    systemctl enable --now systemd-networkd; rm /etc/apt/sources.list
    cp -a /mnt/* /home; chown -R 1000 /home/*`);
  return machine;
}

/** Returns the first command in a program's output that matches the pattern. */
function printedCommand(output: string, pattern: RegExp): string {
  const line = output.split('\n').find((each) => pattern.test(each.trim()));
  assert.ok(line !== undefined, `no command like ${pattern} in: ${output}`);
  return line.trim();
}

const type = (machine: Machine, command: string) => machine.ok(`${IN_CLONE} ${command} 2>&1`);

/** Waits until all hosts reach each other by name with full-size packets, and no view warns. */
async function expectHealthy(machines: Readonly<Record<string, Machine>>): Promise<void> {
  const check = async (machine: Machine): Promise<boolean> => {
    for (const name of Object.keys(machines))
      await machine.ok(`ping -c 1 -W 2 -s 3000 ${name}.weave.local`);
    const overview = await machine.ok('curl -sf http://127.0.0.1:6782/overview');
    const { summary, problems }: NetworkOverview = JSON.parse(overview);
    assert.deepEqual(problems, []);
    assert.match(summary.text, /^(Both|All 3) hosts are connected$/);
    assert.doesNotMatch(await machine.ok('weave status; weave doctor'), /warning|problems/i);
    return true;
  };
  for (const [name, machine] of Object.entries(machines))
    await waitFor(`a healthy network on ${name}`, DEADLINE_MS, () => check(machine), INTERVAL_MS);
}

async function expectOnlyAdminAtHome(home: Machine, server: Machine): Promise<void> {
  await expectHealthy({ home, server });
  const members = await home.ok('weave status members');
  assert.match(members, /\(home\).* admin /);
  assert.match(members, /\(server\).* worker /);
  assert.match((await server.sh('weave join-token')).stderr, /admin/);
  assert.equal((await server.sh('cat /etc/weave/password')).stdout, '');
}

test('the first day with a home machine and a rented server', async (t) => {
  const tools = ['systemd-nspawn', 'debootstrap'];
  if (!requireTun(t) || !tools.every((tool) => requireTool(t, tool))) return;
  const lab = Lab.forTest(t);
  const directory = join(lab.folder, 'home');
  mkdirSync(directory);
  const prepare = [PREPARE_HOME_DIRECTORY, 'sh', directory, projectRoot, process.execPath];
  await runOk(inOuterNetwork(['sh', '-ec', ...prepare]), { timeoutMs: DEADLINE_MS });
  const { homes } = hostsBehindNat(lab, ['strict', 'strict']);
  const inHome = (index: number) => ({
    netns: homes[index]?.router ?? '',
    bridge: 'lan',
    network: `Address=192.168.1.${5 + index}/24\nGateway=192.168.1.1`,
  });
  const home = await bootAt(t, lab, 'home', inHome(0));
  const cabin = await bootAt(t, lab, 'cabin', inHome(1));
  const server = await bootAt(t, lab, 'server', {
    netns: `${lab.prefix}-backbone`,
    bridge: 'br0',
    network: 'Address=198.51.100.10/24\nGateway=198.51.100.1\n[Link]\nMTUBytes=1460',
  });
  if (home === null || cabin === null || server === null) return;
  const machines = [home, server, cabin];
  const before = await Promise.all(machines.map((machine) => machine.ok(LIST_MACHINE_STATE)));
  const purge = async (): Promise<void> => {
    for (const [index, machine] of machines.entries()) {
      await type(machine, 'npm stop -- --purge --yes');
      const lines = (await machine.ok(LIST_MACHINE_STATE)).split('\n');
      const expected = before[index]?.split('\n');
      // The whole lists are too long for Node to show where they differ.
      assert.deepEqual([...new Set(lines).symmetricDifference(new Set(expected))], []);
      assert.deepEqual(lines, expected);
    }
  };

  await t.test('two commands make the server a worker if it comes first', async () => {
    const invitation = printedCommand(await type(server, 'npm start'), /^echo .* join /);
    await type(home, invitation);
    await expectOnlyAdminAtHome(home, server);
  });
  await t.test('a purge of the only admin asks first', async () => {
    const { stdout } = await home.sh(
      `${IN_CLONE} echo n | script -qc 'npm stop -- --purge' /dev/null`,
    );
    assert.match(stdout, /the only admin[\s\S]*nothing was changed/);
  });
  await t.test('a purge leaves nothing', purge);

  await t.test('three commands make the server a worker if the home comes first', async () => {
    const invitation = printedCommand(await type(home, 'npm start'), /^echo .* join /);
    const dialFromHome = async (): Promise<void> => {
      const command = await waitFor('the third command', DEADLINE_MS, async () =>
        printedCommand(await server.ok('cat /home/output'), /^weave connect /),
      );
      await type(home, command);
    };
    await Promise.all([type(server, `${invitation} > /home/output`), dialFromHome()]);
    await expectOnlyAdminAtHome(home, server);
  });
  await t.test('a host in another home joins through the server', async () => {
    await type(cabin, printedCommand(await type(home, 'weave join-token'), /^echo .* join /));
    await expectHealthy({ home, server, cabin });
  });
  await t.test('each host returns after a reboot, without its clone or Node', async () => {
    for (const machine of machines) {
      await machine.ok('mv /home /hidden');
      await machine.reboot();
      await expectHealthy({ home, server, cabin });
      await machine.ok('mv -T /hidden /home');
    }
  });
  await t.test('repeating npm start upgrades the router', async () => {
    for (const machine of machines) {
      await type(machine, `sed -i '/"version"/s/: .*/: "9.0.0",/' package.json; npm start`);
      assert.match(await machine.ok('weave status'), /Version: 9\.0\.0/);
    }
    await expectHealthy({ home, server, cabin });
  });
  await t.test('a purge leaves nothing after reboots and an upgrade', purge);
});
