/**
 * Tests the DNS HTTP API with requests recorded from Weave Net 2, and with the new record types.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fromServedReport } from '../../../../lib/api/report-layout.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import { ApiRejectionCounters } from '../../../../router/http/rejection-counters.ts';
import {
  createApiHandler,
  selectRoutesForListener,
} from '../../../../router/http/request-handler.ts';
import { FakeNames } from '../../../support/fakes/names.ts';
import { FakeRouter } from '../../../support/fakes/router.ts';
import { inject } from '../../../support/inject.ts';
import { serve } from '../../../support/served-report.ts';
import { loadVectors } from '../../../support/vectors.ts';

interface Call {
  readonly method: string;
  readonly path: string;
  readonly form?: Record<string, string>;
  readonly headers?: Record<string, string>;
  readonly status: number;
  readonly contentType: string | null;
  readonly body: string;
}

function start() {
  const control = new FakeRouter();
  const names = new FakeNames();
  control.names = names;
  const app = createApiHandler(
    selectRoutesForListener('control', control.routes()),
    {},
    {
      counters: new ApiRejectionCounters(),
      log: silentLogger,
    },
  );
  const send = async (options: Pick<Call, 'method' | 'path'> & Partial<Call>) => {
    control.reporter.base = serve({
      ...fromServedReport(control.reporter.base),
      dns: names.report(),
    });
    const { form, headers = {} } = options;
    const { status, type, body } = await inject(app, {
      method: options.method,
      url: options.path,
      headers: {
        ...headers,
        ...(form === undefined ? {} : { 'content-type': 'application/x-www-form-urlencoded' }),
      },
      ...(form === undefined ? {} : { payload: new URLSearchParams(form).toString() }),
    });
    return { status, contentType: type, body };
  };
  return { names, send };
}

test('DNS API responses match those recorded from Weave Net 2', async () => {
  const { send } = start();
  const { calls } = loadVectors<{ calls: Call[] }>('http-api-calls.json');
  const here = calls.filter(({ path }) => /^\/(name|domain|dns-address|status\/dns)/.test(path));
  assert.equal(here.length, 15);
  for (const call of here) {
    const { status, contentType, body } = call;
    const answer = await send(call);
    assert.deepEqual(answer, { status, contentType, body }, `${call.method} ${call.path}`);
  }
});

test('DELETE /name removes only the name given in the form body', async () => {
  const { send, names } = start();
  for (const fqdn of ['a.weave.local', 'b.weave.local']) {
    await send({ method: 'PUT', path: '/name/c1/10.32.0.1', form: { fqdn } });
  }
  await send({ method: 'DELETE', path: '/name/c1/10.32.0.1', form: { fqdn: 'a.weave.local' } });
  assert.deepEqual(names.live(), ['b.weave.local. 10.32.0.1 c1']);
});

test('the DNS API accepts IPv6 addresses and rejects invalid addresses and names', async () => {
  const { send, names } = start();
  const put = (path: string, form = { fqdn: 'a.weave.local' }) =>
    send({ method: 'PUT', path, form });
  assert.equal((await put('/name/c1/fd00%3A%3A0001')).status, 204);
  assert.deepEqual(names.live(), ['a.weave.local. fd00::1 c1']);
  assert.deepEqual(await put('/name/c1/fd00:::1'), {
    status: 400,
    contentType: 'text/plain; charset=utf-8',
    body: 'invalid IP Address: fd00:::1\n',
  });
  const wrong = await put('/name/c1/10.0.0.1', { fqdn: 'a..weave.local' });
  assert.deepEqual([wrong.status, wrong.body.includes('an empty label')], [400, true]);
  assert.equal((await put('/name/c1')).status, 400);
});

test('the DNS API registers CNAME records and rejects unsupported record types', async () => {
  const { send, names } = start();
  const form = { fqdn: 'alias.weave.local', type: 'CNAME', data: 'web.weave.local' };
  assert.equal((await send({ method: 'PUT', path: '/name/c1', form })).status, 204);
  const bad = await send({ method: 'PUT', path: '/name/c1', form: { ...form, type: 'MX' } });
  assert.deepEqual(
    [bad.status, bad.body],
    [400, 'unsupported DNS record type "MX": expected one of A, AAAA, CNAME, SRV\n'],
  );
  const accept = { accept: 'application/json' };
  const list = await send({ method: 'GET', path: '/name', headers: accept });
  assert.deepEqual(JSON.parse(list.body), [
    {
      ContainerID: 'c1',
      Origin: 142936511610881,
      Type: 'CNAME',
      Data: 'web.weave.local.',
      Hostname: 'alias.weave.local.',
      Version: 0,
      Tombstone: 0,
    },
  ]);
  assert.equal((await send({ method: 'DELETE', path: '/name/c1', form })).status, 204);
  assert.deepEqual(names.live(), []);
});

test('a DELETE request with record data but no type is rejected, and removes nothing', async () => {
  const { send, names } = start();
  await send({ method: 'PUT', path: '/name/c1/10.32.0.1', form: { fqdn: 'web.weave.local' } });
  assert.equal((await send({ method: 'DELETE', path: '/name?data=10.32.0.2' })).status, 400);
  assert.equal(names.live().length, 1);
});
