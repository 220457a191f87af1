/**
 * `weave route` advertises, approves and lists external networks that are reachable through a host.
 */

import type {
  AdvertisedRouteInfo,
  LanRouteChangeRequest,
  RouteGatewayInfo,
} from '../../api/rules.js';
import { LanRouteEndpoints } from '../../api/rules.js';
import { type Command, joinLines, printResult } from '../command-interface.js';
import { CommandUsageError, EXIT_CODES } from '../exit.js';
import { parseCommandArgs } from '../parse-args.js';
import { waitForGossipAndFetchReport, warnIfUnconfirmed } from './allow.js';

export const route: Command = {
  name: 'route',
  summary: 'advertise an external network through this host, or list advertised routes',
  usage: [
    'route',
    'route add NETWORK',
    'route remove NETWORK',
    'route approve NETWORK HOST',
    'route revoke NETWORK HOST',
  ],
  options: [
    ['NETWORK', 'an IPv4 network that the gateway has a route to, such as 192.168.1.0/24'],
    ['HOST', 'the nickname or peer name of the gateway that an admin approves or no longer allows'],
  ],
  async run(args, context) {
    const { positionals } = await parseCommandArgs(args);
    const { router } = context;
    if (positionals.length > 0) {
      const { isSigned } = await router.call(LanRouteEndpoints.change, parseChange(positionals));
      const report = await waitForGossipAndFetchReport(context);
      if (isSigned) await warnIfUnconfirmed(report, context);
    }
    const routes = await router.call(LanRouteEndpoints.list, {});
    const lines = routes.length === 0 ? ['No routes are advertised.'] : routes.flatMap(routeLines);
    printResult(context, joinLines(lines), { routes });
    return EXIT_CODES.ok;
  },
};

function parseChange(args: readonly string[]): LanRouteChangeRequest {
  const [action, network = '', gateway] = args;
  if ((action === 'add' || action === 'remove') && args.length === 2) return { action, network };
  if ((action === 'approve' || action === 'revoke') && args.length === 3) {
    return { action, network, gateway };
  }
  throw new CommandUsageError(
    "expected 'add NETWORK', 'remove NETWORK', 'approve NETWORK HOST' or 'revoke NETWORK HOST'",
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

function describeRoute({ network, gateways, approvals }: AdvertisedRouteInfo): string {
  if (gateways.length > 0) {
    return `All hosts and their workloads reach ${network} through ${gateways.join(', falling back to ')}.`;
  }
  return approvals.some(({ approvedBy }) => approvedBy !== null)
    ? `Traffic to ${network} is blocked, because no approved gateway is available.`
    : `${network} is not routed yet.`;
}

const routeLines = (info: AdvertisedRouteInfo): string[] => [
  describeRoute(info),
  ...info.approvals.map((one) => `  ${describeApproval(info.network, one)}`),
  ...info.exceptions.map((text) => `${text}.`),
];
