/**
 * Builds the dashboard's overview from the router's report. The types are in
 * lib/api/network-overview.ts.
 */

import { createMemberLabeler } from '../api/host-labels.ts';
import { OVERLAY_INTERFACE_NAME_PREFIX } from '../api/host-resource-names.ts';
import {
  type AccessRuleSummary,
  type FrameDropSummary,
  type HostStatusSummary,
  type LanRouteSummary,
  MAX_HEALTHY_LINKS_IN_OVERVIEW,
  type NetworkOverview,
  OverviewLinkState,
  type PeerConnectionSummary,
} from '../api/network-overview.ts';
import { buildMulticastStatusRows } from '../api/overview-format.ts';
import type {
  ConnectionStatusReport,
  DataPlaneReport,
  PeerStatusReport,
  RouterStatusReport,
} from '../api/status-report.ts';
import {
  EXPOSE_PSEUDO_CONTAINER_ID,
  type WorkloadAttachmentInfo,
} from '../api/workload-endpoints.ts';
import { causesAt } from '../core/drop-causes.ts';
import { areaOf, compareSeverities, identifyProblem, type Problem } from '../core/problem.ts';
import { describeEncryption, describeLinks } from './describe-links.ts';
import {
  assessHostHealth,
  HOST_AREA,
  type HostHealth,
  levelOf,
  listRemovals,
  summarizeLink,
} from './host-health.ts';
import {
  listDockerNetworks,
  listLiveRecords,
  listWorkloads,
  type Workload,
} from './list-workloads.ts';
import { assessOtherHosts, listClaims, type OtherHosts, summarizeNetwork } from './other-hosts.ts';
import { PORT_DROP_DESCRIPTIONS } from './port-drop-descriptions.ts';
import { mayLeaveTargetOpen, problemsOf } from './problem-list.ts';

/** Maximum number of removed hosts to list. */
const MAX_REMOVED = 20;
/** Maximum number of problems to list. A network partition causes one for every host. */
const MAX_PROBLEMS = 20;
/** A snapshot omits the workloads above this many DNS records, because listing them is slow. */
const MAX_SNAPSHOT_RECORDS = 5_000;

/** Builds the network overview that the dashboard displays. */
export function buildDashboardOverview(
  report: RouterStatusReport,
  attachments: readonly WorkloadAttachmentInfo[],
  events: NetworkOverview['events'] = [],
): NetworkOverview {
  const classified = assessHostHealth(report);
  const indexOf = new Map(classified.map(({ name }, index) => [name, index]));
  const { links, counts } = linksOf(report.peers, indexOf);
  const workloads = listWorkloads(report, attachments, report.survey);
  const names = new Map(
    workloads.flatMap(({ name, addresses, state }) =>
      state === 'unreachable' ? [] : addresses.map((address) => [address, name] as const),
    ),
  );
  const problems = problemsOf(report);
  const bySubject = new Map(
    classified.map(({ nickname }, index) => [`${HOST_AREA}/${nickname}`, index]),
  );
  // Nicknames are not always unique, so prefer the host that has this very problem.
  const hostOf = (problem: Problem): number => {
    const id = identifyProblem(problem);
    const index = classified.findIndex(
      (host) => host.problem !== null && identifyProblem(host.problem) === id,
    );
    return index >= 0 ? index : (bySubject.get(problem.subject) ?? 0);
  };
  const others = assessOtherHosts(report, classified);
  const all = [...problems.map((it) => ({ ...it, host: hostOf(it) })), ...others.problems];
  const details = describeLinks(report, classified);
  const hosts = hostsOf(report, classified, counts, attachments, namedHosts(report));
  return {
    version: report.version,
    summary: summarizeNetwork(report, classified, others),
    encryption: describeEncryption(report, classified, details, others),
    problems: all.sort((a, b) => compareSeverities(a.severity, b.severity)).slice(0, MAX_PROBLEMS),
    problemCount: all.length,
    hosts: addSurvey(hosts, report, others),
    links,
    linkDetails: details.slice(0, MAX_HEALTHY_LINKS_IN_OVERVIEW),
    removed: removedHosts(report),
    events,
    workloads: workloads.map(({ peer, records: _, attachments: __, cidrs: ___, ...workload }) => ({
      ...workload,
      host: indexOf.get(peer) ?? null,
    })),
    dockerNetworks: listDockerNetworks(report, classified),
    rules: summarizeRules(report),
    denied: listDenied(report, classified),
    routes: summarizeRoutes(report),
    publications: report.publications ?? [],
    placements: report.placements ?? [],
    groups: buildMulticastStatusRows(report.multicast),
    drops: dropsOf(report),
    flows:
      report.flows?.map((flow) => ({
        ...flow,
        from: names.get(flow.from) ?? flow.from,
        to: names.get(flow.to) ?? flow.to,
      })) ?? null,
  };
}

/**
 * The part of the network overview that is needed to record events and history. It omits the links
 * between hosts and their overlay names and addresses, which are expensive in a large network.
 */
export interface NetworkSnapshot extends Pick<NetworkOverview, 'version' | 'hosts'> {
  /** The problems of the local host. Those of other hosts are in `hosts`. */
  readonly problems: readonly Problem[];
  /** The workloads that the report describes, or null if there are too many. */
  readonly workloads: readonly Workload[] | null;
  /**
   * Peer names of the hosts that are reached through another host, because a direct connection to
   * them failed.
   */
  readonly relayedPeers: ReadonlySet<string | null>;
  /** Peer names of the hosts that were removed from the network. */
  readonly removedPeers: ReadonlySet<string>;
  /** The current run of each host in the topology, by peer name. */
  readonly runs: ReadonlyMap<string | null, HostRun>;
}

export interface HostRun {
  /** The router's UID, which changes whenever the router starts. */
  readonly uid: string;
  readonly bootId: string | null;
}

export function buildNetworkSnapshot(report: RouterStatusReport): NetworkSnapshot {
  const classified = assessHostHealth(report);
  const failed = classified.filter(
    ({ state, connection }) => state === 'relayed' && connection !== null,
  );
  const behindNat = (report.relayedPeers ?? []).map(({ peer }) => peer);
  const bootIds = new Map(report.routers?.map(({ peer, bootId }) => [peer, bootId]));
  // Reading `entries` would build the list.
  const records = (report.dns?.liveEntries ?? 0) + (report.dns?.tombstones ?? 0);
  return {
    version: report.version,
    hosts: hostsOf(report, classified, [], [], new Map()),
    runs: new Map(
      report.peers.map(({ name, uid }) => [
        name,
        { uid: `${uid}`, bootId: bootIds.get(name) ?? null },
      ]),
    ),
    removedPeers: new Set(listRemovals(report).map(({ peer }) => peer)),
    problems: problemsOf(report).filter((problem) => areaOf(problem) !== HOST_AREA),
    workloads: records > MAX_SNAPSHOT_RECORDS ? null : listWorkloads(report, []),
    relayedPeers: new Set([...failed.map(({ name }) => name), ...behindNat]),
  };
}

function hostsOf(
  report: RouterStatusReport,
  classified: readonly HostHealth[],
  linkCounts: readonly number[],
  attachments: readonly WorkloadAttachmentInfo[],
  named: ReturnType<typeof namedHosts>,
): HostStatusSummary[] {
  const [cidr] =
    attachments.find(({ target }) => target === EXPOSE_PSEUDO_CONTAINER_ID)?.cidrs ?? [];
  const holders = report.members?.hosts.filter(({ status }) => status !== 'shadowed');
  const members = new Map(holders?.map((holder) => [holder.peer, holder]));
  const legacy = new Set(report.members?.legacyPeers.map(({ peer }) => peer));
  const owners = new Map(report.ipam?.owners?.map((owner) => [owner.peer, owner]));
  const routers = new Map(report.routers?.map((router) => [router.peer, router]));
  const traffic = new Map(report.dataPlane?.traffic.map((totals) => [totals.peer, totals]));
  const closed = new Set(report.closedAdmins);
  return classified.map(({ name, nickname, state, problem, connection }, index) => {
    const entry = named.get(name ?? '');
    const router = routers.get(name ?? '');
    const owner = owners.get(name ?? '');
    const member = members.get(name ?? '');
    const isLegacy = legacy.has(name ?? '') && router === undefined;
    const used = owner === undefined ? null : owner.addresses - owner.free;
    return {
      name,
      nickname,
      state,
      level: levelOf({ problem }),
      problem: problem?.message ?? '',
      check: null,
      rates: null,
      isClosed: closed.has(member?.nickname ?? ''),
      address: entry?.address ?? (state === 'self' ? (cidr?.replace(/\/.*/, '') ?? null) : null),
      dnsName: entry?.hostname.replace(/\.$/, '') ?? null,
      fingerprint: member?.fingerprint ?? null,
      role: isLegacy ? 'admin' : (member?.role ?? null),
      grants: member?.grants ?? [],
      isLegacy,
      version: router?.version ?? null,
      uptimeSeconds: router?.uptimeSeconds ?? null,
      addressesInUse: state === 'self' ? (report.ipam?.activeAddresses ?? null) : used,
      linkCount: linkCounts[index] ?? 0,
      path: connection && pathOf(connection, report.encryption, traffic.get(name ?? '')),
    };
  });
}

/** Adds each host's traffic, and its worst problem if that is worse than its link's. */
function addSurvey(
  hosts: readonly HostStatusSummary[],
  { survey }: RouterStatusReport,
  { checks, problems }: OtherHosts,
): HostStatusSummary[] {
  const rates = new Map(survey?.map((host) => [host.peer, host.rates]));
  const worst = new Map(problems.toReversed().map((problem) => [problem.host, problem]));
  return hosts.map((host, index) => {
    const problem = worst.get(index);
    const isWorse = problem && compareSeverities(problem.severity, host.level) < 0;
    return {
      ...host,
      ...(isWorse && { level: levelOf({ problem }), problem: problem.message }),
      check: checks[index] ?? null,
      rates: rates.get(host.name ?? '') ?? null,
    };
  });
}

const listDenied = (report: RouterStatusReport, hosts: readonly HostHealth[]) => [
  ...(report.rules?.denied ?? []).map(({ text, packets }) => ({ host: 0, text, packets })),
  ...listClaims(report, hosts).flatMap((claims, host) =>
    (host === 0 ? [] : (claims?.denied ?? [])).map(({ from, to, service, isSpoofed, packets }) => {
      return {
        host,
        text: `${isSpoofed ? 'spoofed source ' : ''}${from} -> ${to} ${service}`,
        packets,
      };
    }),
  ),
];

function removedHosts(report: RouterStatusReport): string[] {
  if (!report.members) return [];
  const labelOf = createMemberLabeler(report.members);
  return listRemovals(report)
    .filter(({ reason }) => reason !== 'expired')
    .slice(-MAX_REMOVED)
    .map(({ peer, removedBy }) => `${labelOf(peer)} by ${labelOf(removedBy)}`);
}

/**
 * Returns each host's DNS name and address, by peer name. A Weave Net 2 host has a DNS name only if
 * one was set with `weave expose -h`.
 */
function namedHosts(report: RouterStatusReport) {
  const exposed = listLiveRecords(report.dns)
    .filter(({ containerId }) => containerId === EXPOSE_PSEUDO_CONTAINER_ID)
    // A host may have both an IPv4 and an IPv6 entry, and the IPv4 entry is listed first. Reverse
    // the list so that the IPv4 entry overwrites the IPv6 entry in the map below.
    .reverse()
    .map(({ origin: peer, hostname, address }) => ({ peer, hostname, address }));
  return new Map([...exposed, ...(report.hosts ?? [])].map((host) => [host.peer, host]));
}

function pathOf(
  connection: ConnectionStatusReport,
  hasPassword: boolean,
  traffic: DataPlaneReport['traffic'][number] | undefined,
): PeerConnectionSummary | null {
  if (connection.state !== 'established') return null;
  const { bytesSent = 0, bytesReceived = 0 } = traffic ?? {};
  return {
    underlay: connection.address,
    ...summarizeLink(connection, hasPassword),
    bytesSent,
    bytesReceived,
  };
}

/**
 * Determines the state of the link between each pair of hosts, and counts each host's working
 * links. Both ends normally report a link. If only one end reports it, the link is classified as
 * one-way.
 */
function linksOf(
  peers: readonly PeerStatusReport[],
  indexOf: ReadonlyMap<string | null, number>,
): { readonly links: number[]; readonly counts: number[] } {
  const counts = new Array<number>(indexOf.size).fill(0);
  // A large network can have a million connections, so each connection is packed into one integer:
  // `2 * hostIndex + isEstablished`.
  const [outgoing, incoming] = [0, 1].map(() => counts.map((): number[] => [])) as [
    number[][],
    number[][],
  ];
  for (const { name, connections } of peers) {
    const from = indexOf.get(name) as number;
    for (const { peer: other, established } of connections) {
      const to = indexOf.get(other);
      if (to === undefined) continue;
      outgoing[from]?.push(2 * to + Number(established));
      incoming[to]?.push(2 * from + Number(established));
    }
  }
  const working: number[] = [];
  const failing: number[] = [];
  /**
   * The state of each outgoing connection of `host` (the loop variable below), indexed by the
   * remote host: 0 for none, 1 for pending and 2 for established. The array is cleared after each
   * iteration.
   */
  const reported = new Uint8Array(counts.length);
  for (const host of counts.keys()) {
    for (const code of outgoing[host] ?? []) reported[code >> 1] = 1 + (code & 1);
    for (const code of incoming[host] ?? []) {
      const other = code >> 1;
      const works = reported[other] === 2 && (code & 1) === 1;
      if (works) counts[host] = (counts[host] as number) + 1;
      if (reported[other] === 0) failing.push(other, host, OverviewLinkState.oneWay);
      else if (host > other) continue;
      else if (!works) failing.push(host, other, OverviewLinkState.pending);
      else if (working.length <= 3 * MAX_HEALTHY_LINKS_IN_OVERVIEW)
        working.push(host, other, OverviewLinkState.works);
    }
    for (const code of outgoing[host] ?? []) reported[code >> 1] = 0;
  }
  return {
    links: working.length > 3 * MAX_HEALTHY_LINKS_IN_OVERVIEW ? failing : [...failing, ...working],
    counts,
  };
}

const portOwner = (port: string): string =>
  port.startsWith(OVERLAY_INTERFACE_NAME_PREFIX) ? 'other hosts' : `the workload on port ${port}`;

/**
 * Returns the counters of dropped frames, leaving out those that are zero. Drops that indicate a
 * problem are listed before drops that are normal. Within each group, the highest count is first.
 */
function dropsOf(report: RouterStatusReport): FrameDropSummary[] {
  const byPlane = Object.entries(report.dataPlane?.drops ?? {}).map(([reason, count]) => {
    const { text = reason, isNormal = false } =
      causesAt('data-plane')[reason] ?? causesAt('io')[reason] ?? {};
    return { text, count, isNormal };
  });
  const byPort = (report.ports?.dropped ?? []).map(({ port, reason, frames: count }) => ({
    text: PORT_DROP_DESCRIPTIONS[reason](portOwner(port)),
    count,
    isNormal: false,
  }));
  const byRule = (report.rules?.denied ?? []).map(({ text, packets: count }) => {
    return { text: `denied by allow rules: ${text}`, count, isNormal: false };
  });
  return [...byPlane, ...byPort, ...byRule]
    .filter(({ count }) => count > 0)
    .sort((a, b) => Number(a.isNormal) - Number(b.isNormal) || b.count - a.count);
}

function summarizeRules(report: RouterStatusReport): AccessRuleSummary[] {
  const { rules = [], origins = {}, unmatched = [] } = report.rules ?? {};
  const reasons = new Map(unmatched.map(({ rule, reason }) => [rule, reason]));
  const open = new Set(unmatched.filter(mayLeaveTargetOpen).map(({ rule }) => rule));
  return rules.map((rule) => ({
    rule,
    origin: origins[rule] ?? '',
    unmatchedReason: reasons.get(rule) ?? null,
    level: open.has(rule) ? 'warning' : 'ok',
  }));
}

const summarizeRoutes = (report: RouterStatusReport): LanRouteSummary[] =>
  (report.routes ?? []).map(({ network, gateways, approvals, exceptions }) => ({
    network,
    gateways,
    notes: [
      ...approvals.flatMap(({ gateway, approvedBy }) =>
        approvedBy === null ? `${gateway} is waiting for approval` : [],
      ),
      ...exceptions,
    ],
  }));
