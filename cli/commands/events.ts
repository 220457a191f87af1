/** `weave events`: what has happened in the network lately. */
import { OverviewEndpoints } from '../../api/overview.js';
import { eventText } from '../../api/overview-texts.js';
import { type Command, printResult } from '../command-interface.js';
import { EXIT } from '../exit.js';
import { expectNoWords } from '../parse-words.js';

/** `2026-12-23 06:41`, in the time zone of the user. */
const timeOf = (seconds: number): string =>
  // Sweden writes dates as ISO 8601 does.
  new Date(1000 * seconds).toLocaleString('sv', { dateStyle: 'short', timeStyle: 'short' });

export const events: Command = {
  name: 'events',
  summary: 'show which hosts joined, left, failed or recovered lately',
  usage: ['events'],
  async run(words, context) {
    expectNoWords(words);
    const list = (await context.router.call(OverviewEndpoints.overview, {})).events.toReversed();
    const text = list.map(
      (event) => `${timeOf(event.atSeconds)}  ${event.host}${eventText(event)}\n`,
    );
    printResult(context, text.join('') || 'Nothing has happened yet.\n', list);
    return EXIT.ok;
  },
};
