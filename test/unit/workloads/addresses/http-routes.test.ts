/** Tests the IPAM HTTP API: Weave Net 2 compatibility, invalid requests and cancellation. */
import assert from 'node:assert/strict';
import { request } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { RequestError } from '../../../../lib/core/errors.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import { ApiRejectionCounters } from '../../../../router/http/rejection-counters.ts';
import {
  createApiHandler,
  selectRoutesForListener,
} from '../../../../router/http/request-handler.ts';
import { ApiServer } from '../../../../router/http/server.ts';
import { FakeIpam } from '../../../support/fakes/ipam.ts';
import { FakeRouter } from '../../../support/fakes/router.ts';
import { type InjectedRequest, inject } from '../../../support/inject.ts';
import { waitFor } from '../../../support/wait.ts';

function api() {
  const control = new FakeRouter();
  const ipam = new FakeIpam();
  control.ipam = ipam;
  const counters = new ApiRejectionCounters();
  const app = createApiHandler(
    selectRoutesForListener('control', control.routes()),
    { requiresLocalHostHeader: true },
    { counters, log: silentLogger },
  );
  const ask = async (method: string, url: string, more: Partial<InjectedRequest> = {}) => {
    const { status, body } = await inject(app, { method, url, ...more });
    return [status, body] as const;
  };
  return { control, ipam, counters, ask };
}

test('the IPAM API allocates, claims, looks up, lists and frees addresses', async () => {
  const { ipam, ask } = api();
  assert.deepEqual(await ask('GET', '/ip'), [200, '{"owned":null}\n']);
  assert.deepEqual(await ask('GET', '/ip/c1'), [200, '']);
  assert.deepEqual(await ask('POST', '/ip/c1?check-alive=true'), [200, '10.32.0.1/12']);
  assert.deepEqual(await ask('POST', '/ip/c1/10.40.0.0/24'), [200, '10.40.0.2/24']);
  assert.deepEqual(await ask('PUT', '/ip/c2/10.33.0.9/16?noErrorOnUnknown=true'), [204, '']);
  const form = {
    payload: 'check-alive=true',
    headers: { host: '127.0.0.1', 'content-type': 'application/x-www-form-urlencoded' },
  };
  await ask('POST', '/ip/c3', form);
  assert.deepEqual(ipam.calls, [
    'allocate c1 check-alive=true',
    'allocate c1 check-alive=false',
    'claim c2 10.33.0.9/16 optimistic=true',
    'allocate c3 check-alive=true',
  ]);
  assert.deepEqual(await ask('GET', '/ip/c1'), [200, '10.32.0.1/12 10.40.0.2/24']);
  assert.deepEqual(await ask('GET', '/ip/c1/10.40.0.0/24'), [200, '10.40.0.2/24']);
  const [, list] = await ask('GET', '/ip');
  assert.deepEqual(JSON.parse(list).owned[1], { containerid: 'c2', addrs: ['10.33.0.9/16'] });
  assert.deepEqual(await ask('DELETE', '/ip/c1/10.40.0.2'), [204, '']);
  assert.deepEqual(await ask('DELETE', '/ip/c1'), [204, '']);
  assert.deepEqual(await ask('GET', '/ipinfo/defaultsubnet'), [200, '10.32.0.0/12']);
  assert.deepEqual(await ask('GET', '/ipinfo/tracker'), [200, '\n']);
  assert.deepEqual(await ask('GET', '/ring'), [200, '']);
});

test('the IPAM API returns the exact error messages that existing clients depend on', async () => {
  const { ipam, ask } = api();
  assert.deepEqual(await ask('DELETE', '/ip/c9'), [400, 'Delete: no addresses for c9\n']);
  assert.deepEqual(await ask('DELETE', '/ip/c9/10.32.0.7'), [
    400,
    'Unable to free: Free: address 10.32.0.7 not found for c9\n',
  ]);
  ipam.failure = new RequestError('ipam-address-in-use', 'address 10.32.0.1/12 already in use');
  assert.deepEqual(await ask('PUT', '/ip/c2/10.32.0.1/12'), [
    400,
    'Unable to claim: address 10.32.0.1/12 already in use\n',
  ]);
  for (const code of ['ipam-cancelled', 'ipam-leaving']) {
    ipam.failure = new RequestError(code, 'it will not be');
    assert.deepEqual(await ask('POST', '/ip/c2'), [200, 'cancelled']);
    ipam.failure = new RequestError(code, 'it will not be');
    assert.deepEqual(await ask('PUT', '/ip/c2/10.32.0.1/12'), [200, 'cancelled']);
  }
});

test("DELETE /peer takes over another peer's address ranges or gives away the local peer's ranges", async () => {
  const { control, ipam, ask } = api();
  assert.deepEqual(await ask('DELETE', '/peer/host9'), [200, '262144 IPs taken over from host9\n']);
  assert.deepEqual(await ask('DELETE', '/peer/nobody?force=true'), [
    200,
    '0 IPs taken over from nobody\n',
  ]);
  assert.deepEqual(await ask('DELETE', '/peer'), [204, '']);
  assert.deepEqual(ipam.calls, [
    'takeOver host9 force=false',
    'takeOver nobody force=true',
    'leave',
  ]);
  ipam.failure = new RequestError('ipam-take-over-refused', 'host9 is alive', 409);
  assert.deepEqual(await ask('DELETE', '/peer/host9'), [409, 'host9 is alive\n']);
  control.ipam = null;
  const off = createApiHandler(
    selectRoutesForListener('control', control.routes()),
    {},
    {
      counters: new ApiRejectionCounters(),
      log: silentLogger,
    },
  );
  const answer = await inject(off, { method: 'DELETE', url: '/peer/host9' });
  assert.deepEqual([answer.status, answer.body], [200, '0 IPs taken over from host9\n']);
  for (const url of ['/ring', '/ip', '/ip/c1', '/ipam/check', '/ipinfo/defaultsubnet']) {
    assert.equal((await inject(off, { method: 'GET', url })).status, 404, url);
  }
});

test('invalid IPAM API requests get a 4xx response and change nothing', async () => {
  const { ipam, counters, ask } = api();
  const cases: readonly (readonly [string, string, number, RegExp])[] = [
    ['POST', '/ip/c1/10.32.0.1/24', 400, /^invalid subnet - bits after network prefix are not/],
    ['POST', '/ip/c1/10.32.0.0/31', 400, /^invalid subnet - smaller than minimum size 4: /],
    ['POST', '/ip/c1/10.32.0.0/99', 400, /^invalid CIDR address: 10\.32\.0\.0\/99\n$/],
    ['POST', '/ip/c1/garbage/12', 400, /^invalid CIDR address: garbage\/12\n$/],
    ['GET', '/ip/c1/10.32.0.0/x', 400, /^invalid CIDR address: /],
    ['PUT', '/ip/c1/10.32.0.300/12', 400, /^invalid CIDR address: /],
    ['PUT', '/ip/c1/2001:db8::1/64', 400, /^invalid Non-IPv4 address not supported: 2001:db8::1/],
    ['POST', '/ip/c1/::/64', 400, /^invalid Non-IPv4 address not supported: /],
    ['DELETE', '/ip/c1/10.32.0', 400, /^invalid IP Address: 10\.32\.0\n$/],
    ['DELETE', '/ip/c1/::1', 400, /^invalid IP Address: ::1\n$/],
    ['POST', `/ip/${'x'.repeat(257)}`, 400, /^identifier: expected 1 to 256 printable/],
    ['POST', '/ip/a%00b', 400, /^identifier: /],
    ['POST', '/ip', 405, /^$/],
    ['PUT', '/ip/c1', 405, /^$/],
    ['DELETE', '/ip', 405, /^$/],
    ['POST', '/ring', 405, /^$/],
    ['POST', '/ipam/check', 405, /^$/],
    ['GET', '/ip/c1/10.0.0.1/8/more', 404, /^404 page not found\n$/],
    ['GET', '/ipinfo/nosuch', 404, /^404 page not found\n$/],
  ];
  for (const [method, url, status, body] of cases) {
    const [code, text] = await ask(method, url);
    assert.equal(code, status, `${method} ${url.slice(0, 60)}: ${text}`);
    assert.match(text, body, url);
  }
  assert.deepEqual([ipam.calls, ipam.owned.size], [[], 0]);
  const rejected = Object.values(counters.rejections()).reduce((sum, count) => sum + count, 0);
  assert.equal(rejected, cases.length);
});

test('the limit on pending IPAM requests does not count clients that have disconnected', async (t) => {
  const control = new FakeRouter();
  const ipam = new FakeIpam();
  control.ipam = ipam;
  ipam.waits = true;
  const socketPath = join(tmpdir(), `weave-ipam-api-${process.pid}.sock`);
  const server = new ApiServer(
    { http: null, status: null, metrics: null, socketPath },
    {
      routes: control.routes(),
      counters: new ApiRejectionCounters(),
      lookUpClientUid: null,
      log: silentLogger,
    },
  );
  await server.start();
  t.after(() => server.close());
  const post = (id: string) => {
    const call = request({ socketPath, method: 'POST', path: `/ip/${id}`, agent: false });
    call.on('error', () => {});
    call.end();
    return call;
  };
  const status = (id: string): Promise<number> =>
    new Promise((resolve) => post(id).on('response', (answer) => resolve(answer.statusCode ?? 0)));
  const waiting = Array.from({ length: 192 }, (_, index) => post(`c${index}`));
  await waitFor('192 requests', 5_000, () => ipam.calls.length === 192);
  assert.equal(await status('one-too-many'), 503);
  for (const call of waiting) call.destroy();
  ipam.waits = false;
  await waitFor('a free request slot', 5_000, async () => (await status('next')) === 200);
});

test('looking up a container returns the addresses of all its CNI attachments', async () => {
  const { ask } = api();
  await ask('PUT', '/ip/cni:weave:c1:eth0/10.32.0.5/12');
  await ask('PUT', '/ip/cni:other:c1:net1/10.40.0.5/24');
  await ask('PUT', '/ip/cni:weave:c11:eth0/10.32.0.6/12');
  assert.deepEqual(await ask('GET', '/ip/c1'), [200, '10.32.0.5/12 10.40.0.5/24']);
  assert.deepEqual(await ask('GET', '/ip/c1/10.40.0.0/24'), [200, '10.40.0.5/24']);
});
