/** Asks the router to probe this host's routes, for `weave doctor` and `weave route`. */

import {
  ExitNodeEndpoints,
  ROUTE_CHECK_ENDPOINT,
} from '../../lib/api/allow-and-route-endpoints.js';
import type { RouterStatusReport } from '../../lib/api/status-report.js';
import type { Problem } from '../../lib/core/problem.js';
import type { CommandContext } from '../command-interface.js';

/** Returns the results for the LAN routes and the exit node that this host uses. */
export async function checkRoutes(
  router: CommandContext['router'],
  report: RouterStatusReport,
): Promise<Problem[]> {
  const [lans, exitNode] = await Promise.all([
    report.WeaveNet?.lanRoutes ? router.call(ROUTE_CHECK_ENDPOINT, {}) : null,
    report.WeaveNet?.exitNodes?.summary ? router.call(ExitNodeEndpoints.check, {}) : null,
  ]);
  return [...(lans?.checks ?? []), ...(exitNode?.checks ?? [])];
}
