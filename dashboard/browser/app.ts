/**
 * The entry point of the dashboard's browser code. It fetches the network's status from the router
 * every few seconds and renders it.
 */
import { HEALTH_LEVELS } from '../../api/host-health.js';
import {
  type HostStatusSummary,
  type NetworkHistory,
  type NetworkOverview,
  OverviewEndpoints,
} from '../../api/overview.js';
import {
  computeThroughput,
  formatBitRate,
  formatHostList,
  formatLatency,
  type ThroughputRates,
} from '../../api/overview-format.js';
import { formatDuration } from '../../core/duration.js';
import type { GetEndpoint } from '../../core/json-endpoint.js';
import {
  createCopyButton,
  createHtmlElement,
  createSvgElement,
  requireElementById,
  updateChildren,
} from './elements.js';
import { renderHistoryCharts } from './history-charts.js';
import { MAX_HOSTS_ON_NETWORK_MAP } from './layout.js';
import { drawNetworkMap } from './map.js';
import { RttMatrix } from './matrix.js';
import { RttTable } from './rtt-table.js';
import {
  createHostButton,
  expandTable,
  renderDropCounterRow,
  renderEventRow,
  renderFlowRow,
  renderHostRow,
  renderMulticastGroupRow,
  renderProblemItem,
  renderRouteRow,
  renderRuleRow,
  renderTableRows,
  renderWorkloadRow,
} from './tables.js';

const INTERVAL_MS = 3_000;
const HIDDEN_INTERVAL_MS = 30_000;
const HISTORY_INTERVAL_MS = 60_000;
/** Maximum number of entries in the problem list. */
const MAX_PROBLEMS = 6;
const MAX_OWN_WORKLOADS = 25;
const MAX_EVENTS = 8;
const ICON_COLOURS = { ok: '%230b7a75', warning: '%23b26a00', fault: '%23c4262e' };

const search = requireElementById('search') as HTMLInputElement;
const mapContainer = requireElementById('map-place');
const map = createSvgElement('svg', {
  id: 'map',
  role: 'listbox',
  'aria-label': 'Hosts; use the arrow keys to navigate',
});
const matrix = new RttMatrix(showPair);
mapContainer.append(map, matrix.canvas);
let overview: NetworkOverview | null = null;
/**
 * Identifies the host that the user has selected, by peer name. The host's address is used if its
 * peer name is unknown. Null if no host is selected.
 */
let chosen: string | null = null;
let rates: ReadonlyMap<string | null, ThroughputRates> = new Map();
let lastMs = 0;
let history: NetworkHistory = { hosts: {}, roundTrips: {} };
let historyMs = 0;
const distances = new RttTable();

const hostsText = (count: number): string => `${count} ${count === 1 ? 'host' : 'hosts'}`;
const idOf = ({ name, nickname }: HostStatusSummary): string => name ?? nickname;

function render(): void {
  if (overview === null) return;
  const { hosts, workloads, rules, routes, drops, flows, groups, removed, events } = overview;
  const wanted = search.value.trim().toLowerCase();
  const matches = (...texts: readonly (string | null)[]): boolean =>
    texts.some((text) => text?.toLowerCase().includes(wanted));
  const found = new Set<number>();
  for (const { host, name, address } of workloads) {
    if (host !== null && wanted !== '' && matches(name, address)) found.add(host);
  }
  for (const [index, { nickname, name, address, dnsName, path }] of hosts.entries()) {
    if (matches(nickname, name, address, dnsName, path?.underlay ?? null)) found.add(index);
  }
  const index = hosts.findIndex((host) => idOf(host) === chosen);
  showSummary(overview);
  const isLarge = hosts.length > MAX_HOSTS_ON_NETWORK_MAP;
  const state = {
    width: mapContainer.clientWidth,
    chosen: index < 0 ? null : index,
    rates,
    found: wanted === '' ? null : found,
    distances,
  };
  document.body.classList.toggle('large', isLarge);
  map.toggleAttribute('hidden', isLarge);
  for (const part of [matrix.canvas, requireElementById('legend'), requireElementById('pair')])
    part.hidden = !isLarge;
  requireElementById('map-title').textContent = isLarge ? 'Round-trip times' : 'Map';
  if (isLarge) matrix.draw(overview, state);
  else drawNetworkMap(map, overview, state);
  const ranks = hosts.map(rankOf);
  const order = [...found].sort((a, b) => (ranks[b] ?? 0) - (ranks[a] ?? 0) || a - b);
  const [[usualVersion = null] = []] = countVersions(hosts);
  const toHostRow = (at: number): HTMLElement => {
    const host = hosts[at] as HostStatusSummary;
    return renderHostRow(
      host,
      at,
      rates.get(host.name),
      history.hosts[host.name ?? ''],
      usualVersion,
    );
  };
  renderTableRows('hosts', order, toHostRow, 'No matching hosts');
  const shown = workloads.filter(({ name, address, host }) =>
    matches(name, address, hosts[host ?? -1]?.nickname ?? null),
  );
  const none =
    wanted === ''
      ? 'No workloads are attached to this host or registered in DNS'
      : 'No matching workloads';
  renderTableRows('workloads', shown, (one) => renderWorkloadRow(one, hosts), none);
  requireElementById('rules-section').hidden = rules.length === 0;
  const matchingRules = rules.filter(({ rule }) => matches(rule));
  renderTableRows('rules', matchingRules, renderRuleRow, 'No matching rules');
  requireElementById('routes-section').hidden = routes.length === 0;
  const matchingRoutes = routes.filter(({ network, gateways }) => matches(network, ...gateways));
  renderTableRows('routes', matchingRoutes, renderRouteRow, 'No matching routes');
  requireElementById('flows-section').hidden = flows === null;
  const busy = (flows ?? []).filter(({ from, to, service }) => matches(from, to, service));
  renderTableRows('flows', busy, renderFlowRow, 'No active flows');
  requireElementById('groups-section').hidden = groups.length === 0;
  const listed = groups.filter(({ group, from, to }) => matches(group, ...from, ...to));
  renderTableRows('groups', listed, renderMulticastGroupRow, 'No matching groups');
  renderTableRows('drops', drops, renderDropCounterRow, 'None');
  const matchingEvents = events.filter(({ host, text }) => matches(host, text));
  renderTableRows('events', matchingEvents, renderEventRow, 'No events yet', MAX_EVENTS);
  requireElementById('removed').hidden = removed.length === 0;
  requireElementById('removed').textContent = `Removed from the network: ${removed.join(', ')}`;
  showDetails(index);
}

/** Returns whether a host is healthy now but had a problem in the last hour. */
const hasRecovered = ({ name, level }: HostStatusSummary): boolean =>
  level === 'ok' && (history.hosts[name ?? '']?.levels ?? []).some((one) => one && one !== 'ok');

/**
 * Returns a host's sort priority in the host table; higher values are listed first. Unhealthy hosts
 * get the highest values, so that they stay visible when the table is truncated.
 */
const rankOf = (host: HostStatusSummary, index: number): number =>
  4 * HEALTH_LEVELS.indexOf(host.level) +
  2 * Number(distances.slow.has(index)) +
  Number(hasRecovered(host));

/** Returns each router version with the number of hosts that run it, most common first. */
function countVersions(hosts: readonly HostStatusSummary[]): (readonly [string, number])[] {
  const counts = new Map<string, number>();
  for (const { version } of hosts) {
    if (version !== null) counts.set(version, (counts.get(version) ?? 0) + 1);
  }
  return [...counts].sort((a, b) => b[1] - a[1]);
}

function showPair(from: number, to: number): void {
  const names = [from, to].map((at) => overview?.hosts[at]?.nickname ?? '');
  // Offer the `weave trace` command only if both nicknames are free of shell metacharacters.
  // Nicknames come from other hosts, and the user will paste the command into a shell.
  const isPlain = from !== to && names.every((name) => /^\w[\w.-]*$/.test(name));
  const trace = isPlain
    ? [createHtmlElement('p', {}, createCopyButton(`weave trace ${names.join(' ')}`, 'code'))]
    : [];
  updateChildren(requireElementById('pair'), [
    createHtmlElement('p', {}, matrix.describe(from, to)),
    ...trace,
  ]);
}

function showSummary(now: NetworkOverview): void {
  const { summary, problems, hosts } = now;
  const [self] = hosts;
  const title = requireElementById('summary');
  // Only update the summary when it changes, because screen readers announce every update.
  if (title.textContent !== summary.text) title.textContent = summary.text;
  title.className = summary.level;
  document.title = `${summary.text} · Weave Net`;
  const dot = `<circle cx='4' cy='4' r='4' fill='${ICON_COLOURS[summary.level]}'/>`;
  const icon = `<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 8 8'>${dot}</svg>`;
  requireElementById('icon').setAttribute('href', `data:image/svg+xml,${icon}`);
  const ownItems = [self?.address, self?.dnsName].flatMap((text) =>
    text == null ? [] : createCopyButton(text),
  );
  updateChildren(requireElementById('own'), [
    createHtmlElement('span', {}, self?.nickname ?? ''),
    ...ownItems,
  ]);
  const lines = [summaryStatistics(hosts), summaryNotes(now)].filter((line) => line.length > 0);
  updateChildren(
    requireElementById('facts'),
    lines.map((line) =>
      createHtmlElement('p', {}, ...line.map((one) => createHtmlElement('span', {}, one))),
    ),
  );
  const isAlone = hosts.length === 1;
  document.body.classList.toggle('alone', isAlone);
  if (isAlone) (requireElementById('add') as HTMLDetailsElement).open = true;
  const items = problems
    .slice(0, MAX_PROBLEMS)
    .map((problem, at) =>
      renderProblemItem(
        problem,
        createHostButton(hosts[problem.host], problem.host, `problem-${at}`),
      ),
    );
  const isTruncated = problems.length > items.length;
  const rest =
    'Some problems are not shown. The affected hosts are listed at the top of the host table.';
  updateChildren(requireElementById('problems'), [
    ...items,
    ...(isTruncated ? [createHtmlElement('li', { class: 'note' }, rest)] : []),
  ]);
}

function summaryStatistics(hosts: readonly HostStatusSummary[]): string[] {
  const paths = hosts.flatMap(({ path }) => (path === null ? [] : [path]));
  const plain = paths.filter(({ encrypted }) => !encrypted).length;
  const times = paths.flatMap(({ milliseconds: ms }) => (ms === null ? [] : [ms]));
  const median = times.sort((a, b) => a - b)[Math.floor(times.length / 2)];
  const used = hosts.reduce((sum, { addressesInUse }) => sum + (addressesInUse ?? 0), 0);
  return [
    ...(paths.length === 0
      ? []
      : plain === 0
        ? ['Encrypted']
        : [plain === paths.length ? 'Not encrypted' : `${plain} unencrypted connections`]),
    ...(median === undefined ? [] : [`${formatLatency(median)} median round trip`]),
    ...(used === 0 ? [] : [`${used.toLocaleString('en')} addresses in use`]),
  ];
}

/**
 * Returns informational notes that need no action: slow hosts, recent recoveries and mixed
 * versions.
 */
function summaryNotes(now: NetworkOverview): string[] {
  const slow = [...distances.slow];
  const recovered = now.hosts.flatMap((host, index) => (hasRecovered(host) ? index : []));
  const versions = countVersions(now.hosts).map(
    ([version, count]) => `${version} (${hostsText(count)})`,
  );
  const slowest = formatLatency(slow[0]?.[1] ?? 0);
  return [
    slow.length > 0 &&
      `Slower than the rest: ${formatHostList(
        now,
        slow.map(([at]) => at),
      )} (${slow.length > 1 ? 'up to ' : ''}${slowest})`,
    recovered.length > 0 && `Recovered in the last hour: ${formatHostList(now, recovered)}`,
    versions.length > 1 && `Versions differ: ${versions.join(', ')}`,
  ].filter((note) => note !== false);
}

function showDetails(index: number): void {
  const details = requireElementById('details');
  const host = overview?.hosts[index];
  details.hidden = host === undefined;
  if (host === undefined) return;
  const { name, address, dnsName, fingerprint, version, path } = host;
  const { linkCount, problem: fault, addressesInUse, uptimeSeconds } = host;
  const hour = history.hosts[name ?? ''];
  const rate = rates.get(name) ?? null;
  const ownItems = (overview?.workloads ?? []).filter((workload) => workload.host === index);
  const names = ownItems.slice(0, MAX_OWN_WORKLOADS).map((one) => `${one.name} (${one.address})`);
  const size = path?.mtu == null ? '' : `, MTU ${path.mtu}`;
  const properties: readonly (readonly [string, Node | string | null])[] = [
    ['Problem', fault || null],
    ['Address', address && createCopyButton(address)],
    ['DNS name', dnsName && createCopyButton(dnsName)],
    ['Peer name', name && createCopyButton(name)],
    ['Key', fingerprint],
    ['Version', version],
    ['Uptime', uptimeSeconds === null ? null : formatDuration(1000 * uptimeSeconds)],
    ['Underlay', path && createCopyButton(path.underlay)],
    [
      'Traffic',
      rate && `${formatBitRate(rate.sent)} sent, ${formatBitRate(rate.received)} received`,
    ],
    ['Path', path && `${path.overlay}, ${path.encrypted ? '' : 'not '}encrypted${size}`],
    ['Connections', hostsText(linkCount)],
    ['Addresses in use', addressesInUse === null ? null : String(addressesInUse)],
    ['Workloads', names.join(', ') || 'no named workloads'],
  ];
  updateChildren(details, [
    createHtmlElement('h2', {}, host.nickname),
    createHtmlElement(
      'dl',
      {},
      ...properties.flatMap(([term, text]) =>
        text === null ? [] : [createHtmlElement('dt', {}, term), createHtmlElement('dd', {}, text)],
      ),
    ),
    ...(hour === undefined ? [] : renderHistoryCharts(hour)),
  ]);
}

async function fetchJson<Reply>({ path }: GetEndpoint<object, Reply>): Promise<Reply> {
  const response = await fetch(path, { signal: AbortSignal.timeout(10_000) });
  if (!response.ok) throw new Error(await response.text());
  return await response.json();
}

async function refresh(): Promise<void> {
  // A background tab polls less often to reduce load. It still polls so that the tab title stays
  // current.
  const isThrottled = document.hidden && performance.now() - lastMs < HIDDEN_INTERVAL_MS;
  if (isThrottled && overview !== null) return void setTimeout(refresh, INTERVAL_MS);
  try {
    const next = await fetchJson(OverviewEndpoints.overview);
    const nowMs = performance.now();
    const [, ...others] = next.hosts;
    // In a large network, hosts without a direct link may have no history.
    const isNew = others.some(
      ({ name, path }) => name !== null && path !== null && !(name in history.hosts),
    );
    // The history can be large, so it is normally fetched only once a minute. If any host is
    // missing from the history, it is fetched every ten seconds instead.
    if (overview === null || nowMs - historyMs > HISTORY_INTERVAL_MS / (isNew ? 6 : 1)) {
      history = await fetchJson(OverviewEndpoints.history);
      historyMs = nowMs;
    }
    if (overview !== null) rates = computeThroughput(overview, next, (nowMs - lastMs) / 1000);
    [overview, lastMs] = [next, nowMs];
    distances.update(next.hosts, history.roundTrips);
    render();
  } catch {
    requireElementById('summary').textContent =
      'The router is not responding; the data below is out of date';
    requireElementById('summary').className = 'fault';
  }
  setTimeout(refresh, INTERVAL_MS);
}

function choose(element: Element | null): void {
  const index = element?.closest('[data-host]')?.getAttribute('data-host');
  const host = overview?.hosts[Number(index ?? -1)];
  if (host === undefined) return;
  chosen = idOf(host) === chosen ? null : idOf(host);
  render();
  requireElementById('details').scrollIntoView({ block: 'nearest' });
}

/**
 * Copies the button's text. `navigator.clipboard` is not used because it requires HTTPS or
 * localhost.
 */
function copy(button: Element): void {
  getSelection()?.selectAllChildren(button);
  if (!document.execCommand('copy')) return;
  getSelection()?.removeAllRanges();
  button.setAttribute('title', 'Copied');
}

document.addEventListener('click', ({ target }) => {
  const button = (target as Element).closest('.copy');
  if (button !== null) {
    copy(button);
    return;
  }
  const list = (target as Element).closest('[data-all]')?.getAttribute('data-all') ?? null;
  if (list === null) choose(target as Element);
  else {
    expandTable(list);
    render();
  }
});
map.addEventListener('keydown', (event) => {
  const node = (event.target as Element).closest('[data-host]');
  if (node === null) return;
  const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key];
  if (event.key === 'Enter' || event.key === ' ') choose(node);
  else if (step === undefined) return;
  else {
    const all = [...map.querySelectorAll<SVGElement>('[data-host]')];
    all[(all.indexOf(node as SVGElement) + step + all.length) % all.length]?.focus();
  }
  event.preventDefault();
});
document.addEventListener('keydown', (event) => {
  if (event.key === '/' && document.activeElement !== search) {
    search.focus();
    event.preventDefault();
  }
});
search.addEventListener('input', render);
// Redraw when the colour scheme changes, because CSS does not restyle the matrix canvas.
matchMedia('(prefers-color-scheme: dark)').addEventListener('change', render);
new ResizeObserver(render).observe(mapContainer);
void refresh();
