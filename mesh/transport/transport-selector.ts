/**
 * Runs a connection's overlay transports (such as fastdp and sleeve) in parallel and selects the
 * one to use (spec/weave-net-2/wire-protocol.md 9). All transports that both ends support are
 * started at the same time. The connection is established as soon as one transport works, and
 * closes when all have failed. A partial transport is one that can carry only some of the frames.
 * It can neither establish a connection nor keep one open.
 *
 *   findSharedTransports -> prepare -> confirm -> (established | failed)* -> stop
 *
 * Transports may report events synchronously or later. `pollAction` returns the results.
 */
import type { Endpoint } from '../../lib/core/ip.ts';
import { MAX_DATAGRAM_BYTES } from '../../lib/core/limits.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import { decodeOverlayControl, encodeOverlayControl } from '../gossip/control-message.ts';
import type {
  ForwardingTables,
  OverlayTransport,
  PairKey,
  TransportAttributes,
  TransportConnectionParams,
  TransportEvent,
} from './overlay-transport.ts';

export type TransportSelectorAction =
  | {
      readonly type: 'send';
      readonly connId: number;
      readonly payload: Uint8Array;
    }
  /**
   * A transport has started working for this connection, either for the first time or after an
   * outage, or has moved between UDP and TCP. `udpFault` is set while it works only over TCP.
   */
  | {
      readonly type: 'established';
      readonly connId: number;
      readonly overlay: string;
      readonly udpFault?: string;
    }
  /** No overlay transport currently works in both directions. The transports keep retrying. */
  | { readonly type: 'held'; readonly connId: number; readonly reason: string }
  /** Traffic has moved to a different overlay transport. */
  | {
      readonly type: 'switched';
      readonly connId: number;
      readonly overlay: string;
      /** Why the preferred overlay transport is not in use, or null if it is. */
      readonly fault: string | null;
    }
  /** All overlay transports have failed, and the connection must be closed with this reason. */
  | {
      readonly type: 'exhausted';
      readonly connId: number;
      readonly code: string;
      readonly reason: string;
    }
  /**
   * All transports of the connection have installed the new session key and can decrypt with it.
   * `epoch` is the key's sequence number.
   */
  | { readonly type: 'key-ready'; readonly connId: number; readonly epoch: number }
  | Extract<TransportEvent, { type: 'cost' | 'datagram' | 'moved' | 'seen' }>
  | TransportPeerEvent;

/**
 * A transport event about a peer that is not necessarily a neighbour. It is forwarded unchanged.
 */
export type TransportPeerEvent = Extract<
  TransportEvent,
  {
    type:
      | 'active'
      | 'unanswered'
      | 'pair-wanted'
      | 'pair-too-big'
      | 'branches-wanted'
      | 'stream-datagram';
  }
>;

/** The overlay transport that a connection is using, for status output. */
export interface SelectedTransport {
  readonly transportName: string;
  /** A sentence that explains why this overlay transport was chosen. */
  readonly reason: string;
  /** Why the preferred overlay transport is not in use, or null if it is. */
  readonly fallbackReason: string | null;
  /** Whether the preferred transport is unused only because its heartbeats do not get through. */
  readonly isPreferredSilent: boolean;
  readonly attributes: TransportAttributes;
}

/** The way that frames take to a peer, as far as this host can see it. */
export interface DataPath {
  /** An identifier that is the same whenever traffic returns to this path. */
  readonly name: string;
  /** A value that changes whenever traffic may have left the path, however briefly. */
  readonly version: string;
  /** Whether traffic will leave this path as soon as a better one works. */
  readonly isFallback: boolean;
}

/**
 * The burst size of the per-peer rate limit on transport control messages. The limit stops a peer
 * from filling the data plane thread's queue. After a burst, one message is allowed every 10 ms.
 * That is ten times the rate that path MTU discovery needs.
 */
export const OVERLAY_CONTROL_MESSAGE_BURST = 256;
const CONTROL_INTERVAL_MS = 10;
/** Maximum size of a transport control message. The longest valid message is 66 bytes. */
export const MAX_OVERLAY_CONTROL_MESSAGE_BYTES = 1024;
const PATH_EVENTS = new Set<TransportEvent['type']>(['established', 'held', 'failed', 'moved']);

interface TransportCandidate {
  readonly transport: OverlayTransport;
  /**
   * The overlay transport's state. `held` means that it is not working at the moment but keeps
   * retrying.
   */
  state: 'prepared' | 'established' | 'held' | 'failed';
  /** A message that explains why the transport has failed or is temporarily not working. */
  error: string;
  attributes: TransportAttributes;
  /** Whether the transport has not yet acknowledged the key passed to `renewKey`. */
  awaitsKey: boolean;
  /** Whether the transport's datagrams travelled over TCP when it was last established. */
  isOverTcp: boolean;
}

interface ConnectionTransports {
  readonly connId: number;
  /**
   * The transports that both ends support, in local preference order. Control messages refer to
   * them by index.
   */
  readonly candidates: readonly TransportCandidate[];
  readonly controlBudget: TokenBucket;
  /** Whether datagrams are encrypted. */
  readonly isEncrypted: boolean;
  /**
   * The sequence number (epoch) of the new session key that the transports are installing, or null
   * if no rekey is in progress.
   */
  newEpoch: number | null;
  isEstablished: boolean;
  /** Why datagrams travel over TCP, or undefined if they use UDP. */
  udpFault: string | undefined;
  haveAllFailed: boolean;
  /** The name of the most recently used overlay transport, or null if none has been used. */
  lastUsedTransport: string | null;
  /** The number of times that a transport has come up, gone down or changed its endpoint. */
  pathChanges: number;
}

/**
 * Returns the data transports that both ends support, in this router's order of preference.
 *
 * All routers must list their transports in the same order, `fastdp sleeve`. Control messages
 * identify a transport by its index, and each Weave Net 2 router computes that index from its own
 * list (wire-protocol.md C1).
 */
export function findSharedTransports(
  localOverlays: readonly string[],
  peerOverlays: readonly string[],
): readonly string[] {
  return localOverlays.filter(
    (name, index) => peerOverlays.includes(name) && localOverlays.indexOf(name) === index,
  );
}

export class TransportSelector {
  readonly #transports: readonly OverlayTransport[];
  /**
   * Overlay transport state by connection ID. The size of the map is limited by the number of
   * admitted connections.
   */
  readonly #connections = new Map<number, ConnectionTransports>();
  /**
   * Actions that are waiting to be returned by `pollAction`. The queue stays short, because the
   * caller drains it after every event.
   */
  readonly #actions: TransportSelectorAction[] = [];
  readonly counters = {
    'overlay-control-too-often': 0,
    'overlay-control-unreadable': 0,
    'overlay-control-bad-index': 0,
    'overlay-control-after-failure': 0,
    'overlay-established': 0,
    'overlay-switched': 0,
    'overlay-held': 0,
    'overlay-failed': 0,
  };

  /**
   * Subscribes to the overlay transports' events. `onPending` is called whenever `pollAction` may
   * have new results.
   */
  constructor(deps: {
    readonly overlays: readonly OverlayTransport[];
    readonly onPending: () => void;
  }) {
    this.#transports = deps.overlays;
    for (const overlay of this.#transports) {
      overlay.onEvent = (event) => {
        this.#handleEvent(overlay, event);
        deps.onPending();
      };
    }
  }

  /** Names of the overlay transports that this router announces, in order of preference. */
  get transportNames(): readonly string[] {
    return this.#transports.map((overlay) => overlay.name);
  }

  pollAction(): TransportSelectorAction | null {
    return this.#actions.shift() ?? null;
  }

  /**
   * Prepares every transport that both ends of a new connection support.
   * @param peerOverlays The transports that the peer announced.
   */
  prepare(peering: TransportConnectionParams, peerOverlays: readonly string[]): void {
    const common = findSharedTransports(this.transportNames, peerOverlays);
    const candidates = common.map(
      (name): TransportCandidate => ({
        transport: this.#transports.find((overlay) => overlay.name === name) as OverlayTransport,
        state: 'prepared',
        error: '',
        attributes: {},
        awaitsKey: false,
        isOverTcp: false,
      }),
    );
    const { connId } = peering;
    this.#connections.set(connId, {
      connId,
      candidates,
      controlBudget: new TokenBucket(
        { capacity: OVERLAY_CONTROL_MESSAGE_BURST, refillMs: CONTROL_INTERVAL_MS },
        0,
      ),
      isEncrypted: peering.sessionKey !== null,
      newEpoch: null,
      isEstablished: false,
      udpFault: undefined,
      haveAllFailed: false,
      lastUsedTransport: null,
      pathChanges: 0,
    });
    for (const { transport: overlay } of candidates) {
      // Each overlay transport gets its own copy of the key, because transports wipe their key when
      // they stop.
      overlay.prepare({ ...peering, sessionKey: peering.sessionKey?.slice() ?? null });
    }
  }

  confirm(connId: number): void {
    for (const transport of liveTransports(this.#connections.get(connId)))
      transport.confirm(connId);
  }

  /**
   * Passes a control message from the peer to the transport that it is addressed to. A message for
   * an unknown transport is counted and dropped, whereas Weave Net 2 would crash (wire-protocol.md
   * C2).
   */
  handleControl(connId: number, payload: Uint8Array, nowMs: number): void {
    const connection = this.#connections.get(connId);
    if (connection === undefined) return;
    if (!connection.controlBudget.tryTake(nowMs)) {
      this.counters['overlay-control-too-often']++;
      return;
    }
    const isShort = payload.length <= MAX_OVERLAY_CONTROL_MESSAGE_BYTES;
    const message = isShort ? decodeOverlayControl(payload) : null;
    if (message === null) {
      this.counters['overlay-control-unreadable']++;
      return;
    }
    const candidate = connection.candidates[message.forwarderIndex];
    if (candidate === undefined) this.counters['overlay-control-bad-index']++;
    else if (candidate.state === 'failed') this.counters['overlay-control-after-failure']++;
    else candidate.transport.handleControl(connId, message.subTag, message.data);
  }

  /** Passes on a datagram that arrived over TCP. An oversized datagram is counted and dropped. */
  handleDatagram(connId: number, datagram: Uint8Array): void {
    if (datagram.length > MAX_DATAGRAM_BYTES) {
      this.counters['overlay-control-unreadable']++;
      return;
    }
    for (const overlay of this.#transports) overlay.handleDatagram?.(connId, datagram);
  }

  /**
   * Gives a copy of a new session key to each overlay transport. A `key-ready` action follows once
   * all have installed it.
   */
  renewKey(connId: number, epoch: number, key: Uint8Array): void {
    const connection = this.#connections.get(connId);
    if (connection === undefined) return;
    connection.newEpoch = epoch;
    const live = connection.candidates.filter(({ state }) => state !== 'failed');
    for (const candidate of live) {
      candidate.awaitsKey = connection.isEncrypted && candidate.transport.renewKey !== undefined;
    }
    for (const { transport, awaitsKey } of live) {
      if (awaitsKey) transport.renewKey?.(connId, epoch, key.slice());
    }
    this.#noteKeys(connection);
  }

  /**
   * Makes the overlay transports encrypt with the new key. Call this once the peer has installed
   * that key.
   */
  useNewKey(connId: number): void {
    const connection = this.#connections.get(connId);
    if (!connection?.isEncrypted) return;
    for (const transport of liveTransports(connection)) transport.useNewKey?.(connId);
  }

  /** Moves a connection's datagrams to TCP, and stops the transports that can only use UDP. */
  forceTcp(connId: number): void {
    const connection = this.#connections.get(connId);
    if (connection === undefined) return;
    for (const candidate of connection.candidates) {
      if (candidate.state === 'failed') continue;
      if (candidate.transport.forceTcp !== undefined) candidate.transport.forceTcp(connId);
      else {
        candidate.state = 'failed';
        candidate.error = 'TCP is forced';
        candidate.transport.stop(connId, true);
      }
    }
    this.#noteKeys(connection);
  }

  /** Suspends the transport in use, so that the connection falls back to the next, or to TCP. */
  suspend(connId: number, durationMs: number): void {
    const candidates = this.#connections.get(connId)?.candidates ?? [];
    selectOverlay(candidates)?.transport.suspend?.(connId, durationMs);
  }

  /** Makes every transport of a connection check that its path still works. */
  testPath(connId: number, isTcpLost?: boolean): void {
    for (const transport of liveTransports(this.#connections.get(connId)))
      transport.testPath?.(connId, isTcpLost);
  }

  setEndpoints(connId: number, endpoints: readonly Endpoint[]): void {
    for (const transport of this.#transports) transport.setEndpoints?.(connId, endpoints);
  }

  stop(connId: number, isFinal = false): void {
    const connection = this.#connections.get(connId);
    if (connection === undefined) return;
    this.#connections.delete(connId);
    for (const transport of liveTransports(connection)) transport.stop(connId, isFinal);
  }

  setForwarding(tables: ForwardingTables): void {
    for (const overlay of this.#transports) overlay.setForwarding(tables);
  }

  setPairKey(peer: PeerName, key: PairKey): void {
    for (const overlay of this.#transports) overlay.setPairKey?.(peer, key);
  }

  setPairMtu(peer: PeerName, mtu: number): void {
    for (const overlay of this.#transports) overlay.setPairMtu?.(peer, mtu);
  }

  setBranches(source: PeerName, branches: ReadonlyMap<PeerName, PeerName>): void {
    for (const overlay of this.#transports) overlay.setBranches?.(source, branches);
  }

  setStreamAliases(aliases: readonly number[]): void {
    for (const overlay of this.#transports) overlay.setStreamAliases?.(aliases);
  }

  sendStreamDatagram(to: Endpoint, datagram: Uint8Array): void {
    for (const overlay of this.#transports) overlay.sendStreamDatagram?.(to, datagram);
  }

  forgetPeer(peer: PeerName): void {
    for (const overlay of this.#transports) overlay.forgetPeer(peer);
  }

  /**
   * Returns the overlay transport in use, or null if the connection is unknown or has no usable
   * transport.
   */
  selectedTransport(connId: number): SelectedTransport | null {
    const connection = this.#connections.get(connId);
    if (connection === undefined) return null;
    const inUse = selectOverlay(connection.candidates);
    if (inUse === undefined) return null;
    const preferred = connection.candidates.find(
      ({ transport }) => transport === this.#transports[0],
    );
    return {
      transportName: inUse.transport.name,
      reason: explainChoice(connection, inUse),
      fallbackReason: this.#fallbackReason(connection, inUse),
      isPreferredSilent:
        preferred !== inUse && (preferred?.state === 'prepared' || preferred?.state === 'held'),
      attributes: { ...inUse.attributes, ...laneAttributes(connection.candidates) },
    };
  }

  /** Describes the transports that carry a connection's frames. Returns null if it is unknown. */
  pathOf(connId: number): DataPath | null {
    const connection = this.#connections.get(connId);
    if (connection === undefined) return null;
    const live = connection.candidates.filter(({ state }) => state !== 'failed');
    return {
      name: live
        .filter(({ state }) => state === 'established')
        .map(({ transport, isOverTcp }) => `${transport.name}${isOverTcp ? ' over TCP' : ''}`)
        .join(', '),
      version: `${connId}/${connection.pathChanges}`,
      isFallback: live.some(({ state, isOverTcp }) => state !== 'established' || isOverTcp),
    };
  }

  #handleEvent(overlay: OverlayTransport, event: TransportEvent): void {
    if (!('connId' in event)) {
      this.#actions.push(event);
      return;
    }
    const connection = this.#connections.get(event.connId);
    const index = connection?.candidates.findIndex((other) => other.transport === overlay) ?? -1;
    const candidate = connection?.candidates[index];
    // Events from the data plane thread may still arrive after the connection has closed.
    if (connection === undefined || candidate === undefined || candidate.state === 'failed') return;
    if (PATH_EVENTS.has(event.type)) connection.pathChanges += 1;
    switch (event.type) {
      case 'established':
        this.#markEstablished(connection, candidate, event.udpFault);
        break;
      case 'held':
        this.#markHeld(connection, candidate, event.reason);
        break;
      case 'control':
        this.#send(connection, index, event.subTag, event.data);
        break;
      case 'attributes':
        candidate.attributes = event.attributes;
        this.#sharePathMtu(connection, candidate, event.pathMtu);
        break;
      case 'key-ready':
        candidate.awaitsKey = event.epoch !== connection.newEpoch;
        this.#noteKeys(connection);
        break;
      case 'datagram':
      case 'moved':
      case 'seen':
      case 'cost':
        this.#actions.push(event);
        break;
      case 'traffic':
        for (const other of liveTransports(connection))
          other.noteTraffic?.(event.connId, event.traffic);
        break;
      case 'path-in-doubt':
        this.testPath(event.connId);
        break;
      case 'failed':
        this.#markFailed(connection, candidate, event.code, event.reason);
    }
    this.#noteSwitch(connection);
  }

  #sharePathMtu(
    { connId, candidates }: ConnectionTransports,
    from: TransportCandidate,
    pathMtu?: number,
  ): void {
    if (pathMtu === undefined) return;
    for (const candidate of candidates) {
      if (candidate !== from && candidate.state !== 'failed') {
        candidate.transport.setPathMtu?.(connId, pathMtu);
      }
    }
  }

  #noteKeys(connection: ConnectionTransports): void {
    const { connId, newEpoch: epoch, candidates } = connection;
    const isAwaited = candidates.some(({ state, awaitsKey }) => state !== 'failed' && awaitsKey);
    if (epoch === null || isAwaited) return;
    connection.newEpoch = null;
    this.#actions.push({ type: 'key-ready', connId, epoch });
  }

  #noteSwitch(connection: ConnectionTransports): void {
    const inUse = selectOverlay(connection.candidates);
    if (inUse?.state !== 'established' || inUse.transport.name === connection.lastUsedTransport)
      return;
    const isFirst = connection.lastUsedTransport === null;
    connection.lastUsedTransport = inUse.transport.name;
    if (isFirst) return;
    this.counters['overlay-switched']++;
    const fault = this.#fallbackReason(connection, inUse);
    const { connId } = connection;
    this.#actions.push({ type: 'switched', connId, overlay: inUse.transport.name, fault });
  }

  #fallbackReason({ candidates }: ConnectionTransports, inUse: TransportCandidate): string | null {
    const best = this.#transports[0] as OverlayTransport;
    if (inUse.transport === best) return null;
    const candidate = candidates.find(({ transport: overlay }) => overlay === best);
    if (candidate === undefined) return 'the peer does not support this transport';
    return candidate.error || 'no heartbeat received yet';
  }

  #markEstablished(
    connection: ConnectionTransports,
    candidate: TransportCandidate,
    udpFault?: string,
  ): void {
    candidate.state = 'established';
    candidate.isOverTcp = udpFault !== undefined;
    if (candidate.transport.isPartial === true) return;
    if (!connection.isEstablished) this.counters['overlay-established']++;
    else if (udpFault === connection.udpFault) return;
    connection.isEstablished = true;
    connection.udpFault = udpFault;
    const { connId } = connection;
    this.#actions.push({
      type: 'established',
      connId,
      overlay: candidate.transport.name,
      ...(udpFault !== undefined && { udpFault }),
    });
  }

  #markHeld(connection: ConnectionTransports, candidate: TransportCandidate, reason: string): void {
    candidate.state = 'held';
    candidate.error = reason;
    this.counters['overlay-held']++;
    const works = ({ state, transport }: TransportCandidate): boolean =>
      state === 'established' && transport.isPartial !== true;
    if (candidate.transport.isPartial === true || connection.candidates.some(works)) return;
    connection.isEstablished = false;
    this.#actions.push({ type: 'held', connId: connection.connId, reason });
  }

  #markFailed(
    connection: ConnectionTransports,
    candidate: TransportCandidate,
    code: string,
    reason: string,
  ): void {
    candidate.state = 'failed';
    candidate.error = reason;
    this.counters['overlay-failed']++;
    candidate.transport.stop(connection.connId);
    this.#noteKeys(connection);
    const isWhole = ({ state, transport }: TransportCandidate): boolean =>
      state !== 'failed' && transport.isPartial !== true;
    if (connection.haveAllFailed || connection.candidates.some(isWhole)) return;
    connection.haveAllFailed = true;
    this.#actions.push({ type: 'exhausted', connId: connection.connId, code, reason });
  }

  #send({ connId }: ConnectionTransports, index: number, subTag: number, data: Uint8Array): void {
    const payload = encodeOverlayControl({ forwarderIndex: index, subTag, data });
    this.#actions.push({ type: 'send', connId, payload });
  }
}

/**
 * Returns the first established overlay transport, or else the first transport that could still be
 * established.
 */
function selectOverlay(all: readonly TransportCandidate[]): TransportCandidate | undefined {
  const candidates = all.filter(({ transport }) => transport.isLane !== true);
  return (
    candidates.find(({ state }) => state === 'established') ??
    candidates.find(({ state }) => state === 'prepared') ??
    candidates.find(({ state }) => state !== 'failed')
  );
}

/**
 * Returns status attributes for a connection's lanes. A lane is an additional data plane thread
 * that carries a share of the traffic. The attributes give the number of working lanes and the
 * names of the blocked lanes.
 */
function laneAttributes(candidates: readonly TransportCandidate[]): TransportAttributes {
  const namesOf = (wanted: TransportCandidate['state']): string[] =>
    candidates.flatMap(({ transport, state }) =>
      transport.isLane === true && state === wanted ? transport.name : [],
    );
  const lanes = namesOf('established').length;
  const blocked = namesOf('held').join(',');
  return { ...(lanes > 0 && { lanes }), ...(blocked !== '' && { blocked }) };
}

function explainChoice(connection: ConnectionTransports, inUse: TransportCandidate): string {
  const name = inUse.transport.name;
  const problems = connection.candidates.flatMap(({ transport: overlay, state, error }) => {
    if (state === 'failed') return [`${overlay.name} failed: ${error}`];
    return state === 'held' ? [`${overlay.name} is currently not working: ${error}`] : [];
  });
  const suffix = problems.length === 0 ? '' : ` (${problems.join('; ')})`;
  if (inUse.state !== 'established') {
    return `${name} is the preferred transport, but no transport is working yet${suffix}.`;
  }
  const better = connection.candidates
    .slice(0, connection.candidates.indexOf(inUse))
    .filter(({ state }) => state === 'prepared')
    .map(({ transport: overlay }) => overlay.name);
  if (better.length > 0) {
    return `${name} is in use because the preferred transport, ${better.join(', ')}, is not working yet${suffix}.`;
  }
  if (connection.candidates.length === 1)
    return `${name} is the only transport that both ends support.`;
  return `${name} is the best working transport${suffix}.`;
}

/** Yields the transports of a connection that have not failed. */
function* liveTransports(connection?: ConnectionTransports): Iterable<OverlayTransport> {
  for (const { transport, state } of connection?.candidates ?? [])
    if (state !== 'failed') yield transport;
}
