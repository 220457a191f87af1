/** The entry point of `weave publish`, which leads a server's public ports to another host. */
import type { PublicationsContext } from './context.js';
import { toReport } from './describe-publications.js';
import { createPublicationRoutes } from './http-routes.js';
import { registerPublicationMetrics } from './metrics.js';
import { PublicationChecker } from './publication-checker.js';
import { PublicationCommands } from './publication-commands.js';
import { PublicationService } from './publication-service.js';

export { listPublications } from './publication.js';

/**
 * Call this before the mesh starts, so that no frame passes unchecked. Stopping the returned scope
 * leaves the routes and rules in the kernel.
 */
export function startPublications(parent: PublicationsContext) {
  const { authority, config } = parent;
  const scope = parent.scope.createChild('publications');
  if (authority === null || config.kubernetes !== null) {
    parent.register({ routes: createPublicationRoutes(null) });
    return scope;
  }
  const context = { ...parent, authority, scope };
  const service = new PublicationService(context);
  const checker = new PublicationChecker(context, service);
  context.register({
    routes: createPublicationRoutes(new PublicationCommands(context, service, checker)),
    report: () => {
      const publications = service.publications.map((each) => toReport(each, context));
      return publications.length === 0 ? {} : { publications };
    },
    registerMetrics: (metrics) => registerPublicationMetrics(metrics, service),
  });
  return scope;
}
