/**
 * The entry point of Kubernetes network policies. The implementation is imported on demand, so a
 * host that doesn't enforce policies doesn't spend memory on it.
 */

import { renderDeleteTablesScript } from '../../../host/firewall/nft-table-spec.js';
import type { HostDeps } from '../../../host/linux/host-deps.js';
import type { RouterFeature } from '../../../lib/api/router-feature.js';
import type { Env } from '../../../lib/core/env.js';
import type { Cidr } from '../../../lib/core/ip.js';
import type { Mesh } from '../../../mesh/mesh.js';
import { NETWORK_POLICY_TABLES } from './compiler/render-ruleset.js';
import { createPolicyRoutes, type EndpointResolver } from './http-routes.js';
import type { AllocationRanges, PodAddressMesh } from './pod-address-exchange.js';
import type { PolicyClusterWatch, PolicyHostServices, PolicyService } from './policy-service.js';

/** How often to look for policy kinds that Weave Net does not enforce. */
const SCAN_INTERVAL_MS = 15_000;
/** The kernel's numbers for the nftables families (`NFPROTO_*`). */
const FAMILY_NUMBERS = { inet: 1, bridge: 7 } as const;

export interface NetworkPolicyFeatureConfig {
  readonly expectNpc: boolean;
  readonly allowMulticast: boolean;
  readonly noMasqLocal: boolean;
  readonly bridge: string;
  readonly nickname: string;
  readonly port: number;
  readonly dns: { readonly listen: { readonly port: number } } | null;
  readonly ipam: { readonly defaultSubnet: Cidr } | null;
  readonly kubernetes: { readonly isSecondNetwork: boolean } | null;
}

export interface NetworkPolicyFeatureDeps {
  readonly env: Env;
  readonly version: string;
  readonly processEnv: Readonly<Record<string, string | undefined>>;
  readonly host: PolicyHostServices['network'];
  readonly hostDeps: HostDeps;
  readonly findEndpoint: EndpointResolver;
  readonly mesh: Pick<Mesh, 'records' | 'topology' | 'findPeer'>;
  /** Null if IPAM is disabled. */
  readonly ranges: AllocationRanges | null;
}

/**
 * The router feature that enforces Kubernetes network policies. Its `fault` method returns an error
 * message while policies are not being enforced, and null otherwise. The router reports that it is
 * not ready while there is such an error.
 */
export interface NetworkPolicyFeature
  extends RouterFeature,
    Pick<PolicyService, 'watchedResources' | 'fault' | 'podAddresses' | 'admitPod'> {
  /**
   * Starts enforcing network policies. Call this before any pod can be added. The caller must
   * already be watching the resources listed in `kinds`, and passes that watch as `source`.
   */
  start(source: PolicyClusterWatch): Promise<void>;
  stop(): Promise<void>;
}

/**
 * Creates the router feature that enforces Kubernetes network policies. If policies are disabled,
 * it instead deletes any nftables rules that are left from when they were enabled, and returns
 * null.
 */
export async function createNetworkPolicyFeature(
  {
    expectNpc,
    bridge,
    nickname,
    port,
    dns,
    allowMulticast,
    noMasqLocal,
    ipam,
    kubernetes,
  }: NetworkPolicyFeatureConfig,
  {
    env,
    version,
    processEnv,
    host,
    hostDeps,
    findEndpoint,
    mesh,
    ranges,
  }: NetworkPolicyFeatureDeps,
): Promise<NetworkPolicyFeature | null> {
  if (!expectNpc) {
    await removeLeftoverRules(hostDeps);
    return null;
  }
  const { PolicyService } = await import('./policy-service.js');
  const nodeName = processEnv['HOSTNAME'] || nickname;
  const isSecondNetwork = kubernetes?.isSecondNetwork ?? false;
  const { ipv6Mapping } = hostDeps;
  const podSubnet = ipam?.defaultSubnet;
  const podAddressMesh: PodAddressMesh = {
    localPeer: mesh.topology.self.name,
    records: mesh.records,
    findPeer: (name) => mesh.findPeer(name),
    ranges,
  };
  const service = new PolicyService(
    {
      version,
      nodeName,
      bridge,
      meshPort: port,
      dnsPort: dns?.listen.port ?? null,
      allowMulticast,
      isSecondNetwork,
      noMasqLocal,
      ipv6Mapping,
      podSubnet,
    },
    { env, mesh: podAddressMesh },
  );
  return {
    routes: createPolicyRoutes(service, findEndpoint),
    registerMetrics: ({ registry }) => service.registerMetrics(registry),
    watchedResources: service.watchedResources,
    fault: () => service.fault(),
    podAddresses: (pod) => service.podAddresses(pod),
    admitPod: (portName) => service.admitPod(portName),
    start: async (source) => {
      await service.start({ network: host, hostDeps }, source);
      env.scheduler.every(1000, 'network policies', () => service.check());
      env.scheduler.every(1000, 'network policy warnings', () => service.reportWarnings());
      env.scheduler.every(
        SCAN_INTERVAL_MS,
        'unenforced policy kinds',
        () => service.scanUnenforcedPolicies(),
        true,
      );
    },
    stop: () => service.stop(),
  };
}

/**
 * Deletes the network policy rules that an earlier router process left in the kernel. Otherwise
 * they would remain until the next reboot, and would apply to new pods that reuse old addresses.
 */
async function removeLeftoverRules({ nft, netns }: HostDeps): Promise<void> {
  const chains = nft.listChains(netns.host);
  // Naming a table of a family that the kernel lacks would fail the whole transaction.
  const tables = NETWORK_POLICY_TABLES.filter(({ family, name }) =>
    chains.some((chain) => chain.table === name && chain.family === FAMILY_NUMBERS[family]),
  );
  if (tables.length > 0) await nft.apply(netns.host, renderDeleteTablesScript(tables));
}
