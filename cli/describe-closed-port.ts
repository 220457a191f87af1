/** Explains the ports that the overlay cannot reach, whatever the rules allow. */
import type { PortSpec } from '../lib/api/network-policy-endpoints.ts';
import type { PublicationReport, RouterStatusReport } from '../lib/api/status-report.ts';
import { formatHostLabel, type ResolvedEndpoint } from '../lib/health/find-endpoint.ts';

interface Flow {
  readonly source: ResolvedEndpoint;
  readonly destination: ResolvedEndpoint;
  readonly port: PortSpec;
  readonly report: RouterStatusReport;
}

/** Returns why a flow fails at such a port, or null for other flows. */
export function describeClosedPort({ source, destination, port, report }: Flow): string | null {
  const hostOf = ({ peer, address }: ResolvedEndpoint): string | null =>
    address === null || report.hosts?.some((host) => host.address === address) ? peer : null;
  const host = hostOf(destination);
  const [number, protocol] = [port.number ?? 0, port.protocol.toLowerCase()];
  const covers = (range: { protocol: string }, first: number, last: number): boolean =>
    range.protocol === protocol && first <= number && number <= last;
  const isTarget = ({ target, workload, workloadAddress }: PublicationReport): boolean =>
    workload === undefined
      ? target === host
      : destination.address !== null && workloadAddress === destination.address;

  const publication = report.publications?.find(
    (each) =>
      covers(each, each.targetPort, each.targetPort + each.last - each.first) &&
      each.server === source.peer &&
      isTarget(each),
  );
  if (publication !== undefined)
    return `${publication.to} is published, so it accepts only public clients from its server; use another port`;

  if (host === null || hostOf(source) === host) return null;
  const claims = report.survey?.find(({ peer }) => peer === host)?.claims;
  const label = `port ${number} of ${formatHostLabel(host, report)}`;
  const meshPort = claims?.meshPort ?? report.port;
  if (
    covers({ protocol: 'tcp' }, meshPort, meshPort) ||
    covers({ protocol: 'udp' }, meshPort, meshPort + 1)
  )
    return `${label} is its router's, which is closed to the overlay`;
  const container = claims?.ports.find((each) => covers(each, each.first, each.last))?.container;
  return container === undefined
    ? null
    : `Docker leads ${label} to ${container}, whose replies to the overlay take another way; connect to ${container} itself`;
}
