/**
 * The router's control plane as a single state machine that ties together sessions, topology,
 * gossip, overlay transports and the dialer. It takes bytes, time and commands as input, and
 * `pollAction` returns what to write, dial and close.
 * Source: docs/reference/wire-protocol.md 3 to 9.
 *
 *   sockets ──> sessions ── admitted ──> topology.linkAdded, gossip, overlays
 *                        ── message ───> gossip or overlays
 *                        ── ended ─────> topology.linkRemoved, gossip, overlays, dialer
 *   overlays ── established, held ─────> link avoidance, topology.linkEstablished
 *   pollAction <── writes and closes, then dials, then gossip and datagrams for writable sockets
 */
import { strict as assert } from 'node:assert';
import { earliestTimeout, type TimerDeadline } from '../core/clock.js';
import { DEFAULT_FULL_MESH_LIMIT } from '../core/limits.js';
import type { PeerName } from '../core/peer-name.js';
import { RateLimitedLog } from '../core/rate-limited-log.js';
import { buildMeshStatus } from './build-mesh-status.js';
import { CONTROL_TAG } from './control-message.js';
import { GOSSIP_INTERVAL_MS, Gossip } from './gossip/gossip.js';
import type { GossipSender, PartialGossipChannel, TopologyGossipSender } from './gossip-channel.js';
import type { MemberKeyring } from './members/keyring.js';
import { TrustRecordChannel } from './members/members-channel.js';
import { MeshCounters } from './mesh-counters.js';
import type { MeshAction, MeshDeps, MeshOptions, NewTcpConnection } from './mesh-types.js';
import { NeighbourManager } from './neighbours.js';
import type { DataCipher } from './overlay.js';
import {
  type OverlayPeerEvent,
  TransportSelector,
  type TransportSelectorAction,
} from './overlay-switch.js';
import { findPublicIpv4 } from './pair/candidates.js';
import { RelayedPeerManager } from './pair/relayed-peers.js';
import { type CloseReason, createLocalCloseReason } from './peer/close-reasons.js';
import type { ResolvedTarget } from './peer/configured-peers.js';
import type { DialError } from './peer/dial-target-backoff.js';
import { PeerNameConflictResolver, type PeerNameOwner } from './peer/duplicate-peer-name.js';
import {
  decideIdentityChange,
  type IdentityChallenge,
  type LocalIdentityEvidence,
} from './peer/identity-decision.js';
import type { KnownPeer } from './peer/known-neighbours.js';
import { type AdmittedSession, isAdmitted, type Session } from './peer/session-table.js';
import { type AnnouncedHostState, type PeerState, PeerStateTracker } from './records/peer-state.js';
import { encodeSignedRecords, HOST_RECORD_TYPE } from './records/record.js';
import { RecordStore } from './records/record-store.js';
import { TCP_FALLBACK_FEATURE_KEY } from './session-datagrams.js';
import { SessionGossipAdapter } from './session-gossip.js';
import { SessionTransportManager } from './session-overlays.js';
import { SessionManager } from './sessions.js';
import type { MeshStatus } from './status.js';
import {
  FULL_MESH_LIMIT_FEATURE_KEY,
  LinkSelector,
  listPoorlyConnectedNeighbours,
} from './topology/chosen-links.js';
import { findPeerAddress } from './topology/link-address.js';
import { LinkAvoidance } from './topology/link-avoidance.js';
import type { PeerTable } from './topology/peer-table.js';
import type { Routes } from './topology/routes.js';
import { Topology } from './topology/topology.js';
import { TopologyVersionLimits } from './topology/version-limits.js';

/**
 * How long to wait before resynchronising with neighbours after a peer name has been reassigned to
 * a host with a different key. The delay gives all hosts time to accept the new key.
 */
const RELEASE_DELAY_MS = 1_000;

const INTERNAL_ERROR = createLocalCloseReason(
  'internal-error',
  'internal error while handling a message from the peer; see the log of this router',
);

export class Mesh {
  /**
   * Called when new actions are queued asynchronously, for example by an event from a data
   * transport. The callback must arrange for `handlePending` and then `pollAction` to be called.
   */
  onPending: () => void = () => {};
  /** The replicated store of the records that each host publishes about itself. */
  readonly records: RecordStore;
  /**
   * A callback that can delay data traffic to newly connected peers. It returns a message that
   * explains the delay, or null if traffic may flow. The code that sets this callback must call
   * `onPending` whenever the result changes.
   */
  dataHold: () => string | null = () => null;
  readonly #options: MeshOptions;
  readonly #counters = new MeshCounters();
  readonly #topology: Topology;
  readonly #avoidance: LinkAvoidance;
  readonly #topologySender: TopologyGossipSender;
  readonly #peerStates: PeerStateTracker;
  /** The state that this router announces to its neighbours when it stops. */
  #shutdownState: AnnouncedHostState = 'stopped';
  /**
   * Whether this router has lost its peer name to another host. If so, it must not announce its
   * shutdown, because peers would attribute the announcement to that host.
   */
  #hasLostName = false;
  readonly #evidence: LocalIdentityEvidence;
  readonly #names: PeerNameConflictResolver;
  readonly #sessions: SessionManager;
  readonly #neighbours: NeighbourManager;
  readonly #gossip: Gossip;
  readonly #messages: SessionGossipAdapter;
  readonly #overlays: TransportSelector;
  readonly #paths: SessionTransportManager;
  readonly #relayed: RelayedPeerManager;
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
  #revokedKeys: number;
  #stopping = false;
  /**
   * The `nowMs` argument of the most recent call. Methods without that argument, such as
   * `pollAction`, use it as the current time.
   */
  #nowMs = 0;

  constructor(options: MeshOptions, deps: MeshDeps) {
    assert(deps.overlays.length > 0, 'the mesh requires at least one overlay');
    const { name, discovery, connLimit } = options;
    const eager = discovery ? (options.eager ?? DEFAULT_FULL_MESH_LIMIT) : Number.POSITIVE_INFINITY;
    const chosen = new LinkSelector({ self: name, eager, connLimit }, deps);
    const announced = discovery ? { [FULL_MESH_LIMIT_FEATURE_KEY]: `${chosen.eager}` } : {};
    const hasTcpFallback =
      options.maxVersion >= 3 && deps.overlays.some((one) => one.handleDatagram !== undefined);
    this.#options = {
      ...options,
      // Protocol 2 cannot rekey, and all ciphers except NaCl need regular rekeying.
      ciphers: options.ciphers.filter((name) => options.maxVersion >= 3 || name === 'nacl'),
      extraFeatures: {
        ...options.extraFeatures,
        ...announced,
        ...(hasTcpFallback && { [TCP_FALLBACK_FEATURE_KEY]: '1' }),
      },
    };
    this.#revokedKeys = options.members?.store.revocations.size ?? 0;
    const { random } = deps;
    const log = new RateLimitedLog(deps);
    const counters = this.#counters;
    const count = (event: string): void => counters.add(event);
    const nowMs = (): number => this.#nowMs;
    const onPending = (): void => this.onPending();
    const overlays = new TransportSelector({ overlays: deps.overlays, onPending });
    const keys = options.maxVersion < 3 ? null : (deps.keys ?? options.members);
    this.records = new RecordStore({
      self: name,
      count,
      keys,
      isSigned: deps.isSigned,
      roles: options.members,
      isPresent: (peer) => this.topology.peers.has(peer),
      nowMs: () => deps.clock?.nowMs() ?? this.#nowMs,
      wallMs: () => deps.clock?.wallMs() ?? 0,
    });
    const topology = this.#makeTopology(deps, keys);
    this.#overlays = overlays;
    this.#topology = topology;
    const { table, routes, channel } = topology;
    this.#evidence = deps.evidence ?? { isCopied: false, isKeyNew: false };
    this.#names = new PeerNameConflictResolver(options, {
      hostKey: (options.maxVersion >= 3 && options.members?.hostKey) || null,
      keyOf: (name) => options.members?.keyOf(name) ?? null,
      isCopied: () => this.#evidence.isCopied,
      rivalKeys: () => options.members?.rivalKeys() ?? [],
      uid: () => table.self.uid,
      // Count only connections that have carried data. A neighbour that has just completed the
      // handshake may still refuse this host.
      isAlone: () => [...this.#sessions.table.admitted()].every(({ established }) => !established),
      hasOnlyLegacyNeighbours: () =>
        this.#sessions.table.legacySessions().length === this.#sessions.table.admittedCount,
      onAnswer: (uid, kept) => {
        if (kept === null) this.#sessions.admission.resumeAfterNameCheck(uid, this.#nowMs);
        else this.#sessions.admission.refuseDuplicateName(uid, kept, this.#nowMs);
      },
      onConflict: (challenge, holder) => this.#reviewIdentity(challenge, holder),
    });
    const sessions = new SessionManager(this.#options, {
      random,
      counters,
      log,
      names: this.#names,
      onPending,
      view: {
        shortId: () => table.self.shortId,
        nickname: () => table.self.nickname,
        isKnown: (name) => table.peers.has(name) || this.#neighbours.dialer.knows(name),
        uidOf: (name) => table.peers.get(name)?.uid || undefined,
        addressOf: (name) => findPeerAddress(name, table.peers.values()),
        isTopologyFull: (name) => table.full && !table.peers.has(name),
        needsLink: (name, uid) => this.#neighbours.needsLink(name, uid),
        overlays: overlays.names,
      },
      onMembersChanged: () => this.#handleMembersChanged(),
      onNameHeld: () => this.#reviewIdentity('other-key'),
      onHostsRemoved: (nowMs) => topology.repeatSelf(nowMs),
      onAction: (action) => this.#actions.push(action),
      onAdmitted: (session, cipher, nowMs) => this.#handleAdmitted(session, cipher, nowMs),
      onMessage: (session, tag, payload, nowMs) =>
        this.#handleMessage(session, tag, payload, nowMs),
      onKey: ({ connId }, action) => {
        if (action.type === 'use-new-key') overlays.useNewKey(connId);
        else overlays.renewKey(connId, action.epoch, action.key);
      },
      onEnded: (session, reason, superseded, nowMs) =>
        this.#handleEnded(session, reason, superseded, nowMs),
    });
    this.#sessions = sessions;
    const avoidance = new LinkAvoidance(name, {
      topology,
      records: this.records,
      log,
      nowMs,
      directPeers: () => this.#relayed.direct?.open ?? [],
      onChange: () => this.#relayed.handleAvoidedChanged(),
    });
    this.#avoidance = avoidance;
    this.#paths = new SessionTransportManager(this.#options, {
      overlays,
      sessions,
      avoidance,
      count,
      dataHold: () => this.dataHold(),
      onSeen: (nowMs) => this.#relayed.handleSeen(nowMs),
    });
    this.#relayed = new RelayedPeerManager(this.#options, {
      random,
      overlays,
      sessions: sessions.table,
      avoidance,
      nowMs,
      count,
      onUnlinked: (peer) => {
        if (!table.peers.has(peer)) this.#forgetPeer(peer);
      },
    });
    this.#peerStates = new PeerStateTracker({
      self: name,
      nowMs,
      records: this.records,
      uidOf: (peer) => table.peers.get(peer)?.uid ?? 0n,
      isRevoked: (peer) =>
        options.members?.revocationReasonOf(peer) === 'removed' && this.isRemoved(peer),
      onChange: () => {
        this.#relayed.direct?.review((peer) => !this.isExpectedAbsent(peer));
        this.#neighbours.dialer.refreshSoon(this.#nowMs);
      },
    });
    this.#neighbours = new NeighbourManager(this.#options, {
      random,
      chosen,
      sessions,
      topology: table,
      peerStates: this.#peerStates,
      nowMs,
      count,
      canReach: (peer) => this.canReach(peer),
      onTargets: (action) => this.#actions.push(action),
    });
    const { createGossip = (gossipDeps) => new Gossip({ localPeer: name }, gossipDeps) } = deps;
    const gossip = createGossip({
      routes: () => routes.forGossip(this.#nowMs),
      fewLinked: () => listPoorlyConnectedNeighbours(table.self, table.peers),
      connectionTo: (peer) => sessions.table.byPeer(peer)?.connId,
      onError: (connId, message, error, nowMs) =>
        this.#messages.handleInvalid(connId, message, error, nowMs),
    });
    this.#gossip = gossip;
    this.#messages = new SessionGossipAdapter({
      self: name,
      gossip,
      sessions,
      counters,
      log,
      onPending,
    });
    this.#topologySender = gossip.register(channel);
    topology.awaitsMore = () => gossip.hasMore;
    this.records.sender = this.#messages.register(this.records);
    const { members, maxVersion } = options;
    this.#trustRecords =
      members === null || maxVersion < 3
        ? null
        : new TrustRecordChannel(members, () => this.#keylessNeighbours());
    const { pairing, direct } = this.#relayed;
    for (const component of [this.#names, pairing, direct, this.#trustRecords]) {
      if (component !== null) component.sender = gossip.register(component);
    }
  }

  /** The names, nicknames and links of all known peers. Callers must not modify the table. */
  get topology(): PeerTable {
    return this.#topology.table;
  }

  /** Returns the name under which to show a peer, given an unauthenticated nickname for it. */
  displayName(peer: PeerName, nickname: string): string {
    return this.#options.members?.hostNames.displayName(peer, nickname) ?? nickname;
  }

  /** Returns true if unicast gossip currently has a route to the peer. */
  canReach(peer: PeerName): boolean {
    const routes = this.#topology.routes.forGossip(this.#nowMs);
    return peer === this.#options.name || routes.unicastHop(peer) !== undefined;
  }

  /** Returns whether the peer is in the topology and, if not, why it is absent. */
  peerState(peer: PeerName): PeerState {
    return this.#peerStates.stateOf(peer);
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
    if (holder !== null && !members.store.denylist.has(holder.keyId))
      return reason === 'removed' && keyId !== null && members.store.denylist.has(keyId);
    // A rotation drops, without a revocation, any certificate that its author had not seen.
    return reason !== null || (members.rotatedBy !== null && this.isMembershipSynced());
  }

  /** Returns true if the peer is absent because it was stopped, has left or was removed. */
  isExpectedAbsent(peer: PeerName): boolean {
    const state = this.peerState(peer);
    return state !== 'here' && state !== 'missing';
  }

  /**
   * Returns true if the peer has run `weave reset`, or was removed with `weave rmpeer` on this
   * host.
   */
  hasLeftPermanently(peer: PeerName): boolean {
    return this.#peerStates.hasLeftPermanently(peer);
  }

  /**
   * Returns true if another host might be using this router's peer name. Both hosts could then
   * claim the same resources, such as IP address ranges.
   */
  mayHaveNameConflict(nowMs: number): boolean {
    if (this.#options.members?.status === 'shadowed') return true;
    return this.#names.isInDoubt(this.#sessions.table.legacySessions().length > 0, nowMs);
  }

  /** Returns true if `--min-protocol-version` allows connections to Weave Net 2. */
  admitsLegacyPeers(): boolean {
    return this.#options.minVersion < 3;
  }

  /**
   * Returns true if this host is behind NAT, based on the source addresses that neighbours observe.
   */
  isBehindNat(): boolean {
    return this.#relayed.isBehindNat();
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
    return this.#sessions.admission.confirmations();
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
    this.#gossipAtMs = nowMs + GOSSIP_INTERVAL_MS;
    this.#neighbours.start(nowMs);
    this.#names.start(nowMs);
    this.#topology.start(this.#topologySender, nowMs);
    this.#peerStates.publishState('here');
  }

  /** Registers a component that replicates its state by gossip. Call before `start`. */
  registerChannel(channel: PartialGossipChannel): GossipSender {
    return this.#messages.register(channel);
  }

  /**
   * Registers a listener that is called when the set of peers or the routes change. The listener
   * runs synchronously, while the mesh is still processing the event that caused the change.
   */
  onPeersChanged(listener: () => void): void {
    this.#peersChangedListeners.push(listener);
  }

  /** Registers a listener that is called when a peer is removed from the topology. */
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
    const session = this.#sessions.table.get(connId);
    if (session !== undefined) this.#sessions.close(session, INTERNAL_ERROR, nowMs);
  }

  /** Handles a closed socket. `error` is null if the peer closed the connection cleanly. */
  handleSocketClosed(connId: number, error: Error | null, nowMs: number): void {
    this.#nowMs = nowMs;
    this.#sessions.handleSocketClosed(connId, error, nowMs);
  }

  /**
   * Records that a socket cannot accept more data. Gossip for that socket is queued and merged
   * until `handleWritable` is called.
   */
  handleBlocked(connId: number): void {
    const session = this.#sessions.table.get(connId);
    if (session !== undefined) session.blocked = true;
  }

  handleWritable(connId: number, nowMs: number): void {
    this.#nowMs = nowMs;
    const session = this.#sessions.table.get(connId);
    if (session !== undefined) session.blocked = false;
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
    this.#neighbours.dialer.handleTimeout(nowMs);
    this.#topology.handleTimeout(nowMs);
    this.#avoidance.handleTimeout(nowMs);
    this.#gossip.handleTimeout(nowMs);
    this.#relayed.direct?.handleTimeout(nowMs);
    this.records.handleTimeout(nowMs);
    this.#neighbours.review(nowMs);
    if (this.#gossipAtMs !== null && nowMs >= this.#gossipAtMs) {
      this.#gossipAtMs = nowMs + GOSSIP_INTERVAL_MS;
      this.#peerStates.noteReturns();
      this.#gossip.spreadCompleteState();
      this.#neighbours.saveNeighbours();
    }
  }

  nextTimeout(): TimerDeadline | null {
    let next = earliestTimeout(this.#neighbours.nextTimeout(), this.#topology.nextTimeout());
    next = earliestTimeout(next, this.#sessions.nextTimeout(this.#nowMs));
    next = earliestTimeout(next, this.#relayed.direct?.nextTimeout() ?? null);
    next = earliestTimeout(next, this.records.nextTimeout());
    next = earliestTimeout(next, this.#avoidance.nextTimeout());
    next = earliestTimeout(next, this.#trustRecords?.nextTimeout() ?? null);
    next = earliestTimeout(next, this.#gossip.nextTimeout(this.#nowMs));
    if (this.#gossipAtMs === null) return next;
    return earliestTimeout(next, { atMs: this.#gossipAtMs, reason: 'periodic gossip' });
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
        return action;
      }
      this.#actions = [];
      this.#nextAction = 0;
      this.#processPending();
      if (this.#actions.length > 0) continue;
      const dial = this.#stopping ? null : this.#neighbours.dialer.pollAction();
      if (dial !== null) return dial;
      if (this.#messages.sendNext(this.#nowMs)) continue;
      if (!this.#paths.sendNextDatagram(this.#nowMs)) return null;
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
   */
  forget(texts: readonly string[], nowMs: number): void {
    this.#nowMs = nowMs;
    this.#neighbours.forget(texts, nowMs);
  }

  /**
   * Implements `weave forget`. In addition to what `forget` does, this router and a connected peer
   * stop remembering each other as neighbours. Automatic callers must use `forget` instead, because
   * redialling former neighbours is what heals a partition.
   */
  forgetMutually(texts: readonly string[], nowMs: number): void {
    this.#nowMs = nowMs;
    this.#neighbours.forgetMutually(texts, nowMs);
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

  /**
   * Restores the list of neighbours that was saved before the router restarted. Those neighbours
   * are dialled unless they appear in the topology. Call this before `start`.
   */
  rememberNeighbours(peers: readonly KnownPeer[]): void {
    this.#neighbours.dialer.remember(peers);
  }

  /**
   * Handles a change to the host's addresses, routes or links.
   * @param lost The addresses that the host no longer has.
   * @param rerouted The connections whose preferred source address has changed.
   */
  handleNetworkChange(lost: ReadonlySet<string>, rerouted: readonly number[], nowMs: number): void {
    this.#nowMs = nowMs;
    this.#sessions.closeLost(lost, nowMs);
    for (const connId of rerouted) this.#sessions.probe(connId, nowMs);
    this.#neighbours.dialer.retryNow(nowMs);
  }

  /**
   * Tests the session and the data path to a neighbour, and takes them down if it does not respond.
   * Does nothing if the peer has no link to this host.
   */
  testLink(peer: PeerName, nowMs: number): void {
    this.#nowMs = nowMs;
    const connId = this.#sessions.table.byPeer(peer)?.connId;
    if (connId === undefined) return;
    this.#overlays.testPath(connId);
    this.#sessions.probe(connId, nowMs);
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
    this.#relayed.direct?.review(() => false);
    this.#topology.renewSelf(nowMs);
    this.#names.start(nowMs);
    this.#peerStates.publishState('here');
    this.#neighbours.dialer.retryNow(nowMs);
  }

  /** Closes all sessions and stops accepting and dialling. */
  stop(nowMs: number): void {
    this.#nowMs = nowMs;
    this.#stopping = true;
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
      sessions: this.#sessions,
      dialer: this.#neighbours.dialer,
      peerStates: this.#peerStates,
      gossip: this.#gossip,
      overlays: this.#overlays,
      direct: this.#relayed.direct?.status() ?? [],
      avoided: this.#avoidance.avoided,
      dataHold: this.#paths.dataHold,
      counters: this.#counters,
      nowMs,
      wallMs,
    });
  }

  #forgetPeer(peer: PeerName): void {
    this.#overlays.forgetPeer(peer);
    this.#neighbours.handleGone(peer, this.#nowMs);
    this.#relayed.pairing?.forget(peer);
    for (const listener of this.#peerGoneListeners) listener(peer);
  }

  #makeTopology({ random, clock }: MeshDeps, keys: MemberKeyring | null): Topology {
    const { name, nickname, uid, shortId } = this.#options;
    return new Topology(
      { self: { name, nickname: this.displayName(name, nickname), uid, shortId } },
      {
        displayName: (peer, announced) => this.displayName(peer, announced),
        random,
        clock,
        members:
          keys &&
          new TopologyVersionLimits({
            self: name,
            records: this.records,
            hasKey: (host) => keys.keyOf(host) !== null,
            onRaised: () => this.#topology.compareSoon(this.#nowMs),
          }),
        onForwarding: (tables) => {
          this.#relayed.handleForwarding(tables, this.#nowMs);
          this.records.reviewSoon();
          for (const listener of this.#peersChangedListeners) listener();
        },
        onRival: (rival, nowMs) => this.#names.handleRival(rival, nowMs),
        onAddressesLearnt: (nowMs) => this.#neighbours.dialer.refreshSoon(nowMs),
        onPeerRemoved: (peer) => {
          this.records.reviewSoon();
          if (!this.#relayed.linger(peer)) this.#forgetPeer(peer);
        },
      },
    );
  }

  #handleMembersChanged(): void {
    this.#actions.push({ type: 'members-changed' });
    this.topology.refreshNicknames();
    this.rename(this.topology.self.nickname, this.#nowMs);
    this.#relayed.handleMembersChanged();
    this.records.reviewSoon();
    this.#compareAfterRelease();
    this.#reviewIdentity('records-changed');
  }

  /**
   * Schedules an early state synchronisation if a peer name has been reassigned to a host with a
   * different key. Until now, this router has rejected data signed with the new key, so that data
   * must be fetched again.
   */
  #compareAfterRelease(): void {
    const count = this.#options.members?.store.revocations.size ?? 0;
    if (count === this.#revokedKeys || this.#gossipAtMs === null) return;
    this.#revokedKeys = count;
    this.#gossipAtMs = Math.min(this.#gossipAtMs, this.#nowMs + RELEASE_DELAY_MS);
  }

  /** Returns the neighbours that have no host key. */
  #keylessNeighbours(): PeerName[] {
    return [...this.#sessions.table.admitted()]
      .map(({ introduction }) => introduction)
      .filter(({ hostKey }) => hostKey === null)
      .map(({ name }) => name);
  }

  /** Stops the mesh if this host must discard its identity. Returns whether it is stopping. */
  #reviewIdentity(
    challenge: IdentityChallenge,
    holder: PeerNameOwner = { nickname: this.topology.self.nickname, address: '' },
  ): boolean {
    if (this.#stopping) return true;
    const { members } = this.#options;
    const obsolete = decideIdentityChange(challenge, members, this.#evidence);
    if (obsolete === null) return false;
    this.#hasLostName = obsolete === 'name';
    this.#actions.push(this.#hasLostName ? { type: 'name-lost', holder } : { type: 'key-revoked' });
    this.stop(this.#nowMs);
    if (challenge === 'other-key') members?.withdrawOwnCertificate();
    return true;
  }

  /** Adds an admitted peer to the topology, the gossip layer and the overlay transports. */
  #handleAdmitted(session: AdmittedSession, cipher: DataCipher, nowMs: number): void {
    const { connId, remoteAddr, outbound, introduction } = session;
    const { name, nickname, uid, shortId } = introduction;
    const digests = introduction.digests && this.#options.maxVersion >= 3;
    const link = {
      name,
      nickname,
      uid,
      shortId,
      remoteTcpAddr: remoteAddr,
      outbound,
      ipv4: findPublicIpv4(introduction.addresses),
    };
    const needsFullState = this.#topology.linkAdded({ ...link, comparesDigests: digests }, nowMs);
    this.#gossip.addConnection(connId, digests, nowMs);
    this.#gossip.syncNewConnection(connId, outbound, needsFullState);
    this.#neighbours.handleAdmitted(session, nowMs);
    this.#relayed.direct?.forget(name);
    this.#paths.open(session, cipher);
  }

  #handleMessage(session: Session, tag: number, payload: Uint8Array, nowMs: number): void {
    if (tag === CONTROL_TAG.overlayControl)
      this.#overlays.handleControl(session.connId, payload, nowMs);
    else if (tag === CONTROL_TAG.datagram) this.#overlays.handleDatagram(session.connId, payload);
    else if (tag === CONTROL_TAG.forget) this.#neighbours.handleForget(session, payload);
    else this.#messages.handleMessage(session, tag, payload, nowMs);
  }

  #handleEnded(session: Session, reason: CloseReason, superseded: boolean, nowMs: number): void {
    const { connId } = session;
    if (isAdmitted(session)) {
      if (!superseded) this.#topology.linkRemoved(session.introduction.name, nowMs);
      this.#paths.close(connId, this.#neighbours.isForgotten(session.introduction.name));
      this.#avoidance.handleClosed(session.introduction.name, nowMs);
      this.#gossip.removeConnection(connId);
    }
    this.#neighbours.handleEnded(session, reason, nowMs);
  }

  #handleOverlay(action: TransportSelectorAction, nowMs: number): void {
    if (!('connId' in action)) this.#handlePeerEvent(action, nowMs);
    else if (this.#relayed.direct?.handleOverlay(action, nowMs) !== true) {
      this.#paths.handle(action, nowMs);
    }
  }

  #handlePeerEvent(event: OverlayPeerEvent, nowMs: number): void {
    switch (event.type) {
      case 'pair-wanted':
        this.#relayed.pairing?.requestKey(event.peer, nowMs);
        return;
      case 'pair-too-big':
        this.#relayed.pairing?.reportMtu(event.source, event.destination, event.mtu);
        return;
      case 'branches-wanted':
        this.#overlays.setBranches(event.source, this.routes.branches(event.source));
        return;
      case 'active':
        this.#relayed.direct?.noteActive(event.peer, nowMs);
        this.#neighbours.noteTraffic(event.peer, nowMs);
    }
  }

  /**
   * Flushes pending work, starts sessions for queued inbound connections, and processes overlay
   * transport events.
   */
  #processPending(): void {
    this.#paths.settle(this.#nowMs);
    this.#avoidance.settle(this.#nowMs);
    this.#sessions.admission.flush(this.#nowMs);
    this.#trustRecords?.settle(this.#nowMs);
    for (;;) {
      if (this.#sessions.startNextInbound(this.#nowMs)) continue;
      const action = this.#overlays.pollAction();
      if (action === null) return;
      this.#handleOverlay(action, this.#nowMs);
    }
  }

  #announceShutdown(nowMs: number): void {
    this.#peerStates.publishState(this.#shutdownState);
    const hostRecords = this.records.recordsFrom(this.#options.name, HOST_RECORD_TYPE.host);
    for (const payload of encodeSignedRecords(hostRecords)) {
      this.#messages.sendAtOnce(this.records.name, payload, nowMs);
    }
  }
}
