/** Tests which dial targets the mesh status lists. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { MeshOptions } from '../../../../mesh/mesh-types.ts';
import {
  buildMeshStatus,
  type MeshStatusSources,
} from '../../../../mesh/status/build-mesh-status.ts';

/** Returns the listed connection states after a failed dial of a reachable peer's IPv6 address. */
function statesAfter(code: string, direct: boolean): string[] {
  const target = {
    address: '[2001:db8::7]:6783',
    state: 'waiting',
    tryAtMs: null,
    isInMesh: true,
    direct,
    peer: null,
    lastError: { code, text: '' },
  };
  const sources = {
    topology: { table: { self: {}, peers: new Map() }, routes: { routes: {} } },
    sessions: { table: { admitted: () => [] }, refusals: () => [], warnings: () => [] },
    dialer: { targets: () => [target], locations: { configured: { targetsAsEntered: [] } } },
    peers: [],
    gossip: {},
    transports: {},
    shortcuts: new Set(),
    holePunchFailures: [],
    avoidedLinks: new Map(),
    forcedTcp: { warnings: () => [] },
    counters: { all: () => ({}) },
  } as unknown as MeshStatusSources;
  const options = { members: null, trustedSubnets: [] } as unknown as MeshOptions;
  return buildMeshStatus(options, sources).connections.map(({ state }) => state);
}

test('a discovered address in a family that this host lacks is not listed as a failed connection', () => {
  assert.deepEqual(statesAfter('tcp-econnrefused', false), ['failed']);
  // Linux reports EADDRNOTAVAIL if the sysctl `disable_ipv6` is set.
  for (const code of ['tcp-enetunreach', 'tcp-eafnosupport', 'tcp-eaddrnotavail']) {
    assert.deepEqual(statesAfter(code, true), ['failed'], code);
    assert.deepEqual(statesAfter(code, false), [], code);
  }
});
