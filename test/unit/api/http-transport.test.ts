/** Which endpoint gets a request, and what failures mean to the caller. */

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer, type RequestListener } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { ApiPath, fillPath } from '../../../api/http-paths.js';
import { httpTransport } from '../../../api/io/http-transport.js';
import { CONNECT_TIMEOUT_MS } from '../../../api/limits.js';
import { RouterClient } from '../../../api/router-client.js';
import { WorkloadEndpoints } from '../../../api/workloads.js';
import { requireRealRoot, requireTool } from '../../support/requirements.js';

const unix = (path: string) => ({ kind: 'unix', path }) as const;

function folder(t: TestContext): string {
  const path = mkdtempSync(join(tmpdir(), 'weave-api-'));
  t.after(() => rmSync(path, { recursive: true }));
  return path;
}

async function listen(t: TestContext, path: string, handle: RequestListener): Promise<void> {
  const server = createServer(handle);
  t.after(() => server.close());
  await new Promise<void>((resolve) => server.listen(path, resolve));
}

test('an endpoint without a listener is skipped, and named if all fail', async (t) => {
  const [none, other] = [join(folder(t), 'none'), join(folder(t), 'socket')];
  await assert.rejects(httpTransport([unix(none)]).send({ method: 'GET', path: '/' }), {
    code: 'router-unreachable',
    reason: 'refused',
    endpoints: [none],
  });
  const seen: string[] = [];
  await listen(t, other, (request, response) => {
    seen.push(`${request.method} ${request.url}`);
    response.end('hello');
  });
  const query = [['a', '1&2']] as const;
  const transport = httpTransport([unix(none), unix(other)]);
  const answer = await transport.send({ method: 'GET', path: '/x', query });
  assert.deepEqual(answer, { status: 200, body: 'hello' });
  assert.deepEqual(seen, ['GET /x?a=1%262']);
});

test('whoever listens on the usual port while no router runs is not taken for one', async (t) => {
  if (!requireRealRoot(t) || !requireTool(t, 'setpriv')) return;
  const source = `
    const server = require('node:http').createServer((_request, response) => response.end('hello'));
    server.listen(0, '127.0.0.1', () => console.log(server.address().port));`;
  const ask = async (argv: readonly string[]): Promise<string> => {
    const [program = '', ...words] = [...argv, process.execPath, '--eval', source];
    const listener = spawn(program, words, { stdio: ['ignore', 'pipe', 'inherit'] });
    t.after(() => listener.kill());
    const [port] = (await once(listener.stdout, 'data')) as [Buffer];
    const endpoint = { kind: 'tcp', host: '127.0.0.1', port: Number(port) } as const;
    const named = await httpTransport([endpoint]).send({ method: 'GET', path: '/' });
    assert.equal(named.body, 'hello', 'who names an address knows why');
    const guessed = httpTransport([{ ...endpoint, isGuess: true }]);
    return (await guessed.send({ method: 'GET', path: '/' })).body;
  };
  assert.equal(await ask(['env']), 'hello');
  await assert.rejects(ask(['setpriv', '--reuid=65534', '--clear-groups']), { reason: 'refused' });
});

test('a request that reached a router is not sent to another endpoint', async (t) => {
  const [first, second] = [join(folder(t), 'first'), join(folder(t), 'second')];
  let seconds = 0;
  await listen(t, first, (request) => request.socket.destroy());
  await listen(t, second, (_request, response) => {
    seconds += 1;
    response.end();
  });
  const client = new RouterClient(httpTransport([unix(first), unix(second)]));
  await assert.rejects(client.stop(), { code: 'router-unreachable', reason: 'refused' });
  assert.equal(seconds, 0);
});

test('an answer that does not come in time is a failure of its own', async (t) => {
  const path = join(folder(t), 'socket');
  await listen(t, path, () => {});
  const client = new RouterClient(httpTransport([unix(path)]));
  const request = client.call(
    WorkloadEndpoints.attach,
    { target: 'a', addresses: [] },
    { timeoutMs: 1 },
  );
  await assert.rejects(request, {
    reason: 'timeout',
    message: /timed out waiting for Weave Net on /,
  });
});

test('a client that got no processor time still sees the connection that it has', async (t) => {
  const path = join(folder(t), 'socket');
  await listen(t, path, (_request, response) => response.end('late'));
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const request = httpTransport([unix(path)]).send({ method: 'GET', path: '/' });
  t.mock.timers.tick(CONNECT_TIMEOUT_MS);
  assert.deepEqual(await request, { status: 200, body: 'late' });
});

test('refusals carry the status and the reason', async (t) => {
  const path = join(folder(t), 'socket');
  await listen(t, path, (request, response) => {
    if (request.url === WorkloadEndpoints.hide.path)
      response.writeHead(400).end('no such address\n');
    else response.writeHead(404).end('404 page not found\n');
  });
  const client = new RouterClient(httpTransport([unix(path)]));
  const hide = client.call(WorkloadEndpoints.hide, { addresses: ['10.2.1.1/24'] });
  await assert.rejects(hide, { status: 400, message: 'no such address' });
  await assert.rejects(client.dnsDomain(), {
    status: 404,
    message: /DNS is disabled on this router/,
  });
  await assert.rejects(client.handOver(), {
    status: 404,
    message: /does not support .* \/hand-over/,
  });
});

test('an answer of another program is named as such', async (t) => {
  const path = join(folder(t), 'socket');
  await listen(t, path, (_request, response) => response.end('<html>'));
  const client = new RouterClient(httpTransport([unix(path)]));
  await assert.rejects(client.call(WorkloadEndpoints.attachments, {}), {
    code: 'router-refused',
    message: /did not come from a Weave router/,
  });
});

test('values in paths are encoded', () => {
  assert.equal(fillPath(ApiPath.peer, 'a/b c'), '/peer/a%2Fb%20c');
  assert.equal(
    fillPath(ApiPath.nameOf, 'weave:extern', 'fd00::1'),
    '/name/weave%3Aextern/fd00%3A%3A1',
  );
});
