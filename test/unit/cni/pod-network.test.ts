/** Network namespaces as runtimes name them, for routers on the host and in a container. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { netnsPaths } from '../../../cni/pod-network.js';

test('a process of the host is looked up in the /proc of the host', () => {
  // As Docker names it. In the container's own /proc that number is nobody, or somebody else.
  assert.deepEqual(netnsPaths('/proc/4711/ns/net', '/host/proc'), ['/host/proc/4711/ns/net']);
  assert.deepEqual(netnsPaths('/proc/4711/ns/net', '/proc'), ['/proc/4711/ns/net']);
});

test('a named namespace is found here or below the root of the host', () => {
  assert.deepEqual(netnsPaths('/var/run/netns/cni-1', '/host/proc'), [
    '/var/run/netns/cni-1',
    '/host/proc/1/root/run/netns/cni-1',
    '/host/proc/1/root/var/run/netns/cni-1',
  ]);
});
