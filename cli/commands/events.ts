/** `weave events` lists recent events in the network. */
import { OverviewEndpoints } from '../../api/overview.js';
import { formatEventSuffix } from '../../api/overview-format.js';
import { type Command, printResult } from '../command-interface.js';
import { EXIT_CODES } from '../exit.js';
import { expectNoArgs } from '../parse-args.js';

/** Formats a Unix timestamp in local time, such as `2026-12-23 06:41`. */
const formatTime = (seconds: number): string =>
  // The Swedish locale ('sv') is used only because it formats dates as YYYY-MM-DD.
  new Date(1000 * seconds).toLocaleString('sv', { dateStyle: 'short', timeStyle: 'short' });

export const events: Command = {
  name: 'events',
  summary: 'show which hosts recently joined, left, failed or recovered',
  usage: ['events'],
  async run(args, context) {
    expectNoArgs(args);
    const list = (await context.router.call(OverviewEndpoints.overview, {})).events.toReversed();
    const text = list.map(
      (event) => `${formatTime(event.atSeconds)}  ${event.host}${formatEventSuffix(event)}\n`,
    );
    printResult(context, text.join('') || 'No events yet.\n', list);
    return EXIT_CODES.ok;
  },
};
