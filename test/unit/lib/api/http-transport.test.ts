/** Tests how the API client selects an endpoint and reports failures. */

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer, type RequestListener } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { ApiPath, fillPathPlaceholders } from '../../../../lib/api/http-paths.ts';
import { createHttpTransport } from '../../../../lib/api/io/http-transport.ts';
import { RouterClient } from '../../../../lib/api/router-client.ts';
import { API_CONNECT_TIMEOUT_MS } from '../../../../lib/api/transport.ts';
import { WorkloadEndpoints } from '../../../../lib/api/workload-endpoints.ts';
import { requireRealRoot, requireTool } from '../../../support/requirements.ts';

const unix = (path: string) => ({ kind: 'unix', path }) as const;

function tempDirectory(t: TestContext): string {
  const path = mkdtempSync(join(tmpdir(), 'weave-api-'));
  t.after(() => rmSync(path, { recursive: true }));
  return path;
}

async function listen(t: TestContext, path: string, handle: RequestListener): Promise<void> {
  const server = createServer(handle);
  t.after(() => server.close());
  await new Promise<void>((resolve) => server.listen(path, resolve));
}

test('the API client skips endpoints that refuse connections and lists them in the error if all fail', async (t) => {
  const none = join(tempDirectory(t), 'none');
  const other = join(tempDirectory(t), 'socket');
  await assert.rejects(createHttpTransport([unix(none)]).send({ method: 'GET', path: '/' }), {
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
  const transport = createHttpTransport([unix(none), unix(other)]);
  const answer = await transport.send({ method: 'GET', path: '/x', query });
  assert.deepEqual(answer, { status: 200, body: 'hello' });
  assert.deepEqual(seen, ['GET /x?a=1%262']);
});

test('the API client does not trust an unprivileged process listening on the default API port', async (t) => {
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
    const named = await createHttpTransport([endpoint]).send({ method: 'GET', path: '/' });
    assert.equal(named.body, 'hello', 'an explicitly configured address is trusted');
    const guessed = createHttpTransport([{ ...endpoint, isDefault: true }]);
    return (await guessed.send({ method: 'GET', path: '/' })).body;
  };
  assert.equal(await ask(['env']), 'hello');
  await assert.rejects(ask(['setpriv', '--reuid=65534', '--clear-groups']), { reason: 'refused' });
});

test('the API client does not retry a request on another endpoint after a router has received it', async (t) => {
  const first = join(tempDirectory(t), 'first');
  const second = join(tempDirectory(t), 'second');
  let seconds = 0;
  await listen(t, first, (request) => request.socket.destroy());
  await listen(t, second, (_request, response) => {
    seconds += 1;
    response.end();
  });
  const client = new RouterClient(createHttpTransport([unix(first), unix(second)]));
  await assert.rejects(client.stop(), { code: 'router-unreachable', reason: 'refused' });
  assert.equal(seconds, 0);
});

test('the API client reports a timeout when the router does not respond in time', async (t) => {
  const path = join(tempDirectory(t), 'socket');
  await listen(t, path, () => {});
  const client = new RouterClient(createHttpTransport([unix(path)]));
  const request = client.call(
    { ...WorkloadEndpoints.attach, timeoutMs: 1 },
    { target: 'a', addresses: [] },
  );
  await assert.rejects(request, {
    reason: 'timeout',
    message: /timed out waiting for Weave Net on /,
  });
});

test('the API client does not report a false connection timeout after its process was suspended', async (t) => {
  const path = join(tempDirectory(t), 'socket');
  await listen(t, path, (_request, response) => response.end('late'));
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const request = createHttpTransport([unix(path)]).send({ method: 'GET', path: '/' });
  t.mock.timers.tick(API_CONNECT_TIMEOUT_MS);
  assert.deepEqual(await request, { status: 200, body: 'late' });
});

test("the API client's error for a rejected request includes the HTTP status and the reason", async (t) => {
  const path = join(tempDirectory(t), 'socket');
  await listen(t, path, (request, response) => {
    if (request.url === WorkloadEndpoints.hide.path)
      response.writeHead(400).end('no such address\n');
    else response.writeHead(404).end('404 page not found\n');
  });
  const client = new RouterClient(createHttpTransport([unix(path)]));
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

test('the API client reports an error when the response does not come from a Weave router', async (t) => {
  const path = join(tempDirectory(t), 'socket');
  await listen(t, path, (_request, response) => response.end('<html>'));
  const client = new RouterClient(createHttpTransport([unix(path)]));
  await assert.rejects(client.call(WorkloadEndpoints.attachments, {}), {
    code: 'router-refused',
    message: /did not come from a Weave router/,
  });
});

test('the API client percent-encodes values in request paths', () => {
  assert.equal(fillPathPlaceholders(ApiPath.peer, 'a/b c'), '/peer/a%2Fb%20c');
  assert.equal(
    fillPathPlaceholders(ApiPath.nameOf, 'weave:extern', 'fd00::1'),
    '/name/weave%3Aextern/fd00%3A%3A1',
  );
});
