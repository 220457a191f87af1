/** Builds the mesh status for `weave status`, `weave report` and metrics. */
import { formatDuration } from '../../lib/core/duration.ts';
import { formatCidr } from '../../lib/core/ip.ts';
import { type PeerName, UNKNOWN_PEER } from '../../lib/core/peer-name.ts';
import type { DialTargetStatus } from '../dial/dial-types.ts';
import type { Dialer } from '../dial/dialer.ts';
import type { Gossip } from '../gossip/gossip.ts';
import type { MeshOptions } from '../mesh-types.ts';
import { selectProtocolVersionRange } from '../peer/handshake.ts';
import type { RefusedConnection } from '../peer/refused-connection-log.ts';
import type { AdmittedSession } from '../peer/session-table.ts';
import type { PeerPresenceTracker } from '../records/peer-presence-tracker.ts';
import type { ForcedTcpList } from '../sessions/forced-tcp.ts';
import type { MeshCounters } from '../sessions/mesh-counters.ts';
import type { SessionLifecycle } from '../sessions/session-lifecycle.ts';
import { formatLinkAddress, isPunchedLink } from '../topology/link-address.ts';
import type { PeerEntry, PeerTable } from '../topology/peer-table.ts';
import type { Topology } from '../topology/topology.ts';
import type { TransportSelector } from '../transport/transport-selector.ts';
import type {
  ConnectionStatus,
  MeshStatus,
  PeerConnectionStatus,
  PeerStatus,
  RouteStatus,
} from './mesh-status-types.ts';

/**
 * The mesh components from which the status is built, and the current monotonic and wall-clock
 * times.
 */
export interface MeshStatusSources {
  readonly topology: Topology;
  readonly peers: readonly PeerEntry[];
  readonly sessions: SessionLifecycle;
  readonly dialer: Dialer;
  readonly peerStates: PeerPresenceTracker;
  readonly gossip: Gossip;
  readonly transports: TransportSelector;
  readonly forcedTcp: ForcedTcpList;
  /** The peers that get this host's frames over a hole-punched link, instead of their route. */
  readonly shortcuts: ReadonlySet<PeerName>;
  readonly holePunchFailures: MeshStatus['holePunchFailures'];
  /** The reason for each avoided link, by peer. */
  readonly avoidedLinks: ReadonlyMap<PeerName, string>;
  /**
   * A message that explains why data traffic to some peers is paused (see `Mesh.dataHoldReason`), or null
   * if no traffic is paused.
   */
  readonly dataHoldReason: string | null;
  readonly counters: MeshCounters;
  readonly nowMs: number;
  readonly wallMs: number;
}

/** Default field values for connections that have no session. */
const NO_SESSION = {
  peer: null,
  encrypted: false,
  overlay: null,
  overlayReason: null,
  transportError: null,
  attributes: {},
  protocolVersion: null,
  ipv6Range: null,
  isLegacy: false,
} as const;

/** Replaces a nickname that came from a handshake, or that was remembered for an absent peer. */
function withCertifiedName(status: ConnectionStatus, { members }: MeshOptions): ConnectionStatus {
  if (status.peer === null || members === null) return status;
  const { name, nickname } = status.peer;
  return { ...status, peer: { name, nickname: members.hostNames.displayName(name, nickname) } };
}

export function buildMeshStatus(options: MeshOptions, source: MeshStatusSources): MeshStatus {
  const { topology, sessions, dialer, nowMs } = source;
  const { forceTcp = [] } = options;
  const versions = selectProtocolVersionRange({ ...options, credentials: options.members });
  return {
    name: options.name,
    nickname: topology.table.self.nickname,
    protocolMinVersion: versions.min,
    protocolMaxVersion: versions.max,
    encryption: options.members !== null,
    discovery: options.discovery,
    peers: source.peers.map((entry) => new LazyPeerStatus(entry, topology.table)),
    connections: connectionStatuses(source).map((status) => withCertifiedName(status, options)),
    routes: routeStatus(options, source),
    avoidedLinks: [...source.avoidedLinks].map(([peer, reason]) => ({ peer, reason })),
    holePunchFailures: source.holePunchFailures,
    terminationCount: sessions.terminationCount,
    targets: dialer.locations.configured.targetsAsEntered,
    trustedSubnets: options.trustedSubnets.map(formatCidr),
    ...(forceTcp.length > 0 && { forceTcp }),
    counters: countersOf(source),
    warnings: [
      ...sessions.warnings(nowMs),
      ...source.forcedTcp.warnings(sessions.table, topology.routes.nextHops),
    ],
  };
}

/**
 * The status of one peer. Its connections are listed only on access, because a large mesh can have
 * a million of them. This is a class because object literals with getters are slow to create.
 */
class LazyPeerStatus implements PeerStatus {
  readonly name: PeerName;
  readonly nickname: string;
  readonly uid: bigint;
  readonly version: bigint;
  readonly shortId: number | null;
  readonly #links: PeerEntry['connections'];
  readonly #table: PeerTable;

  constructor(entry: PeerEntry, table: PeerTable) {
    this.name = entry.name;
    this.nickname = entry.nickname;
    this.uid = entry.uid;
    this.version = entry.version;
    this.shortId = entry.shortId;
    this.#links = entry.connections;
    this.#table = table;
  }

  toJSON(): PeerStatus {
    return { ...this, connections: this.connections };
  }

  get connections(): readonly PeerConnectionStatus[] {
    // A hole-punched link that is in reserve would look like a fault.
    const links = [...this.#links.values()].filter((l) => l.established || !isPunchedLink(l));
    return links.map((link) => {
      const { address, outbound } = formatLinkAddress(link);
      const nickname = this.#table.peers.get(link.remotePeer)?.nickname ?? '';
      return { peer: link.remotePeer, nickname, address, outbound, established: link.established };
    });
  }
}

/**
 * Returns the status of all connections. Connected peers come first, followed by addresses that are
 * being dialled, and then by recently refused inbound connections.
 */
function connectionStatuses(source: MeshStatusSources): ConnectionStatus[] {
  const { sessions, dialer, nowMs } = source;
  const statuses = [...sessions.table.admitted()].map((session) => sessionStatus(session, source));
  for (const target of dialer.targets()) {
    // Dialling continues beside a hole-punched session, but its failures are no news.
    if (target.peer !== null && !target.direct && sessions.table.byPeer(target.peer)?.isPunched)
      continue;
    const status = targetStatus(target, source);
    if (status !== null) statuses.push(status);
  }
  return [...statuses, ...sessions.refusals(nowMs).map(refusalStatus)];
}

function sessionStatus(session: AdmittedSession, source: MeshStatusSources): ConnectionStatus {
  const { peers } = source.topology.table;
  const { name, nickname, sessionKey, version, namePriorityMs, ipv6Range } = session.introduction;
  const choice = source.transports.selectedTransport(session.connId);
  const isHeld = !session.established && source.dataHoldReason !== null;
  return {
    state: session.established ? 'established' : 'pending',
    address: session.remoteAddr,
    // Callers take the address of an outbound connection for one that can be dialled.
    outbound: session.outbound && !session.isPunched,
    ...(session.isPunched && { isPunched: true }),
    // Prefer the nickname from the topology, because the peer may have been renamed since the
    // handshake.
    peer: { name, nickname: peers.get(name)?.nickname ?? nickname },
    encrypted: sessionKey !== null,
    overlay: choice?.transportName ?? null,
    overlayReason: choice?.reason ?? null,
    transportError: choice?.fallbackReason ?? null,
    ...(choice?.isPreferredSilent && { isPreferredTransportSilent: true }),
    attributes: choice?.attributes ?? {},
    lastError: isHeld
      ? { code: 'addresses-first', text: source.dataHoldReason }
      : session.lastTransportError,
    retryAt: null,
    protocolVersion: version,
    ipv6Range,
    isLegacy: namePriorityMs === null,
  };
}

/**
 * Matches the error codes with which a remote router refuses a connection. A refusal proves that
 * the router is running, even if its last announcement said that it had stopped.
 */
const REFUSAL_CODES = new RegExp(
  [
    '^password-only-',
    '^(wrong|new|missed)-password$',
    '^(version-mismatch|no-common-cipher|other-ca|removed)$',
    '^(no-certificate|peer-uncertified|name-held|peer-name-held)$',
  ].join('|'),
);

/** Error codes that mean this host has no address or route in the target's address family. */
const NO_ROUTE_CODES = /^tcp-(enetunreach|eafnosupport|eaddrnotavail)$/;

/**
 * Returns the status of a dial target, or null if the target is connected or not currently needed.
 */
function targetStatus(
  target: DialTargetStatus,
  source: MeshStatusSources,
): ConnectionStatus | null {
  const { address, state, tryAtMs, isInMesh, direct } = target;
  // The first dial after an inbound session has failed is a retry, not a first attempt.
  const lastError =
    target.lastError ?? (target.peer === null ? null : source.sessions.lastErrorOf(target.peer));
  if (isInMesh && !direct && NO_ROUTE_CODES.test(lastError?.code ?? '')) return null;
  const peer = target.peer === null ? null : { name: target.peer, nickname: target.nickname };
  const common = { ...NO_SESSION, address, peer, outbound: true, lastError };
  const isDialling = state === 'attempting' || state === 'waiting';
  const mayBeStopped = isDialling && !REFUSAL_CODES.test(lastError?.code ?? '');
  const absenceReason =
    peer === null || !mayBeStopped
      ? null
      : expectedAbsenceReason(peer.name, target, source.peerStates);
  if (absenceReason !== null)
    return { ...common, state: 'stopped', lastError: absenceReason, retryAt: null };
  switch (state) {
    case 'attempting':
      return { ...common, state: lastError === null ? 'connecting' : 'retrying', retryAt: null };
    case 'waiting': {
      const retryAt =
        tryAtMs === null ? null : Math.round(source.wallMs + Math.max(0, tryAtMs - source.nowMs));
      return { ...common, state: lastError === null ? 'waiting' : 'failed', retryAt };
    }
    case 'connected':
    case 'suspended':
      return null;
  }
}

/**
 * Checks whether a peer has announced that it stopped or left the network. If so, returns an error
 * that says which. Otherwise returns null.
 */
function expectedAbsenceReason(
  peer: PeerName,
  { hasLeft }: DialTargetStatus,
  peerStates: PeerPresenceTracker,
): ConnectionStatus['lastError'] {
  const state = hasLeft ? 'left' : peerStates.presenceOf(peer);
  if (state === 'here' || state === 'missing') return null;
  const text =
    state === 'stopped'
      ? `the peer's router was stopped ${formatDuration(peerStates.msSinceAnnouncement(peer))} ago`
      : 'the peer has left the network';
  return { code: `peer-${state}`, text };
}

function refusalStatus({ address, code, text }: RefusedConnection): ConnectionStatus {
  const lastError = { code, text };
  return { ...NO_SESSION, state: 'failed', address, outbound: false, lastError, retryAt: null };
}

function routeStatus(
  options: MeshOptions,
  { topology: { routes }, shortcuts }: MeshStatusSources,
): RouteStatus {
  const { broadcast } = routes.routes;
  // The tables grow with the network and few callers need them, so they are listed only on access.
  return {
    get unicast() {
      const hops = new Map(routes.nextHops);
      for (const peer of shortcuts) hops.set(peer, peer);
      return [
        { dest: options.name, via: UNKNOWN_PEER },
        ...[...hops].map(([dest, via]) => ({ dest, via })),
      ];
    },
    get broadcast() {
      return [...broadcast].map(([source, via]) => ({ source, via }));
    },
  };
}

function countersOf(source: MeshStatusSources): Record<string, number> {
  const { topology, sessions, dialer, gossip, transports, counters } = source;
  return {
    ...counters.all(),
    ...topology.table.counters,
    ...dialer.counters,
    ...gossip.counters,
    ...transports.counters,
    'route-recalculations': topology.routes.recalculationCount,
    'gossip-broadcasts-unrouted': topology.routes.skippedBroadcastCount,
    'inbound-connections-queued': sessions.waitingCount,
  };
}
