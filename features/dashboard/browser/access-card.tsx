/** Shows together everything that decides who can reach what, and what has been refused. */
import type { HostStatusSummary } from '../../../lib/api/network-overview.ts';
import type { Place, PlacementReport } from '../../../lib/api/placement-endpoints.ts';
import { Card, HostButton } from './controls.tsx';
import { headingRow, Table, type TableCardProps } from './table.tsx';

export function AccessCard(props: TableCardProps) {
  const { hosts, rules, placements, publications, denied } = props.network;
  const hasWorkers = hosts.some(({ role }) => role === 'worker');
  const isRestricted = hasWorkers || rules.length + denied.length > 0;
  return (
    <Card title="Who can reach what">
      {rules.length === 0 && (
        <p class="note">
          There are no rules, so every host can reach every workload that{' '}
          {hasWorkers ? 'neither a closed admin nor a Docker network' : 'no Docker network'}{' '}
          protects.
        </p>
      )}
      {hasWorkers && <RoleTable {...props} />}
      {rules.length > 0 && <RuleTable {...props} />}
      {placements.length > 0 && <PlacementTable {...props} />}
      {publications.length > 0 && <PublicationTable {...props} />}
      {isRestricted && <DeniedTable {...props} />}
    </Card>
  );
}

function describeAccess({ role, isClosed, grants }: HostStatusSummary): string {
  if (role === 'admin') return isClosed ? 'closed to workers, except by rule' : 'open to workers';
  return grants.length === 0 ? 'no grants' : `grants: ${grants.join(', ')}`;
}

const RoleTable = ({ network: { hosts }, search }: TableCardProps) => (
  <Table
    id="roles"
    caption="Admins and grants"
    headings={headingRow(['Host', 'Role', 'Access'])}
    emptyText="No matching admins or grants"
    maxRows={10}
  >
    {hosts
      .filter(({ role, grants }) => role === 'admin' || grants.length > 0)
      .filter((host) => search.matches(host.nickname, host.role, describeAccess(host)))
      .map((host) => (
        <tr key={host.name}>
          <td>
            <HostButton host={host} />
          </td>
          <td>{host.role}</td>
          <td>{describeAccess(host)}</td>
        </tr>
      ))}
  </Table>
);

const RuleTable = ({ network, search }: TableCardProps) => (
  <Table
    id="rules"
    caption="Rules"
    headings={headingRow(['Rule', 'State', 'Origin'])}
    emptyText="No matching rules"
  >
    {network.rules
      .filter(({ rule }) => search.matches(rule))
      .map(({ rule, origin, unmatchedReason, level }) => (
        <tr key={rule}>
          <td>{rule}</td>
          {unmatchedReason === null ? (
            <td>active</td>
          ) : (
            <td class={level === 'ok' ? 'note' : level}>matches nothing: {unmatchedReason}</td>
          )}
          <td class="note">{origin}</td>
        </tr>
      ))}
  </Table>
);

function PlacementTable({ network: { placements, workloads, hosts }, search }: TableCardProps) {
  const describeState = ({ project }: PlacementReport, { host, services }: Place): string => {
    const running = workloads
      .filter((each) => each.project === project && hosts[each.host ?? -1]?.nickname === host)
      .flatMap(({ service, state }) => (['stopped', 'unreachable'].includes(state) ? [] : service));
    const missing = services.filter((service) => !running.includes(service));
    return missing.length === 0 ? 'running' : `not on the network: ${missing.join(', ')}`;
  };
  return (
    <Table
      id="placements"
      caption="Compose projects"
      headings={headingRow(['Project', 'Host', 'Services', 'State'])}
      emptyText="No matching projects"
    >
      {placements.flatMap((placement) =>
        placement.places
          .filter(({ host, services }) => search.matches(placement.project, host, ...services))
          .map((place) => (
            <tr key={`${placement.project} ${place.host}`}>
              <td>{placement.project}</td>
              <td data-label="on">{place.host}</td>
              <td>{place.services.join(', ') || 'none'}</td>
              <td>{place.services.length > 0 && describeState(placement, place)}</td>
            </tr>
          )),
      )}
    </Table>
  );
}

const VERDICT_LABELS = {
  ok: 'works',
  unknown: 'unknown',
  warning: 'restricted',
  fault: 'not working',
};

const PublicationTable = ({ network: { publications }, search }: TableCardProps) => (
  <Table
    id="publications"
    caption="Published ports"
    headings={headingRow(['Server', 'Public address', 'Leads to', 'Last test'])}
    emptyText="No matching ports"
  >
    {publications
      .filter(({ from, address, to }) => search.matches(from, address, to))
      .map(({ from, address, to, verdict }) => (
        <tr key={from}>
          <td>{from}</td>
          <td data-label="at">{address ?? 'unknown'}</td>
          <td data-label="to">{to}</td>
          <td class={verdict?.severity} title={verdict?.message}>
            {VERDICT_LABELS[verdict?.severity ?? 'unknown']}
          </td>
        </tr>
      ))}
  </Table>
);

function DeniedTable({ network: { denied, hosts }, search }: TableCardProps) {
  const isPartial =
    hosts[0]?.role === 'worker' || hosts.some((it) => it.check && it.check !== 'checked');
  return (
    <Table
      id="denied"
      caption={`Refused in the last hour${isPartial ? ', as far as this host knows' : ''}`}
      headings={headingRow(['Connection', 'Refused by'], 'Packets')}
      emptyText={search.isEmpty ? 'Nothing' : 'No matching connections'}
    >
      {denied
        .filter(({ text, host }) => search.matches(text, hosts[host]?.nickname))
        .map(({ host, text, packets }) => (
          <tr key={`${hosts[host]?.name} ${text}`}>
            <td>{text}</td>
            <td data-label="refused by">
              <HostButton host={hosts[host]} />
            </td>
            <td class="number" data-label="packets">
              {packets.toLocaleString('en')}
            </td>
          </tr>
        ))}
    </Table>
  );
}
