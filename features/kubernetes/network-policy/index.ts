/**
 * The entry point of Kubernetes network policies. The implementation is imported on demand, so a
 * host that doesn't enforce policies doesn't spend memory on it.
 */
import { TABLES } from '../../../host/firewall/layout.ts';
import { renderDeleteTablesScript } from '../../../host/firewall/nft-table-spec.ts';
import type { HostDeps } from '../../../host/linux/host-deps.ts';
import { writeTablesOnce } from '../../../host/reconciler/table-writer.ts';
import { NFT_FAMILIES } from '../../../lib/sys/netlink/nftables-attributes.ts';
import type { PolicyContext, PolicyService } from './policy-service.ts';

export { createPolicyRoutes } from './http-routes.ts';
export type { PolicyService };

/**
 * Creates the service that enforces Kubernetes network policies. If policies are disabled, it
 * instead deletes any nftables rules that are left from when they were enabled, and returns null.
 */
export async function createNetworkPolicies(context: PolicyContext): Promise<PolicyService | null> {
  if (!context.config.expectNpc) {
    await removeLeftoverRules(context.hostDeps);
    return null;
  }
  const { PolicyService } = await import('./policy-service.ts');
  return new PolicyService(context);
}

/**
 * Deletes the network policy rules that an earlier router process left in the kernel. Otherwise
 * they would remain until the next reboot, and would apply to new pods that reuse old addresses.
 */
async function removeLeftoverRules({ nft, netns }: HostDeps): Promise<void> {
  const chains = nft.listChains(netns.host);
  // Naming a table of a family that the kernel lacks would fail the whole transaction.
  const tables = TABLES.networkPolicies.filter(({ family, name }) =>
    chains.some((chain) => chain.table === name && chain.family === NFT_FAMILIES[family]),
  );
  if (tables.length > 0) await writeTablesOnce({ nft, netns }, renderDeleteTablesScript(tables));
}
