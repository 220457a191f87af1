/**
 * `weave route` advertises, approves and lists external networks that are reachable through a host.
 */

import type {
  AdvertisedRouteInfo,
  LanRouteChangeRequest,
  RouteGatewayInfo,
} from '../../api/allow-and-route-endpoints.js';
import {
  EXIT_ROUTE,
  formatReturnRouteAdvice,
  LanRouteEndpoints,
} from '../../api/allow-and-route-endpoints.js';
import { ExitNodeEndpoints, NO_EXIT_NODE } from '../../api/exit-node-endpoints.js';
import { formatProblem } from '../../core/problem.js';
import { flag, required, value } from '../argument-types.js';
import {
  type CommandContext,
  defineCommand,
  joinLines,
  printResult,
} from '../command-interface.js';
import { checkRoutes } from '../doctor/route-checks.js';
import { waitForGossipAndFetchReport, warnIfUnconfirmed } from './allow.js';

const NETWORK = required(
  `an IPv4 network that the gateway has a route to, such as 192.168.1.0/24, or '${EXIT_ROUTE}' to let other hosts reach the Internet through this host`,
);

const add = defineCommand({
  command: 'add <NETWORK>',
  describe: 'advertise a network through this host',
  builder: (yargs) =>
    yargs
      .positional('NETWORK', NETWORK)
      .option(
        'site',
        value('NAME: lets gateways with the same site name take over from each other'),
      )
      .option(
        'no-masquerade',
        flag('keeps source addresses, so that the network can connect to workloads'),
      ),
  handler: ({ context, NETWORK: network, site, 'no-masquerade': keepsSource }) =>
    changeAndListRoutes(
      { action: 'add', network, ...(site && { site }), masquerade: !keepsSource },
      context,
    ),
});

const networkCommand = (action: 'remove' | 'accept' | 'decline', describe: string) =>
  defineCommand({
    command: `${action} <NETWORK>`,
    describe,
    builder: (yargs) => yargs.positional('NETWORK', NETWORK),
    handler: ({ context, NETWORK: network }) => changeAndListRoutes({ action, network }, context),
  });

const gatewayCommand = (action: 'approve' | 'revoke', describe: string) =>
  defineCommand({
    command: `${action} <NETWORK> <HOST>`,
    describe,
    builder: (yargs) =>
      yargs
        .positional('NETWORK', NETWORK)
        .positional('HOST', required('the nickname or peer name of the gateway')),
    handler: ({ context, NETWORK: network, HOST: gateway }) =>
      changeAndListRoutes({ action, network, gateway }, context),
  });

const use = defineCommand({
  command: 'use <HOST>',
  describe: "send this host's Internet traffic through an exit node",
  builder: (yargs) =>
    yargs.positional(
      'HOST',
      required(
        `the nickname or peer name of the exit node, or '${NO_EXIT_NODE}' to stop using one`,
      ),
    ),
  async handler({ context, HOST: host }) {
    const reply = await context.router.call(ExitNodeEndpoints.use, { host });
    printResult(context, joinLines([`${reply.summary}.`]), reply);
  },
});

export const route = defineCommand({
  command: 'route',
  describe: 'advertise an external network through this host, or list advertised routes',
  builder: (yargs) =>
    yargs
      // Keep `route --no-masquerade add` from reading the subcommand as the option's value.
      .nargs('no-masquerade', 0)
      .command(add)
      .command(networkCommand('remove', 'stop advertising a network through this host'))
      .command(networkCommand('accept', 'use an advertised route on this host'))
      .command(networkCommand('decline', 'do not use an advertised route on this host'))
      .command(gatewayCommand('approve', 'allow a host to be a gateway to a network'))
      .command(gatewayCommand('revoke', "withdraw a gateway's approval"))
      .command(use),
  handler: ({ context }) => changeAndListRoutes(null, context),
});

async function changeAndListRoutes(
  change: LanRouteChangeRequest | null,
  context: CommandContext,
): Promise<void> {
  const { router } = context;
  if (change !== null) {
    const { isSigned } = await router.call(LanRouteEndpoints.change, {
      masquerade: true,
      ...change,
    });
    const report = await waitForGossipAndFetchReport(context);
    if (isSigned) await warnIfUnconfirmed(report, context);
  }
  const routes = await router.call(LanRouteEndpoints.list, {});
  if (change?.network === EXIT_ROUTE) {
    printResult(context, joinLines([change.action === 'add' ? EXIT_ADDED : EXIT_REMOVED]), {
      routes,
    });
    return;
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
    (check) => `  ${check.severity === 'fault' ? 'FAULT: ' : ''}${formatProblem(check)}`,
  );
  const checked = results.length === 0 ? [] : ['On this host:', ...results];
  printResult(context, joinLines([...lines, ...checked]), { routes, exitNodes, checks });
}

const EXIT_ADDED =
  "This host now forwards other hosts' traffic to public addresses. To use it, run 'weave route use HOST' on another host, where HOST is this host's name.";
const EXIT_REMOVED = "This host no longer forwards other hosts' traffic to public addresses.";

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
  const masquerading = gateways.filter(
    (host) => !returnRoutes.some((route) => route.gateway === host),
  );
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
  ...info.approvals.map((approval) => `  ${describeApproval(info.network, approval)}`),
  ...describeReturnRoutes(info).map((text) => `  ${text}`),
  ...info.otherSites.map(
    (host) =>
      `  ${host} is not used, because it may lead to a different LAN with the same addresses. If it leads to the same machines, run this on each gateway: weave route add ${info.network} --site NAME`,
  ),
  ...info.exceptions.map((text) => `  ${text}.`),
];
