/** Tests how the policy service starts and stops. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DELETE_BRIDGE_TABLE_SCRIPT } from '../../../../../features/kubernetes/network-policy/compiler/bridge-filter-table.js';
import {
  createNetworkPolicyFeature,
  type NetworkPolicyFeatureConfig,
  type NetworkPolicyFeatureDeps,
} from '../../../../../features/kubernetes/network-policy/index.js';
import {
  type PolicyHostServices,
  PolicyService,
} from '../../../../../features/kubernetes/network-policy/policy-service.js';
import { ConntrackFlusher } from '../../../../../host/filter/conntrack-flusher.js';
import { DroppedPacketReader } from '../../../../../host/filter/dropped-packet-reader.js';
import type { Ip } from '../../../../../lib/core/ip.js';
import { Ipv4ToIpv6Mapping } from '../../../../../lib/core/ipv6-mapping.js';
import { testEnv } from '../../../../support/env.js';
import { MESH_WITHOUT_PEERS } from '../../../../support/policies/model/clusters.js';

function createService(): PolicyService {
  return new PolicyService(
    {
      version: '',
      nodeName: 'a',
      bridge: 'weave',
      meshPort: 6783,
      dnsPort: null,
      allowMulticast: false,
      isSecondNetwork: false,
      ipv6Mapping: new Ipv4ToIpv6Mapping(null),
    },
    { env: testEnv({ clock: { nowMs: () => 0, wallMs: () => 0 } }), mesh: MESH_WITHOUT_PEERS },
  );
}

test('leftover per-port nftables rules are deleted at startup if per-port filtering is now disabled', async () => {
  for (const ports of [null, []]) {
    const done: string[] = [];
    const kept = { start: () => void done.push('start'), handleChange: () => {} };
    const filter = {
      manage: () => kept,
      apply: async (script: string) => {
        done.push(script);
        throw new Error('this kernel has no tables of the bridge family');
      },
    };
    const host = {
      network: { nftTables: filter, portSecurity: { ports: () => ports } },
      hostDeps: { sysctl: { read: () => null }, netns: {} },
    };
    const service = createService();
    await service.start(host as unknown as PolicyHostServices, {
      client: { server: '', requestJson: async () => null },
      isSynced: () => false,
    });
    assert.deepEqual(done, ports === null ? [DELETE_BRIDGE_TABLE_SCRIPT, 'start'] : ['start']);
  }
});

test("policies are applied when another feature's resource kind is the last to be listed", async () => {
  let syncCount = 0;
  let isSynced = false;
  const kept = {
    start: () => {},
    stop: async () => {},
    handleChange: () => {},
    handleSynced: () => {
      syncCount += 1;
    },
  };
  const host = {
    network: { nftTables: { manage: () => kept }, portSecurity: { ports: () => [] } },
    hostDeps: { sysctl: { read: () => null }, netns: {} },
  };
  const service = createService();
  await service.start(host as unknown as PolicyHostServices, {
    client: { server: '', requestJson: async () => null },
    isSynced: () => isSynced,
  });
  await service.check();
  assert.equal(syncCount, 0);
  isSynced = true;
  await service.check();
  await service.check();
  await service.stop();
  assert.equal(syncCount, 1);
});

test('disabling policies deletes only the tables that exist, because the kernel may lack the bridge family', async () => {
  const deletedTables = async (...families: number[]) => {
    let script = '';
    const nft = {
      listChains: () => families.map((family) => ({ family, table: 'weave-npc' })),
      apply: async (_netns: unknown, text: string) => {
        script += text;
      },
    };
    await createNetworkPolicyFeature(
      { expectNpc: false } as NetworkPolicyFeatureConfig,
      { hostDeps: { nft, netns: {} } } as unknown as NetworkPolicyFeatureDeps,
    );
    return script.match(/(?<=delete table )\w+/g);
  };
  assert.deepEqual(await deletedTables(), null);
  assert.deepEqual(await deletedTables(1), ['inet']);
  assert.deepEqual(await deletedTables(1, 7), ['inet', 'bridge']);
});

test('the warnings about the drop log and conntrack end when enforcement ends', () => {
  const env = testEnv();
  const deps = { env, onPacket: () => {}, onLost: () => {} };
  // Only one socket can read a group, so at least the second reader fails.
  const readers = [1, 2].map(() => new DroppedPacketReader(60_086, 160, deps));
  for (const reader of readers) reader.poll();
  const flusher = new ConntrackFlusher(env);
  flusher.flush(null as unknown as Set<Ip>);
  const codes = env.health.list().map(({ code }) => code);
  for (const part of [...readers, flusher]) part.close();
  assert.deepEqual(codes, ['drop-log-failed', 'conntrack-flush-failed']);
  assert.deepEqual(env.health.list(), []);
});
