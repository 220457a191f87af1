/**
 * A reliable, ordered byte stream over datagrams, which takes the place of TCP on a hole-punched
 * path. It numbers segments instead of bytes, acknowledges them cumulatively, and limits its rate
 * like NewReno. It carries only control messages, so it is simple rather than fast.
 * Source: spec/protocol.md 10.3; RFC 6298 for the timer; RFC 5681 and RFC 6582 for the window.
 */

/** The data in one segment. With its header, a segment fits the minimum IPv6 MTU. */
export const MAX_SEGMENT_DATA_BYTES = 1_152;
/** Maximum number of segments in flight, and of segments that the receiver keeps out of order. */
const MAX_WINDOW = 64;
const INITIAL_WINDOW = 10;
const DUPLICATE_ACK_THRESHOLD = 3;
const INITIAL_RTO_MS = 500;
const MIN_RTO_MS = 200;
/** The RTO stops doubling here. One small segment at this interval congests no path. */
const MAX_BACKOFF_MS = 2_000;
/** How long data may stay unacknowledged, normally and after `probe`. */
const ACK_TIMEOUT_MS = 20_000;
const PROBE_TIMEOUT_MS = 3_000;
/** The stream fails if this many segments are queued, which is about 32 MiB. */
const MAX_QUEUED = 30_000;

export interface Segment {
  /** `data` and `end` are numbered, and are retransmitted until they are acknowledged. */
  readonly kind: 'data' | 'end' | 'ack';
  readonly number: number;
  /** The number of the next segment that the sender expects. */
  readonly ack: number;
  readonly data: Uint8Array;
}

export interface ReliableStreamDeps {
  readonly send: (segment: Segment) => void;
  readonly onData: (bytes: Uint8Array) => void;
  /**
   * Called once, after which the stream must not be used.
   * @param errorCode Null if the peer has ended the stream, or has acknowledged its end.
   */
  readonly onClosed: (errorCode: 'ETIMEDOUT' | 'ENOBUFS' | null) => void;
}

type Payload = Pick<Segment, 'kind' | 'data'>;

const NO_DATA = new Uint8Array(0);

export class ReliableStream {
  readonly #deps: ReliableStreamDeps;
  /** The unacknowledged segments, sent or not. The first has the number `#acked`. */
  readonly #queue: Payload[] = [];
  #acked = 0;
  #nextToSend = 0;
  #window = INITIAL_WINDOW;
  #slowStartThreshold = MAX_WINDOW;
  #duplicateAcks = 0;
  /** A loss is being repaired until all segments below this number have been acknowledged. */
  #recoveryPoint = 0;
  /** The segment whose RTT is being measured. A retransmission cancels it (Karn's algorithm). */
  #timed: { readonly number: number; readonly sentAtMs: number } | null = null;
  #rtt: { smoothedMs: number; variationMs: number } | null = null;
  #backoff = 1;
  #retransmitAtMs = Infinity;
  #failAtMs = Infinity;
  #expected = 0;
  readonly #outOfOrder = new Map<number, Payload>();

  constructor(deps: ReliableStreamDeps) {
    this.#deps = deps;
  }

  /** Whether the caller should stop writing until more has been acknowledged. */
  get isBlocked(): boolean {
    return this.#queue.length >= MAX_WINDOW;
  }

  /** Queues bytes, which the caller must not change afterwards. */
  write(bytes: Uint8Array, nowMs: number): void {
    for (let at = 0; at < bytes.length; at += MAX_SEGMENT_DATA_BYTES)
      this.#queue.push({ kind: 'data', data: bytes.subarray(at, at + MAX_SEGMENT_DATA_BYTES) });
    if (this.#queue.length > MAX_QUEUED) this.#deps.onClosed('ENOBUFS');
    else this.#sendNew(nowMs);
  }

  /** Closes both directions, once the queued data has been delivered. */
  end(nowMs: number): void {
    this.#queue.push({ kind: 'end', data: NO_DATA });
    this.probe(nowMs);
  }

  /** Makes the stream fail unless the peer acknowledges something within a few seconds. */
  probe(nowMs: number): void {
    if (this.#queue.length === 0) this.#queue.push({ kind: 'data', data: NO_DATA });
    this.#sendNew(nowMs);
    const timeoutMs = Math.max(PROBE_TIMEOUT_MS, 3 * this.#rtoMs());
    this.#failAtMs = Math.min(this.#failAtMs, nowMs + timeoutMs);
  }

  handleSegment(segment: Segment, nowMs: number): void {
    if (segment.ack > this.#acked && segment.ack <= this.#nextToSend) {
      const delivered = this.#queue.splice(0, segment.ack - this.#acked);
      if (delivered.some(({ kind }) => kind === 'end')) {
        this.#deps.onClosed(null);
        return;
      }
      this.#handleProgress(segment.ack, nowMs);
    } else if (segment.kind === 'ack' && segment.ack === this.#acked) this.#handleDuplicateAck();
    if (segment.kind !== 'ack') this.#receive(segment);
  }

  nextTimeoutMs(): number {
    return Math.min(this.#retransmitAtMs, this.#failAtMs);
  }

  handleTimeout(nowMs: number): void {
    if (nowMs >= this.#failAtMs) this.#deps.onClosed('ETIMEDOUT');
    else if (nowMs >= this.#retransmitAtMs) {
      this.#startRecovery();
      this.#window = 1;
      this.#backoff *= 2;
      const rtoMs = this.#rtoMs();
      this.#retransmitAtMs =
        nowMs + Math.min(this.#backoff * rtoMs, Math.max(rtoMs, MAX_BACKOFF_MS));
    }
  }

  #receive(segment: Segment): void {
    const ahead = segment.number - this.#expected;
    if (ahead >= 0 && ahead < MAX_WINDOW) this.#outOfOrder.set(segment.number, segment);
    const ready: Payload[] = [];
    while (this.#outOfOrder.has(this.#expected)) {
      ready.push(this.#outOfOrder.get(this.#expected) as Payload);
      this.#outOfOrder.delete(this.#expected++);
    }
    this.#deps.send({ kind: 'ack', number: 0, ack: this.#expected, data: NO_DATA });
    for (const { kind, data } of ready) {
      if (kind === 'end') {
        this.#deps.onClosed(null);
        return;
      }
      if (data.length > 0) this.#deps.onData(data);
    }
  }

  #handleProgress(ack: number, nowMs: number): void {
    const count = ack - this.#acked;
    this.#acked = ack;
    this.#duplicateAcks = 0;
    this.#backoff = 1;
    if (this.#timed !== null && ack > this.#timed.number) {
      this.#addRttSample(nowMs - this.#timed.sentAtMs);
      this.#timed = null;
    }
    // An acknowledgement that stops short of the recovery point reveals the next lost segment.
    if (ack < this.#recoveryPoint) this.#retransmit();
    else {
      const growth = this.#window < this.#slowStartThreshold ? 1 : count / this.#window;
      this.#window = Math.min(this.#window + growth, MAX_WINDOW);
    }
    this.#retransmitAtMs = Infinity;
    this.#failAtMs = Infinity;
    this.#sendNew(nowMs);
  }

  #handleDuplicateAck(): void {
    if (this.#acked === this.#nextToSend || this.#acked < this.#recoveryPoint) return;
    if (++this.#duplicateAcks === DUPLICATE_ACK_THRESHOLD) this.#startRecovery();
  }

  #startRecovery(): void {
    this.#slowStartThreshold = Math.max(2, (this.#nextToSend - this.#acked) / 2);
    this.#window = this.#slowStartThreshold;
    this.#recoveryPoint = this.#nextToSend;
    this.#retransmit();
  }

  #retransmit(): void {
    this.#timed = null;
    this.#transmit(this.#acked);
  }

  /** Sends as many new segments as the window allows, and starts the timers. */
  #sendNew(nowMs: number): void {
    const limit = this.#acked + Math.min(this.#queue.length, Math.floor(this.#window));
    while (this.#nextToSend < limit) {
      this.#timed ??= { number: this.#nextToSend, sentAtMs: nowMs };
      this.#transmit(this.#nextToSend++);
    }
    if (this.#queue.length === 0 || this.#failAtMs !== Infinity) return;
    this.#retransmitAtMs = nowMs + this.#rtoMs();
    this.#failAtMs = nowMs + ACK_TIMEOUT_MS;
  }

  #transmit(number: number): void {
    const payload = this.#queue[number - this.#acked] as Payload;
    this.#deps.send({ ...payload, number, ack: this.#expected });
  }

  #addRttSample(ms: number): void {
    this.#rtt ??= { smoothedMs: ms, variationMs: ms / 2 };
    this.#rtt.variationMs += (Math.abs(this.#rtt.smoothedMs - ms) - this.#rtt.variationMs) / 4;
    this.#rtt.smoothedMs += (ms - this.#rtt.smoothedMs) / 8;
  }

  #rtoMs(): number {
    if (this.#rtt === null) return INITIAL_RTO_MS;
    return Math.ceil(this.#rtt.smoothedMs + Math.max(MIN_RTO_MS, 4 * this.#rtt.variationMs));
  }
}
