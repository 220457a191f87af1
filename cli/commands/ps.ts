/**
 * `weave ps [NAME...]` lists the workloads that are attached to the overlay on this host. The first
 * line shows the host's own overlay addresses.
 * Source: docs/reference/cli.md 5.
 */

import type { WorkloadAttachmentInfo } from '../../api/workload-endpoints.js';
import { WorkloadEndpoints } from '../../api/workload-endpoints.js';
import {
  findAttachments,
  isPod,
  SHORT_CONTAINER_ID_LENGTH,
  workloadDisplayName,
} from '../../health/find-endpoint.js';
import { list } from '../argument-types.js';
import { defineCommand, printResult } from '../command-interface.js';

export const ps = defineCommand({
  command: 'ps [WORKLOAD..]',
  describe: 'list attached workloads with MAC and IP addresses',
  builder: (yargs) => yargs.positional('WORKLOAD', list('the workloads to list (default: all)')),
  async handler({ context, WORKLOAD: names }) {
    const { attachments } = await context.router.call(WorkloadEndpoints.attachments, {});
    const line = (
      attachment: WorkloadAttachmentInfo,
      name = workloadDisplayName(attachment),
    ): string =>
      [name, attachment.mac, ...attachment.cidrs, ...(attachment.isOff ? ['(off)'] : [])].join(' ');
    if (names.length === 0) {
      printResult(
        context,
        attachments.map((attachment) => `${line(attachment)}\n`).join(''),
        attachments,
      );
      return;
    }
    const chosen = names.map((name) => findAttachments(attachments, name));
    // Like Weave Net 2, print an empty line for a workload that is not attached.
    const text = chosen.map((found, i) => {
      // Label a container's line with the name or ID that the user typed, cut to the length of a
      // short container ID.
      const given = (names[i] as string).slice(0, SHORT_CONTAINER_ID_LENGTH);
      const isShort = (attachment: WorkloadAttachmentInfo): boolean =>
        attachment.container !== null && !isPod(attachment);
      const lines = found.map((attachment) =>
        line(attachment, isShort(attachment) ? given : undefined),
      );
      return `${lines.join('\n')}\n`;
    });
    printResult(context, text.join(''), chosen.flat());
  },
});
