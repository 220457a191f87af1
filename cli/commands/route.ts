/** `weave route`: networks behind hosts. */

import type { RouteView } from '../../api/rules.js';
import { LanRouteEndpoints } from '../../api/rules.js';
import { type Command, linesOf, printResult } from '../command-interface.js';
import { EXIT, UsageFailure } from '../exit.js';
import { parseWords } from '../parse-words.js';
import { laterReport } from './allow.js';

export const route: Command = {
  name: 'route',
  summary: 'let all hosts and workloads reach a network through this host; list such routes',
  usage: ['route', 'route add NETWORK', 'route remove NETWORK'],
  options: [['NETWORK', 'of IPv4, to which this host has a route, e.g. 192.168.1.0/24']],
  async run(words, context) {
    const [action, network, ...others] = (await parseWords(words)).positionals;
    const { router } = context;
    if (action !== undefined) {
      if ((action !== 'add' && action !== 'remove') || network === undefined || others.length > 0) {
        throw new UsageFailure("expected 'add NETWORK' or 'remove NETWORK'");
      }
      await router.call(LanRouteEndpoints.change, { network, action });
      await laterReport(context);
    }
    const routes = await router.call(LanRouteEndpoints.list, {});
    const lines = routes.length === 0 ? ['No host offers a network.'] : routes.flatMap(routeLines);
    printResult(context, linesOf(lines), { routes });
    return EXIT.ok;
  },
};

const routeLines = ({ network, gateways, exceptions }: RouteView): string[] => [
  `All hosts and their workloads reach ${network} through ${gateways.join(', or else ')}.`,
  ...exceptions.map((text) => `${text}.`),
];
