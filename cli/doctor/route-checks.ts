/** Asks the router to probe this host's routes, for `weave doctor` and `weave route`. */
import { createOkFinding, type DiagnosticFinding } from '../../api/findings.js';
import type { RouterStatusReport } from '../../api/report.js';
import { ROUTE_CHECK_ENDPOINT } from '../../api/route-check.js';
import { AllowRuleEndpoints } from '../../api/rules.js';
import type { CommandContext } from '../command-interface.js';

/** A port that no rule is likely to name. Rules that refuse this port also refuse pings. */
const UNUSED_PORT = '1';

/** Returns the findings for each route. A ping that an access rule refuses is not a fault. */
export async function checkRoutes(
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
      const text = `${unanswered.route}, but was not probed because access rules refuse pings`;
      return refusals.includes(false) ? finding : createOkFinding(finding.subject, text);
    }),
  );
}
