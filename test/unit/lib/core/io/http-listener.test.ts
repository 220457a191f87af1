/** Tests HTTP listeners with idle clients, failed connections and deleted sockets. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import {
  chmodSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { createServer, type RequestListener, type ServerResponse } from 'node:http';
import { connect, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { test } from 'node:test';
import { createHttpTransport } from '../../../../../lib/api/io/http-transport.ts';
import {
  bindServer,
  listen,
  MAX_HTTP_CONNECTIONS_PER_LISTENER,
  REQUEST_TIMEOUT_MS,
} from '../../../../../lib/core/io/http-listener.ts';
import { isLoopback, parseListenAddress } from '../../../../../lib/core/listen-address.ts';
import { requireNetns } from '../../../../support/requirements.ts';
import { waitFor } from '../../../../support/wait.ts';

test('when the HTTP server reaches its connection limit, it closes only idle connections', async (t) => {
  const waiting: ServerResponse[] = [];
  const listening = await listen(
    { kind: 'tcp', host: '127.0.0.1', port: 0 },
    (request, response) => {
      if (request.url === '/slow') waiting.push(response);
      else response.end('fine');
    },
    () => undefined,
  );
  t.after(() => listening.close());
  const port = Number(listening.address.split(':').at(-1));
  const slow = fetch(`http://${listening.address}/slow`);
  await waitFor('request', 5_000, () => waiting.length === 1);
  const silent: Socket[] = [];
  t.after(() => silent.map((socket) => socket.destroy()));
  for (let i = 0; i < MAX_HTTP_CONNECTIONS_PER_LISTENER; i++) {
    const socket = connect({ host: '127.0.0.1', port }).on('error', () => undefined);
    silent.push(socket);
    await once(socket, 'connect');
  }
  const answer = await fetch(`http://${listening.address}/`);
  assert.equal(await answer.text(), 'fine');
  waiting[0]?.end('at last');
  assert.equal(await (await slow).text(), 'at last');
});

test('after an event loop stall, the HTTP server times out idle connections but serves pending requests', async (t) => {
  const module = new URL('../../../../../lib/core/io/http-listener.ts', import.meta.url);
  // Stall inside setImmediate, so that Node runs expired timers before it polls the sockets again.
  const program = `import { listen } from '${module}';
    const handle = (request, response) => response.end('fine');
    const address = { kind: 'tcp', host: '127.0.0.1', port: 0 };
    console.log((await listen(address, handle, () => {})).address);
    const standStill = () => {
      console.log('still');
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ${REQUEST_TIMEOUT_MS + 1_000});
    };
    process.stdin.once('data', () => setImmediate(standStill));`;
  const server = spawn(process.execPath, ['--input-type=module', '-e', program]);
  t.after(() => server.kill('SIGKILL'));
  const [said] = await once(server.stdout, 'data');
  const address = String(said).trim();
  const port = Number(address.split(':').at(-1));
  const asking = connect(port, '127.0.0.1');
  const silent = connect(port, '127.0.0.1');
  t.after(() => asking.destroy());
  const answers = [asking, silent].map((socket) => once(socket, 'data'));
  await Promise.all([asking, silent].map((socket) => once(socket, 'connect')));
  // Connections are accepted in order, so this response shows that both earlier ones were accepted.
  assert.equal(await (await fetch(`http://${address}/`)).text(), 'fine');
  server.stdin.write('now');
  await once(server.stdout, 'data');
  const question = 'GET / HTTP/1.1\r\nHost: a\r\n\r\n';
  asking.write(question);
  const [answer, refusal] = (await Promise.all(answers)).map(String);
  assert.match(answer as string, /^HTTP\/1\.1 200 /);
  assert.match(refusal as string, /^HTTP\/1\.1 408 /);
  asking.write(question);
  const [next] = await once(asking, 'data');
  assert.match(String(next), /^HTTP\/1\.1 200 /, 'the connection stays open');
});

test('an accept() error does not crash the HTTP server', async (t) => {
  const server = createServer((_, response) => response.end('fine'));
  t.after(() => server.close());
  const address = await bindServer(server, { kind: 'tcp', host: '127.0.0.1', port: 0 });
  // Node emits this event when accept(2) fails.
  server.emit('error', Object.assign(new Error('accept ENOBUFS'), { code: 'ENOBUFS' }));
  assert.equal(await (await fetch(`http://${address}/`)).text(), 'fine');
});

test('a deleted Unix socket is recreated with the same permissions', async (t) => {
  t.mock.timers.enable({ apis: ['setInterval'] });
  const folder = mkdtempSync(join(tmpdir(), 'weave-listen-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const path = join(folder, 'run/socket');
  const handle: RequestListener = (_, response) => response.end('fine');
  const listening = await listen({ kind: 'unix', path }, handle, () => undefined);
  const transport = createHttpTransport([{ kind: 'unix', path }]);
  chmodSync(path, 0o660);
  for (const removed of [path, dirname(path)]) {
    t.mock.timers.tick(1_000);
    rmSync(removed, { recursive: true });
    t.mock.timers.tick(1_000);
    await waitFor('a reply', 10_000, async () => {
      return (await transport.send({ method: 'GET', path: '/' })).body === 'fine';
    });
    assert.equal(statSync(path).mode & 0o777, 0o660);
    assert.equal(statSync(dirname(path)).mode & 0o777, 0o700);
  }
  await listening.close();
  t.mock.timers.tick(1_000);
  assert.equal(existsSync(path), false);
});

test('the process exits if the bind-mounted directory of its socket is deleted', async (t) => {
  if (!requireNetns(t)) return;
  const folder = mkdtempSync(join(tmpdir(), 'weave-listen-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const source = join(folder, 'source');
  const target = join(folder, 'target');
  for (const directory of [source, target]) mkdirSync(directory);
  const module = new URL('../../../../../lib/core/io/http-listener.ts', import.meta.url);
  const program = `import { listen } from '${module}';
    await listen({ kind: 'unix', path: '${target}/socket' }, () => {}, () => {});
    console.log('listening');`;
  const mounted = `mount --bind ${source} ${target} && exec "$0" --input-type=module -e "$1"`;
  const child = spawn('unshare', ['-m', 'sh', '-c', mounted, process.execPath, program]);
  let said = '';
  child.stderr.setEncoding('utf8').on('data', (text: string) => {
    said += text;
  });
  await once(child.stdout, 'data');
  rmSync(source as string, { recursive: true });
  const [code] = await once(child, 'exit');
  assert.notEqual(code, 0);
  assert.match(said, /was deleted; the router must restart to recreate the directory/);
});

test('listening on the path of a file with content fails and keeps the file', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-listen-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const path = join(folder, 'weave.yaml');
  writeFileSync(path, 'precious');
  const server = createServer();
  t.after(() => server.close());
  await assert.rejects(bindServer(server, { kind: 'unix', path }), /is not a socket/);
  assert.equal(readFileSync(path, 'utf8'), 'precious');
});

test('a loopback listen address is recognised in any spelling', () => {
  const check = (host: string): boolean => isLoopback(parseListenAddress(`${host}:80`) ?? null);
  const loopback = ['127.0.0.2', 'localhost', 'LocalHost', '[::1]', '[0::1]', '[::ffff:127.0.0.1]'];
  const others = ['', '0.0.0.0', '[::]', '127.example.com', 'localhost.example.com'];
  assert.deepEqual([...loopback, ...others].filter(check), loopback);
});
