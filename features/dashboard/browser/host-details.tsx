/** The details of the selected host. */
import { type ComponentChildren, Fragment } from 'preact';
import type { HostStatusSummary } from '../../../lib/api/network-overview.ts';
import { formatBitRate, formatHostState } from '../../../lib/api/overview-format.ts';
import { formatDuration } from '../../../lib/core/duration.ts';
import { joinLabels } from '../../../lib/core/untrusted-text.ts';
import { CopyButton } from './controls.tsx';
import { HistoryCharts } from './history-charts.tsx';
import { formatHostCount, type NetworkStatus, versionOf } from './use-network-status.ts';

const MAX_WORKLOADS = 25;

export function HostDetails({
  network,
  host,
}: {
  network: NetworkStatus;
  host: HostStatusSummary;
}) {
  const { name, address, dnsName, path, rates: rate, uptimeSeconds } = host;
  const hour = network.history.hosts[name ?? ''];
  const index = network.hosts.indexOf(host);
  const workloads = network.workloads
    .filter((workload) => workload.host === index)
    .map((workload) => workload.name);
  const mtu = path?.mtu == null ? '' : `, MTU ${path.mtu}`;
  const properties: Record<string, ComponentChildren> = {
    State: formatHostState(host),
    Problem: host.problem || null,
    Address: address && <CopyButton>{address}</CopyButton>,
    'DNS name': dnsName && <CopyButton>{dnsName}</CopyButton>,
    'Peer name': name && <CopyButton>{name}</CopyButton>,
    Key: host.fingerprint,
    Role: host.role,
    Grants: host.role === 'worker' ? host.grants.join(', ') || 'none' : null,
    Version: versionOf(host),
    Uptime: uptimeSeconds === null ? null : formatDuration(1000 * uptimeSeconds),
    Underlay: path && <CopyButton>{path.underlay}</CopyButton>,
    Traffic: rate && `${formatBitRate(rate.sent)} sent, ${formatBitRate(rate.received)} received`,
    'Link from here': path && `${path.overlay}, ${path.encrypted ? '' : 'not '}encrypted${mtu}`,
    Connections: formatHostCount(host.linkCount),
    'Addresses in use': host.addressesInUse,
    Workloads:
      joinLabels(workloads, MAX_WORKLOADS) ||
      (host.check === 'checked' || index === 0 ? 'none' : 'none known'),
  };
  return (
    <section id="details" aria-label="Selected host">
      <h2>{host.nickname}</h2>
      <dl>
        {Object.entries(properties)
          .filter(([, value]) => value != null)
          .map(([term, value]) => (
            <Fragment key={term}>
              <dt>{term}</dt>
              <dd>{value}</dd>
            </Fragment>
          ))}
      </dl>
      {hour && <HistoryCharts hour={hour} />}
    </section>
  );
}
