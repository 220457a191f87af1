/**
 * Runs the files in examples/ with the real ansible-playbook and cloud-init, and restores the only
 * admin with the commands of docs/recovery.md. The test itself is Ansible's control node,
 * and the HTTPS server from which cloud-init downloads the package.
 *
 *   [host1] admin   [host2]   [host3]   [runner] cloud-init
 *      └───────────────┴─ bridge ┴─────────┘
 *                    192.0.2.100
 *
 * @suite explore
 * @tools aegis ansible openssl systemd-nspawn
 */
import assert from 'node:assert/strict';
import {
  cpSync,
  createReadStream,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { createServer } from 'node:https';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { Machine } from '../support/lab/machine.ts';
import { type Packages, providePackages } from '../support/lab/packages.ts';
import { requireTool } from '../support/requirements.ts';
import { SAFETY_VIOLATION } from '../support/safety.ts';
import { run, runOk } from '../support/shell.ts';
import { projectRoot } from '../support/vectors.ts';
import { waitFor } from '../support/wait.ts';

const DEADLINE_MS = 30_000;
const INTERVAL_MS = 500;
const PLAYBOOK_TIMEOUT_MS = 120_000;
const CONTROL_NODE = '192.0.2.100';
const TOKEN = /weave-[\w-]{54,}/;

/** Boots a machine with the address 192.0.2.`number`, on which `debian` can log in and use sudo. */
async function bootMachine(
  t: TestContext,
  { bridge }: Packages,
  number: number,
  publicKey: string,
): Promise<Machine | null> {
  const machine = await Machine.boot(t, { bridge, isCloudImage: true });
  await machine?.ok(`set -e
    systemd-id128 new > /etc/machine-id
    echo vm${number} > /etc/hostname; hostname vm${number}; echo 127.0.1.1 vm${number} >> /etc/hosts
    printf '[Match]\\nName=host0\\n[Network]\\nAddress=192.0.2.${number}/24\\n' \\
      > /etc/systemd/network/10-host0.network
    systemctl enable --now systemd-networkd
    useradd --create-home debian; echo 'debian ALL=(ALL) NOPASSWD:ALL' > /etc/sudoers.d/debian
    mkdir ~debian/.ssh; echo '${publicKey}' > ~debian/.ssh/authorized_keys
    /usr/lib/systemd/systemd-networkd-wait-online --interface host0`);
  return machine;
}

/** Runs the playbook in `folder`. Returns its output, and the changed tasks as `HOST: TASK`. */
async function runPlaybook(folder: string, { packages, deb }: Packages) {
  const { code, stdout, stderr } = await run(
    [
      ...['env', '--chdir', folder, 'ansible-playbook', '-vvv', '-i', 'inventory.ini'],
      ...['-e', `weave_package=${join(packages, deb)}`, 'playbook.yml'],
    ],
    {
      timeoutMs: PLAYBOOK_TIMEOUT_MS,
      env: {
        LC_ALL: 'C.UTF-8',
        ANSIBLE_HOME: join(folder, '.ansible'),
        ANSIBLE_REMOTE_USER: 'debian',
        ANSIBLE_PRIVATE_KEY_FILE: join(folder, 'key'),
        ANSIBLE_SSH_COMMON_ARGS: '-o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null',
        // A shared connection would outlive the reboot of its machine.
        ANSIBLE_SSH_ARGS: '',
        ANSIBLE_PIPELINING: 'true',
      },
    },
  );
  const output = `${stdout}${stderr}`;
  assert.doesNotMatch(output, TOKEN);
  const changed = stdout.split(/^TASK /m).flatMap((part) => {
    const task = /^\[(.*?)\]/.exec(part)?.[1];
    return [...part.matchAll(/^changed: \[(\w+)/gm)].map(([, host]) => `${host}: ${task}`);
  });
  return { code, output, changed: changed.sort() };
}

/** Serves the package as packages.example.com, with a certificate that the machine trusts. */
async function servePackage(t: TestContext, built: Packages, machine: Machine): Promise<void> {
  const name = 'packages.example.com';
  const key = join(built.packages, 'server.key');
  const cert = machine.fileOf('/usr/local/share/ca-certificates/packages.crt');
  await runOk([
    ...['openssl', 'req', '-x509', '-newkey', 'rsa:2048', '-nodes', '-subj', `/CN=${name}`],
    ...['-keyout', key, '-out', cert],
  ]);
  const server = createServer({ key: readFileSync(key), cert: readFileSync(cert) }, (_, response) =>
    createReadStream(join(built.packages, built.deb)).pipe(response),
  );
  t.after(() => void server.close());
  server.listen(443, CONTROL_NODE);
  // The lab has no Debian mirror, and the image already has the package's dependencies.
  await machine.ok(`set -e; unset TMPDIR
    update-ca-certificates; echo ${CONTROL_NODE} ${name} >> /etc/hosts; : > /etc/apt/sources.list`);
}

/** Returns the command of the guide that starts with `prefix`. */
function commandFromGuide(prefix: string): string {
  const lines = readFileSync(join(projectRoot, 'docs/recovery.md'), 'utf8').split('\n');
  const line = lines.find((text) => text.startsWith(`host1# ${prefix}`));
  assert.ok(line !== undefined, prefix);
  return line.slice('host1# '.length);
}

const eventually = (machine: Machine, command: string): Promise<string> =>
  waitFor(command, DEADLINE_MS, () => machine.ok(command), INTERVAL_MS);

const fetchFromHost3 = (port: number): string =>
  `curl --silent --show-error --max-time 3 http://host3.weave.local:${port}/`;

/** Checks that `allowed` reaches the port on host3, and that `denied` does not. */
async function assertAccess(port: number, allowed: Machine, denied: Machine): Promise<void> {
  await eventually(allowed, fetchFromHost3(port));
  assert.match(
    (await denied.sh(fetchFromHost3(port))).stderr,
    /timed out|Failed to connect/,
    SAFETY_VIOLATION,
  );
}

async function assertNoTokenInLogs(machine: Machine): Promise<void> {
  const logs = await machine.ok('journalctl --no-pager --all; cat /var/log/*.log');
  assert.doesNotMatch(logs, TOKEN);
}

test('the examples set up a network unattended', async (t) => {
  const tools = ['ansible-playbook', 'ssh-keygen', 'openssl'];
  const built = tools.every((tool) => requireTool(t, tool)) ? await providePackages(t) : null;
  if (built === null) return;
  await runOk(['ip', 'address', 'add', `${CONTROL_NODE}/24`, 'dev', built.bridge]);
  const folder = mkdtempSync(join(tmpdir(), 'weave-ansible-'));
  t.after(() => rmSync(folder, { recursive: true }));
  cpSync(join(projectRoot, 'examples/ansible'), folder, { recursive: true });
  await runOk(['ssh-keygen', '-q', '-t', 'ed25519', '-N', '', '-f', join(folder, 'key')]);
  const publicKey = readFileSync(join(folder, 'key.pub'), 'utf8');
  const [host1, host2, host3, runner] = await Promise.all(
    [1, 2, 3, 4].map((number) => bootMachine(t, built, number, publicKey)),
  );
  if (!host1 || !host2 || !host3 || !runner) return;
  const hosts = [host1, host2, host3];
  const serve = () => host3.ok('systemd-run python3 -m http.server --directory /srv 5432');
  const expectChanges = async (expected: readonly string[]): Promise<void> => {
    const { code, output, changed } = await runPlaybook(folder, built);
    assert.equal(code, 0, output.slice(-5000));
    assert.deepEqual(changed, expected.toSorted());
    if (expected.length === 0) assert.equal(output.match(/ changed=0 /g)?.length, hosts.length);
  };

  await t.test(
    'the playbook installs the package, joins the hosts and applies the rule',
    async () => {
      await expectChanges([
        ...[1, 2, 3].flatMap((n) => [
          `host${n}: Copy the package`,
          `host${n}: Install the package`,
        ]),
        'host1: Launch the router',
        'host2: Join the network',
        'host3: Join the network',
        'host1: Apply the rules',
      ]);
      await serve();
      await assertAccess(5432, host2, host1);
      for (const host of hosts) await eventually(host, 'weave doctor');
    },
  );

  await t.test('a second run changes nothing', () => expectChanges([]));

  await t.test('the playbook leaves no token in a log', async () => {
    for (const host of hosts) await assertNoTokenInLogs(host);
  });

  await t.test('the rule holds after a reboot, and a run changes nothing', async () => {
    await Promise.all(hosts.map((host) => host.reboot()));
    await serve();
    await assertAccess(5432, host2, host1);
    await expectChanges([]);
  });

  await host1.ok(commandFromGuide('(umask'));

  await t.test('editing the rule changes only the rule', async () => {
    writeFileSync(join(folder, 'rules.txt'), 'host1 host3:5432\n');
    await expectChanges(['host1: Apply the rules']);
    await assertAccess(5432, host1, host2);
  });

  await t.test('the playbook reports why a worker cannot join a reinstalled admin', async () => {
    await host1.ok(`set -e
      ip link set host0 down; weave reset --yes; dpkg --purge weave-net
      systemd-id128 new > /etc/machine-id`);
    await host1.reboot();
    const { code, output } = await runPlaybook(folder, built);
    assert.equal(code, 2);
    const errors = output.match(/^fatal: \[host2\][\s\S]*?^\}/gm)?.join('\n') ?? '';
    assert.match(errors, /in another network/);
  });

  await t.test('an admin that is restored from an old backup learns the new rule', async () => {
    await host1.ok('weave reset');
    await host1.ok(commandFromGuide('tar -x'));
    await host1.ok(commandFromGuide('weave launch'));
    await eventually(host1, 'weave doctor');
    await assertAccess(5432, host1, host2);
    await expectChanges([]);
  });

  await t.test('cloud-init joins a worker that boots before its admin', async () => {
    const example = readFileSync(join(projectRoot, 'examples/cloud-init/worker.yaml'), 'utf8');
    writeFileSync(runner.fileOf('/root/worker.yaml'), example);
    assert.match(await runner.ok('cloud-init schema --config-file /root/worker.yaml'), /^Valid/);

    const printed = await host1.ok(/weave join-token .*/.exec(example)?.[0] ?? 'false');
    const seed = runner.fileOf('/var/lib/cloud/seed/nocloud');
    mkdirSync(seed, { recursive: true });
    const userData = example.replace(/weave-REPLACE\S+/, TOKEN.exec(printed)?.[0] ?? '');
    writeFileSync(join(seed, 'user-data'), userData);
    writeFileSync(join(seed, 'meta-data'), 'instance-id: i-1\nlocal-hostname: runner\n');
    writeFileSync(join(seed, 'network-config'), 'config: disabled\n');
    await servePackage(t, built, runner);

    let booted = Promise.resolve();
    await host1.reboot(async () => {
      booted = runner.reboot();
      await eventually(runner, "grep 'Waiting for that host' /var/log/cloud-init-output.log");
      assert.doesNotMatch(await runner.ok('ps axeww'), TOKEN);
    });
    await booted;
    assert.match(await runner.ok('cloud-init status --wait --long'), /^status: done/m);
    await eventually(host2, 'ping -c 1 -W 1 runner.weave.local');
    assert.match(await host1.ok('weave status members'), /\(runner\) .* ephemeral/);
    await assertNoTokenInLogs(runner);
    await runner.ok('test ! -e /run/weave-join-token');
  });

  await t.test('that worker survives a reboot, and is removed when it powers off', async () => {
    await runner.reboot();
    await eventually(host2, 'ping -c 1 -W 1 runner.weave.local');
    await runner.sh('systemctl poweroff');
    await eventually(host1, "weave report | grep 'reason.: *.expired'");
    await eventually(host1, 'weave doctor');
  });
});
