/** Builds the section of the report that covers addresses, names and virtual machines. */

import type { ExposedAddressRecord } from '../host/routes/exposed-address-manager.js';
import type { ReportSection } from '../lib/api/router-feature.js';
import type { ContainerReport, ExtendedStatusReport } from '../lib/api/status-report.js';
import { parseCidr } from '../lib/core/ip.js';
import { formatPeerName } from '../lib/core/peer-name.js';
import type { Problem } from '../lib/core/problem.js';
import { escapeUnprintable } from '../lib/core/truncate-and-escape.js';
import type { HostAddressAssigner } from './addresses/host-address-assigner.js';
import {
  buildExtendedIpamReport,
  buildIpamReport,
  type IpamReportInput,
} from './addresses/ipam-report.js';
import type { ListedContainer } from './containers/container-directory.js';
import {
  buildDnsReport,
  buildExtendedDnsReport,
  type DnsReportInput,
  type HostDnsNameEntry,
} from './names/dns-report.js';

type OwnAddress = NonNullable<ExtendedStatusReport['ownAddress']>;

export interface WorkloadsStatus {
  /** The status of the allocator, or null if it is disabled. */
  readonly ipam: IpamReportInput | null;
  /** The status of the name service, or null if it is disabled. */
  readonly dns: DnsReportInput | null;
  readonly dhcp: string | null;
  readonly vmProblems: readonly Problem[];
  /** The names of the bridge ports that Weave Net did not create. */
  readonly externalPorts: readonly string[];
  /** The hosts that have a name on the overlay. */
  readonly hosts: readonly HostDnsNameEntry[];
  readonly containers: readonly ListedContainer[];
  readonly ownAddress: OwnAddress;
}

export function buildWorkloadsReport(status: WorkloadsStatus): ReportSection {
  const { ipam, dns, hosts, externalPorts, containers } = status;
  return {
    problems: status.vmProblems,
    IPAM: ipam === null ? undefined : buildIpamReport(ipam.status),
    DNS: dns === null ? undefined : buildDnsReport(dns),
    dhcp: status.dhcp,
    ...(externalPorts.length > 0 && { externalPorts }),
    dns: dns && buildExtendedDnsReport(dns),
    ipam: ipam && buildExtendedIpamReport(ipam),
    hosts: hosts.map(({ peer, hostname, address }) => ({
      peer: formatPeerName(peer),
      hostname: escapeUnprintable(hostname),
      address,
    })),
    ...(containers.length > 0 && { containers: containers.map(describeContainer) }),
    ownAddress: status.ownAddress,
  };
}

const describeContainer = ({ origin, ...container }: ListedContainer): ContainerReport => ({
  peer: formatPeerName(origin),
  ...container,
});

/** Describes this host's first overlay address, or the reason why the host has no address yet. */
export function describeHostAddress(
  [first]: readonly ExposedAddressRecord[],
  automatic: Pick<HostAddressAssigner, 'isPending' | 'warning'> | null,
): OwnAddress {
  return {
    address: first === undefined ? null : parseCidr(first.cidr).address,
    isPending: automatic?.isPending ?? false,
    error: automatic?.warning ?? null,
  };
}
