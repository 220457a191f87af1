/** `weave route` advertises and lists external networks that are reachable through a host. */

import type { AdvertisedRouteInfo } from '../../api/rules.js';
import { LanRouteEndpoints } from '../../api/rules.js';
import { type Command, joinLines, printResult } from '../command-interface.js';
import { CommandUsageError, EXIT_CODES } from '../exit.js';
import { parseCommandArgs } from '../parse-args.js';
import { waitForGossipAndFetchReport } from './allow.js';

export const route: Command = {
  name: 'route',
  summary: 'advertise an external network through this host, or list advertised routes',
  usage: ['route', 'route add NETWORK', 'route remove NETWORK'],
  options: [['NETWORK', 'an IPv4 network that this host has a route to, such as 192.168.1.0/24']],
  async run(args, context) {
    const [action, network, ...others] = (await parseCommandArgs(args)).positionals;
    const { router } = context;
    if (action !== undefined) {
      if ((action !== 'add' && action !== 'remove') || network === undefined || others.length > 0) {
        throw new CommandUsageError("expected 'add NETWORK' or 'remove NETWORK'");
      }
      await router.call(LanRouteEndpoints.change, { network, action });
      await waitForGossipAndFetchReport(context);
    }
    const routes = await router.call(LanRouteEndpoints.list, {});
    const lines = routes.length === 0 ? ['No routes are advertised.'] : routes.flatMap(routeLines);
    printResult(context, joinLines(lines), { routes });
    return EXIT_CODES.ok;
  },
};

const routeLines = ({ network, gateways, exceptions }: AdvertisedRouteInfo): string[] => [
  `All hosts and their workloads reach ${network} through ${gateways.join(', falling back to ')}.`,
  ...exceptions.map((text) => `${text}.`),
];
