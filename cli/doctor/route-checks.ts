/** Asks the router to probe this host's routes, for `weave doctor` and `weave route`. */
import { ExitNodeEndpoints } from '../../api/exit-node.js';
import { createOkFinding, type DiagnosticFinding } from '../../api/findings.js';
import type { RouterStatusReport } from '../../api/report.js';
import { ROUTE_CHECK_ENDPOINT } from '../../api/route-check.js';
import { AllowRuleEndpoints } from '../../api/rules.js';
import type { CommandContext } from '../command-interface.js';

/**
 * A port number that is unlikely to appear in any access rule. It is used to test whether pings are
 * blocked: if the rules deny traffic to this port, they also deny pings.
 */
const UNUSED_PORT = '1';

/** Returns the findings for the LAN routes and the exit node that this host uses. */
export async function checkRoutes(
  router: CommandContext['router'],
  report: RouterStatusReport,
): Promise<DiagnosticFinding[]> {
  const [lans, exitNode] = await Promise.all([
    checkLanRoutes(router, report),
    report.WeaveNet?.ExitNodes?.Summary ? router.call(ExitNodeEndpoints.check, {}) : null,
  ]);
  return [...lans, ...(exitNode?.findings ?? [])];
}

/**
 * Probes the routes to remote LANs, and returns the diagnostic findings. An unanswered ping is not
 * reported as a failure if the access rules block pings to that address.
 */
async function checkLanRoutes(
  router: CommandContext['router'],
  report: RouterStatusReport,
): Promise<DiagnosticFinding[]> {
  if (report.WeaveNet?.LanRoutes === undefined) return [];
  const isRefused = async (to: string): Promise<boolean> => {
    const query = { from: report.Router.Name, to, port: UNUSED_PORT };
    return (await router.call(AllowRuleEndpoints.explain, query))?.allowed === false;
  };
  const { findings } = await router.call(ROUTE_CHECK_ENDPOINT, {});
  return await Promise.all(
    findings.map(async ({ unanswered, ...finding }) => {
      if (unanswered === undefined || report.WeaveNet?.Rules === undefined) return finding;
      const refusals = await Promise.all(unanswered.addresses.map(isRefused));
      const text = `${unanswered.route}, but was not probed because access rules block pings`;
      return refusals.includes(false) ? finding : createOkFinding(finding.subject, text);
    }),
  );
}
