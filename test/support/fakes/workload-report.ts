/** Builds the parts of a report that describe workloads: container summaries and DNS entries. */
import { createHash } from 'node:crypto';
import type { ContainerReport, RouterStatusReport } from '../../../lib/api/status-report.js';
import { stripPrefixLength } from '../../../lib/core/ip.js';

export const dnsEntry = (Origin: string, ContainerID: string, name: string, Address: string) => ({
  Hostname: `${name}.weave.local.`,
  Origin,
  ContainerID,
  Address,
  Version: 1,
  Tombstone: 0,
});

interface ReportedWorkload {
  readonly container?: ContainerReport;
  readonly entries: readonly ReturnType<typeof dnsEntry>[];
}

/**
 * Describes the first replica of a service, with the names that a router gives it.
 * @param cidrs The addresses. Omit a prefix length to leave it unknown.
 */
export function composeContainer(
  Peer: string,
  Project: string,
  Service: string,
  cidrs: readonly string[],
  Health: ContainerReport['Health'] = 'none',
): Required<ReportedWorkload> {
  const Name = `${Project}-${Service}-1`;
  const ID = createHash('sha256').update(`${Peer} ${Name}`).digest('hex');
  const names = [Name, ...[ID.slice(0, 12), Name, Service].map((name) => `${name}.${Project}`)];
  const addresses = cidrs.map(stripPrefixLength);
  const Cidrs = cidrs.filter((cidr) => cidr.includes('/'));
  return {
    container: { Peer, ID, Name, Project, Service, Replica: 1, Health, Cidrs, IsDown: false },
    entries: names.flatMap((name) => addresses.map((address) => dnsEntry(Peer, ID, name, address))),
  };
}

/**
 * Replaces the workloads in a report.
 * @param remembered The workloads of hosts that have disappeared.
 */
export function withWorkloads(
  report: RouterStatusReport,
  live: readonly ReportedWorkload[],
  remembered: readonly ReportedWorkload[] = [],
): RouterStatusReport {
  const Containers = [
    ...live.flatMap(({ container }) => container ?? []),
    ...remembered.flatMap(({ container }) => (container ? { ...container, IsDown: true } : [])),
  ];
  const LastSeen = remembered.flatMap(({ entries }) => entries);
  return {
    ...report,
    DNS: { ...report.DNS, Entries: live.flatMap(({ entries }) => entries) },
    WeaveNet: { ...report.WeaveNet, Containers, Dns: { LastSeen } },
  } as unknown as RouterStatusReport;
}
