/**
 * Renders the dashboard's tables, such as those of hosts, workloads, rules, routes and events.
 */
import type { HealthLevel } from '../../api/host-health.js';
import type {
  AccessRuleSummary,
  FrameDropSummary,
  HostConnectionHistory,
  HostStatusSummary,
  LanRouteSummary,
  MulticastGroupSummary,
  NetworkEvent,
  OverviewProblem,
  TrafficFlowSummary,
  WorkloadSummary,
} from '../../api/overview.js';
import {
  formatBitRate,
  formatEventSuffix,
  formatLatency,
  HOST_STATE_LABELS,
  type ThroughputRates,
} from '../../api/overview-format.js';
import { formatDuration } from '../../core/duration.js';
import {
  createCopyButton,
  createHtmlElement,
  createSvgElement,
  requireElementById,
  updateChildren,
} from './elements.js';
import { renderSparkline } from './history-charts.js';
import { renderStatusMarker } from './map.js';

/** Tables with more rows than this are truncated until the user clicks "Show all". */
const MAX_ROWS = 40;
const FIRST_ROWS = 25;
const expandedTables = new Set<string>();

/**
 * Creates a table cell. On narrow screens, `label` is shown before the value instead of a column
 * heading.
 */
const cell = (text: string | Node, kind = '', label = ''): HTMLElement =>
  createHtmlElement(
    'td',
    { ...(kind && { class: kind }), ...(label && { 'data-label': label }) },
    text,
  );

const row = (...cells: readonly HTMLElement[]): HTMLElement =>
  createHtmlElement('tr', {}, ...cells);

/**
 * Renders the rows of a table, truncating long tables.
 * @param name The ID of the table body, which is also passed to `expandTable`.
 * @param emptyText The text to show if there are no rows.
 */
export function renderTableRows<Item>(
  name: string,
  all: readonly Item[],
  toRow: (item: Item) => HTMLElement,
  emptyText: string,
  maxRows = MAX_ROWS,
): void {
  const isTruncated = all.length > maxRows && !expandedTables.has(name);
  const more = createHtmlElement(
    'button',
    { type: 'button', 'data-key': `all-${name}`, 'data-all': name },
    `Show all ${all.length}`,
  );
  const last = all.length === 0 ? emptyText : isTruncated ? more : null;
  updateChildren(requireElementById(name), [
    ...(isTruncated ? all.slice(0, Math.min(maxRows, FIRST_ROWS)) : all).map(toRow),
    ...(last === null ? [] : [row(createHtmlElement('td', { class: 'note', colspan: 9 }, last))]),
  ]);
}

export const expandTable = (name: string): unknown => expandedTables.add(name);

/**
 * Returns a status icon. Each health level has its own shape, for users who cannot distinguish the
 * colours.
 */
const statusIcon = (level: HealthLevel, state = ''): Node =>
  createSvgElement(
    'svg',
    { class: `icon ${level} ${state}`, viewBox: '-9 -9 18 18', 'aria-hidden': 'true' },
    ...renderStatusMarker(level, state === 'self' ? '' : state),
  );

/**
 * Creates a button that selects a host. A host can have several buttons on the page, so each needs
 * its own `keyPrefix`. The key is used to restore keyboard focus after the page is redrawn.
 */
export function createHostButton(
  host: HostStatusSummary | undefined,
  index: number,
  keyPrefix: string,
): Node {
  if (host === undefined) return document.createTextNode('unknown');
  const key = `${keyPrefix}-${host.name ?? host.nickname}`;
  const attributes = { type: 'button', 'data-key': key, 'data-host': index };
  return createHtmlElement('button', attributes, host.nickname);
}

/**
 * Creates a row of the host table. The host's router version is shown only if it differs from
 * `usualVersion`, the most common version in the network.
 */
export function renderHostRow(
  host: HostStatusSummary,
  index: number,
  rates: ThroughputRates | undefined,
  hour: HostConnectionHistory | undefined,
  usualVersion: string | null,
): HTMLElement {
  const { level, state, path, address, version, uptimeSeconds: up } = host;
  const name = cell(createHostButton(host, index, 'host'));
  if (version !== null && version !== usualVersion)
    name.append(createHtmlElement('small', {}, version));
  const stateCell = cell(statusIcon(level, state), `state ${level}`);
  stateCell.append(HOST_STATE_LABELS[state]);
  const { milliseconds: ms = null, lossPercent: loss = null } = path ?? {};
  const load = rates === undefined ? 0 : rates.sent + rates.received;
  const number = (text: string | null, label: string, kind = ''): HTMLElement =>
    cell(text ?? '–', `number${text === null ? ' none' : ''}${kind}`, label);
  return row(
    name,
    stateCell,
    cell(hour === undefined ? '' : renderSparkline(hour), hour === undefined ? 'none' : 'hour'),
    cell(address === null ? '–' : createCopyButton(address), address === null ? 'none' : 'address'),
    number(ms === null ? null : formatLatency(ms), 'RTT', state === 'slow' ? ' warning' : ''),
    number(loss === null ? null : `${loss} %`, 'loss', state === 'lossy' ? ' warning' : ''),
    number(load < 100 ? null : formatBitRate(load), 'traffic'),
    number(up === null ? null : uptimeText(up), 'up'),
  );
}

/** Formats an uptime using only its largest unit, for example days without the remaining hours. */
const uptimeText = (seconds: number): string =>
  formatDuration(1000 * seconds)
    .split(' ', 2)
    .join(' ');

/** Creates an item of the problem list. `host` is the button of the affected host. */
export function renderProblemItem(
  { severity, message: text, fix: advice }: OverviewProblem,
  host: Node | string,
): HTMLElement {
  const title = createHtmlElement('strong', {}, host, ':');
  const [level, fix] = [severity === 'fault' ? severity : 'warning', advice?.text ?? null] as const;
  // The dashboard turns text in single quotes into a button that copies the command. A suggested
  // fix without any quotes is a bare command, so add quotes to turn it into a button too.
  const quoted = fix === null || QUOTED.test(fix) ? fix : `'${fix}'`;
  const fixElements =
    quoted === null ? [] : [createHtmlElement('p', { class: 'fix' }, ...withCode(quoted))];
  const body = createHtmlElement(
    'div',
    {},
    createHtmlElement('p', {}, title, ...withCode(` ${text}`)),
    ...fixElements,
  );
  return createHtmlElement('li', { class: level }, statusIcon(level), body);
}

/** Matches a command in single quotes, but not an apostrophe inside a word. */
const QUOTED = /(?<!\w)'([^']+)'(?!\w)/;

const withCode = (text: string): (Node | string)[] =>
  text
    .split(QUOTED)
    .map((part, index) => (index % 2 === 1 ? createCopyButton(part, 'code') : part));

export const renderWorkloadRow = (
  { name, address, host }: WorkloadSummary,
  hosts: readonly HostStatusSummary[],
): HTMLElement =>
  row(
    cell(name),
    cell(createCopyButton(address), 'address'),
    cell(createHostButton(hosts[host ?? -1], host ?? -1, `on-${address}`)),
  );

export const renderRuleRow = ({ rule, origin, unmatchedReason }: AccessRuleSummary): HTMLElement =>
  row(
    cell(rule),
    unmatchedReason === null
      ? cell('active')
      : cell(`matches nothing: ${unmatchedReason}`, 'warning'),
    cell(origin, 'note'),
  );

export const renderRouteRow = ({ network, gateways, notes }: LanRouteSummary): HTMLElement =>
  row(
    cell(network),
    gateways.length === 0 ? cell('none', 'warning') : cell(gateways.join(', ')),
    cell(notes.join('; '), 'note'),
  );

export function renderEventRow(event: NetworkEvent): HTMLElement {
  const { atSeconds, level, host } = event;
  // Colour only the icon, because coloured text would make a past event look like a current
  // problem.
  const sentence = createHtmlElement(
    'td',
    {},
    ...(level === 'ok' ? [] : [statusIcon(level)]),
    createHtmlElement('b', {}, host),
  );
  sentence.append(formatEventSuffix(event));
  const when = cell(whenText(atSeconds), 'when');
  when.title = new Date(1000 * atSeconds).toLocaleString('en-GB');
  return row(when, sentence);
}

/**
 * Formats a timestamp as a time of day if it is less than 24 hours old, and otherwise as a date.
 */
function whenText(seconds: number): string {
  const date = new Date(1000 * seconds);
  const time = date.toLocaleTimeString('en-GB', { hour: '2-digit', minute: '2-digit' });
  if (Date.now() - date.getTime() < 86_400_000) return time;
  return date.toLocaleDateString('en-GB', { day: 'numeric', month: 'short' });
}

export const renderFlowRow = ({
  from,
  to,
  service,
  bytesPerSecond,
}: TrafficFlowSummary): HTMLElement =>
  row(
    cell(from),
    cell(to, '', 'to'),
    cell(service),
    cell(formatBitRate(8 * bytesPerSecond), 'number'),
  );

export const renderMulticastGroupRow = ({ group, from, to }: MulticastGroupSummary): HTMLElement =>
  row(cell(group), cell(from.join('; ')), cell(to.join('; ') || 'nobody'));

export const renderDropCounterRow = ({ text, count, isNormal }: FrameDropSummary): HTMLElement =>
  row(cell(text, isNormal ? 'note' : ''), cell(count.toLocaleString('en'), 'number'));
