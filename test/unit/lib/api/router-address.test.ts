/** Tests which API endpoints a client tries. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  formatApiAddress,
  listCandidateApiAddresses,
  parseApiAddress,
} from '../../../../lib/api/router-address.ts';

test("the router's API address comes from the socket option, the environment or the defaults", () => {
  const unix = (path: string) => ({ kind: 'unix', path });
  const tcp = (host: string, port: number) => ({ kind: 'tcp', host, port });
  const guess = { ...tcp('127.0.0.1', 6784), isDefault: true };
  const standard = [unix('/run/weave/weave.sock'), guess];
  assert.deepEqual(listCandidateApiAddresses(null, {}), standard);
  assert.deepEqual(
    listCandidateApiAddresses(null, { WEAVE_SOCKET: '', WEAVE_HTTP_ADDR: '' }),
    standard,
  );
  assert.deepEqual(listCandidateApiAddresses('/s', { WEAVE_HTTP_ADDR: ':1' }), [unix('/s')]);
  assert.deepEqual(listCandidateApiAddresses(null, { WEAVE_SOCKET: '/s' }), [unix('/s')]);
  assert.deepEqual(listCandidateApiAddresses(null, { WEAVE_HTTP_ADDR: ':1' }), [
    tcp('127.0.0.1', 1),
  ]);
  assert.deepEqual(
    listCandidateApiAddresses(null, { WEAVE_SOCKET: '/s', WEAVE_HTTP_ADDR: 'h:2' }),
    [unix('/s'), tcp('h', 2)],
  );
  assert.deepEqual(parseApiAddress('10.1.1.1'), tcp('10.1.1.1', 6784));
  assert.deepEqual(parseApiAddress('[::1]:5'), tcp('::1', 5));
  assert.deepEqual(parseApiAddress('0.0.0.0:5'), tcp('127.0.0.1', 5));
});

test('an IPv6 API address is formatted with brackets', () => {
  assert.equal(formatApiAddress(parseApiAddress('[::1]:5')), '[::1]:5');
});

test('an IPv6 API address needs no brackets if it has no port', () => {
  assert.deepEqual(parseApiAddress('::1'), { kind: 'tcp', host: '::1', port: 6784 });
});
