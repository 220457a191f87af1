/** `weave ps [NAME...]`: attached workloads, this host first. Source: docs/reference/cli.md 5. */

import { findAttachments, isPod, SHORT_ID_CHARS, shownName } from '../../api/find-endpoint.js';
import type { AttachmentView } from '../../api/workloads.js';
import { WorkloadEndpoints } from '../../api/workloads.js';
import { type Command, printResult } from '../command-interface.js';
import { EXIT } from '../exit.js';
import { parseWords } from '../parse-words.js';

export const ps: Command = {
  name: 'ps',
  summary: 'list attached workloads with MAC and IP addresses',
  usage: ['ps [WORKLOAD...]'],
  async run(words, context) {
    const { positionals: names } = await parseWords(words);
    const { attachments } = await context.router.call(WorkloadEndpoints.attachments, {});
    const line = (one: AttachmentView, name = shownName(one)): string =>
      [name, one.mac, ...one.cidrs, ...(one.isOff ? ['(off)'] : [])].join(' ');
    if (names.length === 0) {
      printResult(context, attachments.map((one) => `${line(one)}\n`).join(''), attachments);
      return EXIT.ok;
    }
    const chosen = names.map((name) => findAttachments(attachments, name));
    // The original prints an empty line for a workload that is not attached.
    const text = chosen.map((found, i) => {
      // Containers are listed as they were asked for.
      const given = (names[i] as string).slice(0, SHORT_ID_CHARS);
      const isShort = (one: AttachmentView): boolean => one.container !== null && !isPod(one);
      const lines = found.map((one) => line(one, isShort(one) ? given : undefined));
      return `${lines.join('\n')}\n`;
    });
    printResult(context, text.join(''), chosen.flat());
    return EXIT.ok;
  },
};
