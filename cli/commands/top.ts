/** `weave top`: the hosts with latency, loss and throughput, and what is dropped, live. */
import { LEVELS } from '../../api/host-health.js';
import {
  type Overview,
  OverviewEndpoints,
  type OverviewFlow,
  type OverviewHost,
} from '../../api/overview.js';
import {
  type Rates,
  ratesBetween,
  rateText,
  STATE_TEXTS,
  timeText,
} from '../../api/overview-texts.js';
import type { Command } from '../command-interface.js';
import { EXIT, UsageFailure } from '../exit.js';
import { expectNoWords, parseWords } from '../parse-words.js';
import { formatTable } from '../table.js';

const DEFAULT_SECONDS = 2;
/** Clears the terminal and goes to its first line. */
const CLEAR = '\u001b[H\u001b[2J';
const COLUMNS = ['HOST', 'ADDRESS', 'STATE', 'RTT', 'LOSS', 'SENT', 'RECEIVED'] as const;
const FLOW_COLUMNS = ['FROM', 'TO', 'SERVICE', 'RATE'] as const;
/** Besides connections: heading, drops and a line for what is left out. */
const OTHER_LINES = 9;
const SHOWN_FLOWS = 8;

export const top: Command = {
  name: 'top',
  summary: 'show latency, loss and throughput of all connections, live',
  usage: ['top [--interval SECONDS] [--count N]'],
  options: [
    ['--interval SECONDS', `between updates (default: ${DEFAULT_SECONDS})`],
    ['--count N', 'stop after N updates (default: never; without a terminal, 1)'],
  ],
  async run(words, { router, host, json, stdout }) {
    const { positionals, values } = await parseWords(words, { values: ['interval', 'count'] });
    expectNoWords(positionals);
    const read = (name: string, usual: number, least: number): number => {
      const text = values.get(name)?.at(-1);
      const value = text === undefined ? usual : Number(text || Number.NaN);
      if (value >= least) return value;
      throw new UsageFailure(`--${name}: expected a number from ${least}, got "${text}"`);
    };
    const seconds = read('interval', DEFAULT_SECONDS, 0.2);
    const rows = host.terminalRows();
    const isLive = rows !== null && !json;
    const count = read('count', isLive ? Number.POSITIVE_INFINITY : 1, 1);
    let before = await router.call(OverviewEndpoints.overview, {});
    let beforeMs = host.nowMs();
    // Rates need two looks.
    for (let look = 0; look < count; look++) {
      await host.sleep(1000 * seconds);
      const now = await router.call(OverviewEndpoints.overview, {});
      const nowMs = host.nowMs();
      const view = compare(before, now, (nowMs - beforeMs) / 1000);
      if (json) stdout(`${JSON.stringify(view)}\n`);
      else stdout(`${isLive ? CLEAR : ''}${render(now, view, rows ?? Number.POSITIVE_INFINITY)}`);
      [before, beforeMs] = [now, nowMs];
    }
    return EXIT.ok;
  },
};

type TopHost = OverviewHost & { readonly rates: Rates };

interface TopView extends Pick<Overview, 'summary' | 'problems' | 'flows'> {
  /** Without this one. */
  readonly hosts: readonly TopHost[];
  /** Since the last look. */
  readonly drops: readonly { readonly text: string; readonly count: number }[];
}

const IDLE: Rates = { sent: 0, received: 0 };

/** What is wrong comes first, then the busiest. */
function compare(before: Overview, now: Overview, seconds: number): TopView {
  const rates = ratesBetween(before, now, seconds);
  const weight = ({ level }: TopHost): number => -LEVELS.indexOf(level);
  const load = ({ rates: { sent, received } }: TopHost): number => sent + received;
  const dropped = new Map(before.drops.map(({ text, count }) => [text, count]));
  return {
    summary: now.summary,
    problems: now.problems,
    flows: now.flows,
    hosts: now.hosts
      .slice(1)
      .map((host) => ({ ...host, rates: rates.get(host.name) ?? IDLE }))
      .sort((a, b) => weight(a) - weight(b) || load(b) - load(a)),
    drops: now.drops.flatMap(({ text, count, isNormal }) => {
      const more = count - (dropped.get(text) ?? 0);
      return more > 0 && !isNormal ? [{ text, count: more }] : [];
    }),
  };
}

function render({ hosts: [self], problems }: Overview, view: TopView, rows: number): string {
  const { summary, hosts, drops } = view;
  const names = [self?.address, self?.dnsName].filter((name) => name != null);
  // Those of other hosts stand in their rows.
  const own = problems.filter(({ hosts: [first] }) => first === 0).slice(0, 2);
  const flows = (view.flows ?? []).slice(0, SHOWN_FLOWS);
  const flowLines = view.flows === null ? 0 : flows.length + 2;
  const shown = hosts.slice(0, Math.max(3, rows - OTHER_LINES - flowLines));
  const more = hosts.length - shown.length;
  return [
    `${self?.nickname}${names.length === 0 ? '' : ` (${names.join(', ')})`}: ${summary.text}\n`,
    ...own.map(({ text }) => `Warning: ${text}\n`),
    ...(hosts.length === 0 ? [] : table(COLUMNS, shown.map(hostCells))),
    ...(more > 0 ? [`… and ${more} more\n`] : []),
    ...(view.flows === null ? [] : table(FLOW_COLUMNS, flows.map(flowCells))),
    ...(drops.length > 0 ? ['\nDropped since the last update:\n'] : []),
    ...drops.slice(0, 3).map(({ text, count }) => `  ${count} ${text}\n`),
  ].join('');
}

function hostCells({ nickname, address, state, fault, path, rates }: TopHost): string[] {
  const first = [nickname, address ?? '-'];
  if (path === null) return [...first, fault || STATE_TEXTS[state]];
  const { milliseconds: ms, lossPercent: loss } = path;
  return [
    ...[...first, STATE_TEXTS[state]],
    ...[ms === null ? '-' : timeText(ms), loss === null ? '-' : `${loss} %`],
    ...[rateText(rates.sent), rateText(rates.received)],
  ];
}

const flowCells = ({ from, to, service, bytesPerSecond }: OverviewFlow): string[] => [
  ...[from, to, service, rateText(8 * bytesPerSecond)],
];

/** Formats a table with an empty line above it. */
function table(titles: readonly string[], rows: readonly (readonly string[])[]): string[] {
  return ['', ...formatTable(titles, rows)].map((line) => `${line}\n`);
}
