/**
 * Tests installation, joining, rebooting and upgrading on two new servers. The servers download
 * everything from a web server that serves only a release directory. The test prints each command
 * with its keystroke count and duration. The installation commands come from
 * docs/development/releasing.md.
 *
 *   blue ── [p1] 192.0.2.1 ──┬── 192.0.2.2 [p2] ── green
 *                        192.0.2.80
 *                        web server
 *
 * @tools aegis apt-ftparchive busybox createrepo_c gpg rpm systemd-nspawn
 */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { reportDuration } from '../support/durations.ts';
import { Machine } from '../support/lab/machine.ts';
import { Newcomer } from '../support/lab/newcomer.ts';
import { buildNextVersion, providePackages } from '../support/lab/packages.ts';
import { newReleaseKey, publishRepository } from '../support/release-key.ts';
import { requireTool } from '../support/requirements.ts';
import { runOk } from '../support/shell.ts';
import { projectRoot } from '../support/vectors.ts';
import { waitFor } from '../support/wait.ts';

const DEADLINE_MS = 30_000;
const NAME_PROPAGATION_MS = 3_000;
const PING = 'ping -c 1 -W 2';
const WEB_SERVER = '192.0.2.80';
/** Interval between lines of the TCP test stream. */
const INTERVAL_MS = 20;
const TOOLS = ['busybox', 'gpg', 'apt-ftparchive', 'createrepo_c', 'rpm', 'rpmbuild'];

/**
 * Returns the installation command in docs/development/releasing.md that downloads with this
 * program.
 */
function installCommand(program: string): string {
  const text = readFileSync(join(projectRoot, 'docs/development/releasing.md'), 'utf8');
  const [line] = new RegExp(`^${program} .*ADDRESS$`, 'm').exec(text) ?? [];
  assert.ok(
    line !== undefined,
    `docs/development/releasing.md has no installation command with ${program}`,
  );
  return line.replaceAll('ADDRESS', `http://${WEB_SERVER}`);
}

/**
 * Starts a TCP stream of consecutive numbers between two workloads. Returns a function that stops
 * the stream, checks that no data was lost, and returns the longest pause in milliseconds.
 */
async function startStream(
  [from, to]: readonly [string, string],
  address: string,
): Promise<() => Promise<number>> {
  const start = (namespace: string, script: string) =>
    spawn('nsenter', [`--net=${namespace}`, 'busybox', 'sh', '-c', script]);
  const listener = start(to, 'exec busybox nc -l -p 5000');
  await waitFor('the listener', DEADLINE_MS, async () =>
    (await runOk(['nsenter', `--net=${to}`, 'ss', '-Hltn'])).includes(':5000'),
  );
  const count = `n=0; while busybox usleep ${INTERVAL_MS}000; do n=$((n+1)); echo $n; done`;
  const sender = start(from, `(${count}) | exec busybox nc ${address} 5000`);
  let text = '';
  let lastMs = performance.now();
  let pauseMs = 0;
  listener.stdout.on('data', (chunk) => {
    const nowMs = performance.now();
    pauseMs = Math.max(pauseMs, nowMs - lastMs);
    lastMs = nowMs;
    text += chunk;
  });
  await waitFor('the stream', DEADLINE_MS, () => text.length > 10);
  return async () => {
    const before = text.length;
    await waitFor('the stream to continue', DEADLINE_MS, () => text.length > before);
    assert.deepEqual([listener.exitCode, sender.exitCode], [null, null], 'the stream was cut');
    for (const child of [sender, listener]) child.kill();
    const numbers = text.split('\n').slice(0, -1);
    assert.deepEqual(
      numbers,
      numbers.map((_, index) => `${index + 1}`),
    );
    return Math.max(pauseMs, performance.now() - lastMs);
  };
}

test('two newly installed servers can reach each other, including after a reboot and an upgrade', async (t) => {
  if (!TOOLS.every((tool) => requireTool(t, tool))) return;
  const built = await providePackages(t);
  if (built === null) return;
  const { bridge, packages, deb } = built;
  const key = newReleaseKey(t);
  const site = join(packages, 'site');
  publishRepository(packages, site, key);
  await runOk(['ip', 'address', 'add', `${WEB_SERVER}/24`, 'dev', bridge]);
  const server = spawn('busybox', ['httpd', '-f', '-p', `${WEB_SERVER}:80`, '-h', site]);
  t.after(() => void server.kill());

  const p1 = await Machine.boot(t, { bridge });
  const p2 = await Machine.boot(t, { bridge });
  if (p1 === null || p2 === null) return;
  const machines = [
    ['p1', p1],
    ['p2', p2],
  ] as const;
  for (const [index, [name, machine]] of machines.entries()) {
    // Configure the network and hostname as an OS installer would. Both machines get the same
    // machine ID, like clones of one image. Remove the Debian mirror, which is unreachable.
    await machine.ok(`
      printf '[Service]\\nType=oneshot\\nExecStart=ip addr add 192.0.2.${index + 1}/24 dev host0\\n' \
        > /etc/systemd/system/cable.service
      printf 'ExecStart=ip link set host0 up\\n[Install]\\nWantedBy=multi-user.target\\n' \
        >> /etc/systemd/system/cable.service
      systemctl enable --now cable
      echo ${name} > /etc/hostname
      hostname ${name}
      printf '127.0.0.1\\tlocalhost\\n127.0.1.1\\t${name}\\n' > /etc/hosts
      echo 0123456789abcdef0123456789abcdef > /etc/machine-id
      rm /etc/apt/sources.list`);
  }
  const newcomer = new Newcomer();
  await newcomer.types(p1, 'p1', `umask 027; ${installCommand('curl')}`);
  await newcomer.types(p2, 'p2', installCommand('wget'));
  const launched = await newcomer.types(p1, 'p1', 'weave launch');
  assert.match(launched, /^This host is 10\.\d+\.\d+\.\d+, p1\.weave\.local\.$/m);
  const line = /echo \S+ \| weave join \S+/.exec(launched)?.[0] ?? '';
  const joined = await newcomer.pastes(p2, 'p2', line);
  assert.match(joined, /^Connected to p1, encrypted\.$/m);
  const last = joined.split('\n').at(-1) ?? '';
  const advice = /^This host is ([\d.]+), p2\.weave\.local\. Try: (ping p1\.weave\.local)$/.exec(
    last,
  );
  assert.ok(advice !== null, joined);
  // Run the suggested ping command, adding `-c` so that it exits.
  await newcomer.types(p2, 'p2', `${advice[2]} -c 1`);
  // Allow the name time to propagate, as it would while a user switches terminals.
  await waitFor('name of the newcomer', NAME_PROPAGATION_MS, async () => {
    return (await p1.sh('getent hosts p2.weave.local')).code === 0;
  });
  await newcomer.types(p1, 'p1', `${PING} p2.weave.local`);

  await Promise.all(machines.map(([name, machine]) => newcomer.reboots(machine, name)));
  const startedMs = performance.now();
  for (const [machine, other] of [
    [p1, 'p2'],
    [p2, 'p1'],
  ] as const) {
    await waitFor(`${other} after the reboot`, DEADLINE_MS, async () => {
      return (await machine.sh(`${PING} ${other}.weave.local`)).code === 0;
    });
  }
  const seconds = ((performance.now() - startedMs) / 1000).toFixed(1);
  // /etc/hosts may still contain the name from before the reboot, so the ping can succeed before
  // the name arrives by gossip.
  const status = await waitFor('p1 in the status of p2', DEADLINE_MS, async () => {
    const [hosts] = (await p2.ok('weave status')).match(/Hosts: [\s\S]*/) ?? [''];
    assert.match(hosts, /p1\.weave\.local\n/);
    return hosts;
  });
  assert.match(status, new RegExp(`${advice[1]} +p2\\.weave\\.local \\(this host\\)`));

  // Upgrade both hosts while their workloads exchange traffic.
  await p1.ok('ip netns add blue');
  await p2.ok('ip netns add green; weave attach green');
  const blue = (await p1.ok('weave attach blue')).trim();
  const namespaces = [p2.fileOf('/run/netns/green'), p1.fileOf('/run/netns/blue')] as const;
  await buildNextVersion(packages, deb);
  // Build the repository before starting the stream. The build blocks this process, which would be
  // measured as a pause in the stream.
  publishRepository(packages, site, key);
  const endStream = await startStream(namespaces, blue);
  for (const [name, machine] of machines) {
    // Pass -y because the test cannot answer apt's confirmation prompt.
    await newcomer.types(machine, name, 'apt update && apt upgrade -y');
    await waitFor('the new version', DEADLINE_MS, async () =>
      /Version: 9\./.test((await machine.sh('weave status')).stdout),
    );
    assert.equal(await machine.ok('systemctl show --value -p NRestarts weave'), '0\n');
    await waitFor('the connection afterwards', DEADLINE_MS, async () =>
      /established encrypted/.test(await machine.ok('weave status connections')),
    );
  }
  const pauseMs = await endStream();
  reportDuration('package-upgrade-pause', pauseMs);
  console.log(`${newcomer.protocol}
Both answer by name ${seconds} s after they have booted.
A TCP stream pauses for ${pauseMs.toFixed(0)} ms at most while both hosts are updated.`);

  // The join has handed the network over to p2, which must not lose it without a question.
  assert.match(await p2.ok('! apt purge -y weave-net 2>&1'), /weave reset --yes/);
  // apt discards input that is typed before it starts dpkg, so the answer is repeated.
  const declined = await p2.ok(
    "while sleep 1; do echo n; done | script -qc 'apt purge -y weave-net' /dev/null",
  );
  assert.match(declined, /anyway\? \[y\/N\].*Weave Net was not removed/s);
  assert.equal(await p2.ok('systemctl is-active weave'), 'active\n');

  // Purging the package must remove the bridge, the state and the /etc/hosts entries.
  await p1.ok('apt purge -y weave-net');
  assert.equal(await p1.ok('cat /etc/hosts'), '127.0.0.1\tlocalhost\n127.0.1.1\tp1\n');
  assert.equal((await p1.sh('ip link show weave')).code, 1, 'the bridge is gone');
  assert.equal((await p1.sh('ls /etc/weave /var/lib/weave')).code, 2, 'so are all files');

  // Install the RPM package on the same machine. rpm has its own package database.
  const rpm = readdirSync(packages).find((name) => name.endsWith('.rpm')) ?? '';
  await p1.install(['rpm', '--nodeps', '--install', join(packages, rpm)]);
  // Join tokens are single-use, so create a new token.
  const token = await p2.ok('weave join-token --replace p1');
  const again = /echo \S+ \| weave join \S+/.exec(token)?.[0] ?? '';
  assert.match(await p1.ok(`${again} 2>&1`), /^Joined the network/m);
  await waitFor('the connection', DEADLINE_MS, async () =>
    /established encrypted .*\(p2\)/.test(await p1.ok('weave status connections')),
  );
  assert.equal(await p1.ok('systemctl is-active weave'), 'active\n');
  await p1.install(['rpm', '--erase', 'weave-net']);
  assert.equal((await p1.sh('ip link show weave')).code, 1, 'the bridge is gone');
  assert.equal((await p1.sh('ls /usr/bin/weave /usr/lib/weave-net')).code, 2);
});
