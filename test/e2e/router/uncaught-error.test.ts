/**
 * Tests that an uncaught error stops no traffic, opens nothing, and leaves no trace in the state.
 *
 *   web, other ── [h1] ── switch ── [h2] ── db
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { reportDuration } from '../../support/durations.ts';
import { e2eOnEitherPath, PASSWORD } from '../../support/e2e.ts';
import { INJECTS_ERRORS } from '../../support/lab/crashes.ts';
import type { Host } from '../../support/lab/host.ts';
import { startNamed } from '../../support/lab/named-hosts.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { PingStream, pingArguments } from '../../support/traffic/ping-stream.ts';
import { waitFor, waitForProtection } from '../../support/wait.ts';

const RESTART_INTERVAL_MS = 60_000;

const readLog = (host: Host) => readFileSync(host.router?.logPath ?? '', 'utf8');
const countStarts = (host: Host) => readLog(host).match(/\d ready$/gm)?.length;

const readState = (host: Host) =>
  readdirSync(host.folder)
    .filter((name) => /^db.*\.(json|journal)$/.test(name))
    .map((name) => [name, readFileSync(join(host.folder, name), 'utf8')]);

e2eOnEitherPath('an uncaught error restarts the router behind its traffic', [], async (lab, t) => {
  lab.hasDns = true;
  const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
  await startNamed([h1, h2], { password: PASSWORD, env: INJECTS_ERRORS });
  const attach = (host: Host, name: string) => Workload.join(host, name, '--name', name);
  const [web, other] = [await attach(h1, 'web'), await attach(h1, 'other')];
  const db = await attach(h2, 'db');
  await h1.weaveOk('allow', 'web', 'db');
  await waitFor('a reply', 5_000, () => web.reaches(db.address));
  await waitForProtection('the rule', 5_000, async () => !(await other.reaches(db.address)));
  const startPing = ({ netns, label }: Workload) =>
    new PingStream(lab.start(netns, pingArguments(db.address), { label: `ping-${label}` }));
  const [allowed, denied] = [startPing(web), startPing(other)];
  await allowed.waitForReply();
  const addresses = [web, other, db].map(({ address }) => address);

  const assertRestarts = async (starts: number, deadlineMs: number) => {
    await waitFor('the successor', deadlineMs, () => countStarts(h2) === starts);
    await allowed.waitForReply();
    const status = await h2.weaveOk('status');
    assert.match(status, /Warning: the previous router crashed: internal error: an error that/);
    assert.doesNotMatch(status, /Fault|cannot be saved/);
    const { address } = await attach(h2, `later${starts}`);
    assert.ok(!addresses.includes(address), address);
    addresses.push(address);
  };

  const firstMs = performance.now();
  h2.router?.kill('SIGWINCH');
  await assertRestarts(2, 10_000);

  // The same error again must wait, and the router is read-only meanwhile.
  h2.router?.kill('SIGWINCH');
  const waitForFault = () =>
    waitFor('the fault', 5_000, async () =>
      /Fault: the router saves no changes until it restarts/.test(
        (await h2.weave('status')).stdout,
      ),
    );
  await waitForFault();
  const saved = readState(h2);
  assert.ok(saved.length >= 4, `${saved.map(([name]) => name)}`);
  const addName = () => h2.weave('dns-add', '10.36.0.250', '-h', 'unsaved.weave.local');
  const [name, attachment] = await Promise.all([
    addName(),
    h2.weave('attach', lab.addNetns('refused')),
  ]);
  for (const { code, stderr } of [name, attachment]) {
    assert.notEqual(code, 0);
    assert.match(stderr, /internal error, and restarts within a minute/);
  }
  await allowed.waitForReply();
  assert.deepEqual(readState(h2), saved);

  await assertRestarts(3, RESTART_INTERVAL_MS);
  assert.ok(performance.now() - firstMs >= RESTART_INTERVAL_MS);
  for (const host of [h1, h2]) {
    const lookUp = async (label: string) => (await host.weave('dns-lookup', label)).stdout;
    await waitFor('the saved names alone', 10_000, async () => {
      return (await lookUp('db')).includes(db.address) && (await lookUp('unsaved')) === '';
    });
  }
  assert.equal((await addName()).code, 0);
  assert.deepEqual(denied.answered(), []);
  t.diagnostic(`the longest pause was ${allowed.longestPauseMs()} ms`);
  reportDuration('uncaught-error-pause', allowed.longestPauseMs());

  // A faulty router can still be stopped.
  h2.router?.kill('SIGWINCH');
  await waitForFault();
  assert.equal((await h2.api('POST', '/stop')).status, 202);
  assert.equal(await h2.router?.ended, 0);
});
