/** Tests the facts about Docker networks, and which local bridges are reported as conflicts. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { DockerContext } from '../../../../features/docker/context.ts';
import { DockerLeases } from '../../../../features/docker/leases.ts';
import {
  decodeNetworkRecord,
  encodeNetworkEntries,
} from '../../../../features/docker/network-entry.ts';
import { NetworkCoordinator } from '../../../../features/docker/networks/network-coordinator.ts';
import { FeatureFacts } from '../../../../features/facts.ts';
import { OwnedFact } from '../../../../lib/core/facts.ts';
import { parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { fake } from '../../../support/context.ts';
import { testEnv } from '../../../support/env.ts';
import { IDLE_RECONCILER } from '../../../support/fakes/nftables.ts';
import { problemLines } from '../../../support/problems.ts';
import { dockerContext } from './config-rig.ts';

/** Returns the problems of a host with a used bridge that is named like a network on host2. */
async function findProblems(Labels: Record<string, string> | null): Promise<string[]> {
  const env = testEnv();
  const bridge = { Name: 'backend', Driver: 'bridge', Labels, Containers: { db: {} } };
  const coordinator = new NetworkCoordinator(
    fake<DockerContext>({
      env,
      facts: new FeatureFacts(),
      names: null,
      isSynced: () => false,
      hasWaitedForPeers: () => false,
      scope: { add: () => {} },
      host: { reconciler: IDLE_RECONCILER, bootProtector: { register: () => () => {} } },
      mesh: {
        records: { subscribe: () => {}, recordsFrom: () => [] },
        findPeer: () => ({ nickname: 'host2' }),
      },
      hostDeps: { ipv6Mapping: { range: null } },
      leases: { list: () => [] },
      networks: { list: () => [] },
      engines: {
        responsiveSockets: async () => ['docker.sock'],
        networks: async () => [bridge],
        network: async () => bridge,
      },
    }),
  );
  const subnet = parseCidr('10.40.0.0/24');
  const claim = { origin: 2, network: 'backend', kind: 'automatic', subnet, isInUse: true };
  Object.defineProperty(coordinator.directory, 'claims', { value: [claim] });
  await coordinator.checkBridges();
  return problemLines(env.health);
}

test("a bridge that Compose created in place of another host's network is a fault", async () => {
  const problems = await findProblems({ 'com.docker.compose.project': 'shop' });
  assert.match(problems.join(), /backend is a local bridge/);
});

test("a bridge that was created by hand may have the name of another host's network", async () => {
  for (const labels of [null, {}]) assert.deepEqual(await findProblems(labels), []);
});

test("only a network's first and last containers change the claims", async () => {
  const env = testEnv();
  const leases = new DockerLeases([], env.clock, () => {});
  let publications = 0;
  const context = dockerContext({
    env,
    leases,
    networks: { list: () => [], get: (name) => ({ name }) },
    host: { reconciler: IDLE_RECONCILER, bootProtector: { register: () => () => {} } },
    hostDeps: { ipv6Mapping: { range: null } },
    mesh: {
      records: { subscribe: () => {}, recordsFrom: () => [], publish: () => void publications++ },
    },
  });
  new NetworkCoordinator(context);
  const start = (network: string, address: string): void => {
    const cidr = parseCidr(address);
    const endpoint = { id: address, network, sandbox: '', hasMulticastRoute: false };
    leases.use(cidr);
    leases.update(cidr.address, { endpoint });
  };
  const { dockerClaims } = context.facts;
  start('shop', '172.22.1.5/24');
  start('blog', '172.22.2.5/24');
  const claims = dockerClaims.value;
  assert.deepEqual(claims, [
    { origin: context.localPeer, network: 'blog', subnet: parseCidr('172.22.2.0/24') },
    { origin: context.localPeer, network: 'shop', subnet: parseCidr('172.22.1.0/24') },
  ]);
  start('shop', '172.22.1.2/24');
  assert.equal(dockerClaims.value, claims);
  leases.drop(parseCidr('172.22.2.5/24').address);
  assert.deepEqual(dockerClaims.value, claims.slice(1));
  env.scheduler.catchUp();
  assert.equal(publications, 1);
  await context.scope.stop();
});

test("a worker's alias on the open network needs a grant while the name is reserved", async () => {
  let receive = (_host: PeerName, _records: never[]): void => {};
  const context = dockerContext({
    leases: { list: () => [] },
    networks: { list: () => [] },
    host: { reconciler: IDLE_RECONCILER, bootProtector: { register: () => () => {} } },
    hostDeps: { ipv6Mapping: { range: null } },
    names: { domain: 'weave.local.', server: { avoid: () => {} } },
    members: { grants: { mayRun: () => false }, hostNames: { nameOf: () => 'server' } },
    mesh: {
      admitsLegacyPeers: () => false,
      records: {
        subscribe: (_type: unknown, subscriber: unknown) => {
          receive = (subscriber as { onRecords: typeof receive }).onRecords;
        },
        recordsFrom: () => [],
      },
    },
  });
  const reserved = new OwnedFact(new Set<string>());
  context.facts.reservedNames.provide(() => reserved.value);
  const { directory } = new NetworkCoordinator(context);
  const names = ['db', 'server', 'blog'];
  const [subnet, address] = [parseCidr('10.32.0.0/12'), parseIp('10.32.0.7')];
  const entry = {
    network: 'weave',
    kind: 'open',
    subnet,
    address,
    containerId: 'c',
    names,
  } as const;
  receive(2 as PeerName, encodeNetworkEntries([entry]).map(decodeNetworkRecord) as never[]);
  const resolving = (): string[] =>
    names.filter((name) => directory.findByName('weave', name).length > 0);
  assert.deepEqual(resolving(), names);
  // A host needs no grant for its own name.
  reserved.value = new Set(['db', 'server']);
  assert.deepEqual(resolving(), ['server', 'blog']);
  await context.scope.stop();
});
