/**
 * Queues data plane datagrams that must be sent over a peer's TCP connection because UDP is
 * blocked. The mesh dequeues a datagram only when the socket is writable and no gossip is waiting.
 * Each flow has its own queue, and the flows take turns, so that a bulk transfer delays only
 * itself. A full queue drops datagrams, which signals congestion to the sending workloads.
 * Source: spec/protocol.md 9.8.
 */
import { MAX_SESSION_QUEUE_BYTES } from './overlay-transport.ts';

/** The handshake feature that a router advertises if it accepts datagrams over TCP. */
export const TCP_FALLBACK_FEATURE_KEY = 'TcpFallback';

export const MAX_TOTAL_QUEUE_BYTES = 32 * 1024 * 1024;
/**
 * A queue is treated as full once its oldest datagram has waited this long. This limits the
 * queueing delay on slow links.
 */
const MAX_DELAY_MS = 50;
/**
 * A queue that is smaller than this always accepts a datagram, even if other connections have used
 * up the shared MAX_TOTAL_QUEUE_BYTES budget.
 */
const MIN_QUEUE_BYTES = 32 * 1024;
/** The estimated memory overhead of a queue entry, which counts towards the queue size limits. */
const ENTRY_OVERHEAD_BYTES = 256;
/** The bytes that a flow may send per turn, as in deficit round robin (RFC 8290 section 4.2). */
const QUANTUM_BYTES = 16 * 1024;

interface QueuedDatagram {
  readonly connId: number;
  readonly datagram: Uint8Array;
  readonly queuedMs: number;
}

interface FlowQueue {
  readonly entries: QueuedDatagram[];
  bytes: number;
  /** The bytes that are left of the flow's turn. */
  creditBytes: number;
}

interface SessionQueue {
  /** The flows that have datagrams, in the order of their turns. */
  readonly flows: Map<number, FlowQueue>;
  bytes: number;
}

const costOf = (datagram: Uint8Array): number => datagram.length + ENTRY_OVERHEAD_BYTES;

export class TcpFallbackQueues {
  /** The sessions that have datagrams, keyed by connection ID. */
  readonly #sessions = new Map<number, SessionQueue>();
  readonly #onDrop: () => void;
  #totalBytes = 0;

  constructor(onDrop: () => void) {
    this.#onDrop = onDrop;
  }

  /** Queues a datagram. If that overfills the session, its longest flow loses its oldest ones. */
  add(connId: number, flowId: number, datagram: Uint8Array, nowMs: number): void {
    const session: SessionQueue = this.#sessions.get(connId) ?? { flows: new Map(), bytes: 0 };
    const flow = session.flows.get(flowId) ?? { entries: [], bytes: 0, creditBytes: QUANTUM_BYTES };
    this.#sessions.set(connId, session);
    session.flows.set(flowId, flow);
    const waitedMs = nowMs - (flow.entries[0]?.queuedMs ?? nowMs);
    if (waitedMs > MAX_DELAY_MS && flow.bytes >= MIN_QUEUE_BYTES) {
      this.#onDrop();
      return;
    }
    flow.entries.push({ connId, datagram, queuedMs: nowMs });
    this.#account(session, flow, costOf(datagram));
    while (
      session.bytes > MAX_SESSION_QUEUE_BYTES ||
      (this.#totalBytes > MAX_TOTAL_QUEUE_BYTES &&
        session.bytes - costOf(datagram) >= MIN_QUEUE_BYTES)
    ) {
      const [longest] = session.flows.entries().reduce((a, b) => (b[1].bytes > a[1].bytes ? b : a));
      this.#shift(session, longest);
      this.#onDrop();
    }
  }

  /**
   * Dequeues the next datagram of the first connection that is writable. Returns null if no
   * writable connection has a queued datagram.
   */
  take(isWritable: (connId: number) => boolean): QueuedDatagram | null {
    for (const [connId, session] of this.#sessions) {
      if (!isWritable(connId)) continue;
      // The iteration also visits the flows that it moves to the end.
      for (const [flowId, flow] of session.flows) {
        if (flow.creditBytes > 0) {
          const entry = this.#shift(session, flowId);
          flow.creditBytes -= costOf(entry.datagram);
          return entry;
        }
        flow.creditBytes += QUANTUM_BYTES;
        session.flows.delete(flowId);
        session.flows.set(flowId, flow);
      }
    }
    return null;
  }

  discard(connId: number): void {
    this.#totalBytes -= this.#sessions.get(connId)?.bytes ?? 0;
    this.#sessions.delete(connId);
  }

  #shift(session: SessionQueue, flowId: number): QueuedDatagram {
    const flow = session.flows.get(flowId) as FlowQueue;
    const entry = flow.entries.shift() as QueuedDatagram;
    this.#account(session, flow, -costOf(entry.datagram));
    if (flow.entries.length === 0) session.flows.delete(flowId);
    if (session.flows.size === 0) this.#sessions.delete(entry.connId);
    return entry;
  }

  #account(session: SessionQueue, flow: FlowQueue, bytes: number): void {
    flow.bytes += bytes;
    session.bytes += bytes;
    this.#totalBytes += bytes;
  }
}
