/** Tests parsing of the router's Docker options. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseRouterConfig, routerConfigError } from './config-rig.ts';

test('both Docker network drivers are enabled by default', () => {
  const { meshSocket, globalSocket } = parseRouterConfig().docker;
  assert.equal(meshSocket, '/run/docker/plugins/weavemesh.sock');
  assert.equal(globalSocket, '/run/docker/plugins/weave.sock');
});

test('--docker-api accepts a list of Unix sockets, which may be empty', () => {
  assert.deepEqual(parseRouterConfig('--docker-api=').engineSockets, []);
  assert.deepEqual(parseRouterConfig('--docker-api=unix:///a,/b').engineSockets, ['/a', '/b']);
});

test('--docker-api rejects a TCP address', () => {
  const error = routerConfigError('--docker-api=tcp://127.0.0.1:2375');
  assert.match(error, /^--docker-api: expected Unix sockets like unix:/);
});
