/** The table of hosts, in which the hosts that need attention come first. */

import { HEALTH_LEVELS, type HostStatusSummary } from '../../../lib/api/network-overview.ts';
import { formatBitRate, formatHostState, formatLatency } from '../../../lib/api/overview-format.ts';
import { formatDuration } from '../../../lib/core/duration.ts';
import { Card, CopyButton, HostButton, StatusIcon } from './controls.tsx';
import { Sparkline } from './history-charts.tsx';
import { Table, type TableCardProps } from './table.tsx';
import { hasRecovered, hostId, type NetworkStatus, versionOf } from './use-network-status.ts';

/** A lower rate would be shown as 0.0 kbit/s. */
const MIN_SHOWN_BITS_PER_SECOND = 100;

export function HostTable({ network, search }: TableCardProps) {
  const hosts = network.hosts
    .map((host, index) => ({ host, rank: rankOf(network, host, index) }))
    .filter((_, index) => search.matchingHosts.has(index))
    .sort((a, b) => b.rank - a.rank);
  const headings = (
    <tr>
      <th>Host</th>
      <th>State</th>
      <th>
        <abbr title="The link from this host: bars show problems, the line RTT, and the area traffic">
          Last hour
        </abbr>
      </th>
      <th>Address</th>
      <th class="number">
        <abbr title="round-trip time from this host">RTT</abbr>
      </th>
      <th class="number">
        <abbr title="on the link from this host">Loss</abbr>
      </th>
      <th class="number">
        <abbr title="with all other hosts, without what the host relays">Traffic</abbr>
      </th>
      <th class="number">
        <abbr title="time since the router started">Uptime</abbr>
      </th>
    </tr>
  );
  return (
    <Card title="Hosts">
      <Table id="hosts" headings={headings} emptyText="No matching hosts">
        {hosts.map(({ host }) => (
          <HostRow key={hostId(host)} network={network} host={host} />
        ))}
      </Table>
      {network.removed.length > 0 && (
        <p class="note">Removed from the network: {network.removed.join(', ')}</p>
      )}
    </Card>
  );
}

/**
 * Returns a host's sort priority; higher values are listed first. Unhealthy hosts get the highest
 * values, so that they stay visible when the table is truncated.
 */
const rankOf = (network: NetworkStatus, host: HostStatusSummary, index: number): number =>
  8 * HEALTH_LEVELS.indexOf(host.level) +
  4 * Number(host.check === 'silent') +
  2 * Number(network.rtts.medianRttMsBySlowHost.has(index)) +
  Number(hasRecovered(network, host));

interface HostRowProps {
  readonly network: NetworkStatus;
  readonly host: HostStatusSummary;
}

function HostRow({ network, host }: HostRowProps) {
  const { name, level, state, path, address, role, uptimeSeconds } = host;
  // The time and commit of a development build are shown in the host's details.
  const version = versionOf(host)?.replace(/\.\d{14}\..*/, '') ?? null;
  const facts = [role, version].filter((fact) => fact !== null);
  const hour = network.history.hosts[name ?? ''];
  const { roundTripMs: ms = null, lossPercent: loss = null } = path ?? {};
  const { sent = 0, received = 0 } = host.rates ?? {};
  const load = sent + received;
  return (
    <tr>
      <td>
        <HostButton host={host} />
        {facts.length > 0 && <small>{facts.join(', ')}</small>}
      </td>
      <td class={`state ${level}`}>
        <StatusIcon level={level} state={`${state} ${host.check ?? ''}`} />
        {formatHostState(host)}
      </td>
      <td class={hour ? 'hour' : 'none'}>{hour && <Sparkline hour={hour} />}</td>
      <td class={address ? 'address' : 'none'}>
        {address ? <CopyButton>{address}</CopyButton> : '–'}
      </td>
      <NumberCell label="RTT" text={ms !== null && formatLatency(ms)} isBad={state === 'slow'} />
      <NumberCell label="loss" text={loss !== null && `${loss} %`} isBad={state === 'lossy'} />
      <NumberCell label="traffic" text={load >= MIN_SHOWN_BITS_PER_SECOND && formatBitRate(load)} />
      <NumberCell label="up" text={uptimeSeconds !== null && formatUptime(uptimeSeconds)} />
    </tr>
  );
}

/** On narrow screens, `label` is shown before the value instead of a column heading. */
const NumberCell = (props: { label: string; text: string | false; isBad?: boolean }) => (
  <td
    class={`number${props.text ? '' : ' none'}${props.isBad ? ' warning' : ''}`}
    data-label={props.label}
  >
    {props.text || '–'}
  </td>
);

/** Formats an uptime using only its largest unit, for example days without the remaining hours. */
const formatUptime = (seconds: number): string =>
  formatDuration(1000 * seconds)
    .split(' ', 2)
    .join(' ');
