/**
 * `weave route` advertises, approves and lists external networks that are reachable through a host.
 */

import { ExitNodeEndpoints, NO_EXIT_NODE } from '../../api/exit-node.js';
import type {
  AdvertisedRouteInfo,
  LanRouteChangeRequest,
  RouteGatewayInfo,
} from '../../api/rules.js';
import { EXIT_ROUTE, formatReturnRouteAdvice, LanRouteEndpoints } from '../../api/rules.js';
import { formatProblem } from '../../core/problem.js';
import { type Command, joinLines, printResult } from '../command-interface.js';
import { checkRoutes } from '../doctor/route-checks.js';
import { CommandUsageError, EXIT_CODES } from '../exit.js';
import { parseCommandArgs } from '../parse-args.js';
import { waitForGossipAndFetchReport, warnIfUnconfirmed } from './allow.js';

export const route: Command = {
  name: 'route',
  summary: 'advertise an external network through this host, or list advertised routes',
  usage: [
    'route',
    'route add NETWORK [--site NAME] [--no-masquerade]',
    'route remove NETWORK',
    'route accept NETWORK',
    'route decline NETWORK',
    'route approve NETWORK HOST',
    'route revoke NETWORK HOST',
    'route use HOST',
  ],
  options: [
    ['NETWORK', 'an IPv4 network that the gateway has a route to, such as 192.168.1.0/24'],
    [EXIT_ROUTE, 'in place of NETWORK, lets other hosts reach the Internet through this host'],
    ['--site NAME', 'lets gateways with the same site name take over from each other'],
    ['--no-masquerade', 'keeps source addresses, so that the network can connect to workloads'],
    ['HOST', 'the nickname or peer name of a gateway, or of the exit node to use'],
    [NO_EXIT_NODE, 'in place of HOST, stops sending Internet traffic through an exit node'],
  ],
  async run(args, context) {
    const { positionals, values, switches } = await parseCommandArgs(args, {
      values: ['site'],
      switches: ['no-masquerade'],
    });
    const masquerade = !switches.has('no-masquerade');
    if (!masquerade && positionals[0] !== 'add') {
      throw new CommandUsageError("--no-masquerade only applies to 'add NETWORK'");
    }
    const { router } = context;
    const [action, host] = positionals;
    if (action === 'use' && host !== undefined && args.length === 2) {
      const reply = await router.call(ExitNodeEndpoints.use, { host });
      printResult(context, joinLines([`${reply.summary}.`]), reply);
      return EXIT_CODES.ok;
    }
    const change = args.length === 0 ? null : parseChange(positionals, values.get('site')?.at(-1));
    if (change !== null) {
      const { isSigned } = await router.call(LanRouteEndpoints.change, { ...change, masquerade });
      const report = await waitForGossipAndFetchReport(context);
      if (isSigned) await warnIfUnconfirmed(report, context);
    }
    const routes = await router.call(LanRouteEndpoints.list, {});
    if (change?.network === EXIT_ROUTE) {
      printResult(context, joinLines([change.action === 'add' ? EXIT_ADDED : EXIT_REMOVED]), {
        routes,
      });
      return EXIT_CODES.ok;
    }
    // Right after a change, the other hosts may not have applied it yet, so probes would mislead.
    const report = change === null ? await router.report() : null;
    const checks = report === null ? [] : await checkRoutes(router, report);
    const exitNodes = report?.WeaveNet?.ExitNodes?.Offers;
    const lines = routes.flatMap(routeLines);
    for (const { Name, NickName } of exitNodes ?? []) {
      lines.push(
        `${NickName} is an exit node. To use it from another host, run: weave route use ${Name}`,
      );
    }
    if (lines.length === 0) lines.push('No routes are advertised.');
    const results = checks.map(
      (one) => `  ${one.severity === 'fault' ? 'FAULT: ' : ''}${formatProblem(one)}`,
    );
    const checked = results.length === 0 ? [] : ['On this host:', ...results];
    printResult(context, joinLines([...lines, ...checked]), { routes, exitNodes, checks });
    return EXIT_CODES.ok;
  },
};

const EXIT_ADDED =
  "This host now forwards other hosts' traffic to public addresses. To use it, run 'weave route use HOST' on another host, where HOST is this host's name.";
const EXIT_REMOVED = "This host no longer forwards other hosts' traffic to public addresses.";

function parseChange(args: readonly string[], site: string | undefined): LanRouteChangeRequest {
  const [action, network = '', gateway] = args;
  if (action === 'add' && args.length === 2) return { action, network, ...(site && { site }) };
  if (site !== undefined) throw new CommandUsageError("--site only applies to 'add NETWORK'");
  if ((action === 'remove' || action === 'accept' || action === 'decline') && args.length === 2) {
    return { action, network };
  }
  if ((action === 'approve' || action === 'revoke') && args.length === 3) {
    return { action, network, gateway };
  }
  throw new CommandUsageError(
    "expected 'add NETWORK', 'remove NETWORK', 'accept NETWORK', 'decline NETWORK', 'approve NETWORK HOST', 'revoke NETWORK HOST' or 'use HOST'",
  );
}

function describeApproval(network: string, info: RouteGatewayInfo): string {
  const { gateway, isOffered, approvedBy } = info;
  if (approvedBy === null) {
    return `${gateway} offers it and is waiting for approval. Run this on an admin: weave route approve ${network} ${gateway}`;
  }
  if (isOffered) return `${gateway} was approved by ${approvedBy}.`;
  return `${gateway} was approved by ${approvedBy}, but is unreachable or does not offer it. To withdraw the approval, run this on an admin: weave route revoke ${network} ${gateway}`;
}

function describeRoute(info: AdvertisedRouteInfo): string {
  const { network, gateways, approvals, unavailable } = info;
  if (gateways.length > 0) {
    return `${network} is routed through ${gateways.join(', falling back to ')}.`;
  }
  if (approvals.length === 0 && unavailable.length > 0) {
    return `Traffic to ${network} is blocked, because no gateway is available (${unavailable.join(', ')}). If a gateway is permanently gone, run 'weave rmpeer' for it.`;
  }
  return approvals.some(({ approvedBy }) => approvedBy !== null)
    ? `Traffic to ${network} is blocked, because no approved gateway is available.`
    : `${network} is not routed yet.`;
}

function describeReturnRoutes({ network, gateways, returnRoutes }: AdvertisedRouteInfo): string[] {
  const [first, ...standby] = returnRoutes;
  if (first === undefined) return [];
  const masquerading = gateways.filter((host) => !returnRoutes.some((one) => one.gateway === host));
  return [
    `${first.gateway} keeps source addresses. If ${network} has no route to the overlay yet, ${formatReturnRouteAdvice(first)}.`,
    ...standby.map(
      ({ gateway, via }) =>
        `If ${first.gateway} fails, that route must move to ${via ?? gateway}, for example with VRRP.`,
    ),
    ...masquerading.map(
      (host) =>
        `${host} masquerades this route, so source addresses depend on the gateway. Run this on ${host}, with its --site option if it has one: weave route add ${network} --no-masquerade`,
    ),
  ];
}

const routeLines = (info: AdvertisedRouteInfo): string[] => [
  describeRoute(info),
  ...info.approvals.map((one) => `  ${describeApproval(info.network, one)}`),
  ...describeReturnRoutes(info).map((text) => `  ${text}`),
  ...info.otherSites.map(
    (host) =>
      `  ${host} is not used, because it may lead to a different LAN with the same addresses. If it leads to the same machines, run this on each gateway: weave route add ${info.network} --site NAME`,
  ),
  ...info.exceptions.map((text) => `  ${text}.`),
];
