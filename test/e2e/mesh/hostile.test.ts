/**
 * Tests attacks from unauthenticated hosts, workloads and web pages, and checks that the password
 * is not leaked.
 *
 *   w1 ── [h1] ── switch ── [h2] ── w2
 *                   └── attacker 198.51.100.66
 *
 * @safety
 * @suite ci
 */
import assert from 'node:assert/strict';
import { existsSync, readdirSync, readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { WEAVER } from '../../support/bundles.ts';
import { attachWorkloadPerHost, e2e, PASSWORD, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { addAddresses, underlayAddresses } from '../../support/lab/underlay.ts';
import { agentIn, Workload } from '../../support/lab/workload.ts';
import { runSync } from '../../support/shell.ts';
import { underLoad, waitFor } from '../../support/wait.ts';

const GARBAGE_COUNT = 4_000;
/** Maximum growth of the router's resident memory during the flood. */
const ALLOWED_GROWTH_BYTES = 64 * 1024 * 1024;

function addAttackerHost(lab: Lab, switchNetns: string): string {
  const netns = lab.addNetns('stranger');
  lab.addVethPair({ netns: switchNetns, device: 'stranger' }, { netns, device: 'eth0' }, 1500);
  lab.ip(switchNetns, ['link set stranger master br0']);
  lab.ip(netns, addAddresses(underlayAddresses(66), 'eth0'));
  return netns;
}

e2e(
  'an unauthenticated client receives nothing that allows offline password guessing',
  [],
  async (lab) => {
    const { hosts, switchNetns } = switchedHosts(lab, 1);
    const [h1] = hosts as [Host];
    await h1.startRouter({ password: PASSWORD });
    const attackerNetns = addAttackerHost(lab, switchNetns);
    // Protocol 1 is refused after the header. Protocol 2 replies with a flag and public key, and
    // protocol 3 with a greeting.
    for (const [version, bytes] of [
      [1, 7],
      [2, 7 + 33],
      [3, 7 + 32],
    ]) {
      const args = [h1.address, '6783', `${version}`, `${underLoad(1500)}`] as const;
      const { received } = await agentIn<{ received: number }>(
        attackerNetns,
        30_000,
        'knock',
        ...args,
      );
      assert.equal(received, bytes, `protocol ${version}`);
    }
  },
);

e2e(
  'a flood of random data on TCP and UDP port 6783 does not disrupt the router',
  [],
  async (lab) => {
    const { hosts, switchNetns } = switchedHosts(lab, 2);
    const [h1] = hosts as [Host, Host];
    await startMesh(hosts, { password: PASSWORD });
    const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
    await waitFor('first reply', 5_000, () => w1.reaches(w2.address));
    const attackerNetns = addAttackerHost(lab, switchNetns);
    const before = h1.residentBytes();
    const logBefore = statSync(h1.router?.logPath ?? '').size;
    const flood = agentIn<{ tcp: number; udp: number }>(
      attackerNetns,
      180_000,
      ...(['garbage', h1.address, '6783', `${GARBAGE_COUNT}`, '1'] as const),
    );
    const during = await w1.ping(w2.address, { count: 50 });
    assert.ok(during.received >= 45, `too much loss during the attack: ${during.output}`);
    const { tcp, udp } = await flood;
    assert.ok(tcp > 100 && udp === GARBAGE_COUNT);
    assert.ok(h1.router?.running());
    const after = await w1.ping(w2.address, { count: 10 });
    assert.equal(after.received, 10, after.output);
    assert.ok(h1.residentBytes() - before < ALLOWED_GROWTH_BYTES);
    const logged = statSync(h1.router?.logPath ?? '').size - logBefore;
    assert.ok(logged < 1024 * 1024, `the log grew by ${logged} bytes`);
    const own = (await h1.connections()).filter((c) => c.State === 'established');
    assert.equal(own.length, 1);
  },
);

e2e(
  'GSO frames with tiny segment sizes are dropped without disrupting other workloads',
  [],
  async (lab) => {
    const { hosts } = switchedHosts(lab, 2);
    const [h1] = hosts as [Host, Host];
    await startMesh(hosts, { password: PASSWORD });
    const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
    await waitFor('first reply', 5_000, () => w1.reaches(w2.address));
    const attacker = await Workload.attach(h1, 'attacker', '10.40.1.66/16');
    await waitFor('a reply to the attacker', 5_000, () => attacker.reaches(w2.address));
    const { stdout } = await w2.exec(['cat', '/sys/class/net/ethwe/address']);
    for (const segmentBytes of ['1', '48']) {
      const attack = ['segments', 'ethwe', stdout.trim(), segmentBytes, '300'] as const;
      assert.deepEqual(await attacker.agentResult(30_000, ...attack), { sent: 300 });
      const others = await w1.ping(w2.address, { count: 10 });
      assert.ok(others.received >= 9, `${segmentBytes}-byte segments: ${others.output}`);
    }
    const { body } = await h1.api('GET', '/metrics');
    assert.match(body, /reason="segments-too-small"\} 300\n/);
    // The limit is a rate, which a router reaches only while it gets enough CPU time.
    await waitFor('the rate limit to drop small segments', 10_000, async () => {
      await attacker.agentResult(30_000, 'segments', 'ethwe', stdout.trim(), '48', '300');
      return /reason="segment-flood"\} [1-9]/.test((await h1.api('GET', '/metrics')).body);
    });
  },
);

/** Recursively lists the regular files in a directory, with their modes. */
function filesBelow(folder: string): { path: string; mode: number }[] {
  return readdirSync(folder, { recursive: true, encoding: 'utf8' })
    .map((name) => join(folder, name))
    .filter((path) => existsSync(path) && statSync(path).isFile())
    .map((path) => ({ path, mode: statSync(path).mode }));
}

async function assertSecretIsHidden(host: Host, secret: string): Promise<void> {
  const pages = ['/report', '/status', '/status/connections', '/status/peers', '/metrics'];
  for (const path of pages) {
    const { body } = await host.api('GET', path, '', { Accept: 'application/json' });
    assert.ok(!body.includes(secret), `${path} shows the password`);
  }
  const log = readFileSync(host.router?.logPath ?? '', 'utf8');
  assert.ok(!log.includes(secret), 'the log shows the password');
  for (const { path, mode } of filesBelow(host.folder)) {
    // Files that only their owner can read may contain secrets.
    if ((mode & 0o077) === 0) continue;
    assert.ok(!readFileSync(path, 'latin1').includes(secret), `${path} shows the password`);
  }
  const pids = runSync(['ip', 'netns', 'pids', host.netns]).split('\n').filter(Boolean);
  for (const pid of pids) {
    const cmdline = readFileSync(`/proc/${pid}/cmdline`, 'latin1');
    assert.ok(!cmdline.includes(secret), `the process list shows the password: ${cmdline}`);
  }
}

e2e(
  'the password does not appear in the API, logs, readable files or process list',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    await h1.startRouter({ password: PASSWORD });
    await h2.startRouter({ args: ['--password', PASSWORD], peers: [h1.address] });
    await h1.waitEstablished(h2);
    for (const host of hosts) await assertSecretIsHidden(host, PASSWORD);
    const socket = statSync(h1.socketPath);
    assert.equal(socket.mode & 0o777, 0o600, 'only root may use the control socket');
  },
);

e2e('the HTTP API rejects cross-origin requests from a browser', [], async (lab) => {
  const [h1] = switchedHosts(lab, 1).hosts as [Host];
  await h1.startRouter();
  const foreign = await h1.api('POST', '/connect', 'peer=198.51.100.9', {
    Origin: 'http://attacker.example',
    'Content-Type': 'application/x-www-form-urlencoded',
  });
  assert.equal(foreign.status, 403);
  assert.deepEqual((await h1.report()).Router.Targets ?? [], []);
  const bound = await lab.exec(h1.netns, [process.execPath, WEAVER, '--version']);
  assert.match(bound.stdout, /^weave /);
});
