/** Tests HTTP request routing over real connections. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { type AddressInfo, connect } from 'node:net';
import { test } from 'node:test';
import { errorCode } from '../../../../../../lib/core/errors.ts';
import {
  createRequestListener,
  type HttpApplication,
  type HttpRoute,
  sendResponse,
} from '../../../../../../lib/core/http/io/http-routes.ts';
import { inject } from '../../../../../support/inject.ts';
import { waitFor } from '../../../../../support/wait.ts';

function application(routes: readonly HttpRoute[] = []) {
  const errors: string[] = [];
  const echo: HttpRoute['handle'] = ({ params, query, body }, response) =>
    sendResponse(response, 200, 'text/plain', JSON.stringify([params, [...query], body]));
  const options: HttpApplication = {
    routes: [
      { method: 'GET', path: '/name/:host', handle: echo },
      {
        method: 'GET',
        path: '/name/all',
        handle: (_, reply) => sendResponse(reply, 204, '', null),
      },
      { method: 'DELETE', path: '/name/:host/:ip', handle: echo },
      ...routes,
    ],
    maxBodyBytes: 100,
    parseBody: (text) => text,
    onNoRoute: (_path, isKnown, response) => sendResponse(response, isKnown ? 405 : 404, '', null),
    onError: (error, path, response) => {
      errors.push(`${path} ${errorCode(error)}`);
      sendResponse(response, 400, 'text/plain', 'failed');
    },
  };
  return { handler: createRequestListener(options), errors };
}

test('HTTP requests are routed by method and decoded path', async () => {
  const { handler, errors } = application();
  const ask = async (method: string, url: string, payload = '') => {
    const { status, body } = await inject(handler, { method, url, payload });
    return [status, body];
  };
  assert.deepEqual(await ask('GET', '/name/a%2Fb%20c?x=1&x=2?'), [
    200,
    '[{"host":"a/b c"},[["x","1"],["x","2?"]],null]',
  ]);
  assert.deepEqual(await ask('DELETE', '/name/a/10.0.0.1', 'é'), [
    200,
    '[{"host":"a","ip":"10.0.0.1"},[],"é"]',
  ]);
  assert.deepEqual(await ask('GET', '/name/all'), [204, '']);
  assert.deepEqual(await ask('HEAD', '/name/a'), [200, '']);
  assert.deepEqual(await ask('GET', 'http://127.0.0.1:6784/name/all?x'), [204, '']);
  assert.deepEqual(await ask('POST', '/name/a'), [405, '']);
  for (const path of ['/', '/name', '/name/', '/Name/a', '/name/a/', '/name/a/b/c', '//name/a']) {
    assert.deepEqual(await ask('GET', path), [404, ''], path);
  }
  assert.deepEqual(errors, []);
  assert.deepEqual(await ask('GET', '/name/%zz'), [400, 'failed']);
  assert.deepEqual(
    errors,
    [' url-invalid'].map((text) => `/name/%zz${text}`),
  );
});

test('a client that sends an oversized request body still receives the error response', async () => {
  const { handler, errors } = application();
  const payload = 'x'.repeat(10_000_000);
  const answer = await inject(handler, { method: 'DELETE', url: '/name/a/b', payload });
  assert.equal(answer.status, 400);
  assert.deepEqual(errors, ['/name/:host/:ip body-too-large']);
});

test('an error in the middle of an HTTP response closes the connection without crashing the process', async () => {
  const { handler, errors } = application([
    {
      method: 'GET',
      path: '/half',
      handle: async (_, response) => {
        response.write('half an answer');
        throw new Error('the other half is gone');
      },
    },
  ]);
  await assert.rejects(inject(handler, { method: 'GET', url: '/half' }));
  assert.deepEqual(errors, ['/half internal-error']);
});

test('a client that disconnects mid-request is not reported as an error', async (t) => {
  const { handler, errors } = application();
  const server = createServer(handler);
  server.listen(0, '127.0.0.1');
  await once(server, 'listening');
  t.after(() => server.close());
  const { port } = server.address() as AddressInfo;
  const socket = connect(port, '127.0.0.1');
  const requested = once(server, 'request');
  socket.write('DELETE /name/a/b HTTP/1.1\r\nHost: a\r\nContent-Length: 50\r\n\r\nhalf');
  await requested;
  socket.destroy();
  const connections = () =>
    new Promise<boolean>((resolve) => server.getConnections((_, count) => resolve(count === 0)));
  await waitFor('the connection to close', 2_000, connections);
  assert.deepEqual(errors, []);
});
