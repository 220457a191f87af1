/**
 * The router's control plane as a single state machine that ties together sessions, topology,
 * gossip, overlay transports and the dialer. It takes bytes, time and commands as input, and
 * `pollAction` returns what to write, dial and close.
 * Source: spec/weave-net-2/wire-protocol.md 3 to 9.
 *
 *   sockets ──> sessions ── admitted ──> topology.addLink, gossip, overlays
 *                        ── message ───> gossip or overlays
 *                        ── ended ─────> topology.removeLink, gossip, overlays, dialer
 *   overlays ── established, held ─────> link avoidance, topology.setLinkEstablished
 *   pollAction <── writes and closes, then dials, then gossip and datagrams for writable sockets
 *
 * A component calls the components that were constructed before it directly. It notifies later ones
 * through a `MeshEvent`, and `#dispatch` lists the consequences of each event.
 *
 * What features read about peers is a fact (lib/core/facts.ts): who is present or reachable, their
 * names, states and endpoints. Sessions, links, durations and `status` are not.
 */

import { strict as assert } from 'node:assert';
import { decodeHex } from '../lib/core/bytes.ts';
import { errorCode, errorText } from '../lib/core/errors.ts';
import { DEFAULT_FULL_MESH_LIMIT } from '../lib/core/limits.ts';
import { RateLimitedLog } from '../lib/core/log.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import type { ResolvedTarget } from './dial/configured-peers.ts';
import type { KnownPeer } from './dial/known-neighbours.ts';
import { CatchUpTracker } from './gossip/catch-up-tracker.ts';
import { CONTROL_TAG } from './gossip/control-message.ts';
import { GOSSIP_INTERVAL_MS, Gossip } from './gossip/gossip.ts';
import type {
  GossipSender,
  PartialGossipChannel,
  TopologyGossipSender,
} from './gossip/gossip-channel.ts';
import { TrustRecordChannel } from './members/trust-record-channel.ts';
import type { MeshAction, MeshDeps, MeshOptions } from './mesh-types.ts';
import { DataLinks } from './neighbours/data-links.ts';
import { NeighbourSelection } from './neighbours/neighbour-selection.ts';
import { HostEndpoints } from './pair/host-endpoints.ts';
import { RelayedPeerManager } from './pair/relayed-peer-manager.ts';
import { type CloseReason, createLocalCloseReason, type DialError } from './peer/close-reasons.ts';
import type { NewTcpConnection } from './peer/connection.ts';
import {
  decideIdentityChange,
  type IdentityChallenge,
  type LocalIdentityProvenance,
} from './peer/decide-identity-reset.ts';
import {
  PeerNameConflictResolver,
  type PeerNameOwner,
} from './peer/peer-name-conflict-resolver.ts';
import {
  type AdmittedSession,
  isAdmitted,
  type Session,
  SessionTable,
} from './peer/session-table.ts';
import {
  type AnnouncedHostState,
  type PeerPresence,
  PeerPresenceTracker,
} from './records/peer-presence-tracker.ts';
import { RecordStore } from './records/record-store.ts';
import { selectSavedRecords } from './records/select-saved-records.ts';
import { encodeSignedRecords, HOST_RECORD_TYPE } from './records/signed-record.ts';
import type { SessionAdmissionMeshView } from './sessions/admission-control.ts';
import { ForcedTcpList } from './sessions/forced-tcp.ts';
import { GossipPump } from './sessions/gossip-pump.ts';
import { MeshCounters } from './sessions/mesh-counters.ts';
import {
  ADDRESS_PROBE_TARGET,
  type SessionEvent,
  SessionLifecycle,
} from './sessions/session-lifecycle.ts';
import { buildMeshStatus } from './status/build-mesh-status.ts';
import type { MeshStatus } from './status/mesh-status-types.ts';
import { TopologyVersionLimits } from './topology/entry-version-limits.ts';
import { findPeerAddress, PUNCHED_LINK_ADDRESS } from './topology/link-address.ts';
import { LinkAvoidance } from './topology/link-avoidance.ts';
import {
  FULL_MESH_LIMIT_FEATURE_KEY,
  LinkSelector,
  listPoorlyConnectedNeighbours,
} from './topology/link-selector.ts';
import type { PeerEntry, PeerTable } from './topology/peer-table.ts';
import type { Routes } from './topology/routes.ts';
import { Topology, type TopologyEvent } from './topology/topology.ts';
import type { DataCipher } from './transport/overlay-transport.ts';
import { TCP_FALLBACK_FEATURE_KEY } from './transport/tcp-fallback-queues.ts';
import {
  type DataPath,
  type TransportPeerEvent,
  TransportSelector,
  type TransportSelectorAction,
} from './transport/transport-selector.ts';

/**
 * How long to wait before resynchronising with neighbours after a peer name has been reassigned to
 * a host with a different key. The delay gives all hosts time to accept the new key.
 */
const RELEASE_DELAY_MS = 1_000;

const INTERNAL_ERROR = createLocalCloseReason(
  'internal-error',
  'internal error while handling a message from the peer; see the log of this router',
);

type MeshEvent =
  | SessionEvent
  | TopologyEvent
  | TransportPeerEvent
  /** A host has raised the limit for the version of its topology entry. */
  | { readonly type: 'version-limit-raised' }
  /** The owner of a peer name has answered a query about a connecting host with the same name. */
  | { readonly type: 'name-checked'; readonly uid: bigint; readonly kept: Uint8Array | null }
  | { readonly type: 'links-changed' }
  /** A neighbour has reported the source address of this host's datagrams. */
  | { readonly type: 'address-observed' }
  | { readonly type: 'endpoints-changed'; readonly peer: PeerName }
  | { readonly type: 'peer-states-changed' };

/** Adds the handshake features that the mesh announces, and drops the ciphers it cannot use. */
function completeOptions(options: MeshOptions, deps: MeshDeps, fullMeshLimit: number): MeshOptions {
  const isV3 = options.maxVersion >= 3;
  const hasTcpFallback =
    isV3 && deps.transports.some((overlay) => overlay.handleDatagram !== undefined);
  return {
    ...options,
    // Protocol 2 cannot rekey, and all ciphers except NaCl need regular rekeying.
    ciphers: options.ciphers.filter((cipher) => isV3 || cipher === 'nacl'),
    extraFeatures: {
      ...options.extraFeatures,
      ...(options.discovery && { [FULL_MESH_LIMIT_FEATURE_KEY]: `${fullMeshLimit}` }),
      ...(hasTcpFallback && { [TCP_FALLBACK_FEATURE_KEY]: '1' }),
    },
  };
}

export class Mesh {
  /**
   * Called when new actions are queued asynchronously, for example by an event from a data
   * transport. The callback must arrange for `handlePending` and then `pollAction` to be called.
   */
  onPending: () => void = () => {};
  /** Called for each `active` event of a transport. */
  onTraffic: (peer: PeerName, kernelFrames?: number) => void = () => {};
  /** Called while local workloads repeat their ARP or NDP requests. */
  onUnanswered: () => void = () => {};
  /** The replicated store of the records that each host publishes about itself. */
  readonly records: RecordStore;
  readonly endpoints: HostEndpoints;
  /** Whether this router has the network's records yet. The owner must poll it. */
  readonly catchUp: CatchUpTracker;
  /**
   * A callback that can delay data traffic to newly connected peers. It returns a message that
   * explains the delay, or null if traffic may flow. The code that sets this callback must call
   * `onPending` whenever the result changes.
   */
  dataHoldReason: () => string | null = () => null;
  readonly #options: MeshOptions;
  readonly #counters = new MeshCounters();
  readonly #sessionTable = new SessionTable();
  readonly #topology: Topology;
  readonly #linkAvoidance: LinkAvoidance;
  readonly #topologySender: TopologyGossipSender;
  readonly #peerStates: PeerPresenceTracker;
  /** The state that this router announces to its neighbours when it stops. */
  #shutdownState: AnnouncedHostState = 'stopped';
  /**
   * Whether this router has lost its peer name to another host. If so, it must not announce its
   * shutdown, because peers would attribute the announcement to that host.
   */
  #hasLostName = false;
  readonly #identityProvenance: LocalIdentityProvenance;
  readonly #nameConflicts: PeerNameConflictResolver;
  readonly #sessions: SessionLifecycle;
  readonly #neighbours: NeighbourSelection;
  readonly #gossip: Gossip;
  readonly #sessionGossip: GossipPump;
  readonly #transports: TransportSelector;
  readonly #sessionTransports: DataLinks;
  readonly #forcedTcp: ForcedTcpList;
  readonly #relayedPeers: RelayedPeerManager;
  /** The channel that replicates trust records, or null without a password or protocol 3. */
  readonly #trustRecords: TrustRecordChannel | null;
  readonly #peerGoneListeners: ((name: PeerName) => void)[] = [];
  readonly #peersChangedListeners: (() => void)[] = [];
  /**
   * Actions that are waiting to be returned by `pollAction`. The queue stays short, because the
   * caller drains it after every event.
   */
  #actions: MeshAction[] = [];
  #nextAction = 0;
  #gossipAtMs: number | null = null;
  /** The number of revoked host keys when a resynchronisation was last scheduled. */
  #revokedKeyCount: number;
  #isStopping = false;
  /**
   * The `nowMs` argument of the most recent call. Methods without that argument, such as
   * `pollAction`, use it as the current time.
   */
  #nowMs = 0;

  constructor(options: MeshOptions, deps: MeshDeps) {
    assert(deps.transports.length > 0, 'the mesh requires at least one overlay');
    const { name, nickname, uid, shortId, members, discovery, connLimit } = options;
    const { random, clock } = deps;
    const fullMeshLimit = discovery
      ? (options.fullMeshLimit ?? DEFAULT_FULL_MESH_LIMIT)
      : Number.POSITIVE_INFINITY;
    const linkSelector = new LinkSelector({ localPeer: name, fullMeshLimit, connLimit }, deps);
    this.#options = completeOptions(options, deps, linkSelector.fullMeshLimit);
    this.#revokedKeyCount = members?.store.revocations.size ?? 0;
    this.#identityProvenance = deps.identityProvenance ?? { isCopied: false, isKeyNew: false };
    const isV3 = options.maxVersion >= 3;
    const keys = isV3 ? (deps.keys ?? members) : null;
    const log = new RateLimitedLog(deps);
    const counters = this.#counters;
    const sessionTable = this.#sessionTable;
    const countEvent = (event: string): void => counters.add(event);
    const nowMs = (): number => this.#nowMs;
    const onPending = (): void => this.onPending();
    const onEvent = (event: MeshEvent): void => this.#dispatch(event, this.#nowMs);
    const onAction = (action: MeshAction): void =>
      action.type === 'dial' ? this.#dialOnce(action) : void this.#actions.push(action);

    // The replicated state: records and the peer table.
    const records = new RecordStore({
      localPeer: name,
      countEvent,
      keys,
      verifySignature: deps.verifySignature,
      roles: members,
      isPresent: (peer) => this.findPeer(peer) !== undefined,
      nowMs: () => clock?.nowMs() ?? this.#nowMs,
      wallMs: () => clock?.wallMs() ?? 0,
    });
    this.records = records;
    const versionLimits =
      keys &&
      new TopologyVersionLimits({
        localPeer: name,
        records,
        hasKey: (host) => keys.keyOf(host) !== null,
        onLimitChanged: () => onEvent({ type: 'version-limit-raised' }),
      });
    const topology = new Topology(
      { localPeer: { name, nickname: this.displayName(name, nickname), uid, shortId } },
      {
        displayName: (peer, announced) => this.displayName(peer, announced),
        random,
        clock,
        versionLimits,
        onEvent,
      },
    );
    this.#topology = topology;
    const peerTable = topology.table;
    this.endpoints = new HostEndpoints(options, {
      records,
      sessions: sessionTable,
      peers: peerTable.peers,
      nowMs,
      onChange: (peer) => onEvent({ type: 'endpoints-changed', peer }),
    });

    // Sessions, and the transports that they carry.
    const overlays = new TransportSelector({ overlays: deps.transports, onPending });
    this.#transports = overlays;
    this.#nameConflicts = new PeerNameConflictResolver(options, {
      hostKey: (isV3 && members?.hostKey) || null,
      keyOf: (peer) => members?.keyOf(peer) ?? null,
      isCopied: () => this.#identityProvenance.isCopied,
      rivalKeys: () => members?.rivalKeys() ?? [],
      uid: () => peerTable.self.uid,
      // Count only connections that have carried data. A neighbour that has just completed the
      // handshake may still refuse this host.
      hasNoConnections: () => [...sessionTable.admitted()].every(({ established }) => !established),
      hasOnlyLegacyNeighbours: () =>
        sessionTable.legacySessions().length === sessionTable.admittedCount,
      onOwnerReply: (uid, kept) => onEvent({ type: 'name-checked', uid, kept }),
      onConflict: (challenge, holder) => this.#stopIfIdentityLost(challenge, holder),
    });
    const sessions = new SessionLifecycle(this.#options, {
      table: sessionTable,
      meshView: this.#createAdmissionView(),
      nameConflicts: this.#nameConflicts,
      random,
      counters,
      log,
      onPending,
      onAction,
      onEvent,
    });
    this.#sessions = sessions;
    const linkAvoidance = new LinkAvoidance(name, {
      topology,
      records,
      log,
      nowMs,
      onChange: () => onEvent({ type: 'links-changed' }),
    });
    this.#linkAvoidance = linkAvoidance;
    const forcedTcp = new ForcedTcpList(this.#options, peerTable);
    this.#forcedTcp = forcedTcp;
    this.#sessionTransports = new DataLinks(this.#options, {
      endpoints: this.endpoints,
      forcedTcp,
      transports: overlays,
      sessions,
      linkAvoidance,
      countEvent,
      dataHoldReason: () => this.dataHoldReason(),
      onAddressObserved: () => onEvent({ type: 'address-observed' }),
      moveStream: (connId, remote) => this.#relayedPeers.streams?.setRemote(connId, remote),
    });

    // Peers that have no session: relaying to them, and dialling them.
    this.#relayedPeers = new RelayedPeerManager(this.#options, {
      endpoints: this.endpoints,
      refreshNatMapping: () => this.#sessionTransports.refreshNatMapping(),
      random,
      transports: overlays,
      sessions,
      linkAvoidance,
      forcedTcp,
      nowMs,
      countEvent,
      canReach: (peer) => this.canReach(peer),
      formerEndpoints: () => this.#neighbours.dialer.locations.punchedEndpoints(),
      onBytes: (connId, bytes, nowMs) => {
        try {
          sessions.handleBytes(connId, bytes, nowMs);
        } catch (error) {
          const text = 'internal error while handling a message; closing the connection';
          log.warn(text, text, { connId, error: errorText(error) }, nowMs);
          this.handleInternalError(connId, nowMs);
        }
      },
    });
    this.#peerStates = new PeerPresenceTracker({
      localPeer: name,
      nowMs,
      records,
      uidOf: (peer) => this.findPeer(peer)?.uid ?? 0n,
      isRevoked: (peer) => members?.isRevoked(peer) === true,
      onChange: () => onEvent({ type: 'peer-states-changed' }),
    });
    this.#neighbours = new NeighbourSelection(this.#options, {
      random,
      linkSelector,
      sessions,
      topology: peerTable,
      endpoints: this.endpoints,
      peerStates: this.#peerStates,
      nowMs,
      countEvent,
      canReach: (peer) => this.canReach(peer),
      onTargetsChanged: onAction,
    });

    // Gossip, and the mesh's own channels.
    const { createGossip = (gossipDeps) => new Gossip(name, gossipDeps) } = deps;
    const gossip = createGossip({
      routes: () => topology.routes.routesForGossip(this.#nowMs),
      poorlyConnectedNeighbours: () =>
        listPoorlyConnectedNeighbours(peerTable.self, peerTable.peers),
      connIdOf: (peer) => sessionTable.byPeer(peer)?.connId,
      onError: (connId, message, error, nowMs) =>
        this.#sessionGossip.handleInvalidMessage(connId, message, error, nowMs),
    });
    this.#gossip = gossip;
    this.#sessionGossip = new GossipPump({
      localPeer: name,
      gossip,
      sessions,
      counters,
      log,
      onMessagesPending: onPending,
    });
    this.#topologySender = gossip.register(topology.channel);
    topology.hasUnprocessedChunks = () => gossip.hasUnprocessedChunks;
    records.sender = this.#sessionGossip.register(records);
    this.#trustRecords =
      members !== null && isV3
        ? new TrustRecordChannel(members, () => this.#keylessNeighbours())
        : null;
    const { keyExchange, holePuncher } = this.#relayedPeers;
    for (const component of [this.#nameConflicts, keyExchange, holePuncher, this.#trustRecords]) {
      if (component !== null) component.sender = gossip.register(component);
    }
    this.catchUp = new CatchUpTracker({
      neighbours: () =>
        [...sessionTable.admitted()]
          .filter(({ connId }) => gossip.comparesDigests(connId))
          .map(({ introduction }) => introduction.name),
      members: () => members?.list() ?? [],
      hasAnnouncement: (host) => records.recordsFrom(host, HOST_RECORD_TYPE.host).length > 0,
      pollMatch: () => {
        const isMatch = gossip.pollMatch([records, this.#trustRecords ?? []].flat());
        onPending();
        return isMatch;
      },
    });
  }

  /** The peers' names, nicknames and links. Callers must not modify the table. */
  get topology(): PeerTable {
    return this.#topology.table;
  }

  /** Returns the name under which to show a peer, given an unauthenticated nickname for it. */
  displayName(peer: PeerName, nickname: string): string {
    return this.#options.members?.hostNames.displayName(peer, nickname) ?? nickname;
  }

  /** Returns true if messages have a route to the peer. */
  canReach(peer: PeerName): boolean {
    return peer === this.#options.name || this.#topology.routes.canReach(peer, this.#nowMs);
  }

  /** Returns a peer's entry in the topology, without waiting for the next route calculation. */
  findPeer(peer: PeerName): PeerEntry | undefined {
    return this.topology.find(peer);
  }

  /** Returns the entries of all peers in the topology, including this one. */
  listPeers(): PeerEntry[] {
    return [...this.topology.peers.values()];
  }

  /** The topology's next hop for frames to each peer whose links currently carry them. */
  get nextHops(): ReadonlyMap<PeerName, PeerName> {
    return this.#topology.routes.nextHops;
  }

  /** Returns true if frames for the peer take a link of their own, rather than a relay. */
  sendsDirectlyTo(peer: PeerName): boolean {
    return this.nextHops.get(peer) === peer || this.#relayedPeers.shortcuts.has(peer);
  }

  /** Returns the path that frames for a peer take now. A relayed path is known by its first hop. */
  pathTo(peer: PeerName): DataPath {
    const session = this.#sessionTable.byPeer(peer);
    const link = session === undefined ? null : this.#transports.pathOf(session.connId);
    if (link !== null && this.sendsDirectlyTo(peer)) return link;
    return { name: `via ${this.nextHops.get(peer)}`, version: '', isFallback: link !== null };
  }

  /**
   * Asks these hosts to announce their state again, which `msSinceStateChange` then shows. It works
   * without a route. The list replaces the previous one, and takes effect only on an admin.
   */
  callRoll(hosts: readonly PeerName[]): void {
    if (this.#peerStates.callRoll(hosts)) this.onPending();
  }

  /** Returns the time since the peer announced a start or a stop, or answered a roll call. */
  msSinceStateChange(peer: PeerName): number {
    return this.#peerStates.msSinceAnnouncement(peer);
  }

  /** Returns whether the peer is reachable and, if not, why it is absent. */
  peerState(peer: PeerName): PeerPresence {
    return this.#peerStates.presenceOf(peer);
  }

  /**
   * Returns whether a former member has been removed, so that saved copies of its records must be
   * deleted. The answer comes from the trust store, so a host that was offline reaches it too.
   * @param keyId The ID of the key that the member had when the copy was saved. It reveals a
   *   removal even if the host has joined again since.
   */
  isRemoved(peer: PeerName, keyId: string | null = null): boolean {
    const { members } = this.#options;
    if (members === null) return false;
    const reason = members.revocationReasonOf(peer);
    const holder = members.store.holderOf(peer);
    if (holder !== null && !members.store.denylist.has(holder.keyId)) {
      if (keyId === null || !members.store.denylist.has(keyId)) return false;
      if (members.store.expiredKeys.has(keyId)) return true;
      return members
        .revocations()
        .some((entry) => entry.name === peer && entry.reason !== 'replaced');
    }
    // A rotation drops, without a revocation, any certificate that its author had not seen.
    return reason !== null || (members.rotatedBy !== null && this.isMembershipSynced());
  }

  /** Returns true if the peer is absent and is ephemeral, was stopped, has left or was removed. */
  isExpectedAbsent(peer: PeerName): boolean {
    const state = this.peerState(peer);
    if (state !== 'missing') return state !== 'here';
    return this.#options.members?.store.holderOf(peer)?.ephemeral !== undefined;
  }

  /**
   * Returns true if the peer has run `weave reset`, or was removed with `weave rmpeer` on this
   * host.
   */
  hasLeftPermanently(peer: PeerName): boolean {
    return this.#peerStates.hasLeftPermanently(peer);
  }

  /** Returns whether the peer has signed, with its current key, that it is leaving permanently. */
  hasAnnouncedDeparture(peer: PeerName): boolean {
    return this.#peerStates.hasAnnouncedDeparture(peer);
  }

  /**
   * Returns true if another host might be using this router's peer name. Both hosts could then
   * claim the same resources, such as IP address ranges.
   */
  mayHaveNameConflict(nowMs: number): boolean {
    if (this.#options.members?.status === 'shadowed') return true;
    return this.#nameConflicts.mayHaveConflict(
      this.#sessionTable.legacySessions().length > 0,
      nowMs,
    );
  }

  /** Returns true if `--min-protocol-version` allows connections to Weave Net 2. */
  admitsLegacyPeers(): boolean {
    return this.#options.minVersion < 3;
  }

  get speaksProtocol3(): boolean {
    return this.#options.maxVersion >= 3;
  }

  /**
   * Returns true if this host is behind NAT, based on the source addresses that neighbours observe.
   */
  isBehindNat(): boolean {
    return this.#relayedPeers.isBehindNat();
  }

  /**
   * Returns the number of configured peers, excluding addresses that turned out to be this host.
   */
  targetCount(): number {
    return this.#neighbours.dialer.remoteTargetCount();
  }

  /**
   * Returns the neighbours that have confirmed the last certificate, revocation, rule or rotation
   * that this host signed.
   */
  membershipConfirmations(): readonly PeerName[] {
    return this.#sessions.admission.membershipConfirmations();
  }

  /** Returns whether the trust records have matched a neighbour's under the current CA key. */
  isMembershipSynced(): boolean {
    return this.#trustRecords?.isSynced === true;
  }

  /** The most recently calculated routes. */
  get routes(): Routes {
    return this.#topology.routes.routes;
  }

  /** Starts the mesh's timers. Call this once, before passing any event to the mesh. */
  start(nowMs: number): void {
    this.#nowMs = nowMs;
    this.#neighbours.dialer.start(nowMs);
    this.#gossipAtMs = nowMs + GOSSIP_INTERVAL_MS;
    this.#neighbours.start(nowMs);
    this.#relayedPeers.holePuncher?.start(nowMs);
    this.#nameConflicts.start(nowMs);
    this.#topology.start(this.#topologySender, nowMs);
    this.#peerStates.publishState('here');
  }

  /** Registers a component that replicates its state by gossip. Call before `start`. */
  registerChannel(channel: PartialGossipChannel): GossipSender {
    return this.#sessionGossip.register(channel);
  }

  /**
   * Registers a listener that is called when the set of peers or the routes change. The listener
   * runs synchronously, while the mesh is still processing the event that caused the change.
   */
  onPeersChanged(listener: () => void): void {
    this.#peersChangedListeners.push(listener);
  }

  /** Registers a listener that is called when a peer has left the topology. */
  onPeerGone(listener: (name: PeerName) => void): void {
    this.#peerGoneListeners.push(listener);
  }

  handleAccepted(socket: NewTcpConnection, nowMs: number): void {
    this.#nowMs = nowMs;
    this.#sessions.handleAccepted(socket);
  }

  handleDialed(socket: NewTcpConnection, direct: boolean, nowMs: number): void {
    this.#nowMs = nowMs;
    this.#sessions.handleDialed(socket, direct, nowMs);
  }

  /**
   * Handles a failed dial. If the target has several addresses, `address` is the one that the error
   * refers to.
   */
  handleDialFailed(target: string, error: DialError, nowMs: number, address?: string): void {
    this.#nowMs = nowMs;
    this.#neighbours.dialer.handleAttemptFailed(target, error, nowMs, address);
  }

  /** Handles received bytes. The chunk is copied, and unknown connection IDs are ignored. */
  handleBytes(connId: number, chunk: Uint8Array, nowMs: number): void {
    this.#nowMs = nowMs;
    this.#sessions.handleBytes(connId, chunk, nowMs);
  }

  /**
   * Discards the session for an inbound connection that turned out to be a `weave join` client. The
   * join protocol takes over the socket.
   */
  handleJoinClient(connId: number, nowMs: number): void {
    this.#nowMs = nowMs;
    this.#sessions.handleJoinClient(connId, nowMs);
  }

  /**
   * Closes a connection after `handleBytes` threw an unexpected error. Other connections are
   * unaffected.
   */
  handleInternalError(connId: number, nowMs: number): void {
    this.#nowMs = nowMs;
    this.#counters.add('internal-errors');
    const session = this.#sessionTable.get(connId);
    if (session !== undefined) this.#sessions.close(session, INTERNAL_ERROR, nowMs);
  }

  /** Handles a closed socket. `error` is null if the peer closed the connection cleanly. */
  handleSocketClosed(connId: number, error: Error | null, nowMs: number): void {
    this.#nowMs = nowMs;
    if (errorCode(error) === 'ETIMEDOUT' && this.#sessions.awaitReplacement(connId, nowMs))
      this.#transports.testPath(connId, true);
    this.#sessions.handleSocketClosed(connId, error, nowMs);
  }

  /**
   * Records that a socket cannot accept more data. Gossip for that socket is queued and merged
   * until `handleWritable` is called.
   */
  handleBlocked(connId: number): void {
    this.#sessions.setWriteBlocked(connId, true);
  }

  handleWritable(connId: number, nowMs: number): void {
    this.#nowMs = nowMs;
    this.#sessions.setWriteBlocked(connId, false);
  }

  /**
   * Updates the current time. Call this after the `onPending` callback has fired, and before
   * calling `pollAction`.
   */
  handlePending(nowMs: number): void {
    this.#nowMs = nowMs;
  }

  handleTimeout(nowMs: number): void {
    this.#nowMs = nowMs;
    this.#sessions.handleTimeout(nowMs);
    this.#neighbours.handleTimeout(nowMs);
    this.#topology.handleTimeout(nowMs);
    this.#linkAvoidance.handleTimeout(nowMs);
    this.#gossip.handleTimeout(nowMs);
    this.#relayedPeers.holePuncher?.handleTimeout(nowMs);
    this.records.handleTimeout(nowMs);
    this.#neighbours.closeUnusedLinks(nowMs);
    if (this.#gossipAtMs !== null && nowMs >= this.#gossipAtMs) {
      this.#gossipAtMs = nowMs + GOSSIP_INTERVAL_MS;
      this.#peerStates.clearReturnedHosts();
      this.#peerStates.announceLateHosts();
      this.endpoints.refresh();
      this.#probeOwnAddress(nowMs);
      this.#gossip.spreadCompleteState();
      this.#neighbours.saveNeighbours();
      this.#sessionTransports.reviewForcedTcp(nowMs);
    }
  }

  nextTimeoutMs(): number {
    return Math.min(
      this.#neighbours.nextTimeoutMs(),
      this.#topology.nextTimeoutMs(),
      this.#sessions.nextTimeoutMs(this.#nowMs),
      this.#relayedPeers.holePuncher?.nextTimeoutMs() ?? Infinity,
      this.records.nextTimeoutMs(),
      this.#linkAvoidance.nextTimeoutMs(),
      this.#trustRecords?.nextTimeoutMs() ?? Infinity,
      this.#gossip.nextTimeoutMs(this.#nowMs),
      this.#gossipAtMs ?? Infinity,
    );
  }

  /**
   * Returns the next I/O action for the caller to perform, or null if there is none. After passing
   * any event to the mesh, call this repeatedly until it returns null.
   */
  pollAction(): MeshAction | null {
    for (;;) {
      const action = this.#actions[this.#nextAction];
      if (action !== undefined) {
        this.#nextAction++;
        if (this.#relayedPeers.performOnStream(action, this.#nowMs)) continue;
        return action;
      }
      this.#actions = [];
      this.#nextAction = 0;
      this.#processPending();
      if (this.#actions.length > 0) continue;
      const dial = this.#isStopping ? null : this.#neighbours.dialer.pollAction();
      if (dial !== null) return dial;
      if (this.#sessionGossip.sendNext(this.#nowMs)) continue;
      if (!this.#sessionTransports.sendNextDatagram(this.#nowMs)) return null;
    }
  }

  /** Adds configured peers, or replaces the whole list. Existing connections stay open. */
  connect(items: readonly ResolvedTarget[], replace: boolean, nowMs: number): void {
    this.#nowMs = nowMs;
    this.#neighbours.connect(items, replace, nowMs);
  }

  /**
   * Removes addresses from the list of configured peers. Existing connections stay open.
   *
   * If a removed peer is currently offline, this router announces that the peer has left. Other
   * hosts then stop dialling the peer, unless it is one of their own configured peers.
   * @param keepsNeighbours Whether to announce nothing, and keep redialling former neighbours.
   */
  forget(texts: readonly string[], nowMs: number, keepsNeighbours = false): void {
    this.#nowMs = nowMs;
    this.#neighbours.forget(texts, nowMs, keepsNeighbours);
  }

  /**
   * Implements `weave forget`. In addition to what `forget` does, this router and a connected peer
   * stop remembering each other as neighbours. Automatic callers must use `forget` instead, because
   * redialling former neighbours is what heals a partition. Returns whether any connected peer was
   * still remembered.
   */
  forgetMutually(texts: readonly string[], nowMs: number): boolean {
    this.#nowMs = nowMs;
    return this.#neighbours.forgetMutually(texts, nowMs);
  }

  /**
   * Marks an absent peer as permanently removed, so that all hosts stop dialling it. Returns true
   * if the peer was a known neighbour.
   */
  removePeer(peer: PeerName, nowMs: number): boolean {
    this.#nowMs = nowMs;
    return this.#neighbours.remove(peer, nowMs);
  }

  /** Makes the router announce on shutdown that this host is leaving permanently. */
  leave(): void {
    this.#shutdownState = 'left';
  }

  /** Keeps the router from announcing a deliberate stop, so that its peers report it as missing. */
  handleCrash(): void {
    if (this.#shutdownState === 'stopped') this.#shutdownState = 'here';
  }

  /**
   * Restores the list of neighbours that was saved before the router restarted. Those neighbours
   * are dialled unless they appear in the topology. Call this before `start`.
   */
  rememberNeighbours(peers: readonly KnownPeer[]): void {
    this.#neighbours.dialer.locations.restoreNeighbours(peers);
  }

  /** Returns the other hosts' records that should survive a restart, as gossip messages in hex. */
  listRecordsToSave(): string[] {
    return [...encodeSignedRecords(selectSavedRecords(this.records, this.#peerStates))].map(
      (bytes) => bytes.toHex(),
    );
  }

  /**
   * Restores the result of `listRecordsToSave`. The records are verified, superseded, expired and
   * gossiped like any others. Call before `start`.
   * @throws {DecodeError} If a message is malformed.
   */
  restoreRecords(messages: readonly string[]): void {
    for (const hex of messages)
      this.records.onGossip(decodeHex(hex), this.#options.name, this.#nowMs);
  }

  /**
   * Handles a change to the host's addresses, routes or links.
   * @param lost The addresses that the host no longer has.
   * @param rerouted The connections whose preferred source address has changed.
   */
  handleNetworkChange(lost: ReadonlySet<string>, rerouted: readonly number[], nowMs: number): void {
    this.#nowMs = nowMs;
    this.#sessions.closeOnLostAddresses(lost, nowMs);
    this.endpoints.refresh();
    for (const connId of rerouted) this.#sessions.probe(connId, nowMs);
    this.#relayedPeers.handleNetworkChange(nowMs);
    this.#neighbours.dialer.retryNow(nowMs);
  }

  /**
   * Tests the session and the data path to a neighbour, and takes them down if it does not respond.
   * Does nothing if the peer has no link to this host.
   */
  probeLink(peer: PeerName, nowMs: number): void {
    this.#nowMs = nowMs;
    const connId = this.#sessionTable.byPeer(peer)?.connId;
    if (connId === undefined) return;
    this.#transports.testPath(connId);
    this.#sessions.probe(connId, nowMs);
    this.onPending();
  }

  /**
   * Moves the frames for a peer to the next path for a while: from VXLAN to sleeve, and from there
   * to a relay or TCP. A peer that is already relayed gets a new key.
   */
  suspendPath(peer: PeerName, durationMs: number, nowMs: number): void {
    this.#nowMs = nowMs;
    const session = this.#sessionTable.byPeer(peer);
    if (session === undefined || session.isPunched || this.nextHops.get(peer) !== peer)
      this.#relayedPeers.suspendPath(peer, durationMs, nowMs);
    else this.#transports.suspend(session.connId, durationMs);
    this.onPending();
  }

  /** Changes this host's nickname, unless it has a certified host name. */
  rename(nickname: string, nowMs: number): void {
    this.#nowMs = nowMs;
    const shown = this.displayName(this.#options.name, nickname);
    if (shown !== this.topology.self.nickname) this.#topology.rename(shown, nowMs);
  }

  /**
   * Discards session keys and picks a new UID after this VM has been cloned or restored from a
   * snapshot while the router was running.
   */
  handleCloned(nowMs: number): void {
    this.#nowMs = nowMs;
    this.#sessions.closeAfterClone(nowMs);
    this.#relayedPeers.handleCloned();
    this.#topology.renewUid(nowMs);
    this.#nameConflicts.start(nowMs);
    this.#peerStates.publishState('here');
    this.#neighbours.dialer.retryNow(nowMs);
  }

  /** Closes all sessions and stops accepting and dialling. */
  stop(nowMs: number): void {
    this.#nowMs = nowMs;
    this.#isStopping = true;
    this.#neighbours.saveTargets();
    if (!this.#hasLostName) this.#announceShutdown(nowMs);
    this.#sessions.stop(nowMs);
  }

  /**
   * Returns the mesh status. `wallMs` is the current wall clock time, used for displayed
   * timestamps.
   */
  status(nowMs: number, wallMs: number): MeshStatus {
    return buildMeshStatus(this.#options, {
      topology: this.#topology,
      peers: this.listPeers(),
      sessions: this.#sessions,
      dialer: this.#neighbours.dialer,
      peerStates: this.#peerStates,
      gossip: this.#gossip,
      transports: this.#transports,
      forcedTcp: this.#forcedTcp,
      shortcuts: this.#relayedPeers.shortcuts,
      holePunchFailures: this.#relayedPeers.holePuncher?.listFailures() ?? [],
      avoidedLinks: this.#linkAvoidance.avoidedLinks,
      dataHoldReason: this.#sessionTransports.dataHoldReason,
      counters: this.#counters,
      nowMs,
      wallMs,
    });
  }

  /**
   * Applies the consequences of a component's event. Events are not queued, because the sender may
   * depend on the result. For example, an admitted peer must be in the topology before its first
   * message is read.
   */
  #dispatch(event: MeshEvent, nowMs: number): void {
    switch (event.type) {
      case 'admitted':
        this.#handleAdmitted(event.session, event.cipher, nowMs);
        break;
      case 'message':
        this.#handleMessage(event.session, event.tag, event.payload, nowMs);
        break;
      case 'renew-key':
        this.#transports.renewKey(event.connId, event.epoch, event.key);
        break;
      case 'use-new-key':
        this.#transports.useNewKey(event.connId);
        break;
      case 'ended':
        this.#handleEnded(event.session, event.reason, event.superseded, nowMs);
        break;
      case 'members-changed':
        this.#handleMembersChanged();
        break;
      case 'hosts-removed':
        this.#topology.republishOwnEntry(nowMs);
        break;
      case 'name-held':
        this.#stopIfIdentityLost('other-key');
        break;
      case 'name-checked':
        if (event.kept === null) this.#sessions.admission.resumeAfterNameCheck(event.uid, nowMs);
        else this.#sessions.admission.refuseDuplicateName(event.uid, event.kept, nowMs);
        break;
      case 'rival-seen':
        this.#nameConflicts.handleRival(event.rival, nowMs);
        break;
      case 'forwarding-changed':
        // Without this, the kernel path could mistake a link that the peer avoids for a dead one.
        this.#linkAvoidance.reviewIfRoutesChanged(nowMs);
        this.endpoints.handleLinksChanged();
        this.endpoints.updateOwnList();
        this.#probeOwnAddress(nowMs);
        this.#relayedPeers.handleForwarding(event.tables, nowMs);
        this.records.scheduleRecheck();
        for (const listener of this.#peersChangedListeners) listener();
        break;
      case 'address-probed':
        this.endpoints.handleProbed(event.ip);
        break;
      case 'endpoints-changed':
        if (event.peer === this.#options.name) this.#relayedPeers.handleAddressObserved(nowMs);
        else this.#sessionTransports.updateEndpoints(event.peer);
        this.#probeOwnAddress(nowMs);
        this.#neighbours.handleEndpointsChanged(nowMs);
        break;
      case 'addresses-learnt':
        this.endpoints.handleLinksChanged();
        this.#neighbours.dialer.scheduleTargetRefresh(nowMs);
        break;
      case 'version-limit-raised':
        this.#topology.scheduleDigestSync(nowMs);
        break;
      case 'peer-removed':
        this.records.scheduleRecheck();
        this.#forgetPeerIfGone(event.peer);
        break;
      case 'peer-states-changed':
        this.#handlePeerStatesChanged();
        break;
      case 'links-changed':
        this.#relayedPeers.handleLinksChanged();
        break;
      case 'address-observed':
        this.#relayedPeers.handleAddressObserved(nowMs);
        break;
      case 'pair-wanted':
        this.#relayedPeers.keyExchange?.requestKey(event.peer, nowMs);
        break;
      case 'pair-too-big':
        this.#relayedPeers.keyExchange?.reportMtu(event.source, event.destination, event.mtu);
        break;
      case 'branches-wanted':
        this.#transports.setBranches(event.source, this.routes.broadcastBranches(event.source));
        break;
      case 'stream-datagram':
        this.#relayedPeers.streams?.handleDatagram(event.datagram, event.from, nowMs);
        break;
      case 'active':
        this.#relayedPeers.holePuncher?.noteTraffic(event.peer, nowMs);
        this.#neighbours.noteTraffic(event.peer, nowMs);
        this.onTraffic(event.peer, event.kernelFrames);
        break;
      case 'unanswered':
        this.onUnanswered();
        break;
      default:
        event satisfies never;
    }
  }

  /** Asks a neighbour for this host's public address if necessary, but only in a small network. */
  #probeOwnAddress(nowMs: number): void {
    const { discovery, members } = this.#options;
    if (!discovery || members === null || this.topology.peers.size > DEFAULT_FULL_MESH_LIMIT)
      return;
    const addresses = this.endpoints.takeProbeAddresses(nowMs);
    if (addresses.length > 0)
      this.#dialOnce({ type: 'dial', target: ADDRESS_PROBE_TARGET, addresses, direct: false });
  }

  /** Dials outside the dialer's schedule, unless the gate refuses. The caller has a timeout. */
  #dialOnce(action: Extract<MeshAction, { type: 'dial' }>): void {
    const addresses = this.#neighbours.dialer.admit(action.addresses, this.#nowMs);
    if (addresses?.length) this.#actions.push({ ...action, addresses });
  }

  #forgetPeerIfGone(peer: PeerName): void {
    if (this.topology.peers.has(peer)) return;
    this.#transports.forgetPeer(peer);
    this.#neighbours.handlePeerGone(peer, this.#nowMs);
    this.#relayedPeers.keyExchange?.forget(peer);
    this.#relayedPeers.holePuncher?.handlePeerGone(peer, this.#nowMs);
    for (const listener of this.#peerGoneListeners) listener(peer);
  }

  #createAdmissionView(): SessionAdmissionMeshView {
    const table = this.topology;
    return {
      shortId: () => table.self.shortId,
      nickname: () => table.self.nickname,
      isKnown: (name) =>
        table.peers.has(name) || this.#neighbours.dialer.locations.neighbours.has(name),
      uidOf: (name) => table.peers.get(name)?.uid || undefined,
      addressOf: (name) => findPeerAddress(name, table.peers.values()),
      isTopologyFull: (name) => table.isFull && !table.peers.has(name),
      needsLink: (name, uid) => this.#neighbours.needsLink(name, uid),
      transportNames: this.#transports.transportNames,
    };
  }

  /** Stops dialling the hosts that have left or were removed. */
  #handlePeerStatesChanged(): void {
    this.#neighbours.dialer.scheduleTargetRefresh(this.#nowMs);
  }

  #handleMembersChanged(): void {
    this.#actions.push({ type: 'members-changed' });
    this.topology.refreshNicknames();
    this.rename(this.topology.self.nickname, this.#nowMs);
    this.#relayedPeers.handleMembersChanged(this.#nowMs);
    this.#sessionTransports.reviewForcedTcp(this.#nowMs);
    this.records.scheduleRecheck();
    this.#compareAfterRelease();
    this.#handlePeerStatesChanged();
    this.#stopIfIdentityLost('records-changed');
  }

  /**
   * Schedules an early state synchronisation if a peer name has been reassigned to a host with a
   * different key. Until now, this router has rejected data signed with the new key, so that data
   * must be fetched again.
   */
  #compareAfterRelease(): void {
    const count = this.#options.members?.store.revocations.size ?? 0;
    if (count === this.#revokedKeyCount || this.#gossipAtMs === null) return;
    this.#revokedKeyCount = count;
    this.#gossipAtMs = Math.min(this.#gossipAtMs, this.#nowMs + RELEASE_DELAY_MS);
  }

  /** Returns the neighbours that have no host key. */
  #keylessNeighbours(): PeerName[] {
    return [...this.#sessionTable.admitted()]
      .map(({ introduction }) => introduction)
      .filter(({ hostKey }) => hostKey === null)
      .map(({ name }) => name);
  }

  /** Stops the mesh if this host must discard its identity. Returns whether it is stopping. */
  #stopIfIdentityLost(
    challenge: IdentityChallenge,
    holder: PeerNameOwner = { nickname: this.topology.self.nickname, address: '' },
  ): boolean {
    if (this.#isStopping) return true;
    const { members } = this.#options;
    const obsolete = decideIdentityChange(challenge, members, this.#identityProvenance);
    if (obsolete === null) return false;
    this.#hasLostName = obsolete === 'name';
    this.#actions.push(this.#hasLostName ? { type: 'name-lost', holder } : { type: 'key-revoked' });
    this.stop(this.#nowMs);
    if (challenge === 'other-key') members?.withdrawOwnCertificate();
    return true;
  }

  /** Adds an admitted peer to the topology, the gossip layer and the overlay transports. */
  #handleAdmitted(session: AdmittedSession, cipher: DataCipher, nowMs: number): void {
    const { connId, remoteAddr, outbound, introduction, isPunched } = session;
    const { name, nickname, uid, shortId } = introduction;
    const digests = introduction.supportsDigestSync && this.#options.maxVersion >= 3;
    const address = isPunched ? PUNCHED_LINK_ADDRESS : { remoteTcpAddr: remoteAddr, outbound };
    const link = { name, nickname, uid, shortId, ...address };
    const needsFullState = this.#topology.addLink({ ...link, comparesDigests: digests }, nowMs);
    this.#gossip.addConnection(connId, digests, nowMs);
    this.catchUp.handleNeighboursChanged();
    this.#gossip.syncNewConnection(connId, outbound, needsFullState);
    this.#neighbours.handleAdmitted(session, nowMs);
    this.#relayedPeers.holePuncher?.handleConnected(name);
    this.#sessionTransports.open(session, cipher, nowMs);
  }

  #handleMessage(session: Session, tag: number, payload: Uint8Array, nowMs: number): void {
    if (tag === CONTROL_TAG.overlayControl)
      this.#transports.handleControl(session.connId, payload, nowMs);
    else if (tag === CONTROL_TAG.datagram) this.#transports.handleDatagram(session.connId, payload);
    else if (tag === CONTROL_TAG.forceTcp) this.#sessionTransports.handleForceTcp(session, nowMs);
    else if (tag === CONTROL_TAG.forget) this.#neighbours.handleForget(session, payload);
    else this.#sessionGossip.handleMessage(session, tag, payload, nowMs);
  }

  #handleEnded(session: Session, reason: CloseReason, superseded: boolean, nowMs: number): void {
    const { connId } = session;
    if (isAdmitted(session)) {
      // Close the link first, because a transport cannot forget a peer to which it has a link.
      this.#sessionTransports.close(
        connId,
        this.#neighbours.isForgotten(session.introduction.name),
      );
      if (!superseded) this.#topology.removeLink(session.introduction.name, nowMs);
      this.#linkAvoidance.handleClosed(session.introduction.name, nowMs);
      this.#gossip.removeConnection(connId);
      this.catchUp.handleNeighboursChanged();
      if (session.isPunched) this.#relayedPeers.handleLinksChanged();
    }
    this.#neighbours.handleEnded(session, reason, nowMs);
  }

  #handleTransportAction(action: TransportSelectorAction, nowMs: number): void {
    if (!('connId' in action)) this.#dispatch(action, nowMs);
    else this.#sessionTransports.handleTransportAction(action, nowMs);
  }

  /**
   * Flushes pending work, starts sessions for queued inbound connections, and processes overlay
   * transport events.
   */
  #processPending(): void {
    this.#sessionTransports.releaseHeldConnections(this.#nowMs);
    this.#linkAvoidance.reviewIfRoutesChanged(this.#nowMs);
    this.#sessions.admission.flush(this.#nowMs);
    this.#trustRecords?.sendPending(this.#nowMs);
    for (;;) {
      if (this.#sessions.startNextInbound(this.#nowMs)) continue;
      const action = this.#transports.pollAction();
      if (action === null) return;
      this.#handleTransportAction(action, this.#nowMs);
    }
  }

  #announceShutdown(nowMs: number): void {
    this.#peerStates.publishState(this.#shutdownState);
    const hostRecords = this.records.recordsFrom(this.#options.name, HOST_RECORD_TYPE.host);
    for (const payload of encodeSignedRecords(hostRecords)) {
      this.#sessionGossip.sendImmediately(this.records.name, payload, nowMs);
    }
  }
}
