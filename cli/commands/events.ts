/** `weave events` lists recent events in the network. */
import { OverviewEndpoints } from '../../api/overview.js';
import { formatEventSuffix, formatLocalTime } from '../../api/overview-format.js';
import { type Command, printResult } from '../command-interface.js';
import { EXIT_CODES } from '../exit.js';
import { expectNoArgs } from '../parse-args.js';

export const events: Command = {
  name: 'events',
  summary: 'show recent changes of hosts, members, rules and routes',
  usage: ['events'],
  async run(args, context) {
    expectNoArgs(args);
    const list = (await context.router.call(OverviewEndpoints.overview, {})).events.toReversed();
    const text = list.map(
      (event) =>
        `${formatLocalTime(1000 * event.atSeconds)}  ${event.host}${formatEventSuffix(event)}\n`,
    );
    printResult(context, text.join('') || 'No events yet.\n', list);
    return EXIT_CODES.ok;
  },
};
