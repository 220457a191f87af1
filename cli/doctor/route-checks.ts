/** Asks the router to probe this host's routes, for `weave doctor` and `weave route`. */

import { AllowRuleEndpoints } from '../../api/allow-and-route-endpoints.js';
import { ExitNodeEndpoints } from '../../api/exit-node-endpoints.js';
import { ROUTE_CHECK_ENDPOINT } from '../../api/route-check-endpoint.js';
import type { RouterStatusReport } from '../../api/status-report.js';
import { createPassedCheck, type Problem } from '../../core/problem.js';
import type { CommandContext } from '../command-interface.js';

/**
 * A port number that is unlikely to appear in any access rule. It is used to test whether pings are
 * blocked: if the rules deny traffic to this port, they also deny pings.
 */
const UNUSED_PORT = '1';

/** Returns the results for the LAN routes and the exit node that this host uses. */
export async function checkRoutes(
  router: CommandContext['router'],
  report: RouterStatusReport,
): Promise<Problem[]> {
  const [lans, exitNode] = await Promise.all([
    checkLanRoutes(router, report),
    report.WeaveNet?.ExitNodes?.Summary ? router.call(ExitNodeEndpoints.check, {}) : null,
  ]);
  return [...lans, ...(exitNode?.checks ?? [])];
}

/**
 * Probes the routes to remote LANs, and returns the results. An unanswered ping is not
 * reported as a failure if the access rules block pings to that address.
 */
async function checkLanRoutes(
  router: CommandContext['router'],
  report: RouterStatusReport,
): Promise<Problem[]> {
  if (report.WeaveNet?.LanRoutes === undefined) return [];
  const isRefused = async (to: string): Promise<boolean> => {
    const query = { from: report.Router.Name, to, port: UNUSED_PORT };
    return (await router.call(AllowRuleEndpoints.explain, query))?.allowed === false;
  };
  const { checks } = await router.call(ROUTE_CHECK_ENDPOINT, {});
  return await Promise.all(
    checks.map(async ({ unanswered, ...check }) => {
      if (unanswered === undefined || report.WeaveNet?.Rules === undefined) return check;
      const refusals = await Promise.all(unanswered.addresses.map(isRefused));
      const text = `${unanswered.route}, but was not probed because access rules block pings`;
      return refusals.includes(false) ? check : createPassedCheck(check.subject, text);
    }),
  );
}
