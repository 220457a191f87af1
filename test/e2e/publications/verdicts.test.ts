/**
 * Tests that every view of a publication shows the result of its last test, and that a
 * publication admits its clients unless a rule names its port.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:net';
import { withNetns } from '../../../lib/sys/netns.ts';
import { e2e } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { changeRule } from '../../support/lab/named-hosts.ts';
import {
  CLIENT_ADDRESSES,
  createPublishedHome,
  SERVER_ADDRESSES,
} from '../../support/lab/published-home.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { NamespaceSockets } from '../../support/traffic/station.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

const SOON_MS = 30_000;
const NOT_WORKING = 6;

e2e('a publication has one verdict, and admits its own clients', [], async (lab, t) => {
  const { home, server, client } = await createPublishedHome(lab);
  const visitor = new NamespaceSockets(lab, client);
  const reaches = (port: number) => visitor.reaches(SERVER_ADDRESSES[4], port, 1500);
  const publish = (port: number) => home.weave('publish', `host2:${port}`, `host1:${port}`);
  const remove = (port: number) => home.weaveOk('publish', '--remove', `host2:${port}`);
  const listProblems = async (host: Host): Promise<string> =>
    (await host.weave('status')).stdout.match(/.*is published to.*/g)?.join('\n') ?? '';
  const readMetrics = async (host: Host) => (await host.api('GET', '/metrics')).body;

  await t.test(
    'a missing service shows everywhere, until it starts and once it stops',
    async () => {
      const { code, stdout } = await publish(80);
      assert.equal(code, NOT_WORKING, stdout);
      assert.match(stdout, /nothing listens on host1:80/);
      const waitUntil = async (isUp: boolean): Promise<void> => {
        for (const host of [home, server]) {
          const gauge = new RegExp(
            `^weave_published_up\\{.*80/tcp.*ipv4.*\\} ${Number(isUp)}`,
            'm',
          );
          await waitFor('the metric', SOON_MS, async () => gauge.test(await readMetrics(host)));
          assert.match(await listProblems(host), isUp ? /^$/ : /nothing listens/);
          assert.equal(/, not working/.test(await host.weaveOk('publish')), !isUp);
          assert.equal(/nothing listens/.test((await host.weave('doctor')).stdout), !isUp);
        }
      };
      await waitUntil(false);
      const service = createServer((socket) => socket.destroy());
      withNetns(`/run/netns/${home.netns}`, () => service.listen(80));
      t.after(() => service.close());
      await waitUntil(true);
      await once(service.close(), 'close');
      await waitUntil(false);
      await remove(80);
    },
  );

  /** Starts a service in another process, under the given program name. */
  const startService = async (program: string, address: string, port: number) => {
    const script = `require('net').createServer((s) => s.destroy()).listen(${port}, '${address}')`;
    const argv = ['bash', '-c', `exec -a ${program} "$0" -e "$1"`, process.execPath, script];
    lab.start(home.netns, argv, { label: program });
    await waitFor('the service', SOON_MS, async () =>
      (await lab.exec(home.netns, ['ss', '-ltn'])).stdout.includes(`:${port} `),
    );
  };

  await t.test('a home without a default route answers its clients', async () => {
    const route = (await lab.exec(home.netns, ['ip', 'route', 'show', 'default'])).stdout.trim();
    await startService('web', '::', 79);
    assert.equal((await publish(79)).code, 0);
    const toServer = route.replace('default', SERVER_ADDRESSES[4]);
    lab.ip(home.netns, [`route add ${toServer}`, 'route del default']);
    const isReached = await reaches(79);
    lab.ip(home.netns, [`route add ${route}`, `route del ${toServer}`]);
    await remove(79);
    assert.ok(isReached);
  });

  await t.test('a service on 127.0.0.1 is told so', async () => {
    await startService('web', '127.0.0.1', 81);
    assert.match((await publish(81)).stdout, /listens only on 127\.0\.0\.1/);
    await remove(81);
  });

  await t.test("a rootless engine's proxy gets no clients", async () => {
    await startService('rootlessport', '::', 82);
    const { code, stdout } = await publish(82);
    assert.equal(code, NOT_WORKING);
    assert.match(stdout, /rootless Docker or Podman would hide the clients/);
    for (const address of Object.values(SERVER_ADDRESSES))
      assert.equal(await visitor.reaches(address, 82), false, SAFETY_VIOLATION);
    assert.match(await readMetrics(home), /^weave_published_drops_total\{.*"proxy".*\} [1-9]/m);
    await remove(82);
  });

  await t.test('a protected target needs no rule, and a rule for the port wins', async () => {
    new NamespaceSockets(lab, home.netns, [25]);
    const listRules = () => home.weaveOk('allow', '--export');
    await changeRule(home, 'nobody host1');
    const before = await listRules();
    assert.match((await publish(25)).stdout, /now reaches/);
    assert.equal(await listRules(), before);
    assert.ok(await reaches(25));
    await home.weaveOk('publish', 'host2:2525', 'host1:25');
    await remove(25);
    assert.ok(await reaches(2525), 'a second publication keeps the port open');
    await remove(2525);
    assert.equal(await listRules(), before);

    await publish(25);
    await changeRule(home, '192.0.2.0/24 host1:25');
    assert.equal(await reaches(25), false, SAFETY_VIOLATION);
    const { code, stdout } = await publish(25);
    assert.deepEqual([code, /admit only some clients/.test(stdout)], [0, true], stdout);
    assert.equal(await reaches(25), false, SAFETY_VIOLATION);
    await changeRule(home, `${CLIENT_ADDRESSES[4]} host1:25`);
    assert.ok(await reaches(25));
    await remove(25);
    assert.match(await listRules(), /192\.0\.2\.0/);
    await changeRule(home, 'any host1');
  });

  await t.test('a server that is slow to answer does not fail the command', async () => {
    new NamespaceSockets(lab, home.netns, [1999]);
    server.router?.kill('SIGSTOP');
    const published = publish(1999);
    await holdFor(5000);
    server.router?.kill('SIGCONT');
    const { code, stdout, stderr } = await published;
    assert.equal(code, 0, stdout + stderr);
    await remove(1999);
  });

  await t.test('70 ports cause no false fault and no refused command', async () => {
    const ports = Array.from({ length: 70 }, (_, at) => 2000 + at);
    new NamespaceSockets(lab, home.netns, ports);
    for (let at = 0; at < ports.length; at += 10) {
      for (const { code, stdout, stderr } of await Promise.all(
        ports.slice(at, at + 10).map(publish),
      ))
        assert.equal(code, 0, stdout + stderr);
    }
    for (const host of [home, server, server]) {
      const body = await host.api('POST', '/publications/check', '{}', {
        'Content-Type': 'application/json',
      });
      assert.equal(
        body.body.match(/"severity":\s*"(ok|unknown)"/g)?.length,
        ports.length,
        body.body,
      );
      assert.equal(await listProblems(host), '');
    }
  });
});
