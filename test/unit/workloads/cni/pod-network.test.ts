/**
 * Tests resolving the network namespace paths that runtimes pass, for a router on the host or in a
 * container.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { listNetnsPathCandidates } from '../../../../workloads/cni/pod-network.ts';

test("a pod's network namespace path under /proc/PID is resolved in the host's /proc", () => {
  // Docker passes this form. In the container's own /proc, the PID is missing or belongs to
  // another process.
  assert.deepEqual(listNetnsPathCandidates('/proc/4711/ns/net', '/host/proc'), [
    '/host/proc/4711/ns/net',
  ]);
  assert.deepEqual(listNetnsPathCandidates('/proc/4711/ns/net', '/proc'), ['/proc/4711/ns/net']);
});

test("a pod's named network namespace is looked up both locally and under the host's root directory", () => {
  assert.deepEqual(listNetnsPathCandidates('/var/run/netns/cni-1', '/host/proc'), [
    '/var/run/netns/cni-1',
    '/host/proc/1/root/run/netns/cni-1',
    '/host/proc/1/root/var/run/netns/cni-1',
  ]);
});
