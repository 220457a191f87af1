/**
 * Tests replacing a running router with --take-over. The bridge, TAP device and workloads are kept,
 * local traffic is unaffected, and traffic between hosts resumes.
 *
 *   near, w1 ── [h1 replaced] 198.51.100.1 ── switch ── 198.51.100.2 [h2] ── w2
 */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import {
  attachWorkloadPerHost,
  e2e,
  e2eOnEitherPath,
  PASSWORD,
  startMesh,
} from '../../support/e2e.ts';
import { fasterClock } from '../../support/fakes/fast-clock.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { PingStream, pingArguments } from '../../support/traffic/ping-stream.ts';
import { waitFor } from '../../support/wait.ts';

const RESUME_LIMIT_MS = 60_000;

const startPing = (from: Workload, to: string, label: string): PingStream =>
  new PingStream(from.host.lab.start(from.netns, pingArguments(to), { label }));

/**
 * Returns the interface indexes of the bridge and TAP device, which change if either is recreated.
 */
async function deviceNumbers(host: Host): Promise<string[]> {
  const links = await host.lab.exec(host.netns, ['ip', '-o', 'link', 'show']);
  return links.stdout.match(/^\d+: (?:weave|vethwe-tap):/gm) ?? [];
}

e2eOnEitherPath(
  '--take-over replaces a running router without interrupting local traffic',
  [],
  async (lab, t) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    await startMesh(hosts, { password: PASSWORD });
    const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
    const near = await Workload.attach(h1, 'near', '10.40.0.9/16');
    await waitFor('first reply', RESUME_LIMIT_MS, () => w1.reaches(w2.address));
    const before = await deviceNumbers(h1);
    assert.equal(before.length, 2);
    const far = startPing(w1, w2.address, 'ping-far');
    const local = startPing(near, w1.address, 'ping-local');
    await waitFor('pings', RESUME_LIMIT_MS, () => far.answered().length > 10);

    const old = h1.router;
    assert.ok(old !== null);
    h1.spawnRouter({ password: PASSWORD, peers: [h2.address], args: ['--take-over'] });
    assert.equal(await old.ended, 4);
    const atEnd = far.answered().at(-1) ?? 0;
    await waitFor('replies after the hand-over', RESUME_LIMIT_MS, () => {
      return (far.answered().at(-1) ?? 0) > atEnd + 10;
    });
    const readiness = await waitFor('readiness', RESUME_LIMIT_MS, async () => {
      const answer = await h1.api('GET', '/readyz');
      return answer.status === 200 ? answer.body : null;
    });
    assert.equal(readiness, 'ok: receiving heartbeats over 1 connection\n');
    far.stop();
    local.stop();
    t.diagnostic(`between hosts: no reply for ${far.longestPauseMs()} ms`);
    assert.deepEqual(await deviceNumbers(h1), before, 'bridge and TAP device are the same');
    assert.equal(local.longestLossMs(), 0, 'no local traffic was lost');
    assert.equal((await h1.report()).Router.Name, h1.name);
  },
);

/** A preload script that suspends a new router when it is about to stop the old data plane. */
const STALL_SCRIPT = `
  import { Socket } from 'node:net';
  const { connect } = Socket.prototype;
  Socket.prototype.connect = function (...args) {
    connect.apply(this, args);
    if (args.flat()[0].path?.endsWith('.old')) {
      this.write = () => process.kill(process.pid, 'SIGSTOP');
    }
    return this;
  };`;

e2e(
  'the old router forwards until its successor is ready, and survives its death',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    await startMesh(hosts, { password: PASSWORD });
    const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
    await waitFor('first reply', RESUME_LIMIT_MS, () => w1.reaches(w2.address));
    const ping = startPing(w1, w2.address, 'ping');
    const old = h1.router;
    assert.ok(old !== null);
    const script = join(lab.folder, 'stall.mjs');
    writeFileSync(script, STALL_SCRIPT);
    const options = { password: PASSWORD, peers: [h2.address], args: ['--take-over'] };
    const stalled = h1.spawnRouter({ ...options, env: { NODE_OPTIONS: `--import=${script}` } });
    await waitFor('the successor to stall', RESUME_LIMIT_MS, () =>
      /^State:\sT/m.test(readFileSync(`/proc/${stalled.pid}/status`, 'utf8')),
    );
    const stalledAtMs = Date.now();
    await waitFor(
      'replies during the stall',
      RESUME_LIMIT_MS,
      () => ping.countSince(stalledAtMs) > 5,
    );
    assert.equal(ping.longestLossMs(), 0);

    stalled.kill('SIGKILL');
    h1.router = old;
    await waitFor('the old router to be ready again', RESUME_LIMIT_MS, () =>
      /died during the take-over.*\bready\b/s.test(readFileSync(old.logPath, 'utf8')),
    );
    await waitFor('a reply after the restart', RESUME_LIMIT_MS, () => w1.reaches(w2.address));

    h1.spawnRouter(options);
    assert.equal(await old.ended, 4, 'a later take-over succeeds');
    await waitFor('a reply after the take-over', RESUME_LIMIT_MS, () => w1.reaches(w2.address));
  },
);

/**
 * Settings that would disconnect the host, with the expected log message. A different IPAM range or
 * an unavailable listener is harmless, so neither is listed.
 */
const WRONG: readonly (readonly [string, { password?: string; more?: string[] }, RegExp])[] = [
  ['password', { password: 'another password' }, /do the passwords of both ends differ/],
  ['cipher', { more: ['--cipher=chacha20-poly1305'] }, /no cipher in common/],
  ['port', { more: ['--port=7000'] }, /the other hosts connect to port 6783/],
];

e2e('--take-over is aborted if the new router has a wrong setting', [], async (lab) => {
  const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
  const [h1, h2] = hosts;
  const args = ['--ipalloc-range=10.40.0.0/16', '--no-expose', '--cipher=aes-256-gcm'];
  await startMesh(hosts, { password: PASSWORD, args });
  const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  await waitFor('first reply', RESUME_LIMIT_MS, () => w1.reaches(w2.address));
  const ping = startPing(w1, w2.address, 'ping-wrong');
  const right = h1.router;
  for (const [name, setting, reason] of WRONG) {
    const { password = PASSWORD, more = [] } = setting;
    const wrong = h1.spawnRouter({
      password,
      peers: [h2.address],
      env: fasterClock(3),
      args: [...args, '--take-over', '--no-dns', ...more],
    });
    assert.equal(await wrong.ended, 1, name);
    const log = readFileSync(wrong.logPath, 'utf8');
    assert.match(
      log,
      /code=trial-failed error="take-over aborted, and the current router keeps running: /,
    );
    assert.match(log, reason);
    assert.ok(right?.running());
  }
  h1.router = right;
  ping.stop();
  assert.equal(ping.longestLossMs(), 0);
  assert.equal((await h1.api('GET', '/readyz')).status, 200);
});

e2e('a second router without --take-over exits without affecting the first', [], async (lab) => {
  const [h1] = switchedHosts(lab, 1).hosts as [Host];
  await h1.startRouter({ password: PASSWORD });
  const first = h1.router;
  // With no peers, readiness depends on a probe frame through the TAP device.
  await waitFor('readiness', RESUME_LIMIT_MS, async () => {
    return (await h1.api('GET', '/readyz')).status === 200;
  });
  assert.equal((await h1.api('GET', '/livez')).body, 'ok\n');
  const second = h1.spawnRouter({ password: PASSWORD });
  assert.equal(await second.ended, 1);
  assert.match(readFileSync(second.logPath, 'utf8'), /code=state-in-use/);
  assert.equal((await h1.api('GET', '/status')).status, 200);
  h1.router = first;
  // Retry, because the router brings the device back up every few seconds.
  const refusal = await waitFor('the readiness check to fail', RESUME_LIMIT_MS, async () => {
    lab.ip(h1.netns, ['link set vethwe-tap down']);
    const answer = await h1.api('GET', '/readyz');
    return answer.status === 503 ? answer.body : null;
  });
  assert.equal(refusal, 'there are no peers, and the TAP device probe failed\n');
  assert.equal(await h1.stopRouter(), 0);
  // With no router running, --take-over starts normally.
  await h1.startRouter({ password: PASSWORD, args: ['--take-over'] });
});
