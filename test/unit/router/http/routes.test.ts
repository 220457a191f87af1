/**
 * Tests the HTTP API: requests recorded from Weave Net 2, new routes, rejected requests and
 * listeners.
 */
import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { connect } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { createHttpTransport } from '../../../../lib/api/io/http-transport.ts';
import { RequestError } from '../../../../lib/core/errors.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import { ApiRejectionCounters } from '../../../../router/http/rejection-counters.ts';
import {
  createApiHandler,
  selectRoutesForListener,
} from '../../../../router/http/request-handler.ts';
import { ApiServer } from '../../../../router/http/server.ts';
import { FakeRouter } from '../../../support/fakes/router.ts';
import { type InjectedRequest, inject } from '../../../support/inject.ts';
import { loadVectors } from '../../../support/vectors.ts';

interface Call {
  readonly method: 'GET' | 'POST' | 'PUT' | 'DELETE';
  readonly path: string;
  readonly form?: Record<string, string>;
  readonly headers?: Record<string, string>;
  readonly status: number;
  readonly contentType: string | null;
  readonly body: string;
}

function control() {
  const fake = new FakeRouter();
  const counters = new ApiRejectionCounters();
  const app = createApiHandler(
    selectRoutesForListener('control', fake.routes()),
    { requiresLocalHostHeader: true },
    { counters, log: silentLogger },
  );
  const send = (options: InjectedRequest) => inject(app, options);
  const json = (path: string, payload: unknown) =>
    send({
      method: 'POST',
      url: path,
      headers: { 'content-type': 'application/json' },
      payload: JSON.stringify(payload),
    });
  return { fake, counters, app, send, json };
}

test("the HTTP API's responses match those captured from Weave Net 2", async () => {
  const { send } = control();
  const { calls } = loadVectors<{ calls: Call[] }>('http-api-calls.json');
  // Skip requests that depend on IPAM or DNS, which are disabled here, and invalid templates,
  // whose error text differs.
  const here = calls.filter(
    ({ path, method }) =>
      !/^\/(ip|ipinfo|ring|name|domain|dns-address)/.test(path) &&
      !(method === 'GET' && /^\/status(\/dns|\/ipam)?$/.test(path)) &&
      !path.includes('IPAM') &&
      !/format=%7B%7B(.Nope%7D%7D)?$/.test(path),
  );
  assert.equal(here.length, 20);
  for (const call of here) {
    const what = `${call.method} ${call.path} ${JSON.stringify(call.form ?? {})}`;
    const form =
      call.form === undefined
        ? {}
        : {
            payload: new URLSearchParams(call.form).toString(),
            headers: { 'content-type': 'application/x-www-form-urlencoded' },
          };
    const { status, type, body } = await send({ method: call.method, url: call.path, ...form });
    // Unlike Weave Net 2, this router says when the target does not exist.
    const isNamed =
      call.path === '/forget' && body === `${call.form?.['peer']} is not a connection target\n`;
    const expected = isNamed ? [200, type, body] : [call.status, call.contentType, call.body];
    assert.deepEqual([status, type, body], expected, what);
  }
});

test('a Docker API request sent to the router gets a 404 response that names the replacement of the proxy', async () => {
  const { send } = control();
  // `docker build` uses /session and /grpc, and the Python client uses /version.
  for (const url of ['/v1.41/containers/json', '/_ping', '/version', '/session', '/grpc']) {
    const { status, body } = await send({ method: 'GET', url });
    assert.equal(status, 404);
    assert.match(JSON.parse(body).message, /unset DOCKER_HOST, and use .*--net=weave/);
  }
});

test('the HTTP endpoints of disabled services return 404', async () => {
  const { send } = control();
  for (const url of ['/ip', '/ip/c1', '/ring', '/name', '/domain', '/ipinfo/tracker']) {
    const { status, body } = await send({ method: 'GET', url });
    assert.deepEqual([status, body], [404, '404 page not found\n'], url);
  }
  const dns = await send({ method: 'GET', url: '/status/dns' });
  assert.deepEqual([dns.status, dns.body], [404, 'dns is disabled\n']);
});

test('/report returns JSON only if the Accept header is exactly application/json', async () => {
  const { send } = control();
  const exact = await send({
    method: 'GET',
    url: '/report',
    headers: { accept: 'application/json' },
  });
  assert.equal(exact.type, 'application/json');
  assert.ok(exact.body.startsWith('{\n    "Ready": true,\n'));
  assert.ok(exact.body.includes('"UID": 9856658877133865692,'));
  assert.ok(exact.body.endsWith('}'));
  const list = { accept: 'application/json, text/plain' };
  assert.equal((await send({ method: 'GET', url: '/report', headers: list })).status, 400);
});

test('/status returns 503 with its normal body while the router is starting', async () => {
  const { fake, send } = control();
  const before = await send({ method: 'GET', url: '/status' });
  fake.reporter.isReady = false;
  const during = await send({ method: 'GET', url: '/status' });
  assert.deepEqual([before.status, during.status], [200, 503]);
  assert.equal(before.body, during.body);
});

test('the HTTP API attaches and detaches workloads through JSON requests', async () => {
  const { fake, send, json } = control();
  const attached = await json('/attach', { target: 'c1', addresses: ['10.2.1.5/24'] });
  assert.deepEqual(
    [attached.status, attached.body],
    [200, '{"changed":true,"addresses":["10.2.1.5/24"]}\n'],
  );
  await json('/attach', {
    target: 'c2',
    addresses: ['10.2.1.6/24'],
    options: { multicastRoute: false },
  });
  assert.deepEqual(fake.calls, [
    'attach c1 10.2.1.5/24 multicast=true',
    'attach c2 10.2.1.6/24 multicast=false',
  ]);
  const listed = await send({ method: 'GET', url: '/attachments' });
  assert.equal(JSON.parse(listed.body).attachments.length, 2);
  assert.equal((await json('/detach', { target: 'c1', addresses: ['10.2.1.5/24'] })).status, 200);
  fake.attachments.failure = new RequestError('host-netns', 'c3 shares the network of the host');
  const refused = await json('/attach', { target: 'c3', addresses: ['10.2.1.5/24'] });
  assert.deepEqual([refused.status, refused.body], [400, 'c3 shares the network of the host\n']);
});

test('an invalid request gets a 400 response that names the field', async () => {
  const { counters, send, json } = control();
  const cases: readonly (readonly [unknown, RegExp])[] = [
    [{}, /target: /],
    [{ target: 'c' }, /^addresses: expected a list of addresses/],
    [{ target: 'c', addresses: ['10.2.1.5'] }, /^addresses\.0: expected an address with a prefix/],
    [{ target: 'c', addresses: ['net:all'] }, /^addresses\.0: expected an address with a prefix/],
    [{ target: 'c', addresses: ['10.2.1.5/24'], more: 1 }, /more/],
    [{ target: 'c', addresses: new Array(65).fill('10.2.1.5/24') }, /^addresses: /],
    [[], /object/],
  ];
  for (const [payload, message] of cases) {
    const { status, body } = await json('/attach', payload);
    assert.equal(status, 400, JSON.stringify(payload));
    assert.match(body, message);
  }
  const noJson = await send({ method: 'POST', url: '/attach', payload: 'target=c' });
  assert.deepEqual(
    [noJson.status, noJson.body],
    [400, 'expected a body of type application/json\n'],
  );
  const broken = { 'content-type': 'application/json' };
  assert.equal(
    (await send({ method: 'POST', url: '/attach', payload: '{', headers: broken })).status,
    400,
  );
  const ip = await send({ method: 'POST', url: '/expose/10.2.1.300/24' });
  assert.deepEqual([ip.status, ip.body], [400, 'invalid CIDR address: 10.2.1.300/24\n']);
  const bad = await send({ method: 'POST', url: '/expose/10.2.1.3/24?skipNAT=maybe' });
  assert.deepEqual(
    [bad.status, bad.body],
    [400, 'invalid value for parameter skipNAT: expected true or false\n'],
  );
  const huge = await send({ method: 'POST', url: '/connect', payload: 'x'.repeat(300_000) });
  assert.equal(huge.status, 413);
  assert.deepEqual(counters.rejections(), { 'bad-request': 11, 'too-large': 1 });
});

test("the expose and hide HTTP endpoints update the host's addresses, and return 500 on an internal error", async () => {
  const { fake, counters, send } = control();
  await send({ method: 'POST', url: '/expose/10.2.1.1/24?skipNAT=1' });
  const { body } = await send({ method: 'GET', url: '/exposures' });
  assert.equal(body, '{"exposures":[{"cidr":"10.2.1.1/24","masquerade":false,"open":true}]}\n');
  assert.equal((await send({ method: 'DELETE', url: '/expose/10.2.1.1/24' })).status, 204);
  assert.equal(fake.attachments.exposed.size, 0);
  fake.attachments.failure = new Error('nft: no such table');
  const failed = await send({ method: 'POST', url: '/expose/10.2.1.1/24' });
  assert.deepEqual([failed.status, failed.body], [500, 'unable to expose: nft: no such table\n']);
  fake.attachments.failure = new Error('secret detail');
  const payload = JSON.stringify({ target: 'c', addresses: ['10.2.1.5/24'] });
  const headers = { 'content-type': 'application/json' };
  const internal = await send({ method: 'POST', url: '/attach', payload, headers });
  assert.deepEqual([internal.status, internal.body], [500, 'internal error; see the router log\n']);
  assert.equal(counters.rejections()['failed'], 2);
});

test('DELETE /peer has no effect when IPAM is disabled', async () => {
  const { send } = control();
  assert.equal((await send({ method: 'DELETE', url: '/peer' })).status, 204);
  const taken = await send({ method: 'DELETE', url: '/peer/host2' });
  assert.equal(taken.body, '0 IPs taken over from host2\n');
});

test('the HTTP API rejects cross-origin requests and foreign Host headers', async () => {
  const { counters, fake, send } = control();
  const post = (headers: Record<string, string>) =>
    send({ method: 'POST', url: '/connect?peer=evil', headers });
  for (const headers of [
    { origin: 'http://evil.example', host: '127.0.0.1:6784' },
    { origin: 'null', host: '127.0.0.1:6784' },
    { 'sec-fetch-site': 'cross-site', host: '127.0.0.1:6784' },
    { host: 'evil.example:6784' },
    { host: 'localhost.evil.example' },
  ]) {
    const { status, body } = await post(headers);
    assert.equal(status, 403, JSON.stringify(headers));
    assert.match(
      body,
      /^(cross-origin requests from web pages|invalid Host header: use localhost) .*\n$/,
    );
  }
  assert.deepEqual(fake.peers.targets, []);
  assert.deepEqual(counters.rejections(), { 'foreign-origin': 3, 'foreign-host': 2 });
  for (const host of ['localhost:6784', '127.0.0.1', '[::1]:6784', '10.1.2.3:6784']) {
    assert.equal((await post({ host })).status, 200, host);
  }
  const same = { origin: 'http://localhost:6784', host: 'localhost:6784' };
  assert.equal((await post(same)).status, 200);

  // Following a link to the status page is allowed, but embedding it in another page is not.
  const link = { 'sec-fetch-site': 'cross-site', 'sec-fetch-mode': 'navigate' };
  const follow = async (method: 'GET' | 'POST', dest: string, host = '127.0.0.1:6784') =>
    (await send({ method, url: '/status', headers: { ...link, 'sec-fetch-dest': dest, host } }))
      .status;
  assert.equal(await follow('GET', 'document'), 200);
  assert.equal(await follow('GET', 'iframe'), 403);
  assert.equal(await follow('GET', 'document', 'evil.example'), 403);
  assert.equal(await follow('POST', 'document'), 403);
});

test('the HTTP API rejects an unknown query parameter and names it', async () => {
  const { fake, send } = control();
  const answer = await send({ method: 'POST', url: '/connect?peers=host2' });
  assert.deepEqual(
    [answer.status, answer.body],
    [400, 'unknown parameter "peers": expected peer, replace\n'],
  );
  assert.deepEqual(fake.peers.targets, []);
});

test('the status and metrics ports do not serve the rest of the HTTP API', async () => {
  const fake = new FakeRouter();
  const deps = { counters: new ApiRejectionCounters(), log: silentLogger };
  const status = createApiHandler(selectRoutesForListener('status', fake.routes()), {}, deps);
  const metrics = createApiHandler(selectRoutesForListener('metrics', fake.routes()), {}, deps);
  const code = async (app: typeof status, method: 'GET' | 'POST', url: string) =>
    (await inject(app, { method, url })).status;
  assert.equal(await code(status, 'GET', '/status/peers'), 200);
  assert.equal(await code(status, 'GET', '/metrics'), 200);
  assert.equal(await code(status, 'POST', '/status'), 405);
  for (const url of ['/connect', '/stop', '/reset', '/attach']) {
    assert.equal(await code(status, 'POST', url), 404, url);
  }
  const scrape = await inject(metrics, { method: 'GET', url: '/metrics' });
  assert.equal(scrape.type, 'text/plain; version=0.0.4; charset=utf-8');
  assert.equal(await code(metrics, 'GET', '/status'), 404);
});

test('the API socket is created with mode 0600 and replaces an existing socket only if that socket is stale', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-api-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const path = join(folder, 'run', 'weave.sock');
  const off = { http: null, status: null, metrics: null };
  const server = (options: Partial<ConstructorParameters<typeof ApiServer>[0]>) => {
    const control = new FakeRouter();
    const counters = new ApiRejectionCounters();
    const deps = { routes: control.routes(), counters, lookUpClientUid: null, log: silentLogger };
    return {
      api: new ApiServer({ ...off, socketPath: path, ...options }, deps),
      counters,
      control,
    };
  };
  const first = server({ http: { kind: 'tcp', host: '127.0.0.1', port: 0 } });
  await first.api.start();
  t.after(() => first.api.close());
  assert.equal(statSync(path).mode & 0o777, 0o600);
  assert.equal(statSync(join(folder, 'run')).mode & 0o777, 0o700);
  const transport = createHttpTransport([{ kind: 'unix', path }]);
  const page = await transport.send({ method: 'GET', path: '/status' });
  assert.equal(page.status, 200);

  await assert.rejects(server({}).api.start(), /another process is already listening on/);
  const [tcp = ''] = first.api.addresses;
  const port = Number(tcp.split(':')[1]);
  const taken = server({ socketPath: null, http: { kind: 'tcp', host: '127.0.0.1', port } });
  await assert.rejects(taken.api.start(), {
    code: 'listen-failed',
    message: /another program uses/,
  });

  // Input that is not valid HTTP is counted, and the client cannot keep the connection open.
  await new Promise((resolve) => {
    const socket = connect({ port, host: '127.0.0.1', allowHalfOpen: true }, () =>
      socket.write('garbage\r\n\r\n'),
    );
    socket.once('end', () => {
      // Once the server has closed its socket, further data triggers a TCP reset.
      const insist = setInterval(() => socket.write('more'), 10);
      socket.once('close', () => {
        clearInterval(insist);
        resolve(null);
      });
      socket.on('error', () => {});
    });
    socket.resume();
  });
  await new Promise((resolve) => {
    const socket = connect(port, '127.0.0.1', () => socket.write('garbage\r\n\r\n'));
    socket.once('close', resolve);
    socket.resume();
  });
  assert.equal(first.counters.rejections()['malformed'], 2);

  const stop = await transport.send({ method: 'POST', path: '/stop' });
  assert.equal(stop.status, 202);
  await first.api.close();
  assert.deepEqual(first.control.calls, ['stop']);
  assert.ok(!existsSync(path));
  writeFileSync(path, '');
  const second = server({});
  await second.api.start();
  await second.api.close();
});
