/**
 * The entry point of Kubernetes network policies. The implementation is imported on demand, so a
 * host that doesn't enforce policies doesn't spend memory on it.
 */
import { renderDeleteTablesScript } from '../../../host/firewall/nft-table-spec.js';
import type { HostDeps } from '../../../host/linux/host-deps.js';
import { ApiPath } from '../../../lib/api/http-paths.js';
import { PolicyEndpoints } from '../../../lib/api/network-policy-endpoints.js';
import { RequestError } from '../../../lib/core/errors.js';
import { sendResponse } from '../../../lib/core/http/io/http-routes.js';
import { createGetRoute, type Route, sendText } from '../../../lib/core/http/io/route-helpers.js';
import { parseIpOrNull } from '../../../lib/core/ip.js';
import type { ResolvedEndpoint } from '../../../lib/health/find-endpoint.js';
import { NETWORK_POLICY_TABLES } from './compiler/render-ruleset.js';
import type { PolicyContext, PolicyService } from './policy-service.js';

/** The kernel's numbers for the nftables families (`NFPROTO_*`). */
const FAMILY_NUMBERS = { inet: 1, bridge: 7 } as const;

/**
 * Creates the service that enforces Kubernetes network policies. If policies are disabled, it
 * instead deletes any nftables rules that are left from when they were enabled, and returns null.
 */
export async function createNetworkPolicies(context: PolicyContext): Promise<PolicyService | null> {
  if (!context.config.expectNpc) {
    await removeLeftoverRules(context.hostDeps);
    return null;
  }
  const { PolicyService } = await import('./policy-service.js');
  return new PolicyService(context);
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

/**
 * Defines the HTTP API routes for network policies. All of them are read-only.
 * @param findEndpoint Looks up a host or workload by name, as `GET /endpoint` does.
 */
export function createPolicyRoutes(
  policies: PolicyService,
  findEndpoint: (name: string) => Promise<ResolvedEndpoint>,
): Route[] {
  const podOrAddress = async (end: string): Promise<string> =>
    end.includes('/') || parseIpOrNull(end) !== null
      ? end
      : ((await findEndpoint(end)).address ?? end);
  return [
    {
      method: 'GET',
      path: ApiPath.policies,
      handle: async (_request, reply) => sendText(reply, 200, policies.statusText()),
    },
    createGetRoute(PolicyEndpoints.report, () => policies.report()),
    createGetRoute(PolicyEndpoints.explain, async ({ from = '', to = '', port = '' }) => {
      if (from === '' || to === '')
        throw new RequestError('ends-missing', 'the "from" and "to" parameters are required');
      return policies.explain(await podOrAddress(from), await podOrAddress(to), port);
    }),
    // The router's own /metrics includes these metrics. This listener exists for scrape
    // configurations that were written for Weave Net 2.
    {
      method: 'GET',
      path: ApiPath.metrics,
      listeners: ['policy-metrics'],
      handle: async (_request, reply) =>
        sendResponse(
          reply,
          200,
          'text/plain; version=0.0.4; charset=utf-8',
          await policies.metrics(),
        ),
    },
  ];
}
