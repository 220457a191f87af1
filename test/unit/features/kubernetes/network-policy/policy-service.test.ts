/** Tests how the policy service starts and stops. */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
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
import { NftTableManager } from '../../../../../host/firewall/nft-table-manager.js';
import { Ipv4ToIpv6Mapping } from '../../../../../lib/core/ipv6-mapping.js';
import { testEnv } from '../../../../support/env.js';
import { MESH_WITHOUT_PEERS } from '../../../../support/policies/model/clusters.js';
import { waitFor } from '../../../../support/wait.js';

const createWatch = (isSynced: boolean) => ({
  client: { server: '', requestJson: async () => null },
  failures: [],
  failureCount: 0,
  isSynced,
});

function createService(
  env = testEnv({ clock: { nowMs: () => 0, wallMs: () => 0 } }),
): PolicyService {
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
    { env, mesh: MESH_WITHOUT_PEERS },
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
    await service.start(host as unknown as PolicyHostServices, createWatch(false));
    assert.deepEqual(done, ports === null ? [DELETE_BRIDGE_TABLE_SCRIPT, 'start'] : ['start']);
  }
});

test("policies are applied when another feature's resource kind is the last to be listed", async () => {
  let syncCount = 0;
  const watcher = createWatch(false);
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
  await service.start(host as unknown as PolicyHostServices, watcher);
  await service.check();
  assert.equal(syncCount, 0);
  watcher.isSynced = true;
  await service.check();
  await service.check();
  await service.stop();
  assert.equal(syncCount, 1);
});

/** Starts a synced service with the real table manager, on a kernel whose calls can fail. */
async function startOnKernel(t: TestContext, kernel: { failing: 'apply' | 'read' | null }) {
  const env = testEnv({ clock: { nowMs: () => Date.now(), wallMs: () => Date.now() } });
  const call = (name: 'apply' | 'read'): string => {
    if (kernel.failing === name) throw new Error(`${name} failed`);
    return 'fingerprint';
  };
  const nft = {
    apply: async () => call('apply'),
    fingerprint: () => call('read'),
    watch: () => null,
  };
  const nftTables = new NftTableManager({ nft, netns: {}, env } as never);
  const host = {
    network: { nftTables, portSecurity: { ports: () => [] } },
    hostDeps: { sysctl: { read: () => null }, netns: {} },
  };
  const service = createService(env);
  await service.start(host as unknown as PolicyHostServices, createWatch(true));
  t.after(() => service.stop());
  const verdicts = () => [
    env.health
      .list()
      .map(({ code }) => code)
      .join(),
    service.fault(),
    /Status: (.*)/.exec(service.statusText())?.[1],
  ];
  return { service, verdicts };
}

const ENFORCING = ['', null, 'enforcing'];

test('the problem, the readiness and the status agree while the kernel rejects the rules', async (t) => {
  const kernel: Parameters<typeof startOnKernel>[1] = { failing: 'apply' };
  const { service, verdicts } = await startOnKernel(t, kernel);
  await waitFor('the failure', 30_000, () => service.report().error !== null);
  const reason = 'the network policy rules could not be applied: apply failed';
  assert.deepEqual(verdicts(), ['protection-failed', reason, `NOT ENFORCING: ${reason}`]);
  kernel.failing = null;
  await waitFor('the retry', 30_000, () => service.report().settled);
  assert.deepEqual(verdicts(), ENFORCING);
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
