/**
 * Runs the overlays of each connection side by side and chooses the one to use
 * (docs/reference/wire-protocol.md 9). All overlays that both ends support are prepared and
 * confirmed together. The connection is established as soon as one of them is, and ends when the
 * last one has failed. Overlays that carry only some of the frames count for neither.
 *
 *   commonOverlays -> prepare -> confirm -> (established | failed)* -> stop
 *
 * Overlays may report events synchronously or later; `pollAction` returns the results.
 */
import type { PeerName } from '../core/peer-name.js';
import { TokenBucket } from '../core/rate-limit.js';
import { decodeOverlayControl, encodeOverlayControl } from './control-message.js';
import {
  type ForwardingTables,
  OLD_STYLE_OVERLAY,
  type Overlay,
  type OverlayAttributes,
  type OverlayEvent,
  type OverlayPeering,
  type PairKey,
} from './overlay.js';

/** Old-style messages use the sub-tag as the message's tag; only these tags are free for it. */
const OLD_STYLE_TAGS: ReadonlySet<number> = new Set([1, 2, 3]);

export type OverlaySwitchAction =
  | {
      readonly type: 'send';
      readonly connId: number;
      readonly tag: number;
      readonly payload: Uint8Array;
    }
  /** The first overlay works, or works again after `held`. */
  | { readonly type: 'established'; readonly connId: number; readonly overlay: string }
  /** None works in both directions at present; they go on trying. */
  | { readonly type: 'held'; readonly connId: number; readonly reason: string }
  /** Frames take another overlay than before. */
  | {
      readonly type: 'switched';
      readonly connId: number;
      readonly overlay: string;
      /** Why not a better one; null: there is none. */
      readonly fault: string | null;
    }
  /** No overlay is left; the connection must end with this reason. */
  | {
      readonly type: 'exhausted';
      readonly connId: number;
      readonly code: string;
      readonly reason: string;
    }
  /** All overlays can open what is sealed with the key of this epoch. */
  | { readonly type: 'key-ready'; readonly connId: number; readonly epoch: number }
  /** See `OverlayEvent`. */
  | Extract<OverlayEvent, { type: 'seen' }>
  | PeerEvent;

/** About a peer that need not be a neighbour; passed on as it came. */
export type PeerEvent = Extract<
  OverlayEvent,
  { type: 'active' | 'pair-wanted' | 'pair-too-big' | 'branches-wanted' }
>;

/** The overlay in use, for status pages. */
export interface OverlayChoice {
  readonly overlay: string;
  /** Why this one was chosen; a sentence. */
  readonly reason: string;
  /** Why it is not the best one that we offer; null: it is. */
  readonly fault: string | null;
  readonly attributes: OverlayAttributes;
}

/**
 * Rate limit for overlay control messages of one peer: a burst, then one per 10 ms. A path MTU
 * search, the busiest legitimate use, needs about ten a second. Each message is forwarded to the
 * data plane's thread, and no peer may fill its queue.
 */
export const CONTROL_BURST = 256;
const CONTROL_INTERVAL_MS = 10;
/** The longest that any overlay knows has 66 bytes. */
export const MAX_CONTROL_BYTES = 1024;

interface Candidate {
  readonly overlay: Overlay;
  /** `held`: it has been established, or might be, and goes on trying. */
  state: 'prepared' | 'established' | 'held' | 'failed';
  /** Why it is held or has failed. */
  fault: string;
  attributes: OverlayAttributes;
  /** It has not answered `renewKey` yet. */
  awaitsKey: boolean;
}

interface Switched {
  readonly connId: number;
  /** In the order of our own list; the index is the `forwarderIndex` of control messages. */
  readonly candidates: readonly Candidate[];
  readonly oldStyle: boolean;
  readonly controlBudget: TokenBucket;
  /** Datagrams are sealed. */
  readonly hasKey: boolean;
  /** Of the key that overlays are being given; null: none. */
  newEpoch: number | null;
  established: boolean;
  exhausted: boolean;
  /** The overlay that frames took last; null: none so far. */
  used: string | null;
}

/**
 * The overlays that both ends support, in our order. In the original each end numbers them by its
 * own list, so all routers must use the same order, `fastdp sleeve` (C1).
 * @param theirs null if the peer announced none: it uses sleeve then.
 */
export function commonOverlays(
  ours: readonly string[],
  theirs: readonly string[] | null,
): readonly string[] {
  const accepted = theirs ?? [OLD_STYLE_OVERLAY];
  return ours.filter((name, index) => accepted.includes(name) && ours.indexOf(name) === index);
}

export class OverlaySwitch {
  readonly #overlays: readonly Overlay[];
  /** By connection id. BOUNDED by the admitted connections. */
  readonly #connections = new Map<number, Switched>();
  /** BOUNDED by the events of one call to an overlay: the owner polls after every input. */
  readonly #actions: OverlaySwitchAction[] = [];
  readonly #onPending: () => void;
  readonly #counters = {
    'overlay-control-too-often': 0,
    'overlay-control-unreadable': 0,
    'overlay-control-bad-index': 0,
    'overlay-control-after-failure': 0,
    'overlay-control-not-sendable': 0,
    'overlay-established': 0,
    'overlay-switched': 0,
    'overlay-held': 0,
    'overlay-failed': 0,
  };

  /** @param modules.onPending called after an event of an overlay: `pollAction` has new results. */
  constructor(modules: { readonly overlays: readonly Overlay[]; readonly onPending: () => void }) {
    this.#overlays = modules.overlays;
    this.#onPending = modules.onPending;
    for (const overlay of this.#overlays) {
      overlay.onEvent = (event) => {
        this.#handleEvent(overlay, event);
        this.#onPending();
      };
    }
  }

  /** The overlays that we announce, best first. */
  get names(): readonly string[] {
    return this.#overlays.map((overlay) => overlay.name);
  }

  /** By stable name. */
  get counters(): Readonly<Record<string, number>> {
    return this.#counters;
  }

  pollAction(): OverlaySwitchAction | null {
    return this.#actions.shift() ?? null;
  }

  /** @param theirs the overlays that the peer announced; null: none, use old-style messages. */
  prepare(peering: OverlayPeering, theirs: readonly string[] | null): void {
    const common = commonOverlays(this.names, theirs);
    const candidates = common.map(
      (name): Candidate => ({
        overlay: this.#overlays.find((overlay) => overlay.name === name) as Overlay,
        state: 'prepared',
        fault: '',
        attributes: {},
        awaitsKey: false,
      }),
    );
    const { connId } = peering;
    this.#connections.set(connId, {
      connId,
      candidates,
      oldStyle: theirs === null,
      controlBudget: new TokenBucket({ capacity: CONTROL_BURST, refillMs: CONTROL_INTERVAL_MS }, 0),
      hasKey: peering.sessionKey !== null,
      newEpoch: null,
      established: false,
      exhausted: false,
      used: null,
    });
    for (const { overlay } of candidates) {
      // Each overlay gets its own copy of the key, because each wipes it when it ends.
      overlay.prepare({ ...peering, sessionKey: peering.sessionKey?.slice() ?? null });
    }
  }

  confirm(connId: number): void {
    for (const { overlay, state } of this.#connections.get(connId)?.candidates ?? []) {
      if (state !== 'failed') overlay.confirm(connId);
    }
  }

  /**
   * Forwards a message with tag 1, 2, 3 or 7 to its overlay. If overlays were announced, the tag
   * has no meaning (C3). A message for an unknown overlay is counted and ignored; the original
   * crashes (C2).
   */
  handleControl(connId: number, tag: number, payload: Uint8Array, nowMs: number): void {
    const connection = this.#connections.get(connId);
    if (connection === undefined) return;
    if (!connection.controlBudget.tryTake(nowMs)) {
      this.#counters['overlay-control-too-often']++;
      return;
    }
    const isShort = payload.length <= MAX_CONTROL_BYTES;
    const message = isShort ? decodeOverlayControl(tag, payload, connection.oldStyle) : null;
    if (message === null) {
      this.#counters['overlay-control-unreadable']++;
      return;
    }
    const candidate = connection.candidates[message.forwarderIndex];
    if (candidate === undefined) this.#counters['overlay-control-bad-index']++;
    else if (candidate.state === 'failed') this.#counters['overlay-control-after-failure']++;
    else candidate.overlay.handleControl(connId, message.subTag, message.data);
  }

  /** `key-ready` follows. @param key of the session; secret, copied */
  renewKey(connId: number, epoch: number, key: Uint8Array): void {
    const connection = this.#connections.get(connId);
    if (connection === undefined) return;
    connection.newEpoch = epoch;
    const live = connection.candidates.filter(({ state }) => state !== 'failed');
    for (const candidate of live) {
      candidate.awaitsKey = connection.hasKey && candidate.overlay.renewKey !== undefined;
    }
    for (const { overlay, awaitsKey } of live) {
      if (awaitsKey) overlay.renewKey?.(connId, epoch, key.slice());
    }
    this.#noteKeys(connection);
  }

  /** The other end can open what is sealed with the new key. */
  useNewKey(connId: number): void {
    const { hasKey = false, candidates = [] } = this.#connections.get(connId) ?? {};
    for (const { overlay, state } of candidates) {
      if (hasKey && state !== 'failed') overlay.useNewKey?.(connId);
    }
  }

  stop(connId: number): void {
    const connection = this.#connections.get(connId);
    if (connection === undefined) return;
    this.#connections.delete(connId);
    for (const { overlay, state } of connection.candidates) {
      if (state !== 'failed') overlay.stop(connId);
    }
  }

  setForwarding(tables: ForwardingTables): void {
    for (const overlay of this.#overlays) overlay.setForwarding(tables);
  }

  setPairKey(peer: PeerName, key: PairKey): void {
    for (const overlay of this.#overlays) overlay.setPairKey?.(peer, key);
  }

  setPairMtu(peer: PeerName, mtu: number): void {
    for (const overlay of this.#overlays) overlay.setPairMtu?.(peer, mtu);
  }

  setBranches(source: PeerName, branches: ReadonlyMap<PeerName, PeerName>): void {
    for (const overlay of this.#overlays) overlay.setBranches?.(source, branches);
  }

  forgetPeer(peer: PeerName): void {
    for (const overlay of this.#overlays) overlay.forgetPeer(peer);
  }

  /** The overlay in use; null for unknown connections. */
  choice(connId: number): OverlayChoice | null {
    const connection = this.#connections.get(connId);
    if (connection === undefined) return null;
    const inUse = chosen(connection.candidates);
    if (inUse === undefined) return null;
    return {
      overlay: inUse.overlay.name,
      reason: explain(connection, inUse),
      fault: this.#faultOf(connection, inUse),
      attributes: { ...inUse.attributes, ...aboutLanes(connection.candidates) },
    };
  }

  #handleEvent(overlay: Overlay, event: OverlayEvent): void {
    if (!('connId' in event)) {
      this.#actions.push(event);
      return;
    }
    const connection = this.#connections.get(event.connId);
    const index = connection?.candidates.findIndex((other) => other.overlay === overlay) ?? -1;
    const candidate = connection?.candidates[index];
    // Events of another thread may still arrive after the end of the connection.
    if (connection === undefined || candidate === undefined || candidate.state === 'failed') return;
    switch (event.type) {
      case 'established':
        this.#establish(connection, candidate);
        break;
      case 'held':
        this.#hold(connection, candidate, event.reason);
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
      case 'seen':
        this.#actions.push(event);
        break;
      case 'path-in-doubt':
        for (const { overlay: other, state } of connection.candidates) {
          if (state !== 'failed') other.testPath?.(event.connId);
        }
        break;
      case 'failed':
        this.#fail(connection, candidate, event.code, event.reason);
    }
    this.#noteSwitch(connection);
  }

  #sharePathMtu({ connId, candidates }: Switched, from: Candidate, pathMtu?: number): void {
    if (pathMtu === undefined) return;
    for (const candidate of candidates) {
      if (candidate !== from && candidate.state !== 'failed') {
        candidate.overlay.setPathMtu?.(connId, pathMtu);
      }
    }
  }

  #noteKeys(connection: Switched): void {
    const { connId, newEpoch: epoch, candidates } = connection;
    const isAwaited = candidates.some(({ state, awaitsKey }) => state !== 'failed' && awaitsKey);
    if (epoch === null || isAwaited) return;
    connection.newEpoch = null;
    this.#actions.push({ type: 'key-ready', connId, epoch });
  }

  #noteSwitch(connection: Switched): void {
    const inUse = chosen(connection.candidates);
    if (inUse?.state !== 'established' || inUse.overlay.name === connection.used) return;
    const isFirst = connection.used === null;
    connection.used = inUse.overlay.name;
    if (isFirst) return;
    this.#counters['overlay-switched']++;
    const fault = this.#faultOf(connection, inUse);
    const { connId } = connection;
    this.#actions.push({ type: 'switched', connId, overlay: inUse.overlay.name, fault });
  }

  #faultOf({ candidates }: Switched, inUse: Candidate): string | null {
    const best = this.#overlays[0] as Overlay;
    if (inUse.overlay === best) return null;
    const candidate = candidates.find(({ overlay }) => overlay === best);
    if (candidate === undefined) return 'the other end does not offer it';
    return candidate.fault || 'no heartbeat so far';
  }

  #establish(connection: Switched, candidate: Candidate): void {
    candidate.state = 'established';
    if (connection.established || candidate.overlay.isPartial === true) return;
    connection.established = true;
    this.#counters['overlay-established']++;
    const { connId } = connection;
    this.#actions.push({ type: 'established', connId, overlay: candidate.overlay.name });
  }

  #hold(connection: Switched, candidate: Candidate, reason: string): void {
    candidate.state = 'held';
    candidate.fault = reason;
    this.#counters['overlay-held']++;
    const works = ({ state, overlay }: Candidate): boolean =>
      state === 'established' && overlay.isPartial !== true;
    if (candidate.overlay.isPartial === true || connection.candidates.some(works)) return;
    connection.established = false;
    this.#actions.push({ type: 'held', connId: connection.connId, reason });
  }

  #fail(connection: Switched, candidate: Candidate, code: string, reason: string): void {
    candidate.state = 'failed';
    candidate.fault = reason;
    this.#counters['overlay-failed']++;
    candidate.overlay.stop(connection.connId);
    this.#noteKeys(connection);
    const isWhole = ({ state, overlay }: Candidate): boolean =>
      state !== 'failed' && overlay.isPartial !== true;
    if (connection.exhausted || connection.candidates.some(isWhole)) return;
    connection.exhausted = true;
    this.#actions.push({ type: 'exhausted', connId: connection.connId, code, reason });
  }

  #send(connection: Switched, index: number, subTag: number, data: Uint8Array): void {
    const { connId, oldStyle } = connection;
    if (oldStyle && !OLD_STYLE_TAGS.has(subTag)) {
      this.#counters['overlay-control-not-sendable']++;
      return;
    }
    const tagged = encodeOverlayControl({ forwarderIndex: index, subTag, data }, oldStyle);
    this.#actions.push({ type: 'send', connId, ...tagged });
  }
}

/** The first established one in list order, else the first that may become it. */
function chosen(all: readonly Candidate[]): Candidate | undefined {
  const candidates = all.filter(({ overlay }) => overlay.isLane !== true);
  return (
    candidates.find(({ state }) => state === 'established') ??
    candidates.find(({ state }) => state === 'prepared') ??
    candidates.find(({ state }) => state !== 'failed')
  );
}

/** How many work, and the names of those whose datagrams don't arrive. */
function aboutLanes(candidates: readonly Candidate[]): OverlayAttributes {
  const namesOf = (wanted: Candidate['state']): string[] =>
    candidates.flatMap(({ overlay, state }) =>
      overlay.isLane === true && state === wanted ? overlay.name : [],
    );
  const [{ length: lanes }, blocked] = [namesOf('established'), namesOf('held').join(',')];
  return { ...(lanes > 0 && { lanes }), ...(blocked !== '' && { blocked }) };
}

function explain(connection: Switched, inUse: Candidate): string {
  const name = inUse.overlay.name;
  const faults = connection.candidates.flatMap(({ overlay, state, fault }) => {
    if (state === 'failed') return [`${overlay.name} failed: ${fault}`];
    return state === 'held' ? [`${overlay.name} does not work at present: ${fault}`] : [];
  });
  const suffix = faults.length === 0 ? '' : ` (${faults.join('; ')})`;
  if (inUse.state !== 'established') {
    return `${name} is preferred; no overlay has been confirmed yet${suffix}.`;
  }
  const better = connection.candidates
    .slice(0, connection.candidates.indexOf(inUse))
    .filter(({ state }) => state === 'prepared')
    .map(({ overlay }) => overlay.name);
  if (better.length > 0) {
    return `${name} works; ${better.join(', ')} is preferred but not confirmed yet${suffix}.`;
  }
  if (connection.oldStyle) return `${name} works; the peer announces no other overlay${suffix}.`;
  if (connection.candidates.length === 1)
    return `${name} is the only overlay that both ends support.`;
  return `${name} is the best overlay that works${suffix}.`;
}
