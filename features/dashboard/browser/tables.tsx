/** The tables of workloads, networks, routes, flows, multicast groups, drops and events. */

import type { HealthLevel, WorkloadState } from '../../../lib/api/network-overview.ts';
import { formatBitRate, formatEvent } from '../../../lib/api/overview-format.ts';
import { joinLabels } from '../../../lib/core/untrusted-text.ts';
import { Card, CopyButton, HostButton, StatusIcon } from './controls.tsx';
import { searchTermsOf } from './search.ts';
import { headingRow, Table, type TableCardProps } from './table.tsx';
import type { NetworkStatus } from './use-network-status.ts';

const MAX_EVENTS = 8;
/** Maximum number of names in a cell. A search for a network lists all of its containers. */
const MAX_NAMES = 8;

const WORKLOAD_LEVELS: Partial<Record<WorkloadState, HealthLevel>> = {
  unhealthy: 'warning',
  unreachable: 'fault',
};

export function WorkloadTable({ network: { workloads, hosts }, search }: TableCardProps) {
  const emptyText = search.isEmpty ? 'No workloads are attached' : 'No matching workloads';
  const hasProjects = workloads.some(({ project }) => project !== null);
  const headings = [
    'Name',
    ...(hasProjects ? ['Project'] : []),
    'Host',
    'State',
    'Address',
    'DNS name',
  ];
  const needsAttention = (state: WorkloadState): number => Number(state in WORKLOAD_LEVELS);
  return (
    <Card title="Workloads">
      <Table id="workloads" headings={headingRow(headings)} emptyText={emptyText}>
        {workloads
          .filter((workload) =>
            search.matches(...searchTermsOf(workload), hosts[workload.host ?? -1]?.nickname),
          )
          // These must stay visible when the table is truncated.
          .sort((a, b) => needsAttention(b.state) - needsAttention(a.state))
          .map(({ id, name, project, host, state, addresses, dnsNames: [dnsName] }) => (
            <tr key={`${hosts[host ?? -1]?.name} ${id}`}>
              <td>{name}</td>
              {hasProjects && <td class={project ? undefined : 'none'}>{project ?? '–'}</td>}
              <td>
                <HostButton host={hosts[host ?? -1]} />
              </td>
              <td class={`state ${WORKLOAD_LEVELS[state] ?? ''}`}>{state}</td>
              <td class={addresses.length > 0 ? 'address' : 'none'}>
                {addresses.length === 0 && '–'}
                {addresses.map((address) => (
                  <div key={address}>
                    <CopyButton>{address}</CopyButton>
                  </div>
                ))}
              </td>
              <td class={dnsName ? undefined : 'none'}>
                {dnsName ? <CopyButton>{dnsName}</CopyButton> : '–'}
              </td>
            </tr>
          ))}
      </Table>
    </Card>
  );
}

export const DockerNetworkTable = ({ network, search }: TableCardProps) => (
  <Card title="Docker networks">
    <Table
      id="networks"
      headings={headingRow(['Name', 'Subnet', 'Hosts', 'Containers'])}
      emptyText="No matching networks"
    >
      {network.dockerNetworks
        .filter(({ name, subnet, hosts, containers }) =>
          search.matches(name, subnet, ...hosts, ...containers),
        )
        .map(({ name, subnet, hosts, containers }) => (
          <tr key={`${name} ${subnet}`}>
            <td>{name}</td>
            <td class="address">
              <CopyButton>{subnet}</CopyButton>
            </td>
            <td>{joinLabels(hosts, MAX_NAMES)}</td>
            <td class="note">{joinLabels(containers, MAX_NAMES) || 'none'}</td>
          </tr>
        ))}
    </Table>
  </Card>
);

export const RouteTable = ({ network: { routes }, search }: TableCardProps) => (
  <Card title="Routes">
    <Table
      id="routes"
      headings={headingRow(['Network', 'Gateways', 'Notes'])}
      emptyText="No matching routes"
    >
      {routes
        .filter(({ network, gateways }) => search.matches(network, ...gateways))
        .map(({ network, gateways, notes }) => (
          <tr key={network}>
            <td>{network}</td>
            {gateways.length === 0 ? <td class="warning">none</td> : <td>{gateways.join(', ')}</td>}
            <td class="note">{notes.join('; ')}</td>
          </tr>
        ))}
    </Table>
  </Card>
);

export const FlowTable = ({ network, search }: TableCardProps) => (
  <Card title={`Flows of ${network.hosts[0]?.nickname}`}>
    <Table
      id="flows"
      headings={headingRow(['From', 'To', 'Service'], 'Rate')}
      emptyText="No active flows"
    >
      {(network.flows ?? [])
        .filter(({ from, to, service }) => search.matches(from, to, service))
        .map(({ from, to, service, bytesPerSecond }) => (
          <tr key={`${from} ${to} ${service}`}>
            <td>{from}</td>
            <td data-label="to">{to}</td>
            <td>{service}</td>
            <td class="number">{formatBitRate(8 * bytesPerSecond)}</td>
          </tr>
        ))}
    </Table>
  </Card>
);

export const MulticastTable = ({ network, search }: TableCardProps) => (
  <Card title="Multicast">
    <Table
      id="groups"
      headings={headingRow(['Group', 'From this host', 'To'])}
      emptyText="No matching groups"
    >
      {network.groups
        .filter(({ group, from, to }) => search.matches(group, ...from, ...to))
        .map(({ group, from, to }) => (
          <tr key={group}>
            <td>{group}</td>
            <td>{from.join('; ')}</td>
            <td>{to.join('; ') || 'nobody'}</td>
          </tr>
        ))}
    </Table>
  </Card>
);

export const DropTable = ({ network }: { network: NetworkStatus }) => (
  <details>
    <summary>
      <h2>Dropped frames</h2>
    </summary>
    <Table
      id="drops"
      headings={headingRow(['Dropped on this host since its router started'], 'Count')}
      emptyText="None"
    >
      {network.drops.map(({ text, count, isNormal }) => (
        <tr key={text}>
          <td class={isNormal ? 'note' : undefined}>{text}</td>
          <td class="number">{count.toLocaleString('en')}</td>
        </tr>
      ))}
    </Table>
  </details>
);

export const EventTable = ({ network, search }: TableCardProps) => (
  <Card title="Events">
    <Table id="events" emptyText="No events yet" maxRows={MAX_EVENTS}>
      {network.events
        .filter((event) => search.matches(formatEvent(event)))
        .map((event) => (
          <tr key={`${event.atSeconds} ${formatEvent(event)}`}>
            <EventTime date={new Date(1000 * event.atSeconds)} />
            <td>
              {/* Coloured text would make a past event look like a current problem. */}
              {event.level !== 'ok' && <StatusIcon level={event.level} />}
              {formatEvent(event)}
            </td>
          </tr>
        ))}
    </Table>
  </Card>
);

/** Shows the time of day if the event is less than 24 hours old, and otherwise its date. */
const EventTime = ({ date }: { date: Date }) => (
  <td class="when" title={date.toLocaleString('en-GB')}>
    {Date.now() - date.getTime() < 86_400_000
      ? date.toLocaleTimeString('en-GB', { hour: '2-digit', minute: '2-digit' })
      : date.toLocaleDateString('en-GB', { day: 'numeric', month: 'short' })}
  </td>
);
