/**
 * Tests that conflicting routers, invalid options and bad requests are rejected with actionable
 * errors.
 *
 *   [h1] 198.51.100.1 ── switch ── 198.51.100.2 [h2]
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { WEAVER } from '../../support/bundles.ts';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';

e2e('a second router refuses to start on a host where one is running', [], async (lab) => {
  const [h1] = switchedHosts(lab, 1).hosts as [Host];
  await h1.startRouter({ password: PASSWORD });
  const same = [process.execPath, WEAVER, '--name', h1.name, '--nickname', 'again', '--password='];
  const own = ['--db-prefix', join(h1.folder, 'db'), '--socket', h1.socketPath];
  const first = await lab.exec(h1.netns, [...same, ...own], { timeoutMs: 15_000 });
  assert.notEqual(first.code, 0);
  assert.notEqual(first.code, null, 'the router exits without being killed');
  assert.match(first.stderr, /already (running|in use)|another router/i);

  // Using different files does not help, because the port and bridge are shared.
  const other = ['--db-prefix', join(h1.folder, 'other'), '--socket', join(h1.folder, 'o.sock')];
  const away = ['--http-addr', '127.0.0.1:7784', '--status-addr', ''];
  const second = await lab.exec(h1.netns, [...same, ...other, ...away], { timeoutMs: 15_000 });
  assert.notEqual(second.code, 0);
  assert.notEqual(second.code, null, 'the router exits without being killed');
  assert.match(second.stderr, /already (running|in use)|another router/i);
  assert.equal((await h1.api('GET', '/status')).status, 200, 'the first router keeps running');
});

e2e(
  'routers in separate network namespaces can run on one file system if they use different paths',
  [],
  async (lab) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    await h1.startRouter();
    await h2.startRouter({ peers: [h1.address] });
    await h2.waitEstablished(h1);
    assert.match(await h1.weaveOk('status'), new RegExp(`Name: ${h1.name}`));
    assert.match(await h2.weaveOk('status'), new RegExp(`Name: ${h2.name}`));
  },
);

e2e(
  'a router that uses the name of a running peer is refused with a log message that identifies both hosts',
  [],
  async (lab) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    await h1.startRouter({ password: PASSWORD });
    // If two routers start within two seconds of each other, either may keep the name.
    await delay(3_000);
    const args = ['--name', h1.name, '--nickname', 'impostor'];
    // The router may become ready before it exits, because it waits a few seconds for another
    // neighbour to accept it.
    await h2.startRouter({ password: PASSWORD, peers: [h1.address], args }).catch(() => {});
    // Quotes are escaped, because the message is logged as a quoted field.
    const advice = `belongs to the host \\"host1\\" (${h1.address}). Remove the option`;
    await waitFor("the second router's error message", 20_000, () =>
      Promise.resolve(readFileSync(join(lab.folder, 'h2.log'), 'utf8').includes(advice)),
    );
    const log = readFileSync(h1.router?.logPath ?? '', 'utf8');
    const refusal = log.split('\n').find((line) => line.includes('has the same peer name')) ?? '';
    for (const text of [h1.address, h2.address, 'impostor']) assert.ok(refusal.includes(text), log);
  },
);

e2e('--check-config reports each invalid option without starting the router', [], async (lab) => {
  const [h1] = switchedHosts(lab, 1).hosts as [Host];
  const check = (...args: string[]) =>
    lab.exec(h1.netns, [process.execPath, WEAVER, '--check-config', ...args]);
  const good = await check('--port', '6783', '198.51.100.9');
  assert.equal(good.code, 0, good.stderr);
  const bad = await check('--port', 'many', '--mtu', '3', '--trusted-subnets', '1.2.3.4/99');
  assert.equal(bad.code, 2);
  for (const field of ['--port', '--mtu', '--trusted-subnets']) {
    assert.ok(bad.stderr.includes(field), `the error does not mention ${field}: ${bad.stderr}`);
  }
  const links = await lab.exec(h1.netns, ['ip', '-o', 'link']);
  assert.doesNotMatch(links.stdout, /weave/);
});

e2e('invalid attach requests fail with an error that names the bad argument', [], async (lab) => {
  const [h1] = switchedHosts(lab, 1).hosts as [Host];
  await h1.startRouter();
  const target = await h1.weave('attach', '10.40.0.1/16', 'no-such-namespace');
  assert.notEqual(target.code, 0);
  assert.match(target.stderr, /no-such-namespace/);
  const address = await h1.weave('attach', '999.1.1.1/24', h1.netns);
  assert.notEqual(address.code, 0);
  assert.match(address.stderr, /999\.1\.1\.1\/24/);
  const itself = await h1.weave('attach', '10.40.0.1/16', `${h1.router?.pid}`);
  assert.notEqual(itself.code, 0, "the host's own namespace cannot be attached");
  const api = await h1.api('POST', '/attach', '{"target":5}', {
    'Content-Type': 'application/json',
  });
  assert.equal(api.status, 400);
  assert.match(api.body, /target/);
  const unknown = await h1.api('GET', '/nothing-here');
  assert.equal(unknown.status, 404);
});
