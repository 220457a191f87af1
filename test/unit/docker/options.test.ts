/** Tests parsing of the router's Docker options. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseRouterConfig, routerConfigError } from './config-rig.js';

test('both Docker network drivers and the Docker API proxy are enabled by default', () => {
  const { meshSocket, globalSocket, proxy, managed } = parseRouterConfig().docker;
  assert.equal(meshSocket, '/run/docker/plugins/weavemesh.sock');
  assert.equal(globalSocket, '/run/docker/plugins/weave.sock');
  assert.deepEqual(proxy, {
    socketPath: '/run/weave/docker.sock',
    isDefault: true,
    tls: null,
    rewritesInspect: false,
  });
  assert.equal(managed, null);
});

test('--proxy, -H and --no-default-ipalloc configure the Docker API proxy', () => {
  assert.equal(parseRouterConfig('--proxy=false').docker.proxy, null);
  assert.equal(parseRouterConfig('-H', 'unix:///x').docker.proxy?.socketPath, '/x');
  assert.equal(parseRouterConfig('--no-default-ipalloc').docker.proxy?.isDefault, false);
});

test('--docker-api accepts a list of Unix sockets, which may be empty', () => {
  assert.deepEqual(parseRouterConfig('--docker-api=').engineSockets, []);
  assert.deepEqual(parseRouterConfig('--docker-api=unix:///a,/b').engineSockets, ['/a', '/b']);
});

test('rejects a Docker proxy on the control socket, under any spelling of its path', () => {
  for (const path of ['/var/run/weave/weave.sock', '//run/weave/weave.sock']) {
    assert.match(routerConfigError('-H', `unix://${path}`), /control socket.*weave env/);
  }
});

test('rejects unauthenticated TCP for the Docker proxy and for --docker-api', () => {
  assert.match(routerConfigError('-H', 'tcp://:12375'), /^-H: .*use --tlsverify/);
  assert.match(routerConfigError('-H', 'tcp://:12375', '-H', '/x'), /only one address/);
  assert.match(routerConfigError('--tls'), /^--tls: .*use --tlsverify/);
  assert.match(routerConfigError('--tlsverify'), /--tlscacert is also required/);
  const error = routerConfigError('--docker-api=tcp://127.0.0.1:2375');
  assert.match(error, /^--docker-api: expected Unix sockets like unix:/);
});
