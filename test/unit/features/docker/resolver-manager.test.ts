/** Tests which containers are reported as unable to resolve names. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DockerLeases } from '../../../../features/docker/leases.ts';
import { ResolverManager } from '../../../../features/docker/resolver/resolver-manager.ts';
import { parseCidr } from '../../../../lib/core/ip.ts';
import { fake } from '../../../support/context.ts';
import { testEnv } from '../../../support/env.ts';
import { netnsHandle } from '../../../support/fakes/netns-handle.ts';
import { dockerContext } from './config-rig.ts';

test('a container that is never identified is reported until it leaves', async () => {
  let nowMs = 0;
  const clock = { nowMs: () => nowMs, wallMs: () => nowMs };
  const env = testEnv({ clock });
  const leases = new DockerLeases([], clock, () => {});
  const context = dockerContext({
    leases,
    hostDeps: { netns: { open: () => netnsHandle('/nonexistent', 1) } },
    names: { server: { createZone: () => ({}) } },
    networks: { get: () => null },
    env,
  });
  const manager = new ResolverManager(context, fake({}), fake({}));
  const reportAt = (atMs: number): string[] => {
    manager.catchUp();
    nowMs = atMs;
    return env.health.list().map(({ code }) => code);
  };
  const cidr = parseCidr('10.36.0.1/16');
  leases.use(cidr);
  leases.update(cidr.address, {
    endpoint: { id: 'e', network: 'n', sandbox: '/run/x', hasMulticastRoute: false },
  });
  assert.deepEqual(reportAt(10_000), []);
  assert.deepEqual(reportAt(200_000), ['container-dns-failed']);
  leases.drop(cidr.address);
  assert.deepEqual(reportAt(205_000), []);
  await context.scope.stop();
});
