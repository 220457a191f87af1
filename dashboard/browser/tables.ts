/** The tables: hosts, workloads, traffic and drops, as rows. */
import type { Level } from '../../api/host-health.js';
import type {
  HostHistory,
  NetworkEvent,
  OverviewDrop,
  OverviewFlow,
  OverviewGroup,
  OverviewHost,
  OverviewProblem,
  OverviewWorkload,
} from '../../api/overview.js';
import {
  eventText,
  type Rates,
  rateText,
  STATE_TEXTS,
  timeText,
} from '../../api/overview-texts.js';
import { formatDuration } from '../../core/duration.js';
import { byId, copyable, html, show, svg } from './elements.js';
import { sparkline } from './hour.js';
import { markOf } from './map.js';

/** Longer tables are cut until the reader asks for the rest. */
const MAX_ROWS = 40;
const FIRST_ROWS = 25;
const whole = new Set<string>();

/** @param label shown before the value where there is no room for a heading. */
const cell = (text: string | Node, kind = '', label = ''): HTMLElement =>
  html('td', { ...(kind && { class: kind }), ...(label && { 'data-label': label }) }, text);

const row = (...cells: readonly HTMLElement[]): HTMLElement => html('tr', {}, ...cells);

/** @param name of the list, for `showAll` @param none what it says without any */
export function fillTable<Item>(
  name: string,
  all: readonly Item[],
  toRow: (item: Item) => HTMLElement,
  none: string,
  most = MAX_ROWS,
): void {
  const isCut = all.length > most && !whole.has(name);
  const more = html(
    'button',
    { type: 'button', 'data-key': `all-${name}`, 'data-all': name },
    `Show all ${all.length}`,
  );
  const last = all.length === 0 ? none : isCut ? more : null;
  show(byId(name), [
    ...(isCut ? all.slice(0, Math.min(most, FIRST_ROWS)) : all).map(toRow),
    ...(last === null ? [] : [row(html('td', { class: 'note', colspan: 9 }, last))]),
  ]);
}

export const showAll = (name: string): unknown => whole.add(name);

/** Its form tells as much as its colour. */
const mark = (level: Level, state = ''): Node =>
  svg(
    'svg',
    { class: `icon ${level} ${state}`, viewBox: '-9 -9 18 18', 'aria-hidden': 'true' },
    ...markOf(level, state === 'self' ? '' : state),
  );

/** @param place where it stands, as there may be several for one host */
export function hostButton(host: OverviewHost | undefined, index: number, place: string): Node {
  if (host === undefined) return document.createTextNode('unknown');
  const key = `${place}-${host.name ?? host.nickname}`;
  const attributes = { type: 'button', 'data-key': key, 'data-host': index };
  return html('button', attributes, host.nickname);
}

/** @param usualVersion that of most hosts, which rows leave out */
export function hostRow(
  host: OverviewHost,
  index: number,
  rates: Rates | undefined,
  hour: HostHistory | undefined,
  usualVersion: string | null,
): HTMLElement {
  const { level, state, path, address, version, uptimeSeconds: up } = host;
  const name = cell(hostButton(host, index, 'host'));
  if (version !== null && version !== usualVersion) name.append(html('small', {}, version));
  const stateCell = cell(mark(level, state), `state ${level}`);
  stateCell.append(STATE_TEXTS[state]);
  const { milliseconds: ms = null, lossPercent: loss = null } = path ?? {};
  const load = rates === undefined ? 0 : rates.sent + rates.received;
  const number = (text: string | null, label: string, kind = ''): HTMLElement =>
    cell(text ?? '–', `number${text === null ? ' none' : ''}${kind}`, label);
  return row(
    name,
    stateCell,
    cell(hour === undefined ? '' : sparkline(hour), hour === undefined ? 'none' : 'hour'),
    cell(address === null ? '–' : copyable(address), address === null ? 'none' : 'address'),
    number(ms === null ? null : timeText(ms), 'RTT', state === 'slow' ? ' warning' : ''),
    number(loss === null ? null : `${loss} %`, 'loss', state === 'lossy' ? ' warning' : ''),
    number(load < 100 ? null : rateText(load), 'traffic'),
    number(up === null ? null : uptimeText(up), 'up'),
  );
}

/** Its largest unit. */
const uptimeText = (seconds: number): string =>
  formatDuration(1000 * seconds)
    .split(' ', 2)
    .join(' ');

/** @param hosts with their names as buttons */
export function problemItem(
  { level, text, fix }: OverviewProblem,
  hosts: readonly (Node | string)[],
): HTMLElement {
  const title = html('strong', {}, ...hosts, ':');
  // A remedy without quotes is a command as a whole.
  const quoted = fix === null || QUOTED.test(fix) ? fix : `'${fix}'`;
  const remedy = quoted === null ? [] : [html('p', { class: 'fix' }, ...withCode(quoted))];
  const body = html('div', {}, html('p', {}, title, ...withCode(` ${text}`)), ...remedy);
  return html('li', { class: level }, mark(level), body);
}

/** Commands stand in quotes. An apostrophe is none. */
const QUOTED = /(?<!\w)'([^']+)'(?!\w)/;

const withCode = (text: string): (Node | string)[] =>
  text.split(QUOTED).map((part, index) => (index % 2 === 1 ? copyable(part, 'code') : part));

export const workloadRow = (
  { name, address, host }: OverviewWorkload,
  hosts: readonly OverviewHost[],
): HTMLElement =>
  row(
    cell(name),
    cell(copyable(address), 'address'),
    cell(hostButton(hosts[host ?? -1], host ?? -1, `on-${address}`)),
  );

export function eventRow(event: NetworkEvent): HTMLElement {
  const { atSeconds, level, host } = event;
  // It is past, so only its mark has a colour.
  const sentence = html('td', {}, ...(level === 'ok' ? [] : [mark(level)]), html('b', {}, host));
  sentence.append(eventText(event));
  const when = cell(whenText(atSeconds), 'when');
  when.title = new Date(1000 * atSeconds).toLocaleString('en-GB');
  return row(when, sentence);
}

/** The time of the last 24 hours, else the day. */
function whenText(seconds: number): string {
  const date = new Date(1000 * seconds);
  const time = date.toLocaleTimeString('en-GB', { hour: '2-digit', minute: '2-digit' });
  if (Date.now() - date.getTime() < 86_400_000) return time;
  return date.toLocaleDateString('en-GB', { day: 'numeric', month: 'short' });
}

export const flowRow = ({ from, to, service, bytesPerSecond }: OverviewFlow): HTMLElement =>
  row(cell(from), cell(to, '', 'to'), cell(service), cell(rateText(8 * bytesPerSecond), 'number'));

export const groupRow = ({ group, from, to }: OverviewGroup): HTMLElement =>
  row(cell(group), cell(from.join('; ')), cell(to.join('; ') || 'nobody'));

export const dropRow = ({ text, count, isNormal }: OverviewDrop): HTMLElement =>
  row(cell(text, isNormal ? 'note' : ''), cell(count.toLocaleString('en'), 'number'));
