/** The entry point of the exit node feature, which sends Internet traffic through another host. */
import * as z from 'zod';
import { ExitNodeEndpoints } from '../../api/exit-node.js';
import type { RouterFeature } from '../../api/feature.js';
import { createGetRoute, createPostRoute } from '../../core/io/route-helpers.js';
import { type ExitNodeConfig, type ExitNodeDeps, ExitNodeService } from './exit-service.js';

export interface ExitNodeFeature extends RouterFeature {
  /** Stops repairing the routes and rules, and leaves them in place. Idempotent. */
  stop(): Promise<void>;
}

const useRequest = z.strictObject({ host: z.string().min(1).max(300) });

/**
 * Starts the feature. If this host has chosen an exit node, its traffic is protected once the
 * promise resolves. Call this before the mesh starts, so that the feature receives every offer.
 */
export async function startExitNodeFeature(
  config: ExitNodeConfig,
  deps: ExitNodeDeps,
): Promise<ExitNodeFeature> {
  const service = new ExitNodeService(config, deps);
  await service.check();
  const { use, check } = ExitNodeEndpoints;
  return {
    routes: [
      createPostRoute(use, useRequest, async ({ host }) => ({ summary: await service.use(host) })),
      createGetRoute(check, async () => ({ findings: await service.diagnose() }), {
        mayBlock: true,
      }),
    ],
    report: () => {
      const section = service.report();
      return section === null ? {} : { extras: { ExitNodes: section } };
    },
    stop: () => service.stop(),
  };
}
