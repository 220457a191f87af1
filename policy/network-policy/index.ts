/**
 * The entry point of Kubernetes network policies. The implementation is imported on demand, so a
 * host that doesn't enforce policies doesn't spend memory on it.
 */
import type { RouterFeature } from '../../api/feature.js';
import { NPC_NFT_TABLE } from '../../api/host-resources.js';
import type { Env } from '../../core/env.js';
import type { HostDeps } from '../../host/linux/host-deps.js';
import { DELETE_POLICY_TABLES_SCRIPT } from '../compiler/render.js';
import type { PolicyClusterWatch, PolicyHostServices, PolicyService } from './policy-service.js';
import { createPolicyRoutes, type FindEndpoint } from './routes.js';

export type { FindEndpoint };

export interface NetworkPoliciesConfig {
  readonly expectNpc: boolean;
  readonly allowMulticast: boolean;
  readonly bridge: string;
  readonly nickname: string;
  readonly kubernetes: { readonly isSecond: boolean } | null;
}

export interface NetworkPoliciesDeps {
  readonly env: Env;
  readonly version: string;
  readonly processEnv: Readonly<Record<string, string | undefined>>;
  readonly host: PolicyHostServices['network'];
  readonly hostDeps: HostDeps;
  readonly findEndpoint: FindEndpoint;
}

/**
 * The network policy feature. `fault` returns the reason why policies are not being enforced, or
 * null. The router reports that it is not ready while there is such a reason.
 */
export interface NetworkPolicies
  extends RouterFeature,
    Pick<PolicyService, 'kinds' | 'fault' | 'podAddresses'> {
  /**
   * Starts enforcement. Call this after `source` has started watching `kinds`, and before pods can
   * be added.
   */
  start(source: PolicyClusterWatch): Promise<void>;
  stop(): Promise<void>;
}

/** Creates the feature. If policies are disabled, removes any leftover rules and returns null. */
export async function createNetworkPolicies(
  { expectNpc, bridge, nickname, allowMulticast, kubernetes }: NetworkPoliciesConfig,
  { env, version, processEnv, host, hostDeps, findEndpoint }: NetworkPoliciesDeps,
): Promise<NetworkPolicies | null> {
  if (!expectNpc) {
    await removeLeftoverRules(hostDeps);
    return null;
  }
  const { PolicyService } = await import('./policy-service.js');
  const nodeName = processEnv['HOSTNAME'] || nickname;
  const isSecond = kubernetes?.isSecond ?? false;
  const service = new PolicyService(
    { version, nodeName, bridge, allowMulticast, isSecond, ipv6Mapping: hostDeps.ipv6Mapping },
    { env },
  );
  return {
    routes: createPolicyRoutes(service, findEndpoint),
    kinds: service.kinds,
    fault: () => service.fault(),
    podAddresses: (pod) => service.podAddresses(pod),
    start: async (source) => {
      await service.start({ network: host, hostDeps }, source);
      env.scheduler.every(1000, 'network policies', () => service.check());
    },
    stop: () => service.stop(),
  };
}

/**
 * Deletes the network policy rules left by an earlier run. Otherwise the rules would remain until
 * the next boot, and would apply to new pods that reuse old addresses.
 */
async function removeLeftoverRules({ nft, netns }: HostDeps): Promise<void> {
  const exists = nft.listChains(netns.host).some(({ table }) => table === NPC_NFT_TABLE);
  if (exists) await nft.apply(netns.host, DELETE_POLICY_TABLES_SCRIPT);
}
