/**
 * Connects the mesh with sockets and the clock: passes network events to it, carries out the
 * actions that it returns, and keeps a timer for its next timeout.
 */
import { equalBytes } from '../../core/bytes.js';
import type { Clock } from '../../core/clock.js';
import { errorCode, errorText } from '../../core/errors.js';
import type { Logger } from '../../core/log.js';
import type { PeerName } from '../../core/peer-name.js';
import type { Mesh } from '../mesh.js';
import type { MeshAction } from '../mesh-types.js';
import type { ConnectItem } from '../peer/direct-peers.js';
import type { NameHolder } from '../peer/duplicate-peer-name.js';
import type { KnownPeer } from '../peer/known-neighbours.js';
import type { MeshStatus } from '../status.js';
import type { Tcp } from './tcp.js';

/** Longest timer; setTimeout is limited to 2^31 ms. */
const MAX_SLEEP_MS = 60_000;
/** How long a clean shutdown waits for sockets to close. */
const STOP_GRACE_MS = 2_000;

export interface MeshRunnerModules {
  readonly mesh: Mesh;
  readonly tcp: Tcp;
  readonly clock: Clock;
  readonly log: Logger;
  /** Another host keeps our peer name. The mesh has stopped. */
  readonly onNameLost: (holder: NameHolder) => void;
  readonly onMembersChanged: () => void;
  /** Direct peers or neighbours changed and should be saved for the next start. */
  readonly onTargetsChanged: (texts: readonly string[], neighbours: readonly KnownPeer[]) => void;
}

/** A caller on the mesh's port that is no router and speaks another protocol. */
export interface Guest {
  handleBytes(chunk: Uint8Array): void;
  handleClosed(): void;
}

export interface GuestConnection {
  /** `ip:port` */
  readonly remoteAddr: string;
  write(bytes: Uint8Array): void;
  /** Sends what is pending first. */
  close(): void;
}

export interface GuestProtocol {
  /** What such a caller sends first. */
  readonly greeting: Uint8Array;
  readonly open: (connection: GuestConnection) => Guest;
}

export class MeshRunner {
  readonly #modules: MeshRunnerModules;
  #guestProtocol: GuestProtocol | null = null;
  /** Inbound connections that have sent nothing, by id. BOUNDED like the sockets. */
  readonly #silent = new Map<number, string>();
  /** By connection id. BOUNDED by the protocol, which closes connections beyond its limit. */
  readonly #guests = new Map<number, Guest>();
  /** BOUNDED by the components of this program. */
  readonly #moreCounters: (() => Readonly<Record<string, number>>)[] = [];
  #timer: NodeJS.Timeout | null = null;
  #pumping = false;
  #scheduled = false;
  #stopped = false;

  constructor(modules: MeshRunnerModules) {
    this.#modules = modules;
  }

  /** Starts listening. @throws {WeaveError} e.g. `tcp-eaddrinuse` */
  async start(): Promise<void> {
    const { mesh, tcp, clock } = this.#modules;
    mesh.onPending = () => this.#schedule();
    await tcp.listen({
      onAccepted: (socket) => {
        this.#silent.set(socket.connId, socket.remoteAddr);
        this.#run(() => mesh.handleAccepted(socket, clock.nowMs()));
      },
      onDialed: (socket, direct) =>
        this.#run(() => mesh.handleDialed(socket, direct, clock.nowMs())),
      onDialFailed: (target, failure, address) =>
        this.#run(() => mesh.handleDialFailed(target, failure, clock.nowMs(), address)),
      onBytes: (connId, chunk) => {
        const guest = this.#guests.get(connId) ?? this.#welcome(connId, chunk);
        if (guest !== null) guest.handleBytes(chunk);
        else this.#run(() => this.#takeBytes(connId, chunk));
      },
      onWritable: (connId) => this.#run(() => mesh.handleWritable(connId, clock.nowMs())),
      onClosed: (connId, error) => {
        this.#silent.delete(connId);
        const guest = this.#guests.get(connId);
        this.#guests.delete(connId);
        if (guest !== undefined) guest.handleClosed();
        else this.#run(() => mesh.handleSocketClosed(connId, error, clock.nowMs()));
      },
    });
    this.#run(() => mesh.start(clock.nowMs()));
  }

  /** @param items results of `resolveTarget` */
  connect(items: readonly ConnectItem[], replace: boolean): void {
    const { mesh, clock } = this.#modules;
    this.#run(() => mesh.connect(items, replace, clock.nowMs()));
  }

  forget(texts: readonly string[]): void {
    const { mesh, clock } = this.#modules;
    this.#run(() => mesh.forget(texts, clock.nowMs()));
  }

  /** See `Mesh.removePeer`. */
  removePeer(peer: PeerName): boolean {
    const { mesh, clock } = this.#modules;
    let wasCalled = false;
    this.#run(() => {
      wasCalled = mesh.removePeer(peer, clock.nowMs());
    });
    return wasCalled;
  }

  /** See `Mesh.leave`. */
  leave(): void {
    this.#modules.mesh.leave();
  }

  /** Addresses, routes or links of this host have changed. @param lost addresses it had */
  handleNetworkChange(lost: ReadonlySet<string>): void {
    const { mesh, tcp, clock } = this.#modules;
    tcp.abortDials();
    this.#run(() => mesh.handleNetworkChange(lost, tcp.rerouted(), clock.nowMs()));
  }

  /** See `Mesh.rename`. */
  rename(nickname: string): void {
    const { mesh, clock } = this.#modules;
    this.#run(() => mesh.rename(nickname, clock.nowMs()));
  }

  /** See `Mesh.handleCopied`. */
  handleCopied(): void {
    const { mesh, tcp, clock } = this.#modules;
    tcp.abortDials();
    this.#run(() => mesh.handleCopied(clock.nowMs()));
  }

  canReach(peer: PeerName): boolean {
    return this.#modules.mesh.canReach(peer);
  }

  isGoneForGood(peer: PeerName): boolean {
    return this.#modules.mesh.isGoneForGood(peer);
  }

  /** Serves callers that send this greeting instead of a router's. To be called once. */
  acceptGuests(protocol: GuestProtocol): void {
    this.#guestProtocol = protocol;
  }

  /** Adds counters of a component outside of the mesh to its status. */
  addCounters(source: () => Readonly<Record<string, number>>): void {
    this.#moreCounters.push(source);
  }

  status(): MeshStatus {
    const { mesh, clock } = this.#modules;
    const status = mesh.status(clock.nowMs(), clock.wallMs());
    const counters = this.#moreCounters.map((source) => source());
    return { ...status, counters: Object.assign({}, status.counters, ...counters) };
  }

  /** Ends all sessions cleanly and closes the listener. The runner cannot be started again. */
  async stop(): Promise<void> {
    if (this.#stopped) return;
    const { mesh, tcp, clock } = this.#modules;
    tcp.stopListening();
    this.#run(() => mesh.stop(clock.nowMs()));
    this.#stopped = true;
    if (this.#timer !== null) clearTimeout(this.#timer);
    let grace: NodeJS.Timeout | undefined;
    const late = new Promise<void>((resolve) => {
      grace = setTimeout(resolve, STOP_GRACE_MS);
    });
    await Promise.race([tcp.shutDown(), late]);
    clearTimeout(grace);
  }

  /** Whatever a peer sends, a fault of ours must not end more than its own connection. */
  #takeBytes(connId: number, chunk: Uint8Array): void {
    const { mesh, clock, log } = this.#modules;
    try {
      mesh.handleBytes(connId, chunk, clock.nowMs());
    } catch (error) {
      const stack = error instanceof Error ? error.stack : undefined;
      const fields = { connId, code: errorCode(error), error: errorText(error), stack };
      log.error('internal error while handling a message; closing the connection', fields);
      mesh.handleFault(connId, clock.nowMs());
    }
  }

  /** @returns null for a router, and for everything that is not the first chunk of a caller. */
  #welcome(connId: number, chunk: Uint8Array): Guest | null {
    const remoteAddr = this.#silent.get(connId);
    const protocol = this.#guestProtocol;
    if (remoteAddr === undefined) return null;
    this.#silent.delete(connId);
    if (protocol === null) return null;
    const { greeting, open } = protocol;
    if (!equalBytes(chunk.subarray(0, greeting.length), greeting)) return null;
    const { mesh, tcp, clock } = this.#modules;
    const guest = open({
      remoteAddr,
      write: (bytes) => void tcp.write(connId, bytes),
      close: () => tcp.close(connId, true),
    });
    this.#guests.set(connId, guest);
    // #perform keeps the socket open.
    this.#run(() => mesh.handleGuest(connId, clock.nowMs()));
    return guest;
  }

  /** Polls the mesh later in this turn of the event loop, once for all events until then. */
  #schedule(): void {
    if (this.#scheduled || this.#pumping) return;
    this.#scheduled = true;
    setImmediate(() => {
      this.#scheduled = false;
      this.#run(() => this.#modules.mesh.handlePending(this.#modules.clock.nowMs()));
    });
  }

  /** Passes one input to the mesh and carries out all resulting actions. */
  #run(input: () => void): void {
    if (this.#stopped) return;
    input();
    // An action may cause another input, e.g. a failed write. The loop below is running then.
    if (this.#pumping) return;
    this.#pumping = true;
    try {
      for (let action = this.#poll(); action !== null; action = this.#poll()) this.#perform(action);
    } finally {
      this.#pumping = false;
    }
    this.#setTimer();
  }

  #poll(): MeshAction | null {
    return this.#modules.mesh.pollAction();
  }

  #perform(action: MeshAction): void {
    const { mesh, tcp, log, onTargetsChanged } = this.#modules;
    switch (action.type) {
      case 'write':
        if (!tcp.write(action.connId, action.bytes)) mesh.handleBlocked(action.connId);
        break;
      case 'close':
        if (!this.#guests.has(action.connId)) tcp.close(action.connId, action.graceful);
        break;
      case 'dial':
        tcp.dial(action);
        break;
      case 'probe':
        tcp.probe(action.connId);
        break;
      case 'name-lost':
        this.#modules.onNameLost(action.holder);
        break;
      case 'members-changed':
        this.#modules.onMembersChanged();
        break;
      case 'targets-changed':
        try {
          onTargetsChanged(action.texts, action.neighbours);
        } catch (error) {
          const fields = { code: errorCode(error), error: errorText(error) };
          log.warn('cannot save the list of direct peers', fields);
        }
    }
  }

  #setTimer(): void {
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#timer = null;
    if (this.#stopped) return;
    const { mesh, clock } = this.#modules;
    const next = mesh.nextTimeout();
    if (next === null) return;
    const sleepMs = Math.min(Math.max(0, next.atMs - clock.nowMs()), MAX_SLEEP_MS);
    const handleTimeout = (): void => this.#run(() => mesh.handleTimeout(clock.nowMs()));
    // Rounded up, because a timer that fires early would have to be set again. After a pause of
    // this process, what peers have sent meanwhile is read first: otherwise all would seem silent.
    this.#timer = setTimeout(() => setImmediate(handleTimeout), Math.ceil(sleepMs));
  }
}
