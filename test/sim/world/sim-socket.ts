/**
 * One end of a simulated TCP connection. Bytes arrive in order after a random delay, split at
 * random offsets. While the hosts cannot reach each other, data stays queued, as with TCP
 * retransmission.
 */
import type { SimHost, SimWire, SimWorld } from './sim-world.ts';

/** Retransmission interval while the peer is unreachable. */
const RESEND_MS = 250;
const BLOCKED_MS = 300;

type Item =
  | { readonly type: 'bytes'; readonly bytes: Uint8Array }
  | { readonly type: 'end' }
  | { readonly type: 'reset' };

export class SimSocket implements SimWire {
  readonly connId: number;
  readonly node: SimHost;
  peer: SimSocket | null = null;
  closed = false;
  readonly #network: SimWorld;
  readonly #queue: Item[] = [];
  /** Arrival time of the last queued item. */
  #arrivalMs = 0;
  #blocked = false;

  constructor(connId: number, node: SimHost, network: SimWorld) {
    this.connId = connId;
    this.node = node;
    this.#network = network;
  }

  /**
   * Queues bytes for sending. Returns false if the socket is now blocked; the mesh is notified when
   * it becomes writable.
   */
  write(bytes: Uint8Array): boolean {
    if (this.closed) return true;
    const { random, events, options } = this.#network;
    const cut = options.cutsWrites ? random.below(bytes.length + 1) : 0;
    for (const part of [bytes.subarray(0, cut), bytes.subarray(cut)]) {
      if (part.length > 0) this.#send({ type: 'bytes', bytes: part });
    }
    if (!this.#blocked && random.chance(options.blockProbability)) {
      this.#blocked = true;
      events.after(BLOCKED_MS, () => {
        this.#blocked = false;
        if (this.closed) return;
        this.node.input((nowMs) => this.node.mesh.handleWritable(this.connId, nowMs));
      });
    }
    return !this.#blocked;
  }

  close(graceful: boolean): void {
    if (this.closed) return;
    this.closed = true;
    if (!graceful) this.#queue.length = 0;
    this.#send({ type: graceful ? 'end' : 'reset' });
  }

  /** Resets the connection at both ends. */
  breakOff(): void {
    this.#receive({ type: 'reset' });
    if (this.peer !== null) this.peer.#receive({ type: 'reset' });
  }

  #send(item: Item): void {
    this.#queue.push(item);
    const { events, nowMs } = this.#network;
    const bytes = item.type === 'bytes' ? item.bytes.length : 0;
    const { node, peer } = this;
    const latencyMs = this.#network.latencyMs(node.ip, peer?.node.ip ?? '', bytes);
    this.#arrivalMs = Math.max(this.#arrivalMs, nowMs + latencyMs);
    events.at(this.#arrivalMs, () => this.#deliver());
  }

  /** Delivers the oldest queued item. One call is scheduled per item. */
  #deliver(): void {
    const { peer } = this;
    if (peer !== null && !this.#network.reachable(this.node.ip, peer.node.ip)) {
      this.#network.events.after(RESEND_MS, () => this.#deliver());
      return;
    }
    const item = this.#queue.shift();
    if (item !== undefined && peer !== null) peer.#receive(item);
  }

  #receive(item: Item): void {
    if (this.closed) return;
    const { node, connId } = this;
    if (item.type === 'bytes') {
      node.input((nowMs) => node.mesh.handleBytes(connId, item.bytes, nowMs));
      return;
    }
    const reset = Object.assign(new Error('read ECONNRESET'), { code: 'ECONNRESET' });
    const error = item.type === 'reset' ? reset : null;
    node.input((nowMs) => node.mesh.handleSocketClosed(connId, error, nowMs));
    this.closed = true;
    node.sockets.delete(connId);
  }
}
