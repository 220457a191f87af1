/** Builds the section of the report that covers addresses, names and virtual machines. */

import type { ReportSection } from '../lib/api/router-feature.js';
import type { ContainerReport } from '../lib/api/status-report.js';
import { parseCidr } from '../lib/core/ip.js';
import { formatPeerName } from '../lib/core/peer-name.js';
import { escapeUnprintable } from '../lib/core/untrusted-text.js';
import { buildIpamReport } from './addresses/ipam-report.js';
import type { ListedContainer } from './containers/container-directory.js';
import type { FeatureContext } from './context.js';
import type { HostAddressAssigner } from './host-address-assigner.js';
import { buildDnsReport } from './names/dns-report.js';
import type { DhcpService } from './vms/dhcp-service.js';
import { findVmPortProblems } from './vms/vm-port-check.js';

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
