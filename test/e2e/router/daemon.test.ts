/**
 * Tests how the router responds to environment variables, options and signals.
 *
 *   w1, w2 ── [h1] ── switch
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { e2e } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';

const logOf = (host: Host): string => readFileSync(host.router?.logPath ?? '', 'utf8');

e2e(
  'environment variables and --host set the listen addresses and the MTU',
  ['ss'],
  async (lab) => {
    const [host] = switchedHosts(lab, 1).hosts as [Host];
    await host.startRouter({
      args: ['--host', host.address],
      env: { WEAVE_PORT: '9000', WEAVE_MTU: '1300', WEAVE_METRICS_ADDR: '127.0.0.1:9009' },
    });
    const { stdout } = await lab.exec(host.netns, ['ss', '-Hlntu']);
    const listeners = stdout.split('\n').filter((line) => /:(9000|6783)\b/.test(line));
    assert.ok(listeners.length >= 2, stdout);
    for (const line of listeners) assert.ok(line.includes(host.at(9000)), line);
    assert.match(stdout, /127\.0\.0\.1:9009/);
    const links = await lab.exec(host.netns, ['ip', 'link', 'show', 'weave']);
    assert.match(links.stdout, /mtu 1300/);
  },
);

e2e('an existing bridge keeps its MTU when --mtu is not given', [], async (lab) => {
  const [host] = switchedHosts(lab, 1).hosts as [Host];
  await host.startRouter({ args: ['--mtu', '1234'] });
  await host.stopRouter();
  await host.startRouter();
  const links = await lab.exec(host.netns, ['ip', 'link', 'show', 'weave']);
  assert.match(links.stdout, /mtu 1234/);
});

e2e(
  'the router logs its options with the password redacted, disables core dumps and keeps running after a SIGQUIT state dump',
  [],
  async (lab) => {
    const [host] = switchedHosts(lab, 1).hosts as [Host];
    await host.startRouter({
      args: ['--log-level=debug', '--password=a-secret-4711'],
    });
    assert.match(
      logOf(host),
      /configuration loaded options=".*log-level=debug password=<redacted>/,
    );
    assert.doesNotMatch(logOf(host), /a-secret-4711/);
    const limits = await lab.exec(host.netns, ['cat', `/proc/${host.router?.pid}/limits`]);
    assert.match(limits.stdout, /^Max core file size +0 +0 /m);
    host.router?.kill('SIGQUIT');
    await waitFor('the dump', 5_000, async () => /process state .*stack=/.test(logOf(host)));
    assert.match(await host.weaveOk('status'), /Service: router/);
  },
);

e2e('workloads in different subnets on one bridge cannot reach each other', [], async (lab) => {
  const [host] = switchedHosts(lab, 1).hosts as [Host];
  await host.startRouter();
  const w1 = await Workload.attach(host, 'w1', '10.40.0.1/24');
  const w2 = await Workload.attach(host, 'w2', '10.40.1.1/24');
  await host.weaveOk('attach', '10.40.0.2/24', w2.netns);
  assert.ok(await w1.reaches('10.40.0.2'));
  assert.equal(await w1.reaches(w2.address), false, SAFETY_VIOLATION);
});
