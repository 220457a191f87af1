/** `weave events` lists recent events in the network. */
import { OverviewEndpoints } from '../../lib/api/network-overview.ts';
import { formatEvent, formatLocalTime } from '../../lib/api/overview-format.ts';
import { defineCommand, printResult } from '../command-interface.ts';

export const events = defineCommand({
  command: 'events',
  describe: 'show recent changes of hosts, workloads, members, rules and routes',
  async handler({ context }) {
    const list = (await context.router.call(OverviewEndpoints.overview, {})).events.toReversed();
    const text = list.map(
      (event) => `${formatLocalTime(1000 * event.atSeconds)}  ${formatEvent(event)}\n`,
    );
    printResult(context, text.join('') || 'No events yet.\n', list);
  },
});
