/**
 * Classifies the health of each host from one router's point of view. `weave doctor`, `weave top`,
 * the dashboard and the metrics all use this classification, so they always agree.
 */

import type { HealthLevel, HostState, LinkSummary } from '../api/network-overview.ts';
import type {
  ClusterNodeReport,
  ConnectionStatusReport,
  DeliveryFailure,
  MembershipReport,
  RouterStatusReport,
} from '../api/status-report.ts';
import { nameSuffixOf, toDnsLabel } from '../core/domain-name.ts';
import { formatDuration } from '../core/duration.ts';
import { parseTargetHost } from '../core/peer-target-address.ts';
import { orDeletePod } from '../core/pod-advice.ts';
import type { Problem } from '../core/problem.ts';
import { sh } from '../core/shell.ts';
import { joinLabels } from '../core/untrusted-text.ts';
import {
  adviseOnBlockedUdp,
  explainConnectionFault,
  getPeerUdpPort,
  isConnectionOverTcp,
  isEstablished,
  type MembershipState,
} from './connection-problems.ts';
import {
  adviseForcingTcp,
  describeThrottling,
  LOSSY_PERCENT,
  losesFramesAtLowRate,
  lossPercentOf,
} from './packet-loss.ts';
import {
  CONNECTING,
  CONNECTION_FAILED,
  HOST_UNREACHABLE,
  NOT_DELIVERED,
  OVER_TCP,
  POOR_LINK,
} from './problems.ts';

const MAX_NAMED_HOSTS = 3;

interface HostAssessment {
  readonly state: HostState;
  readonly problem: Problem | null;
}

export const levelOf = ({ problem }: Pick<HostAssessment, 'problem'>): HealthLevel =>
  problem === null ? 'ok' : problem.severity === 'fault' ? 'fault' : 'warning';

/** The area of the problems that concern another host. Their object is the host's nickname. */
export const HOST_AREA = 'host';

export interface HostHealth extends HostAssessment {
  /** The peer name, or null if no router has responded at the connection's address yet. */
  readonly name: string | null;
  /** The host's nickname, or its address if the nickname is unknown. */
  readonly nickname: string;
  /** The connection to the host, preferably an established one. Null if there is none. */
  readonly connection: ConnectionStatusReport | null;
}

/** The state of the local router, against which each connection is assessed. */
interface LocalState {
  readonly report: RouterStatusReport;

  readonly membership: MembershipState;
}

/**
 * Minimum number of lost probes for a connection to be reported as lossy. Fewer losses could be
 * caused by a single short outage.
 */
const MIN_LOST = 4;
const MIN_PROBES = 10;
/**
 * RTT at which a connection is reported as slow. Voice calls degrade above a one-way delay of 150
 * ms. Source: ITU-T G.114.
 */
const SLOW_MS = 300;

/** Creating a collator loads Unicode data, so it waits until the first comparison. */
let collator: Intl.Collator | undefined;

/** Compares names in natural order, so that `node-9` sorts before `node-10`. */
export function compareNames(a: string, b: string): number {
  collator ??= new Intl.Collator('en', { numeric: true });
  return collator.compare(a, b);
}

/** The states in which a remote host cannot exchange traffic with this host. */
export const ABSENT_STATES: readonly HostState[] = [
  'connecting',
  'stopped',
  'absent',
  'unreachable',
];

const ok = (state: HostState): HostAssessment => ({ state, problem: null });

const adviseMeasuringLoss = (host: string): string =>
  sh`run 'weave ping ${host} --sweep' to see whether loss depends on packet size, and 'ip -s link' to check for NIC errors`;

/**
 * Returns the health of every host. The local host comes first, followed by the other peers sorted
 * by nickname. Addresses that this host dials but that have never responded come last.
 */
export function assessHostHealth(report: RouterStatusReport): HostHealth[] {
  const { connections, peers } = report;
  const local = { report, membership: getMembershipState(report) };
  const byPeer = new Map<string, ConnectionStatusReport>();
  for (const connection of connections) {
    const { peer } = connection;
    // Prefer the established connection. A peer may also have failed attempts at other addresses.
    if (peer && (!byPeer.has(peer) || isEstablished(connection))) byPeer.set(peer, connection);
  }
  // After this router restarts, it no longer knows offline hosts from the mesh topology, so take
  // their nicknames from the saved members.
  const known = new Map(report.members?.hosts.map(({ peer, nickname }) => [peer, nickname]));
  const routes = new Map(report.unicastRoutes.map(({ dest, via }) => [dest, via]));
  const avoided = new Map(report.avoidedLinks?.map(({ peer, reason }) => [peer, reason]));
  const assess = (name: string, nickname: string, absentSeconds: number | null): HostHealth => {
    const connection = byPeer.get(name) ?? null;
    const address = () => (connection === null ? '' : parseTargetHost(connection.address));
    const host = { name, nickname: nickname || known.get(name) || address() || name, connection };
    if (name === report.localPeer) return { ...host, ...ok('self') };
    const subject = `${HOST_AREA}/${host.nickname}`;
    const failure = report.deliveryFailures?.find(({ peer }) => peer === name);
    if (failure !== undefined)
      return { ...host, ...assessUndelivered(subject, host.nickname, failure) };
    // A connection over TCP has its own diagnosis, which names the port to open.
    const isOverTcp = connection !== null && isConnectionOverTcp(connection);
    if (avoided.has(name) && !isOverTcp) {
      const text = `the direct link is avoided because of ${avoided.get(name)}`;
      const fix = adviseMeasuringLoss(address() || name);
      return { ...host, state: 'relayed', problem: POOR_LINK.create(subject, text, fix) };
    }
    const direct = connection && assessConnection(connection, subject, local);
    if (direct !== null && connection?.state === 'established') return { ...host, ...direct };
    // Traffic is relayed. A missing direct connection is normal behind NAT, so it is not a fault.
    if (routes.has(name)) return Object.assign(host, ok('relayed'));
    return { ...host, ...assessUnreachable(subject, direct, absentSeconds, local) };
  };

  const present = new Set(peers.map(({ name }) => name));
  const removed = new Set(listRemovals(report).map(({ peer }) => peer));
  const hosts = [
    ...peers.map(({ name, nickname }) => assess(name, nickname, null)),
    // Add the unreachable peers. They are no longer in the mesh topology, but the IP address
    // allocator (IPAM) still lists them because they own address ranges.
    ...(report.ipam?.owners ?? [])
      .filter(({ peer, reachable }) => !reachable && !present.has(peer) && !removed.has(peer))
      .map(({ peer, nickname, unreachableMs, isAbsenceExpected }) => {
        const host = assess(peer, nickname, Math.round(unreachableMs / 1000));
        // If the host announced a clean shutdown, report it as stopped. If it has responded to a
        // connection attempt since then, its router must be running again, so keep the state that
        // was determined above. A rejected connection also counts as a response.
        const isStopped =
          isAbsenceExpected && (host.connection === null || host.state === 'stopped');
        return isStopped ? { ...host, ...ok('stopped') } : host;
      }),
  ]
    // Skip hosts that were removed on purpose. They may still be trying to connect.
    .filter(({ connection }) => connection?.errorCode !== 'peer-removed')
    .sort(
      (a, b) =>
        Number(b.state === 'self') - Number(a.state === 'self') ||
        compareNames(a.nickname, b.nickname) ||
        compareNames(`${a.name}`, `${b.name}`),
    );
  const healthyNicknames = new Set(
    // A reinstalled host gets a suffix while its former identity still has the certified name.
    hosts.flatMap(({ problem, name, nickname }) =>
      problem === null ? nickname.replace(`-${nameSuffixOf(name ?? '')}`, '') : [],
    ),
  );
  const mayBeOffline = hosts
    .slice(1)
    .every(({ problem }) => problem?.code === HOST_UNREACHABLE.code);
  const withOfflineHint = (host: HostHealth): HostHealth => {
    if (!mayBeOffline || host.problem === null) return host;
    const text = `no host responds, so this one may be offline: check its own network connection first. If that works, ${host.problem.fix?.text}`;
    return { ...host, problem: { ...host.problem, fix: { text, command: null } } };
  };
  const withSuggestedFix = (host: HostHealth): HostHealth => {
    const { problem, name, nickname } = host;
    const isUnexplained = [HOST_UNREACHABLE.code, CONNECTION_FAILED.code].includes(
      problem?.code ?? '',
    );
    if (problem === null || !isUnexplained || !healthyNicknames.has(nickname)) return host;
    const message = `${problem.message}; another host has the same nickname`;
    const condition = report.podNetwork
      ? 'A replaced Kubernetes node is removed automatically. If a host outside the cluster'
      : 'If the host';
    const fix = `${problem.fix?.text}. ${condition} was reinstalled, wait until its old peer name has been unreachable for five minutes, then run '${sh`weave rmpeer ${name}`}' on an admin`;
    return { ...host, problem: { ...problem, message, fix: { text: fix, command: null } } };
  };
  const ephemeral = new Set<string | null>(
    report.members?.hosts.flatMap((host) => (host.removeAfterSeconds ? host.peer : [])),
  );
  const isAbsentEphemeral = ({ name, state }: HostHealth): boolean =>
    ephemeral.has(name) && ABSENT_STATES.includes(state) && !routes.has(name ?? '');
  return [
    ...hosts.map(withSuggestedFix).map(withOfflineHint),
    ...accountForNodes(
      report.podNetwork?.nodes ?? [],
      hosts,
      assessUnknownTargets(new Set(hosts.map(({ name }) => name)), local),
    ),
  ].map((host) => (isAbsentEphemeral(host) ? { ...host, ...ok('absent') } : host));
}

const DELIVERY_STAGES: Readonly<Record<DeliveryFailure['stage'], string>> = {
  'local-bridge': "at this host's bridge",
  outbound: 'on the way to that host',
  inbound: 'on the way from that host',
  'remote-bridge': "at that host's bridge",
};

function assessUndelivered(
  subject: string,
  nickname: string,
  { frames, stage }: DeliveryFailure,
): HostAssessment {
  const kind = frames === 'arp' ? 'ARP frames' : 'full-size TCP segments';
  const text = `connected, but ${kind} are lost ${DELIVERY_STAGES[stage]}`;
  const fix = stage.endsWith('bridge')
    ? `on ${stage === 'local-bridge' ? 'this host' : nickname}, run 'weave doctor', and look for a disabled port in 'bridge link', drops in 'tc -s qdisc', and other programs' filters in 'nft list ruleset'${frames === 'tcp' ? ', which must let the probes from 0.0.0.0 to 224.0.0.254 pass' : ''}`
    : undefined;
  return { state: 'undelivered', problem: NOT_DELIVERED.create(subject, text, fix) };
}

/**
 * Counts the hosts behind these entries. An absent host can be listed twice: by its name, and by an
 * address that has not answered since this router started.
 */
export function countHosts(hosts: readonly HostHealth[]): number {
  const absent = hosts.filter(({ state }) => ABSENT_STATES.includes(state));
  const withoutAddress = absent.filter(({ connection }) => connection === null);
  const withoutName = absent.filter(({ name, connection }) => name === null && connection !== null);
  return hosts.length - Math.min(withoutAddress.length, withoutName.length);
}

/**
 * Returns the health of a host that cannot be reached, either directly or through other peers.
 * @param seconds How long the host has been unreachable, or null if unknown.
 */
function assessUnreachable(
  subject: string,
  direct: HostAssessment | null,
  seconds: number | null,
  { membership, report: { connections } }: LocalState,
): HostAssessment {
  if (direct !== null && seconds === null) return direct;
  if (direct?.state === 'stopped' && direct.problem === null) return direct;
  const state = direct?.state === 'stopped' ? 'down' : 'unreachable';
  const text = `${state}${seconds === null ? '' : ` for ${formatDuration(1000 * seconds)}`}`;
  // A host that is not being dialled was reached through others, and may well be running.
  const hasTcpNeighbour = connections.some((each) => isEstablished(each) && !each.isPunched);
  const needsRelay =
    direct === null && membership !== 'new' && !hasTcpNeighbour && connections.length > 0;
  const note = needsRelay ? '; if it is behind NAT, a new path to it needs a public host' : '';
  const stopped = needsRelay && connections.find(({ errorCode }) => errorCode === 'peer-stopped');
  const fix = stopped
    ? orDeletePod(
        `run 'weave launch' on ${stopped.nickname || stopped.address}, whose router was stopped`,
      )
    : undefined;
  if (direct?.problem?.severity !== 'fault')
    return { state: 'unreachable', problem: HOST_UNREACHABLE.create(subject, text + note, fix) };
  return {
    ...direct,
    problem: { ...direct.problem, message: `${text}: ${direct.problem.message}` },
  };
}

/** Returns the revocations of the hosts that were removed and have not returned. */
export function listRemovals(report: RouterStatusReport): MembershipReport['removed'] {
  const { hosts = [], removed = [] } = report.members ?? {};
  const present = new Set(hosts.map(({ peer }) => peer));
  const latest = new Map(removed.map((revocation) => [revocation.peer, revocation]));
  return [...latest.values()].filter(
    ({ peer, reason }) => reason !== 'replaced' && !present.has(peer),
  );
}

export function getMembershipState(report: RouterStatusReport): MembershipState {
  if (report.connections.some(isEstablished)) return 'connected';
  const members = report.members?.hosts.filter(({ hasLeft }) => !hasLeft);
  return (members ?? report.ipam?.owners ?? []).length > 1 ? 'cut off' : 'new';
}

function assessConnection(
  connection: ConnectionStatusReport,
  subject: string,
  local: LocalState,
): HostAssessment {
  const { port: localPort, encryption: hasPassword } = local.report;
  if (isConnectionOverTcp(connection)) {
    const port = getPeerUdpPort(connection, localPort);
    const text = 'connected over TCP, because UDP is blocked or loses some frames';
    const fix = `for more speed, ${adviseOnBlockedUdp({ port })}`;
    return {
      state: isUnencryptedConnection(connection.attributes, hasPassword)
        ? 'unencrypted'
        : 'connected',
      problem: OVER_TCP.create(subject, text, fix),
    };
  }
  if (isEstablished(connection)) return assessEstablished(subject, connection, local.report);
  if (connection.state === 'stopped') {
    // An inbound connection attempt from the host, even a failed one, shows that its router is
    // running again. An attempt by another host behind the same NAT does not.
    const inbound = local.report.connections.find(
      ({ outbound, address, peer = null }) =>
        !outbound &&
        [null, connection.peer].includes(peer) &&
        parseTargetHost(address) === parseTargetHost(connection.address),
    );
    return inbound === undefined ? ok('stopped') : assessConnection(inbound, subject, local);
  }
  if (connection.state === 'connecting' || connection.state === 'waiting') {
    return { state: 'connecting', problem: CONNECTING.create(subject, 'not connected yet') };
  }
  const owners = (local.report.podNetwork?.nodes ?? []).filter(({ addresses }) =>
    addresses.includes(parseTargetHost(connection.address)),
  );
  // Never name a node that may be the wrong one, because the advice can be to delete it.
  const node = owners.length === 1 ? owners[0]?.name : undefined;
  return {
    state: connection.errorCode === 'tcp-econnrefused' ? 'stopped' : 'unreachable',
    problem: explainConnectionFault(connection, subject, local.membership, localPort, node),
  };
}

/**
 * Returns the health of dial targets that do not match any peer in `hosts`. Typically such a
 * target has never responded. Inbound connection attempts are ignored, because any host can make
 * them, even one that was removed from the network.
 */
function assessUnknownTargets(hosts: ReadonlySet<string | null>, local: LocalState): HostHealth[] {
  const legacyPeers = local.report.members?.legacyPeers ?? [];
  const reachesLegacyPeer = legacyPeers.some(({ reachable }) => reachable);
  return local.report.connections.flatMap((connection) => {
    const { outbound, address, peer: name = null, errorCode } = connection;
    // Ignore a target that is this host itself. Administrators often give all hosts the same peer
    // list.
    if (name === null && errorCode === 'connected-to-self') return [];
    // A worker's handshake with Weave Net 2 fails before the peer gives its name. That is
    // expected as long as an admin relays the traffic.
    if (name === null && errorCode === 'legacy-needs-admin' && reachesLegacyPeer) return [];
    // A configured peer is still dialled after it has left the network or has been removed.
    if (errorCode === 'peer-left' || errorCode === 'peer-removed') return [];
    if (!outbound || (name !== null && hosts.has(name))) return [];
    const nickname = connection.nickname || address;
    const assessment = assessConnection(connection, `${HOST_AREA}/${nickname}`, local);
    return { name, nickname, connection, ...assessment };
  });
}

/**
 * Corrects the unknown targets of a Kubernetes node. The private address of a node at another site
 * never answers, or belongs to another machine, so it is omitted once the node has its own entry in
 * `hosts`. A node without an address of its own gets an entry here until it connects.
 */
function accountForNodes(
  nodes: readonly ClusterNodeReport[],
  hosts: readonly HostHealth[],
  targets: readonly HostHealth[],
): HostHealth[] {
  const byPeer = new Map(nodes.map((node) => [node.peer, node]));
  const byLabel = new Map(nodes.map((node) => [toDnsLabel(node.name), node]));
  const nodeOf = ({ name, nickname }: HostHealth) =>
    byPeer.get(name) ??
    byLabel.get(toDnsLabel(nickname.replace(`-${nameSuffixOf(`${name}`)}`, '')));
  const others = hosts.filter(({ state }) => state !== 'self');
  const listed = new Set(others.map(nodeOf));
  const reached = new Set(others.filter(({ state }) => !ABSENT_STATES.includes(state)).map(nodeOf));
  const isExplained = ({ name, connection }: HostHealth): boolean => {
    const address = parseTargetHost(connection?.address ?? '');
    const owners = nodes.filter(({ addresses }) => addresses.includes(address));
    // Keep an answer, such as a wrong password, because it may say why the node is absent.
    const isUnanswered = /^$|^tcp-/.test(connection?.errorCode ?? '');
    const hasEntry = (node: ClusterNodeReport): boolean =>
      reached.has(node) || (isUnanswered && (listed.has(node) || !node.hasOwnAddress));
    return name === null && owners.length > 0 && owners.every(hasEntry);
  };
  const missing = nodes.filter((node) => !node.hasOwnAddress && !listed.has(node));
  return [
    ...targets.filter((target) => !isExplained(target)),
    ...missing.map(({ name: nickname }): HostHealth => {
      const text =
        "the node has not connected, and its address is missing, is another node's too, or is in another private network or IP family";
      const fix =
        "if it is behind NAT, check that it reaches a public node on port 6783; otherwise, set its kubelet's --node-ip";
      const problem = HOST_UNREACHABLE.create(`${HOST_AREA}/${nickname}`, text, fix);
      return { name: null, nickname, connection: null, state: 'unreachable', problem };
    }),
  ];
}

/** Classifies an established connection by its loss, latency and encryption. */
function assessEstablished(
  subject: string,
  connection: ConnectionStatusReport,
  report: RouterStatusReport,
): HostAssessment {
  const { address, attributes, roundTrip } = connection;
  const { roundTripMs: ms = null, lost = 0, probes = 0 } = roundTrip ?? {};
  const host = parseTargetHost(address);
  const lossy = (text: string, fix: string): HostAssessment => ({
    state: 'lossy',
    problem: POOR_LINK.create(subject, text, fix),
  });
  const throttling = describeThrottling(connection);
  if (throttling !== null) {
    const fix = `${adviseForcingTcp(connection, report)}; otherwise, ${adviseMeasuringLoss(host)}`;
    return lossy(throttling, fix);
  }
  const isCertain = probes >= MIN_PROBES && lost >= MIN_LOST;
  if ((isCertain && (100 * lost) / probes >= LOSSY_PERCENT) || losesFramesAtLowRate(connection))
    return lossy(`${lossPercentOf(connection)} % packet loss`, adviseMeasuringLoss(host));
  if (ms !== null && ms >= SLOW_MS) {
    const text = `${Math.round(ms)} ms round-trip time`;
    const fix = sh`measure it with 'weave ping ${host}'; if it is high only during uploads, limit their rate, or enable smart queue management (SQM) on the sender's home router`;
    return { state: 'slow', problem: POOR_LINK.create(subject, text, fix) };
  }
  return ok(isUnencryptedConnection(attributes, report.encryption) ? 'unencrypted' : 'connected');
}

/**
 * Reports whether a connection's traffic is unencrypted, for example between trusted subnets. The
 * transport (sleeve or fastdp) only reports its encryption state once it knows the MTU. Until then,
 * the connection is assumed to be encrypted if the network has a password.
 */
export const isUnencryptedConnection = (
  attributes: ConnectionStatusReport['attributes'],
  hasPassword: boolean,
): boolean => !(attributes?.['encrypted'] ?? (attributes?.['mtu'] === undefined && hasPassword));

/** Describes an established connection for `weave top`, `weave trace` and the dashboard. */
export function summarizeLink(
  connection: ConnectionStatusReport,
  hasPassword: boolean,
): LinkSummary {
  const { name, mtu } = connection.attributes ?? {};
  return {
    overlay: typeof name === 'string' ? name : null,
    encrypted: !isUnencryptedConnection(connection.attributes, hasPassword),
    mtu: typeof mtu === 'number' ? mtu : null,
    roundTripMs: connection.roundTrip?.roundTripMs ?? null,
    lossPercent: lossPercentOf(connection),
  };
}

interface AbsentHost {
  readonly peer: string;
  readonly nickname: string;
  /** `stopped` means that its router is known not to be running. */
  readonly state: 'stopped' | 'unreachable';
}

/** Lists the hosts that belong to the network, but that this host has no route to. */
export function listAbsentHosts(report: RouterStatusReport): AbsentHost[] {
  return assessHostHealth(report).flatMap(({ name, nickname, state }) => {
    return name !== null && ABSENT_STATES.includes(state)
      ? { peer: name, nickname, state: state === 'stopped' ? state : 'unreachable' }
      : [];
  });
}

export const describeAbsentHost = ({ nickname, state }: AbsentHost): string =>
  `${nickname}, which is ${state}`;

/** Formats a clause such as `host2, host3 are unreachable and host4 is stopped`. */
export function describeAbsentHosts(hosts: readonly AbsentHost[]): string {
  const clauses = [...new Set(hosts.map(({ state }) => state))].map((state) => {
    const names = hosts.flatMap((host) => (host.state === state ? host.nickname : []));
    return `${joinLabels(names, MAX_NAMED_HOSTS)} ${names.length === 1 ? 'is' : 'are'} ${state}`;
  });
  return clauses.join(' and ');
}

/** Finds the absent host that last had a DNS name or an IPv4 address. */
export function findOnAbsentHost(
  nameOrAddress: string,
  absent: readonly AbsentHost[],
  report: RouterStatusReport,
): { readonly host: AbsentHost; readonly address: string } | null {
  const wanted = nameOrAddress.toLowerCase();
  const names = [wanted, `${wanted}.`, `${wanted}.${report.dns?.domain}`];
  for (const { hostname, address, origin } of report.dns?.lastSeen ?? []) {
    if (address !== wanted && !names.includes(hostname.toLowerCase())) continue;
    const host = absent.find(({ peer }) => peer === origin);
    if (host !== undefined) return { host, address };
  }
  return null;
}
