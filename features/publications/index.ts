/** The entry point of `weave publish`, which leads a server's public ports to another host. */

import type { FeatureContext } from '../../workloads/context.js';
import type { PublicationsContext } from './context.js';
import { toReport } from './describe-publications.js';
import { createPublicationRoutes } from './http-routes.js';
import { registerPublicationMetrics } from './metrics.js';
import { PublicationChecker } from './publication-checker.js';
import { PublicationCommands } from './publication-commands.js';
import { PublicationList } from './publication-list.js';
import { PublicationService } from './publication-service.js';
import type { PublicationsState } from './state.js';

/** Returns null if the network has no password, or on Kubernetes, where nothing is published. */
export const loadPublications = ({
  authority,
  ...context
}: FeatureContext<unknown, PublicationsState>): PublicationList | null =>
  authority && context.config.kubernetes === null
    ? new PublicationList({ ...context, authority })
    : null;

/**
 * Call this before the mesh starts, so that no frame passes unchecked. Stopping the returned scope
 * leaves the routes and rules in the kernel.
 */
export function startPublications(parent: PublicationsContext, list: PublicationList | null) {
  const { authority } = parent;
  const scope = parent.scope.createChild('publications');
  if (authority === null || list === null) {
    parent.register({ routes: createPublicationRoutes(null) });
    return scope;
  }
  const context = { ...parent, authority, scope };
  const service = new PublicationService(context, list);
  const checker = new PublicationChecker(context, service);
  context.register({
    routes: createPublicationRoutes(new PublicationCommands(context, list, checker)),
    report: () => {
      const publications = list.list().map((each) => toReport(each, context));
      return publications.length === 0 ? {} : { publications };
    },
    registerMetrics: (metrics) => registerPublicationMetrics(metrics, service),
  });
  return scope;
}
