/**
 * Tests authorisation on the loopback TCP API, using real connections from root and from an
 * unprivileged user.
 */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { type Logger, silentLogger } from '../../../../lib/core/log.ts';
import { Scope } from '../../../../lib/core/scope.ts';
import { lookUpClientUid } from '../../../../router/http/access-control.ts';
import { createRouterHttpApi } from '../../../../router/http/index.ts';
import { ApiRejectionCounters } from '../../../../router/http/rejection-counters.ts';
import type { ApiServerDeps } from '../../../../router/http/request-handler.ts';
import { ApiServer } from '../../../../router/http/server.ts';
import { testContext } from '../../../support/context.ts';
import { FakeRouter } from '../../../support/fakes/router.ts';
import { loadRouterConfig } from '../../../support/load-router-config.ts';
import { requireRealRoot, requireTool } from '../../../support/requirements.ts';
import { run } from '../../../support/shell.ts';
import { waitFor } from '../../../support/wait.ts';

const off = { status: null, metrics: null, socketPath: null };
// Without its environment, the process does not try to write into root's coverage directory.
const NOBODY = ['setpriv', '--reuid=65534', '--regid=65534', '--clear-groups', '--reset-env'];

async function listen(t: TestContext, host: string, caller: ApiServerDeps['lookUpClientUid']) {
  const control = new FakeRouter();
  const counters = new ApiRejectionCounters();
  const deps = { routes: control.routes(), counters, lookUpClientUid: caller, log: silentLogger };
  const server = new ApiServer({ ...off, http: { kind: 'tcp', host, port: 0 } }, deps);
  await server.start();
  t.after(() => server.close());
  const port = Number(server.addresses[0]?.split(':').at(-1));
  return { control, counters, port };
}

/** Sends one request from a child process, and returns the status code followed by the body. */
async function request(prefix: readonly string[], host: string, port: number, method: string) {
  const path = method === 'GET' ? '/status' : '/connect?peer=a';
  const program = `
    const { request } = require('node:http');
    request({ host: '${host}', port: ${port}, method: '${method}', path: '${path}' }, (answer) => {
      process.stdout.write(answer.statusCode + ' ');
      answer.pipe(process.stdout);
    }).end();`;
  const { stdout, stderr } = await run([...prefix, process.execPath, '--eval', program]);
  assert.equal(stderr, '');
  return stdout;
}

for (const host of ['127.0.0.1', '::1']) {
  test(`over ${host}, any user can read from the HTTP API but only root can make changes`, async (t) => {
    if (!requireRealRoot(t) || !requireTool(t, 'setpriv')) return;
    const { control, counters, port } = await listen(t, host, lookUpClientUid);
    assert.match(await request(NOBODY, host, port, 'GET'), /^200 /);
    assert.match(await request(NOBODY, host, port, 'POST'), /^403 only root may make changes/);
    // Root inside a user namespace does not count as root on the host.
    const pretended = [...NOBODY, 'unshare', '--user', '--map-root-user'];
    if ((await run([...pretended, 'true'])).code === 0) {
      assert.match(await request(pretended, host, port, 'POST'), /^403 /);
    }
    assert.deepEqual(control.peers.targets, []);
    assert.match(await request([], host, port, 'POST'), /^200 /);
    assert.deepEqual(control.peers.targets, ['a']);
    assert.ok((counters.rejections()['not-root'] ?? 0) >= 1);
  });
}

test('the HTTP API treats a client as unprivileged if it disconnects before its UID is looked up', async (t) => {
  if (!requireRealRoot(t) || !requireTool(t, 'setpriv')) return;
  const { control, counters, port } = await listen(t, '127.0.0.1', lookUpClientUid);
  // The kernel reports UID 0 for an orphaned socket.
  const program = `
    const { connect } = require('node:net');
    for (let i = 0; i < 20; i++) {
      const socket = connect(${port}, '127.0.0.1', () => {
        socket.write('POST /connect?peer=a HTTP/1.1\\r\\nHost: localhost\\r\\n\\r\\n');
        socket.destroy();
      });
    }`;
  await run([...NOBODY, process.execPath, '--eval', program]);
  await waitFor('refusals', 10_000, async () => (counters.rejections()['not-root'] ?? 0) >= 10);
  assert.deepEqual(control.peers.targets, []);
});

test('only --http-changes=any lets unprivileged users make API changes', async (t) => {
  if (!requireRealRoot(t) || !requireTool(t, 'setpriv')) return;
  const post = async (...options: string[]): Promise<string> => {
    const loaded = loadRouterConfig(['--socket=', '--status-addr=', ...options]);
    const config = { ...loaded.config, http: { kind: 'tcp', host: '127.0.0.1', port: 0 } as const };
    let port = 0;
    const log: Logger = {
      ...silentLogger,
      info: (_text, fields) => {
        port = Number(String(fields?.['addresses']).split(':').at(-1));
      },
    };
    const scope = new Scope(log);
    t.after(() => scope.stop());
    const api = createRouterHttpApi(testContext({ config, env: { log }, scope }));
    await api.start(new FakeRouter().routes());
    return await request(NOBODY, '127.0.0.1', port, 'POST');
  };
  assert.match(await post(), /^403 only root/);
  assert.match(await post('--http-changes=any'), /^200 /);
});
