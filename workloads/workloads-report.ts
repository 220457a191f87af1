/** Builds the section of the report that covers addresses, names and virtual machines. */

import type { ReportSection } from '../lib/api/router-feature.ts';
import type { ContainerReport } from '../lib/api/status-report.ts';
import { parseCidr } from '../lib/core/ip.ts';
import { formatPeerName } from '../lib/core/peer-name.ts';
import { escapeUnprintable } from '../lib/core/untrusted-text.ts';
import { buildIpamReport } from './addresses/ipam-report.ts';
import type { ListedContainer } from './containers/container-directory.ts';
import type { FeatureContext } from './context.ts';
import type { HostAddressAssigner } from './host-address-assigner.ts';
import { buildDnsReport } from './names/dns-report.ts';
import type { DhcpService } from './vms/dhcp-service.ts';
import { findVmPortProblems } from './vms/vm-port-check.ts';

export function buildWorkloadsReport(
  context: FeatureContext,
  hostAddress: HostAddressAssigner | null,
  dhcp: DhcpService | null,
): ReportSection {
  const { host, names, vms } = context;
  const dns = names?.report() ?? null;
  const ipam = context.ipam?.report() ?? null;
  const containers = context.containers.list();
  const { externalPorts } = host.portSecurity.bridge;
  const [exposed] = host.exposures();
  return {
    problems: vms === null ? [] : findVmPortProblems({ ...context, vms, dhcp }),

    dhcp: dhcp?.state ?? null,
    ...(externalPorts.length > 0 && { externalPorts }),
    dns: dns && buildDnsReport(dns),
    ipam: ipam && buildIpamReport(ipam),
    hosts: (names?.hosts ?? []).map(({ peer, hostname, address }) => ({
      peer: formatPeerName(peer),
      hostname: escapeUnprintable(hostname),
      address,
    })),
    ...(containers.length > 0 && { containers: containers.map(describeContainer) }),
    ownAddress: {
      address: exposed === undefined ? null : parseCidr(exposed.cidr).address,
      isPending: hostAddress?.isPending ?? false,
      error: hostAddress?.warning ?? null,
    },
  };
}

const describeContainer = ({ origin, ...container }: ListedContainer): ContainerReport => ({
  peer: formatPeerName(origin),
  ...container,
});
