/** Picks from the router's report what a host tells the others in a survey. */
import { type ClaimedLink, type HostClaims, MAX_CLAIMED } from '../api/host-survey.ts';
import type { RouterStatusReport } from '../api/status-report.ts';
import type { WorkloadAttachmentInfo } from '../api/workload-endpoints.ts';
import { areaOf, identifyProblem } from '../core/problem.ts';
import { isSafeWord } from '../core/untrusted-text.ts';
import { isConnectionOverTcp, isEstablished, isTcpForced } from './connection-problems.ts';
import { assessHostHealth, isUnencryptedConnection } from './host-health.ts';
import { listWorkloads } from './list-workloads.ts';
import { problemsOf } from './problem-list.ts';
import { CONNECTING } from './problems.ts';

/** Matches the text of a denied connection, such as `web -> db tcp/5432`. */
const DENIED_TEXT = /^(spoofed source )?(.+) -> (.+) (\S+)$/;

export function describeOwnHost(
  report: RouterStatusReport,
  attachments: readonly WorkloadAttachmentInfo[],
): Omit<HostClaims, 'atMs' | 'traffic'> {
  const peers = new Map(
    assessHostHealth(report).flatMap(({ name, problem }) =>
      name && problem ? [[identifyProblem(problem), name]] : [],
    ),
  );
  const listed = new Set(report.containers?.map(({ id }) => id));
  return {
    problems: problemsOf(report)
      // Every join causes this warning for a moment.
      .filter(({ code }) => code !== CONNECTING.code)
      .slice(0, MAX_CLAIMED.problems)
      .map((problem) => ({
        code: problem.code,
        severity: problem.severity === 'fault' ? 'fault' : 'warning',
        subject: isSafeWord(problem.subject) ? problem.subject : areaOf(problem).replace(/ /g, '-'),
        peer: peers.get(identifyProblem(problem)),
      })),
    links: listOwnLinks(report).slice(0, MAX_CLAIMED.links),
    denied: (report.rules?.denied ?? []).slice(0, MAX_CLAIMED.denied).map(({ text, packets }) => {
      const [, spoofed, from = '', to = '', service = ''] = DENIED_TEXT.exec(text) ?? [];
      return { from, to, service, isSpoofed: spoofed !== undefined, packets };
    }),
    meshPort: report.port,
    ports: report.docker?.hostPorts?.slice(0, MAX_CLAIMED.ports) ?? [],
    workloads: listWorkloads({ ...report, dns: null }, attachments)
      .filter(({ peer, id }) => peer === report.localPeer && !listed.has(id))
      .slice(0, MAX_CLAIMED.workloads)
      .map(({ id, name, addresses, state }) => ({ id, name, addresses, isOff: state === 'off' })),
  };
}

/** Lists this host's direct links: the unencrypted ones, those over TCP, and then the busiest. */
export function listOwnLinks(report: RouterStatusReport): ClaimedLink[] {
  const traffic = new Map(report.dataPlane?.traffic.map((totals) => [totals.peer, totals]));
  const bytesOf = (link: ClaimedLink): number => link.bytesSent + link.bytesReceived;
  return report.connections
    .flatMap((connection): ClaimedLink | [] => {
      const { peer, attributes } = connection;
      if (!peer || !isEstablished(connection)) return [];
      const { bytesSent = 0, bytesReceived = 0 } = traffic.get(peer) ?? {};
      const isEncrypted = !isUnencryptedConnection(attributes, report.encryption);
      const isOverTcp = isConnectionOverTcp(connection) || isTcpForced(connection);
      return { peer, isEncrypted, isOverTcp, bytesSent, bytesReceived };
    })
    .sort(
      (a, b) =>
        Number(a.isEncrypted) - Number(b.isEncrypted) ||
        Number(b.isOverTcp) - Number(a.isOverTcp) ||
        bytesOf(b) - bytesOf(a),
    );
}
