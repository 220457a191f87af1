/**
 * `weave ps` shows a table of the whole network's workloads. With `--legacy`, or if workloads are
 * named, it lists this host's attachments in the format of Weave Net 2.
 * Source: spec/weave-net-2/cli.md 5.
 */

import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import {
  type WorkloadAttachmentInfo,
  WorkloadEndpoints,
} from '../../lib/api/workload-endpoints.ts';
import { SHORT_CONTAINER_ID_LENGTH } from '../../lib/core/containers.ts';
import { joinLabels } from '../../lib/core/untrusted-text.ts';
import {
  findAttachments,
  formatHostLabel,
  isPod,
  workloadDisplayName,
} from '../../lib/health/find-endpoint.ts';
import { listWorkloads } from '../../lib/health/list-workloads.ts';
import { flag, list } from '../argument-types.ts';
import { askOtherHosts, checkLiveness } from '../check-peer-liveness.ts';
import {
  type CommandContext,
  defineCommand,
  joinLines,
  printResult,
} from '../command-interface.ts';
import { formatTable } from '../format-table.ts';

const MAX_NAMED_HOSTS = 5;
const COLUMNS = ['NAME', 'PROJECT', 'HOST', 'STATE', 'ADDRESS', 'DNS NAME', 'NETWORKS'];

export const ps = defineCommand({
  command: 'ps [WORKLOAD..]',
  describe: 'list workloads with their hosts, health and addresses',
  builder: (yargs) =>
    yargs
      .positional('WORKLOAD', list('print only the MAC and IP addresses of these local workloads'))
      .option('legacy', flag('print the MAC and IP addresses on this host, as Weave Net 2 does')),
  async handler({ context, WORKLOAD: names, legacy = false }) {
    const { attachments } = await context.router.call(WorkloadEndpoints.attachments, {});
    if (names.length === 0 && !legacy) {
      const [unanswered] = await Promise.all([askOtherHosts(context), checkLiveness(context)]);
      if (unanswered.length > 0) {
        const hosts = joinLabels(unanswered, MAX_NAMED_HOSTS);
        context.printNote(`UNCHECKED: workloads without a DNS name on ${hosts}`);
      }
      printWorkloads(context, await context.router.report(), attachments);
      return;
    }
    const line = (
      attachment: WorkloadAttachmentInfo,
      name = workloadDisplayName(attachment),
    ): string =>
      [name, attachment.mac, ...attachment.cidrs, ...(attachment.isOff ? ['(off)'] : [])].join(' ');
    if (names.length === 0) {
      printResult(context, joinLines(attachments.map((each) => line(each))), attachments);
      return;
    }
    const chosen = names.map((name) => findAttachments(attachments, name));
    // Like Weave Net 2, print an empty line and succeed if a workload is not attached.
    const text = chosen.map((found, i) => {
      if (found.length === 0) context.printNote(`${names[i]} is not attached on this host`);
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

function printWorkloads(
  context: CommandContext,
  report: RouterStatusReport,
  attachments: readonly WorkloadAttachmentInfo[],
): void {
  const labels = new Map<string, string>();
  const workloads = listWorkloads(report, attachments, report.survey).map(
    ({ records: _, ...workload }) => {
      const host = labels.getOrInsertComputed(workload.peer, () =>
        formatHostLabel(workload.peer, report),
      );
      return { ...workload, host };
    },
  );
  const rows = workloads.map(({ name, project, host, state, addresses, dnsNames, networks }) =>
    [name, project, host, state, addresses.join(','), dnsNames[0], networks.join(',')].map(
      (cell) => cell || '-',
    ),
  );
  printResult(context, joinLines(formatTable(COLUMNS, rows)), workloads);
}
