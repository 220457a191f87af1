/** Builds the parts of a report that describe workloads: container summaries and DNS entries. */
import { createHash } from 'node:crypto';
import type { ContainerReport } from '../../../lib/api/status-report.ts';
import { stripPrefixLength } from '../../../lib/core/ip.ts';
import { fake } from '../context.ts';
import type { ServedReport } from '../served-report.ts';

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
  peer: string,
  project: string,
  service: string,
  cidrs: readonly string[],
  health: ContainerReport['health'] = 'none',
): Required<ReportedWorkload> {
  const ownName = `${project}-${service}-1`;
  const id = createHash('sha256').update(`${peer} ${ownName}`).digest('hex');
  const names = [
    ownName,
    ...[id.slice(0, 12), ownName, service].map((name) => `${name}.${project}`),
  ];
  const addresses = cidrs.map(stripPrefixLength);
  const known = cidrs.filter((cidr) => cidr.includes('/'));
  return {
    container: {
      peer,
      id,
      name: ownName,
      replica: { project, service, number: 1 },
      health,
      cidrs: known,
      isDown: false,
    },
    entries: names.flatMap((name) => addresses.map((address) => dnsEntry(peer, id, name, address))),
  };
}

/**
 * Replaces the workloads in a report.
 * @param remembered The workloads of hosts that have disappeared.
 */
export function withWorkloads(
  report: ServedReport,
  live: readonly ReportedWorkload[],
  remembered: readonly ReportedWorkload[] = [],
): ServedReport {
  const containers = [
    ...live.flatMap(({ container }) => container ?? []),
    ...remembered.flatMap(({ container }) => (container ? { ...container, isDown: true } : [])),
  ];
  const lastSeen = remembered
    .flatMap(({ entries }) => entries)
    .map((entry) => ({
      hostname: entry.Hostname,
      address: entry.Address,
      origin: entry.Origin,
      containerId: entry.ContainerID,
    }));
  return fake<ServedReport>({
    ...report,
    DNS: { ...report.DNS, Entries: live.flatMap(({ entries }) => entries) },
    WeaveNet: { ...report.WeaveNet, containers, dns: { lastSeen } },
  });
}
