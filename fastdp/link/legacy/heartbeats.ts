/**
 * Whether a router of Weave Net 2 can be reached.
 * Source: docs/reference/wire-protocol.md 10.1, 10.6.
 *
 * It answers the first heartbeat over the control connection, and believes in the path from then on
 * while heartbeats arrive. While frames flow and it is silent, path tests show whether ours still
 * arrive; whether its own do can be told only by its heartbeats, every ten seconds.
 */
import { earliest, type Timeout } from '../../../core/clock.js';
import type { SocketAddress, Way } from '../../../core/socket-address.js';
import {
  type Contact,
  type ContactAction,
  ContactFrame,
  type ContactOptions,
  ControlTag,
  explainSilence,
  WATCH_MS,
} from '../contact-interface.js';

const FAST_HEARTBEAT_MS = 500;
/** Delays after the first heartbeats, see path-failover.ts. */
const FIRST_WAITS_MS = [40, 80, 160];
export const SLOW_HEARTBEAT_MS = 10_000;
/** So many heartbeats in quick succession mean that it has not got our answer to them. */
const UNANSWERED = 8;
/** Two heartbeats are missing, and the third is late. */
const SILENT_MS = 2.5 * SLOW_HEARTBEAT_MS;
/** Its control connection may be busy. */
const TEST_ANSWER_MS = 1_000;

export class OriginalHeartbeats implements Contact {
  readonly #options: ContactOptions;
  #way: Way | null;
  /** A heartbeat arrived, and not too many have been missing since. */
  #hearsPeer = false;
  /** It has answered ours. */
  #peerHears = false;
  #quickHeartbeats = 0;
  #lastHeardMs = Number.NEGATIVE_INFINITY;
  #heartbeatsSent = 0;
  #heartbeatAtMs: number | null = null;
  /** The first path test without an answer; null: none. */
  #testedMs: number | null = null;
  #testAtMs: number | null = null;
  #framesSent = 0;
  #received = 0;
  /** Drained after every input, so BOUNDED by what one input yields. */
  readonly #actions: ContactAction[] = [];

  constructor(options: ContactOptions) {
    const { remote, source } = options;
    this.#options = options;
    this.#way = remote.port === 0 ? null : { remote, source };
  }

  get way(): Way | null {
    return this.#way;
  }

  get works(): boolean {
    return this.#hearsPeer && this.#peerHears;
  }

  get fault(): string {
    return explainSilence(this.#options.remote, this.#way, this.#hearsPeer, this.#peerHears);
  }

  start(nowMs: number): void {
    if (this.#way !== null) this.#sendHeartbeat(nowMs);
  }

  handleFrame(frameBytes: number, from: SocketAddress, nowMs: number): void {
    if (frameBytes !== ContactFrame.heartbeat) return;
    const isFirst = this.#way === null;
    if (this.#way?.remote.equals(from) !== true) {
      this.#way = { remote: from, source: this.#options.source };
    }
    if (isFirst) this.#sendHeartbeat(nowMs);
    const isQuick = nowMs < this.#lastHeardMs + 4 * FAST_HEARTBEAT_MS;
    this.#quickHeartbeats = isQuick ? this.#quickHeartbeats + 1 : 0;
    this.#lastHeardMs = nowMs;
    // It would wait for the answer forever, and send no frames.
    if (this.#hearsPeer && this.#quickHeartbeats < UNANSWERED) return;
    this.#hearsPeer = true;
    this.#quickHeartbeats = 0;
    const data = new Uint8Array(0);
    this.#actions.push({ type: 'control', subTag: ControlTag.established, data });
  }

  handleOtherPort(): void {}

  handleControl(subTag: number, _data: Uint8Array, nowMs: number): void {
    if (subTag === ControlTag.established) this.#note(nowMs);
    else if (subTag === ControlTag.mtuVerified && this.#testedMs !== null) this.#note(nowMs);
  }

  watch(nowMs: number): void {
    const { framesSent, datagramsReceived } = this.#options.traffic;
    const hears = datagramsReceived !== this.#received;
    const isSending = framesSent !== this.#framesSent;
    this.#framesSent = framesSent;
    this.#received = datagramsReceived;
    if (hears) this.#lastHeardMs = nowMs;
    else if (this.works && isSending && this.#testedMs === null) this.#test(nowMs);
  }

  nextTimeout(): Timeout | null {
    const silentAtMs = this.#hearsPeer ? this.#lastHeardMs + SILENT_MS : null;
    let next = timeoutAt(this.#heartbeatAtMs, 'heartbeat');
    next = earliest(next, timeoutAt(this.#testAtMs, 'test of a silent way'));
    return earliest(next, timeoutAt(silentAtMs, 'heartbeat-overdue'));
  }

  handleTimeout(nowMs: number): void {
    if (this.#heartbeatAtMs !== null && nowMs >= this.#heartbeatAtMs) this.#sendHeartbeat(nowMs);
    if (this.#testAtMs !== null && nowMs >= this.#testAtMs) this.#test(nowMs);
    if (this.#hearsPeer && nowMs >= this.#lastHeardMs + SILENT_MS) this.#hearsPeer = false;
  }

  pollAction(): ContactAction | null {
    return this.#actions.shift() ?? null;
  }

  /** Our datagrams arrive. */
  #note(nowMs: number): void {
    if (!this.#peerHears) this.#heartbeatAtMs = nowMs + SLOW_HEARTBEAT_MS;
    this.#peerHears = true;
    this.#testedMs = null;
    this.#testAtMs = null;
  }

  #test(nowMs: number): void {
    this.#testedMs ??= nowMs;
    if (nowMs >= this.#testedMs + TEST_ANSWER_MS) this.#peerHears = false;
    this.#testAtMs = nowMs + (this.#peerHears ? WATCH_MS : FAST_HEARTBEAT_MS);
    this.#actions.push({ type: 'test-way' });
  }

  #sendHeartbeat(nowMs: number): void {
    const way = this.#way as Way;
    this.#actions.push({ type: 'send-contact', frameBytes: ContactFrame.heartbeat, way });
    const quickMs = FIRST_WAITS_MS[this.#heartbeatsSent] ?? FAST_HEARTBEAT_MS;
    this.#heartbeatsSent += 1;
    this.#heartbeatAtMs = nowMs + (this.#peerHears ? SLOW_HEARTBEAT_MS : quickMs);
  }
}

function timeoutAt(atMs: number | null, reason: string): Timeout | null {
  return atMs === null ? null : { atMs, reason };
}
