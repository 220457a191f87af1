/** The entry point of the exit node feature, which sends Internet traffic through another host. */
import * as z from 'zod';
import { ExitNodeEndpoints } from '../../api/exit-node-endpoints.js';
import type { RouterFeature } from '../../api/router-feature.js';
import { createGetRoute, createPostRoute } from '../../core/http/io/route-helpers.js';
import { type ExitNodeConfig, type ExitNodeDeps, ExitNodeService } from './exit-service.js';

export interface ExitNodeFeature extends RouterFeature {
  /** Stops monitoring the routes and nftables rules, but leaves them installed. Idempotent. */
  stop(): Promise<void>;
}

const useRequest = z.strictObject({ host: z.string().min(1).max(300) });

/**
 * Starts the exit node feature. If this host is configured to use an exit node, the routes and
 * firewall rules are applied before the promise resolves. Call this before the mesh starts, so that
 * no exit node advertisement is missed.
 */
export async function startExitNodeFeature(
  config: ExitNodeConfig,
  deps: ExitNodeDeps & { readonly enableForwarding: () => Promise<void> },
): Promise<ExitNodeFeature> {
  const service = new ExitNodeService(config, deps);
  await service.check();
  const { use, check } = ExitNodeEndpoints;
  return {
    routes: [
      createPostRoute(use, useRequest, async ({ host }) => {
        const reply = await service.use(host);
        await deps.enableForwarding();
        return reply;
      }),
      createGetRoute(check, async () => ({ checks: await service.diagnose() }), {
        mayBlock: true,
      }),
    ],
    report: () => {
      const section = service.report();
      return section === null ? {} : { extendedFields: { ExitNodes: section } };
    },
    stop: () => service.stop(),
  };
}
