/**
 * `weave route` advertises, approves and lists external networks that are reachable through a host.
 */

import { existsSync } from 'node:fs';
import { dirname, join } from 'node:path';
import {
  type AdvertisedRouteInfo,
  EXIT_ROUTE,
  ExitNodeEndpoints,
  formatReturnRouteAdvice,
  type LanRouteChangeRequest,
  LanRouteEndpoints,
  NO_EXIT_NODE,
  type RouteGatewayInfo,
} from '../../lib/api/allow-and-route-endpoints.ts';
import { DEFAULT_DB_PREFIX, StateFileName } from '../../lib/api/host-resource-names.ts';
import { readServiceUnit } from '../../lib/api/io/service-unit.ts';
import { formatProblem } from '../../lib/core/problem.ts';
import { sh } from '../../lib/core/shell.ts';
import { flag, required, value } from '../argument-types.ts';
import {
  type ChangeOutcome,
  type CommandContext,
  defineChangeCommand,
  defineCommand,
  joinLines,
  printResult,
} from '../command-interface.ts';
import { checkRoutes } from '../doctor/data-sources.ts';
import { fetchReportAfterChange } from './allow.ts';

const NETWORK = required(
  `an IPv4 network that the gateway has a route to, such as 192.168.1.0/24, or '${EXIT_ROUTE}' to let other hosts reach the Internet through this host`,
);

const add = defineChangeCommand({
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
  resultFields: ['routes'],
  handler: ({ context, NETWORK: network, site, 'no-masquerade': keepsSource }) =>
    changeAndListRoutes(
      { action: 'add', network, ...(site && { site }), masquerade: !keepsSource },
      context,
    ),
});

const networkCommand = (action: 'remove' | 'accept' | 'decline', describe: string) =>
  defineChangeCommand({
    command: `${action} <NETWORK>`,
    describe,
    builder: (yargs) => yargs.positional('NETWORK', NETWORK),
    resultFields: ['routes'],
    handler: ({ context, NETWORK: network }) => changeAndListRoutes({ action, network }, context),
  });

const gatewayCommand = (action: 'approve' | 'revoke', describe: string) =>
  defineChangeCommand({
    command: `${action} <NETWORK> <HOST>`,
    describe,
    builder: (yargs) =>
      yargs
        .positional('NETWORK', NETWORK)
        .positional('HOST', required('the nickname or peer name of the gateway')),
    resultFields: ['routes'],
    handler: ({ context, NETWORK: network, HOST: gateway }) =>
      changeAndListRoutes({ action, network, gateway }, context),
  });

const UNPROTECTED_AT_BOOT =
  'Note: after a reboot, traffic bypasses the exit node until the router has started; see "Exit nodes" in spec/behaviour/threat-model.md';

/** Returns whether deploy/weave-exit-block.service will run at boot, and find its rules. */
function blocksAtBoot(): boolean {
  const unit = readServiceUnit();
  return (
    unit?.state === 'enabled' &&
    existsSync(join(dirname(unit.path), 'weave-exit-block.service')) &&
    existsSync(`${DEFAULT_DB_PREFIX}${StateFileName.exitNodeMarker}`)
  );
}

const use = defineChangeCommand({
  command: 'use <HOST>',
  describe: "send this host's Internet traffic through an exit node",
  builder: (yargs) =>
    yargs.positional(
      'HOST',
      required(
        `the nickname or peer name of the exit node, or '${NO_EXIT_NODE}' to stop using one`,
      ),
    ),
  resultFields: ['summary'],
  async handler({ context, HOST: host }) {
    const { changed, summary } = await context.router.call(ExitNodeEndpoints.use, { host });
    const notes =
      host === NO_EXIT_NODE || context.isJsonOutput || blocksAtBoot() ? [] : [UNPROTECTED_AT_BOOT];
    return { changed, text: `${summary}.\n`, fields: { summary }, notes };
  },
});

export const route = defineCommand({
  command: 'route',
  describe: 'advertise an external network through this host, or list routes',
  subcommands: [
    add,
    networkCommand('remove', 'stop advertising a network through this host'),
    networkCommand('accept', 'use an advertised route on this host'),
    networkCommand('decline', 'do not use an advertised route on this host'),
    gatewayCommand('approve', 'allow a host to be a gateway to a network'),
    gatewayCommand('revoke', "withdraw a gateway's approval"),
    use,
  ],
  // Keep `route --no-masquerade add` from reading the subcommand as the option's value.
  builder: (yargs) => yargs.nargs('no-masquerade', 0),
  handler: ({ context }) => listRoutes(context),
});

/** Unlike `listRoutes`, this runs no probes, because the other hosts may still be catching up. */
async function changeAndListRoutes(
  change: LanRouteChangeRequest,
  context: CommandContext,
): Promise<ChangeOutcome<'routes'>> {
  const { router } = context;
  const reply = await router.call(LanRouteEndpoints.change, { masquerade: true, ...change });
  await fetchReportAfterChange(reply, context);
  const routes = await router.call(LanRouteEndpoints.list, {});
  const lines =
    change.network === EXIT_ROUTE
      ? [change.action === 'add' ? EXIT_ADDED : EXIT_REMOVED]
      : routes.flatMap(routeLines);
  const text = joinLines(lines.length === 0 ? [NO_ROUTES] : lines);
  return { changed: reply.changed, text, fields: { routes } };
}

async function listRoutes(context: CommandContext): Promise<void> {
  const { router } = context;
  const routes = await router.call(LanRouteEndpoints.list, {});
  const report = await router.report();
  const checks = await checkRoutes(router, report);
  const exitNodes = report.exitNodes?.offers ?? [];
  const lines = routes.flatMap(routeLines);
  for (const { name, nickname } of exitNodes) {
    lines.push(
      `${nickname} is an exit node. To use it from another host, run: ${sh`weave route use ${name}`}`,
    );
  }
  if (lines.length === 0) lines.push(NO_ROUTES);
  const results = checks.map(
    (check) => `  ${check.severity === 'fault' ? 'FAULT: ' : ''}${formatProblem(check)}`,
  );
  const checked = results.length === 0 ? [] : ['On this host:', ...results];
  printResult(context, joinLines([...lines, ...checked]), { routes, exitNodes, checks });
}

const NO_ROUTES = 'No routes are advertised.';
const EXIT_ADDED =
  "This host now forwards other hosts' traffic to public addresses. To use it, run 'weave route use HOST' on another host, where HOST is this host's name.";
const EXIT_REMOVED = "This host no longer forwards other hosts' traffic to public addresses.";

function describeApproval(network: string, info: RouteGatewayInfo): string {
  const { gateway, isOffered, approvedBy } = info;
  if (approvedBy === null) {
    return `${gateway} offers it and is waiting for approval. Run this on an admin: ${sh`weave route approve ${network} ${gateway}`}`;
  }
  if (isOffered) return `${gateway} was approved by ${approvedBy}.`;
  return `${gateway} was approved by ${approvedBy}, but is unreachable or does not offer it. If it is permanently gone, run this on an admin: ${sh`weave route revoke ${network} ${gateway}`}`;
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
        `${host} masquerades this route, so source addresses depend on the gateway. Run this on ${host}, with its --site option if it has one: ${sh`weave route add ${network} --no-masquerade`}`,
    ),
  ];
}

const routeLines = (info: AdvertisedRouteInfo): string[] => [
  describeRoute(info),
  ...info.approvals.map((approval) => `  ${describeApproval(info.network, approval)}`),
  ...describeReturnRoutes(info).map((text) => `  ${text}`),
  ...info.otherSites.map(
    (host) =>
      `  ${host} is not used, because it may lead to a different LAN with the same addresses. If it leads to the same machines, run this on each gateway: ${sh`weave route add ${info.network} --site NAME`}`,
  ),
  ...info.exceptions.map((text) => `  ${text}.`),
];
