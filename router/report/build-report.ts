/**
 * Builds the router's report, from which `weave report`, `weave status` and the metrics are
 * generated. Strings from peers are passed through `escapeUnprintable`, because the report is shown
 * in terminals. source: spec/weave-net-2/http-api.md 7 (connection states), 8.
 */

import type { ReportSection } from '../../lib/api/router-feature.ts';
import type {
  ConnectionStatusReport,
  PeerStatusReport,
  RouterStatusReport,
} from '../../lib/api/status-report.ts';
import { formatMac } from '../../lib/core/mac.ts';
import {
  formatPeerName,
  type PeerName,
  UNKNOWN_PEER,
  withFormattedPeer,
} from '../../lib/core/peer-name.ts';
import type { Problem } from '../../lib/core/problem.ts';
import type { DataPlaneStatus, LinkStatus } from '../../lib/core/protocol-status.ts';
import { toSortedDictionary } from '../../lib/core/report-json.ts';
import { escapeUnprintable } from '../../lib/core/untrusted-text.ts';
import { isUnencryptedConnection } from '../../lib/health/host-health.ts';
import { assembleProblems, explainNotReady } from '../../lib/health/problem-list.ts';
import type { HolePunchFailure } from '../../mesh/pair/hole-punch-manager.ts';
import type {
  ConnectionStatus,
  MeshStatus,
  PeerStatus,
} from '../../mesh/status/mesh-status-types.ts';
import type { HealthProbeResult } from './health-probe-handler.ts';

export interface ReportInput extends Pick<ReportSection, 'fastdp' | 'diagnostics'> {
  readonly tapName: string;
  /** The status of the forwarding threads and the kernel, or null if the threads do not respond. */
  readonly dataPlane: DataPlaneStatus | null;
  /**
   * The parts of the status report that the individual features, such as DNS and IPAM, contribute.
   */
  readonly sections: readonly ReportSection[];
  readonly isReady: boolean;
  /** The result of the readiness probe. If omitted, it has passed. */
  readonly readiness?: HealthProbeResult;
  readonly version: string;
  readonly port: number;
  readonly pid: number;
  readonly wallMs: number;
  readonly mesh: MeshStatus;
  readonly apiRejections: Readonly<Record<string, number>>;
  /** The problems that are not in `sections`. */
  readonly problems: readonly Problem[];
}

/** A template may print these sections even if no feature supplies them. */
const DISABLED_FEATURES = { members: null, podNetwork: null, docker: null };

export function buildReport(input: ReportInput): RouterStatusReport {
  const { mesh, dataPlane, sections } = input;
  const names = new Map(mesh.peers.map((peer) => [peer.name, escapeUnprintable(peer.nickname)]));
  const features: ReportSection = Object.assign({}, DISABLED_FEATURES, ...sections);
  const report: RouterStatusReport = {
    ...features,
    isReady: input.isReady,
    version: input.version,
    protocolMinVersion: mesh.protocolMinVersion,
    protocolMaxVersion: mesh.protocolMaxVersion,
    encryption: mesh.encryption,
    discovery: mesh.discovery,
    localPeer: formatPeerName(mesh.name),
    nickname: escapeUnprintable(mesh.nickname),
    port: input.port,
    peers: mesh.peers.map(buildPeer),
    unicastRoutes: unicastRoutes(mesh),
    listBroadcastRoutes: () => broadcastRoutes(mesh),
    connections: mesh.connections.map((connection) => buildConnection(connection, input)),
    terminationCount: mesh.terminationCount,
    targets: mesh.targets.map(escapeUnprintable),
    diagnostics: toSortedDictionary({
      sleeve: { ...input.diagnostics, ...merged(input, 'diagnostics') },
    }),
    trustedSubnets: mesh.trustedSubnets,
    interface: `${input.tapName} (via TAP)`,
    macs: (dataPlane?.macs ?? []).map(({ mac, peer, ageMs }) => ({
      mac: formatMac(mac),
      peer: formatPeerName(peer),
      nickname: names.get(peer) ?? '',
      lastSeen: new Date(input.wallMs - ageMs).toISOString(),
    })),
    ...(mesh.forceTcp && { forceTcp: mesh.forceTcp }),
    relayedPeers: mesh.holePunchFailures.map(({ peer, fault }) => ({
      peer: formatPeerName(peer),
      reason: relayReason(fault, names.get(peer) ?? formatPeerName(peer), input.port),
    })),
    avoidedLinks: mesh.avoidedLinks.map(withFormattedPeer),
    counters: toSortedDictionary({ ...mesh.counters, ...merged(input, 'counters') }),
    apiRejections: toSortedDictionary(input.apiRejections),
    dataPlane: dataPlane && buildDataPlane(dataPlane),
    fastdp: input.fastdp ?? null,
    pid: input.pid,
  };
  const reported = [...input.problems, ...sections.flatMap(({ problems = [] }) => problems)];
  const problems = addReadiness(assembleProblems(report, reported), input.readiness);
  return { ...report, problems: problems.map(escapeProblem) };
}

/** Adds the reason why the router is not ready, unless a listed fault explains it. */
function addReadiness(problems: Problem[], readiness: HealthProbeResult | undefined): Problem[] {
  if (readiness === undefined || readiness.ok) return problems;
  if (readiness.isCauseReportedElsewhere && problems[0]?.severity === 'fault') return problems;
  return [explainNotReady(readiness.text), ...problems];
}

const escapeProblem = ({ subject, message, fix, code, severity }: Problem): Problem => ({
  code,
  severity,
  subject: escapeUnprintable(subject),
  message: escapeUnprintable(message),
  fix: fix && {
    text: escapeUnprintable(fix.text),
    command: fix.command && escapeUnprintable(fix.command),
  },
});

/**
 * Each feature contributes a `ReportSection` to the status report. This function takes one field,
 * `part`, from all of those sections and merges the values into a single object.
 */
function merged<Part extends keyof ReportSection>(
  { sections }: ReportInput,
  part: Part,
): NonNullable<ReportSection[Part]> {
  return Object.assign({}, ...sections.map((section) => section[part]));
}

/**
 * Builds one peer's entry in the status report. Its list of connections is computed only when
 * accessed, because most callers don't need it.
 */
function buildPeer(peer: PeerStatus): PeerStatusReport {
  return {
    name: formatPeerName(peer.name),
    nickname: escapeUnprintable(peer.nickname),
    uid: peer.uid,
    shortId: peer.shortId ?? 0,
    version: peer.version,
    get connections() {
      return peer.connections.map((connection) => ({
        peer: formatPeerName(connection.peer),
        nickname: escapeUnprintable(connection.nickname),
        address: escapeUnprintable(connection.address),
        outbound: connection.outbound,
        established: connection.established,
      }));
    },
  };
}

/**
 * Returns the unicast routing table for the status report. For compatibility with Weave Net 2, it
 * includes a route to the local peer, whose next hop is the all-zero peer name.
 */
function unicastRoutes(mesh: MeshStatus) {
  const routes = mesh.routes.unicast.map((route) => ({
    dest: formatPeerName(route.dest),
    via: formatPeerName(route.via),
  }));
  const localName = formatPeerName(mesh.name);
  if (routes.some((route) => route.dest === localName)) return routes;
  return [{ dest: localName, via: formatPeerName(UNKNOWN_PEER) }, ...routes];
}

/**
 * Returns the broadcast routing table for the status report. Each peer name is formatted only once,
 * because the table can have about n² entries for n peers.
 */
function broadcastRoutes(mesh: MeshStatus) {
  const texts = new Map<PeerName, string>();
  const textOf = (name: PeerName): string =>
    texts.getOrInsertComputed(name, () => formatPeerName(name));
  return mesh.routes.broadcast.map((route) => ({
    source: textOf(route.source),
    via: route.via.map(textOf),
  }));
}

function buildConnection(connection: ConnectionStatus, input: ReportInput): ConnectionStatusReport {
  const { address, outbound, state, overlay, overlayReason, attributes, peer } = connection;
  return {
    address,
    outbound,
    state,
    info: connectionInfo(connection, input.mesh.encryption),
    attributes: overlay === null ? null : toSortedDictionary({ name: overlay, ...attributes }),
    overlay,
    overlayReason: overlayReason && escapeUnprintable(overlayReason),
    fastdpError: explainFastdpUnavailable(connection, input),
    ...(input.fastdp?.enabled && connection.isPreferredTransportSilent && { isFastdpSilent: true }),
    ...(connection.isPunched && { isPunched: true }),
    errorCode: connection.lastError?.code ?? null,
    protocolVersion: connection.protocolVersion,
    peer: peer && formatPeerName(peer.name),
    nickname: escapeUnprintable(peer?.nickname ?? ''),
    ...measurementsOf(input.dataPlane?.links.find((link) => usesLink(connection, link))),
  };
}

function connectionInfo(connection: ConnectionStatus, password: boolean): string {
  const { state, retryAt } = connection;
  const errorText = escapeUnprintable(connection.lastError?.text ?? '');
  switch (state) {
    case 'established':
    case 'pending': {
      const isPlain = isUnencryptedConnection(connection.attributes, connection.encrypted);
      const label = isPlain ? 'unencrypted' : 'encrypted';
      const peer = connection.peer;
      const who =
        peer === null ? '' : `${formatPeerName(peer.name)}(${escapeUnprintable(peer.nickname)})`;
      const encryptionColumn = password ? `${label.padEnd(11)} ` : '';
      const fault = errorText === '' ? '' : ` (${errorText})`;
      const path = connection.isPunched ? ' direct through NAT' : '';
      return `${encryptionColumn}${(connection.overlay ?? 'none').padEnd(6)} ${who}${path}${fault}`;
    }
    case 'connecting':
      return '';
    case 'retrying':
    case 'stopped':
      return errorText;
    case 'failed':
      return `${errorText}, retry: ${retryText(retryAt)}`;
    case 'waiting':
      return `until: ${retryText(retryAt)}`;
  }
}

/** Formats a retry time like Go does, for example `2026-11-22 20:31:05.966 +0000 UTC`. */
function retryText(at: number | null): string {
  if (at === null) return 'now';
  return new Date(at).toISOString().replace('T', ' ').replace('Z', ' +0000 UTC');
}

/** Explains why a direct connection to a peer failed, and how to fix it. */
function relayReason(fault: HolePunchFailure, peerNickname: string, port: number): string {
  const advice = `give both hosts IPv6 or, unless the provider uses carrier-grade NAT, forward UDP and TCP port ${port}`;
  switch (fault) {
    case 'carrier-here':
      return `this host is behind carrier-grade NAT; ${advice} to ${peerNickname}`;
    case 'carrier-there':
      return `${peerNickname} is behind carrier-grade NAT; ${advice} to this host`;
    case 'carrier-both':
      return 'both hosts are behind carrier-grade NAT; a direct path needs IPv6 on both';
    case 'ports-here':
      return `the NAT in front of this host uses a different port for each destination; ${advice} on that NAT`;
    case 'ports-there':
      return `the NAT in front of ${peerNickname} uses a different port for each destination; ${advice} on that NAT`;
    case 'ports-both':
      return `this host and ${peerNickname} are each behind a NAT that uses a different port for each destination; ${advice} on one of the NATs`;
    case 'silent':
      return `direct UDP traffic between this host and ${peerNickname} is blocked; ${advice} to one of the two hosts`;
  }
}

const usesLink = ({ peer, overlay }: ConnectionStatus, link: LinkStatus): boolean =>
  overlay !== null && link.peer === peer?.name;

function measurementsOf(link: LinkStatus | undefined) {
  if (link === undefined) return { roundTrip: null };
  const { peer: _, frameLoss, ...stats } = link;
  const roundTripMs = link.roundTripMs && Math.round(link.roundTripMs * 1000) / 1000;
  return { roundTrip: { ...stats, roundTripMs }, ...(frameLoss && { frameLoss }) };
}

function buildDataPlane({ macs, links, streams, contestedMacs, ...counters }: DataPlaneStatus) {
  return { ...counters, traffic: counters.traffic.map(withFormattedPeer) };
}

/**
 * Explains why a connection's frames are forwarded in userspace rather than by the kernel (fastdp).
 * Returns null if the connection does use fastdp, or if its transport has not been chosen yet.
 */
function explainFastdpUnavailable(
  { overlay, transportError }: ConnectionStatus,
  { fastdp }: ReportInput,
): string | null {
  if (overlay === null || overlay === 'fastdp' || !fastdp) return null;
  return escapeUnprintable((fastdp.enabled ? transportError : fastdp.reason) ?? 'unknown reason');
}
