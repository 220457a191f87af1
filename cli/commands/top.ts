/**
 * `weave top` shows a live view of each host's latency, loss and throughput, and of dropped frames.
 */

import {
  type HostStatusSummary,
  type NetworkOverview,
  OverviewEndpoints,
} from '../../lib/api/network-overview.ts';
import { formatBitRate, formatHostState, formatLatency } from '../../lib/api/overview-format.ts';
import type { FlowReport } from '../../lib/api/status-report.ts';
import { compareSeverities } from '../../lib/core/problem.ts';
import { numberValue } from '../argument-types.ts';
import { defineCommand, joinLines } from '../command-interface.ts';
import { formatTable } from '../format-table.ts';
import { formatProblemList } from '../status-summary.ts';

const DEFAULT_SECONDS = 2;
const COLUMNS = ['HOST', 'ADDRESS', 'STATE', 'RTT', 'LOSS', 'SENT', 'RECEIVED'] as const;
const FLOW_COLUMNS = ['FROM', 'TO', 'SERVICE', 'RATE'] as const;
/**
 * Number of terminal lines reserved for the heading, the drop counts and the "… and N more" line.
 */
const OTHER_LINES = 10;
const SHOWN_PROBLEMS = 2;
const SHOWN_FLOWS = 8;

export const top = defineCommand({
  command: 'top',
  describe: "show each host's live throughput, and the latency and loss from here",
  builder: (yargs) =>
    yargs
      .option(
        'interval',
        numberValue(
          '--interval',
          `SECONDS: time between updates (default: ${DEFAULT_SECONDS})`,
          0.2,
          3600,
        ),
      )
      .option(
        'count',
        numberValue(
          '--count',
          'N: exit after N updates (default: unlimited on a terminal, otherwise 1)',
          1,
        ),
      ),
  async handler({ context, interval: seconds = DEFAULT_SECONDS, count: limit }) {
    const { router, host, isJsonOutput, stdout, redraw } = context;
    const rows = host.terminalRows();
    const isLive = rows !== null && !isJsonOutput;
    const count = limit ?? (isLive ? Number.POSITIVE_INFINITY : 1);
    let before = await router.call(OverviewEndpoints.overview, {});
    // The router computes the rates from the change since the previous request.
    for (let update = 0; update < count; update++) {
      await host.sleep(1000 * seconds);
      const now = await router.call(OverviewEndpoints.overview, {});
      const view = compare(before, now);
      if (isJsonOutput) stdout(`${JSON.stringify(view)}\n`);
      else if (isLive) redraw(render(now, view, rows));
      else stdout(render(now, view, Number.POSITIVE_INFINITY));
      before = now;
    }
  },
});

interface TopView extends Pick<NetworkOverview, 'summary' | 'problems' | 'flows'> {
  readonly hosts: readonly HostStatusSummary[];
  /** Counts of the frames dropped since the previous update, by reason. */
  readonly drops: readonly { readonly text: string; readonly count: number }[];
}

/**
 * Builds the data for one screen update from two consecutive snapshots. The least healthy hosts
 * are listed first, and hosts of equal health are sorted by throughput.
 */
function compare(before: NetworkOverview, now: NetworkOverview): TopView {
  const load = ({ rates }: HostStatusSummary): number => (rates ? rates.sent + rates.received : 0);
  const dropped = new Map(before.drops.map(({ text, count }) => [text, count]));
  return {
    summary: now.summary,
    problems: now.problems,
    flows: now.flows,
    hosts: now.hosts.toSorted((a, b) => compareSeverities(a.level, b.level) || load(b) - load(a)),
    drops: now.drops.flatMap(({ text, count, isNormal }) => {
      const more = count - (dropped.get(text) ?? 0);
      return more > 0 && !isNormal ? [{ text, count: more }] : [];
    }),
  };
}

function render(overview: NetworkOverview, view: TopView, rows: number): string {
  const [self] = overview.hosts;
  const { summary, hosts, drops } = view;
  const names = [self?.address, self?.dnsName].filter((name) => name != null);
  const problems = formatProblemList(overview, SHOWN_PROBLEMS);
  const flows = (view.flows ?? []).slice(0, SHOWN_FLOWS);
  const flowLines = view.flows === null ? 0 : flows.length + 2;
  const shown = hosts.slice(0, Math.max(3, rows - OTHER_LINES - problems.length - flowLines));
  const more = hosts.length - shown.length;
  return joinLines([
    `${self?.nickname}${names.length === 0 ? '' : ` (${names.join(', ')})`}: ${summary.text}`,
    ...problems,
    ...(hosts.length < 2 ? [] : ['', ...formatTable(COLUMNS, shown.map(hostCells))]),
    ...(more > 0 ? [`… and ${more} more`] : []),
    ...(view.flows === null ? [] : ['', ...formatTable(FLOW_COLUMNS, flows.map(flowCells))]),
    ...(drops.length > 0 ? ['\nDropped since the last update:'] : []),
    ...drops.slice(0, 3).map(({ text, count }) => `  ${count} ${text}`),
  ]);
}

function hostCells(host: HostStatusSummary): string[] {
  const { nickname, address, path, rates } = host;
  const { roundTripMs: ms = null, lossPercent: loss = null } = path ?? {};
  return [
    nickname,
    address ?? '-',
    formatHostState(host),
    ms === null ? '-' : formatLatency(ms),
    loss === null ? '-' : `${loss} %`,
    ...(rates ? [rates.sent, rates.received].map(formatBitRate) : ['-', '-']),
  ];
}

const flowCells = ({ from, to, service, bytesPerSecond }: FlowReport): string[] => [
  from,
  to,
  service,
  formatBitRate(8 * bytesPerSecond),
];
