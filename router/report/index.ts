/**
 * The entry point for the router's monitoring features: the JSON status report (`weave report`),
 * the text output of `weave status`, the Prometheus metrics and the health probes.
 */
import type { RouterFeature } from '../../lib/api/router-feature.js';
import type { ResolvedEndpoint } from '../../lib/health/find-endpoint.js';
import { Reporter, type ReporterContext, type ReportSources } from './reporter.js';

export interface StatusReportingFeature extends RouterFeature {
  readonly reporter: Reporter;
  /**
   * Finds the overlay address and host of a target given to a command such as `weave ping`. The
   * target is an IP address, or the name of a host, pod or other workload.
   */
  findEndpoint(name: string): Promise<ResolvedEndpoint>;
}

export async function startReporting(
  context: ReporterContext,
  sources: ReportSources,
): Promise<StatusReportingFeature> {
  const reporter = new Reporter(context, sources);
  // Load the status renderers and the template engine lazily, so that they don't delay
  // connecting to peers.
  const { createEndpointResolver, createEndpointLookupRoute, createReportRoutes } = await import(
    './http-routes.js'
  );
  const findEndpoint = createEndpointResolver({
    report: reporter.report,
    attachments: () => sources.workloads.attachments.list(),
    podAddresses: (pod) => sources.policies?.podAddresses(pod) ?? [],
  });
  return {
    reporter,
    findEndpoint,
    routes: [...createReportRoutes(reporter), createEndpointLookupRoute(findEndpoint)],
  };
}
