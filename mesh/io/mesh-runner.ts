/**
 * Drives the mesh state machine with real sockets and the system clock. It feeds in network events,
 * performs the resulting actions, and keeps a timer for the next timeout.
 */
import { equalBytes } from '../../lib/core/bytes.ts';
import type { Clock } from '../../lib/core/clock.ts';
import { errorFields } from '../../lib/core/errors.ts';
import { waitAtMost } from '../../lib/core/io/waiting.ts';
import type { Logger } from '../../lib/core/log.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { ResolvedTarget } from '../dial/configured-peers.ts';
import type { KnownPeer } from '../dial/known-neighbours.ts';
import type { Mesh } from '../mesh.ts';
import type { MeshAction } from '../mesh-types.ts';
import type { PeerNameOwner } from '../peer/peer-name-conflict-resolver.ts';
import type { MeshStatus } from '../status/mesh-status-types.ts';
import type { TcpTransport } from './tcp-transport.ts';

/** Maximum timer delay. A cap is needed because setTimeout overflows at 2^31 ms. */
const MAX_SLEEP_MS = 60_000;
/** How long to keep sending gossip before yielding to the event loop. */
const SEND_SLICE_MS = 10;
/** A write of this size also yields, so that new datagrams of other flows can pass a transfer. */
const LARGE_WRITE_BYTES = 32 * 1024;
/** How long a clean shutdown waits for sockets to close. */
const STOP_GRACE_MS = 2_000;

export interface MeshRunnerDeps {
  readonly mesh: Mesh;
  readonly tcp: TcpTransport;
  readonly clock: Clock;
  readonly log: Logger;
  /**
   * Called when another host turns out to own this router's peer name. The mesh has already stopped
   * by then.
   */
  readonly onNameLost: (holder: PeerNameOwner) => void;
  /** Called after the mesh has stopped because this host needs a new key under the same name. */
  readonly onKeyRevoked: () => void;
  readonly onMembersChanged: () => void;
  /** Called when the configured peers or known neighbours change and should be persisted. */
  readonly onTargetsChanged: (texts: readonly string[], neighbours: readonly KnownPeer[]) => void;
}

/** Handles a connection to the mesh port that speaks a different protocol, such as `weave join`. */
export interface JoinClientHandler {
  handleBytes(chunk: Uint8Array): void;
  handleClosed(): void;
}

export interface JoinClientConnection {
  /** The client's address as `ip:port`. */
  readonly remoteAddr: string;
  write(bytes: Uint8Array): void;
  /** Closes the connection after flushing pending writes. */
  close(): void;
}

export interface JoinProtocol {
  /** The first bytes that a client sends, which identify the protocol. */
  readonly greeting: Uint8Array;
  readonly open: (connection: JoinClientConnection) => JoinClientHandler;
}

export class MeshRunner {
  readonly #deps: MeshRunnerDeps;
  #joinProtocol: JoinProtocol | null = null;
  /**
   * Remote addresses of connections that have received nothing yet. The size of the map is
   * limited by the number of sockets.
   */
  readonly #awaitingFirstBytes = new Map<number, string>();
  /**
   * Join clients by connection ID. The size of the map is limited by the join protocol's own
   * connection limit.
   */
  readonly #joinClients = new Map<number, JoinClientHandler>();
  /**
   * Functions that return other components' counters for the mesh status. The size of the list is
   * limited by the number of components that call `addCounters`.
   */
  readonly #extraCounterSources: (() => Readonly<Record<string, number>>)[] = [];
  #timer: NodeJS.Timeout | undefined;
  #isDrainingActions = false;
  #yieldAtMs = 0;
  #isWorkScheduled = false;
  #isStopped = false;
  /** The socket actions that `suspend` has held back, or null if they are performed immediately. */
  #heldActions: MeshAction[] | null = null;

  constructor(deps: MeshRunnerDeps) {
    this.#deps = deps;
  }

  /**
   * Starts listening and starts the mesh.
   * @throws {WeaveError} If listening fails, for example with code `tcp-eaddrinuse`.
   */
  async start(): Promise<void> {
    const { tcp } = this.#deps;
    this.#deps.mesh.onPending = () => this.#schedulePendingWork();
    await tcp.listen({
      onAccepted: (socket) => {
        this.#awaitingFirstBytes.set(socket.connId, socket.remoteAddr);
        this.#deliverInput((mesh, nowMs) => mesh.handleAccepted(socket, nowMs));
      },
      onDialed: (socket, direct) => {
        // A new host that cannot reach this router waits to be dialled, and then asks to join.
        this.#awaitingFirstBytes.set(socket.connId, socket.remoteAddr);
        this.#deliverInput((mesh, nowMs) => mesh.handleDialed(socket, direct, nowMs));
      },
      onDialFailed: (target, failure, address) =>
        this.#deliverInput((mesh, nowMs) => mesh.handleDialFailed(target, failure, nowMs, address)),
      onBytes: (connId, chunk) => {
        if (this.#isStopped) return;
        const client = this.#joinClients.get(connId) ?? this.#detectJoinClient(connId, chunk);
        if (client !== null) client.handleBytes(chunk);
        else this.#deliverInput(() => this.#handleBytes(connId, chunk));
      },
      onWritable: (connId) =>
        this.#deliverInput((mesh, nowMs) => mesh.handleWritable(connId, nowMs)),
      onClosed: (connId, error) => {
        this.#awaitingFirstBytes.delete(connId);
        const client = this.#joinClients.get(connId);
        this.#joinClients.delete(connId);
        if (client !== undefined) client.handleClosed();
        else this.#deliverInput((mesh, nowMs) => mesh.handleSocketClosed(connId, error, nowMs));
      },
    });
    this.#deliverInput((mesh, nowMs) => mesh.start(nowMs));
  }

  /** Adds or replaces configured peers. `items` come from `resolveTarget`. */
  connect(items: readonly ResolvedTarget[], replace: boolean): void {
    this.#deliverInput((mesh, nowMs) => mesh.connect(items, replace, nowMs));
  }

  forget(texts: readonly string[], keepsNeighbours = false): void {
    this.#deliverInput((mesh, nowMs) => mesh.forget(texts, nowMs, keepsNeighbours));
  }

  /** Implements `weave forget`. See `Mesh.forgetMutually`. */
  forgetMutually(texts: readonly string[]): boolean {
    return this.#deliverInput((mesh, nowMs) => mesh.forgetMutually(texts, nowMs)) ?? false;
  }

  /** Marks an absent peer as removed. Returns true if the peer was a known neighbour. */
  removePeer(peer: PeerName): boolean {
    return this.#deliverInput((mesh, nowMs) => mesh.removePeer(peer, nowMs)) ?? false;
  }

  /** Makes the router announce on shutdown that this host is leaving permanently. */
  leave(): void {
    this.#deps.mesh.leave();
  }

  /**
   * Handles a change to the host's addresses, routes or links.
   * @param lost The addresses that the host no longer has.
   */
  handleNetworkChange(lost: ReadonlySet<string>): void {
    const { tcp } = this.#deps;
    tcp.abortDials();
    this.#deliverInput((mesh, nowMs) =>
      mesh.handleNetworkChange(lost, tcp.takeReroutedConnections(), nowMs),
    );
  }

  /** Changes this host's nickname. */
  rename(nickname: string): void {
    this.#deliverInput((mesh, nowMs) => mesh.rename(nickname, nowMs));
  }

  /**
   * Resets sessions and dial attempts after this VM has been cloned or restored from a snapshot.
   */
  handleCloned(): void {
    const { tcp } = this.#deps;
    tcp.abortDials();
    this.#deliverInput((mesh, nowMs) => mesh.handleCloned(nowMs));
  }

  /**
   * Lets `weave join` clients connect to the mesh's TCP port. Their connections are recognised by
   * the first bytes that they send. Call this at most once.
   */
  acceptJoinClients(protocol: JoinProtocol): void {
    this.#joinProtocol = protocol;
  }

  /** Adds another component's counters to the mesh status. */
  addCounters(source: () => Readonly<Record<string, number>>): void {
    this.#extraCounterSources.push(source);
  }

  status(): MeshStatus {
    const { mesh, clock } = this.#deps;
    const status = mesh.status(clock.nowMs(), clock.wallMs());
    const counters = this.#extraCounterSources.map((source) => source());
    return { ...status, counters: Object.assign({}, status.counters, ...counters) };
  }

  /**
   * Stops the mesh without letting peers notice. Their connections stay open, and the messages that
   * end the sessions are held back until `stop` is called. Anything that peers send is discarded.
   */
  suspend(): void {
    this.#heldActions ??= [];
    this.#stopMesh();
  }

  #stopMesh(): void {
    const { tcp } = this.#deps;
    tcp.stopListening();
    this.#deliverInput((mesh, nowMs) => mesh.stop(nowMs));
    this.#isStopped = true;
    clearTimeout(this.#timer);
  }

  /**
   * Ends all sessions cleanly. The listener is closed immediately, and the promise resolves when
   * the connections have closed too. The runner cannot be started again.
   */
  async stop(): Promise<void> {
    const { tcp } = this.#deps;
    this.#stopMesh();
    const held = this.#heldActions ?? [];
    this.#heldActions = null;
    for (const action of held) this.#perform(action);
    await waitAtMost(tcp.shutDown(), STOP_GRACE_MS);
  }

  /**
   * Passes received bytes to the mesh. An internal error closes only this connection, so a peer
   * cannot crash the router.
   */
  #handleBytes(connId: number, chunk: Uint8Array): void {
    const { mesh, clock, log } = this.#deps;
    try {
      mesh.handleBytes(connId, chunk, clock.nowMs());
    } catch (error) {
      const stack = error instanceof Error ? error.stack : undefined;
      const fields = { connId, ...errorFields(error), stack };
      log.error('internal error while handling a message; closing the connection', fields);
      mesh.handleInternalError(connId, clock.nowMs());
    }
  }

  /**
   * Checks whether a new connection is with a `weave join` client, by comparing its first
   * bytes with the join protocol's greeting. Returns the handler for the client, or null for any
   * other connection.
   */
  #detectJoinClient(connId: number, chunk: Uint8Array): JoinClientHandler | null {
    const remoteAddr = this.#awaitingFirstBytes.get(connId);
    const protocol = this.#joinProtocol;
    if (remoteAddr === undefined) return null;
    this.#awaitingFirstBytes.delete(connId);
    if (protocol === null) return null;
    const { greeting, open } = protocol;
    if (!equalBytes(chunk.subarray(0, greeting.length), greeting)) return null;
    const { tcp } = this.#deps;
    const client = open({
      remoteAddr,
      write: (bytes) => void tcp.write(connId, bytes),
      close: () => tcp.close(connId, true),
    });
    this.#joinClients.set(connId, client);
    // Tell the mesh to discard its session for this connection. The socket stays open for the join
    // protocol, because `#perform` ignores requests to close join clients.
    this.#deliverInput((mesh, nowMs) => mesh.handleJoinClient(connId, nowMs));
    return client;
  }

  /**
   * Schedules the mesh's pending work to run later in this event loop iteration. Repeated calls
   * schedule it only once.
   */
  #schedulePendingWork(): void {
    if (this.#isWorkScheduled || this.#isDrainingActions) return;
    this.#isWorkScheduled = true;
    setImmediate(() => {
      this.#isWorkScheduled = false;
      this.#deliverInput((mesh, nowMs) => mesh.handlePending(nowMs));
    });
  }

  /**
   * Calls `input`, which delivers an event to the mesh state machine, and then performs all the
   * actions that the mesh has queued.
   */
  #deliverInput<T>(input: (mesh: Mesh, nowMs: number) => T): T | undefined {
    if (this.#isStopped) return undefined;
    const { mesh, clock } = this.#deps;
    const result = input(mesh, clock.nowMs());
    // This method can be re-entered, for example when a failed write closes a socket. The outer
    // call is then already performing actions, and will pick up the new ones.
    if (this.#isDrainingActions) return result;
    this.#isDrainingActions = true;
    this.#yieldAtMs = performance.now() + SEND_SLICE_MS;
    try {
      for (let action = mesh.pollAction(); action !== null; action = mesh.pollAction())
        this.#perform(action);
    } finally {
      this.#isDrainingActions = false;
    }
    this.#setTimer();
    return result;
  }

  #perform(action: MeshAction): void {
    const { mesh, tcp, log, onTargetsChanged } = this.#deps;
    if (this.#heldActions !== null && (action.type === 'write' || action.type === 'close')) {
      this.#heldActions.push(action);
      return;
    }
    switch (action.type) {
      case 'write':
        if (!tcp.write(action.connId, action.bytes)) mesh.handleBlocked(action.connId);
        else if (action.bytes.length >= LARGE_WRITE_BYTES || performance.now() >= this.#yieldAtMs)
          this.#pauseSending(action.connId);
        break;
      case 'close':
        if (!this.#joinClients.has(action.connId)) tcp.close(action.connId, action.graceful);
        break;
      case 'dial':
        tcp.dial(action);
        break;
      case 'probe':
        tcp.probeConnection(action.connId);
        break;
      case 'limit-unsent':
        tcp.limitUnsent(action.connId);
        break;
      case 'name-lost':
        this.#deps.onNameLost(action.holder);
        break;
      case 'key-revoked':
        this.#deps.onKeyRevoked();
        break;
      case 'members-changed':
        this.#deps.onMembersChanged();
        break;
      case 'targets-changed':
        try {
          onTargetsChanged(action.texts, action.neighbours);
        } catch (error) {
          log.warn('failed to save the list of configured peers', errorFields(error));
        }
    }
  }

  /**
   * Treats a socket as blocked until the next turn of the event loop. The kernel accepts megabytes,
   * so a new neighbour would otherwise be sent the state of a large network in a single turn.
   */
  #pauseSending(connId: number): void {
    this.#deps.mesh.handleBlocked(connId);
    setImmediate(() => this.#deliverInput((mesh, nowMs) => mesh.handleWritable(connId, nowMs)));
  }

  #setTimer(): void {
    clearTimeout(this.#timer);
    if (this.#isStopped) return;
    const { mesh, clock } = this.#deps;
    const atMs = mesh.nextTimeoutMs();
    if (atMs === Infinity) return;
    const sleepMs = Math.min(Math.max(0, atMs - clock.nowMs()), MAX_SLEEP_MS);
    const handleTimeout = (): void => this.#deliverInput((_, nowMs) => mesh.handleTimeout(nowMs));
    // Round the delay up, because a timer that fires early would have to be set again. Use
    // setImmediate so that pending socket data is read before timeouts are checked. Otherwise,
    // healthy peers would appear dead after this process has stalled.
    this.#timer = setTimeout(() => setImmediate(handleTimeout), Math.ceil(sleepMs));
  }
}
