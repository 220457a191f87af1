/**
 * Tests the Docker API proxy against a fake engine: streaming, connection upgrades and request
 * rewriting.
 *
 * @tools openssl
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { createServer, type IncomingMessage, request } from 'node:http';
import { get } from 'node:https';
import { connect } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Readable } from 'node:stream';
import { type TestContext, test } from 'node:test';
import { setTimeout as delay } from 'node:timers/promises';
import { RequestError } from '../../../core/errors.js';
import { silentLogger } from '../../../core/log.js';
import { DockerApiProxy, type RequestInterceptor } from '../../../docker/api-proxy.js';

const ID = 'ab'.repeat(32);
const LARGE_BYTES = 3 * 1024 * 1024;

interface Seen {
  readonly line: string;
  readonly headers: IncomingMessage['headers'];
  readonly body: string;
}

async function textOf(message: IncomingMessage): Promise<string> {
  const chunks: Buffer[] = [];
  for await (const chunk of message) chunks.push(chunk as Buffer);
  return Buffer.concat(chunks).toString();
}

async function start(t: TestContext, ...interceptors: RequestInterceptor[]) {
  const folder = mkdtempSync(join(tmpdir(), 'proxy-'));
  const engineSocket = join(folder, 'engine');
  const socketPath = join(folder, 'proxy');
  const seen: Seen[] = [];
  const engine = createServer(async (message, response) => {
    const line = `${message.method} ${message.url}`;
    seen.push({ line, headers: message.headers, body: await textOf(message) });
    if (message.url === '/events') {
      // Send the headers immediately, and the body when the test emits an event.
      response.flushHeaders();
      engine.once('event', () => response.end('{}\n'));
    } else if (message.url === '/images/json') response.end(Buffer.alloc(LARGE_BYTES, 'x'));
    else if (line.startsWith('POST') && line.includes('/create')) {
      response.writeHead(201, { 'Content-Type': 'application/json' });
      response.end(JSON.stringify({ Id: ID, Warnings: [] }));
    } else if (message.url?.endsWith('/json')) response.end('{"Memory":9223372036854771712}');
    else response.writeHead(204).end();
  });
  engine.on('upgrade', (message, socket, head) => {
    seen.push({ line: `${message.method} ${message.url}`, headers: message.headers, body: '' });
    if (message.url === '/exec/gone/start') {
      socket.end('HTTP/1.1 404 Not Found\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{}');
      return;
    }
    socket.write('HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n');
    const input: Buffer[] = [head];
    socket.on('data', (chunk: Buffer) => input.push(chunk));
    // Like `wc`, write output only after the input has ended. The output is sent in small
    // chunks.
    socket.on('end', () => {
      const lines = `got ${Buffer.concat(input)}`.match(/.{1,700}/gs) ?? [];
      Readable.from(lines).pipe(socket);
    });
  });
  await new Promise<void>((resolve) => engine.listen(engineSocket, resolve));
  const proxy = new DockerApiProxy(engineSocket, interceptors, silentLogger);
  await proxy.listen(socketPath);
  t.after(async () => {
    await proxy.close();
    engine.close();
    engine.closeAllConnections();
    rmSync(folder, { recursive: true });
  });
  const send = async (method: string, path: string, body = '') => {
    const call = request({ socketPath, method, path, headers: { Host: '/run/docker.sock' } });
    call.end(body);
    const [response] = (await once(call, 'response')) as [IncomingMessage];
    return { status: response.statusCode, response, text: () => textOf(response) };
  };
  return { engine, seen, send, socketPath, proxy, folder };
}

test('the Docker proxy forwards large and long-running requests and responses unchanged', async (t) => {
  const { engine, seen, send } = await start(t);
  const images = await send('GET', '/images/json');
  assert.equal((await images.text()).length, LARGE_BYTES);
  const built = await send('POST', '/build?t=a', 'y'.repeat(LARGE_BYTES));
  assert.equal(built.status, 204);
  assert.equal(seen.at(-1)?.body.length, LARGE_BYTES);
  assert.equal(seen.at(-1)?.headers.host, 'localhost', 'some clients send a path');
  const events = await send('GET', '/events');
  assert.equal(events.status, 200, 'before there is any event');
  engine.emit('event');
  assert.equal(await events.text(), '{}\n');
  const started = await send('POST', '/v1.41/containers/a/start');
  assert.equal(started.status, 204);
});

test('the Docker proxy relays an upgraded connection and supports half-close', async (t) => {
  const { socketPath } = await start(t);
  const socket = connect({ path: socketPath, allowHalfOpen: true });
  const headers = 'Host: x\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: 2';
  socket.write(`POST /exec/1/start HTTP/1.1\r\n${headers}\r\n\r\n{}`);
  await once(socket, 'data');
  socket.end(' input');
  let output = '';
  for await (const chunk of socket) output += chunk;
  assert.equal(output, 'got {} input');
});

test('the Docker proxy delivers buffered output to a slow client after the engine closes the connection', async (t) => {
  const { socketPath } = await start(t);
  const headers = 'Host: x\r\nConnection: Upgrade\r\nUpgrade: tcp';
  // Some of these sizes just overflow the socket buffer, which leaves the last bytes queued in
  // the proxy.
  const sizes = Array.from({ length: 9 }, (_, i) => 320_000 + i * 10_000);
  const received = sizes.map(async (size) => {
    const socket = connect({ path: socketPath, allowHalfOpen: true });
    socket.write(`POST /exec/1/start HTTP/1.1\r\n${headers}\r\n\r\n`);
    await once(socket, 'data');
    socket.pause();
    socket.end(Buffer.alloc(size, 'x'));
    await delay(200);
    let bytes = 0;
    for await (const chunk of socket) bytes += chunk.length;
    return bytes - 'got '.length;
  });
  assert.deepEqual(await Promise.all(received), sizes);
});

test('the Docker proxy allows one request per connection so that no request can bypass rewriting', async (t) => {
  const { seen, send, socketPath } = await start(t);
  const { response } = await send('GET', '/info');
  assert.equal(response.headers.connection, 'close');
  const headers = { Host: '/run/docker.sock', Connection: 'Upgrade', Upgrade: 'tcp' };
  const call = request({ socketPath, method: 'POST', path: '/exec/gone/start', headers });
  call.end();
  const [refused] = (await once(call, 'response')) as [IncomingMessage];
  assert.equal(refused.statusCode, 404);
  assert.equal(await textOf(refused), '{}');
  assert.equal(seen.at(-1)?.headers.host, 'localhost');
  assert.equal(
    seen.at(-1)?.headers.connection,
    'Upgrade, close',
    'the engine is asked to close the connection',
  );
});

test('the Docker proxy rewrites intercepted requests and responses, and reports errors from its hooks', async (t) => {
  const { seen, send } = await start(
    t,
    {
      pattern: /^POST \/containers\/create$/,
      rewriteRequest: async (body, Hostname) => ({ ...body, Hostname }),
    },
    { pattern: /json$/, rewriteResponse: async (body) => ({ ...body, A: 1 }) },
    {
      pattern: /(\w+)\/start$/,
      beforeResponse: (name) => Promise.reject(new RequestError('failed', `${name} failed`)),
    },
  );
  const body = '{"Memory":9223372036854771712}';
  const created = await send('POST', '/v1.41/containers/create?name=web', body);
  assert.equal(created.status, 201);
  assert.deepEqual(JSON.parse(await created.text()), { Id: ID, Warnings: [] });
  assert.equal(seen.at(-1)?.body, '{"Memory":9223372036854771712,"Hostname":"web"}');
  const inspected = await send('GET', '/containers/web/json');
  assert.equal(await inspected.text(), '{"Memory":9223372036854771712,"A":1}');
  const refused = await send('POST', '/containers/web/start');
  assert.equal(refused.status, 400);
  assert.equal(await refused.text(), '{"message":"Weave Net: web failed"}');
});

const COPY: RequestInterceptor = {
  pattern: /create$/,
  rewriteRequest: async (body) => ({ ...body, Seen: true }),
};

test('the Docker proxy preserves every JSON value that it does not rewrite', async (t) => {
  const { seen, send } = await start(t, COPY);
  for (const fields of [
    '"a":0.30000000000000004,"b":[-1234567890123456789,1.0,1e400,-0]',
    '"a":"9223372036854771712","b":"\\u0000#1"',
    '"__proto__":{"Image":"a"},"Labels":{"__proto__":"b","toJSON":"c"}',
    '"Labels":{"isLosslessNumber":true,"value":"1,\\"Privileged\\":true"}',
  ]) {
    await send('POST', '/containers/create', `{${fields}}`);
    assert.equal(seen.at(-1)?.body, `{${fields},"Seen":true}`);
  }
  for (const body of ['', 'null', '5', '[]']) {
    await send('POST', '/containers/create', body);
    assert.equal(seen.at(-1)?.body, body);
  }
});

test('the Docker proxy rejects a body that the engine might read differently', async (t) => {
  const { seen, send } = await start(t, COPY);
  for (const [body, reason] of [
    ['{"HostConfig":{"ReadonlyRootfs":true},"HostConfig":{}}', /Duplicate key 'HostConfig'/],
    ['{"Image":"a"} trailing', /Expected end of input/],
    [`{"a":${'['.repeat(100_000)}${']'.repeat(100_000)}}`, /nested too deeply/],
  ] as const) {
    const { status, text } = await send('POST', '/containers/create', body);
    assert.equal(status, 400);
    assert.match(await text(), reason);
  }
  assert.deepEqual(seen, []);
});

test("the Docker proxy reports an unreachable engine in Docker's JSON error format", async (t) => {
  const { engine, send } = await start(t);
  engine.close();
  const answer = await send('GET', '/info');
  assert.equal(answer.status, 500);
  assert.match(JSON.parse(await answer.text()).message, /cannot reach the container engine/);
});

test('the Docker proxy accepts TCP clients only with a certificate from the configured CA', async (t) => {
  const { proxy, folder, seen } = await start(t, { pattern: /json$/ });
  const selfSigned = (name: string) => {
    const path = join(folder, name);
    const args = `req -x509 -nodes -newkey ed25519 -subj /CN=${name} -keyout`.split(' ');
    const cert = execFileSync('openssl', [...args, path], { stdio: 'pipe' });
    return { cert, key: readFileSync(path) };
  };
  const trusted = selfSigned('trusted');
  const address = await proxy.listenTls(
    { kind: 'tcp', host: '127.0.0.1', port: 0 },
    { ...trusted, ca: trusted.cert },
  );
  const ask = (credentials: object) =>
    once(
      get(`https://${address}/containers/a/json`, { ...credentials, rejectUnauthorized: false }),
      'response',
    );
  await assert.rejects(ask({}));
  await assert.rejects(ask(selfSigned('other')));
  assert.deepEqual(seen, []);
  const [response] = await ask(trusted);
  assert.match(await textOf(response), /Memory/);
});

test('the Docker proxy closes a connection that ends before its request is complete', {
  timeout: 20_000,
}, async (t) => {
  const { socketPath } = await start(t);
  for (const text of ['', 'GET /_ping HTTP/1.1\r\n']) {
    await once(connect({ path: socketPath, allowHalfOpen: true }).end(text).resume(), 'close');
  }
});
