/** Tests which API endpoints a client tries. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { endpointsToTry, parseEndpoint } from '../../../api/router-address.js';

test('selects router endpoints from the socket option, the environment or the defaults', () => {
  const unix = (path: string) => ({ kind: 'unix', path });
  const tcp = (host: string, port: number) => ({ kind: 'tcp', host, port });
  const guess = { ...tcp('127.0.0.1', 6784), isGuess: true };
  const standard = [unix('/run/weave/weave.sock'), guess];
  assert.deepEqual(endpointsToTry(null, {}), standard);
  assert.deepEqual(endpointsToTry(null, { WEAVE_SOCKET: '', WEAVE_HTTP_ADDR: '' }), standard);
  assert.deepEqual(endpointsToTry('/s', { WEAVE_HTTP_ADDR: ':1' }), [unix('/s')]);
  assert.deepEqual(endpointsToTry(null, { WEAVE_SOCKET: '/s' }), [unix('/s')]);
  assert.deepEqual(endpointsToTry(null, { WEAVE_HTTP_ADDR: ':1' }), [tcp('127.0.0.1', 1)]);
  assert.deepEqual(endpointsToTry(null, { WEAVE_SOCKET: '/s', WEAVE_HTTP_ADDR: 'h:2' }), [
    unix('/s'),
    tcp('h', 2),
  ]);
  assert.deepEqual(parseEndpoint('10.1.1.1'), tcp('10.1.1.1', 6784));
  assert.deepEqual(parseEndpoint('[::1]:5'), tcp('::1', 5));
  assert.deepEqual(parseEndpoint('0.0.0.0:5'), tcp('127.0.0.1', 5));
});
