/**
 * Carries the datagrams of hole-punched streams (mesh/pair/stream-port.ts) between the UDP port and
 * the main thread. They share the port with frames, so that one NAT mapping serves both.
 */
import type { Endpoint } from '../../lib/core/ip.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import { SocketAddress } from '../../lib/core/socket-address.ts';
import type { TransportEvent } from '../../mesh/transport/overlay-transport.ts';
import type { DatagramPort } from '../datagram-and-tap-ports.ts';
import { readU48 } from '../packet/datagram-layout.ts';
import { NO_CONNECTION_ID } from './deliver-frame.ts';
import type { ReceivedDatagram } from './received-datagram.ts';

/** Per-peer rate limit, because the main thread cannot slow down the data plane. */
const RECEIVE_RATE = { capacity: 256, refillMs: 1 };
const MAX_STREAM_DATAGRAM_BYTES = 1_200;

export class StreamDatagrams {
  readonly #port: DatagramPort;
  readonly #onEvent: (event: TransportEvent) => void;
  /** Only the peer and an attacker on the path know an alias, so others cause no event. */
  #limitersByAlias: ReadonlyMap<number, TokenBucket> = new Map();

  constructor(port: DatagramPort, onEvent: (event: TransportEvent) => void) {
    this.#port = port;
    this.#onEvent = onEvent;
  }

  setAliases(aliases: readonly number[]): void {
    const limiterOf = (alias: number): TokenBucket =>
      this.#limitersByAlias.get(alias) ?? new TokenBucket(RECEIVE_RATE, 0);
    this.#limitersByAlias = new Map(aliases.map((alias) => [alias, limiterOf(alias)]));
  }

  /** Queues a datagram, which the kernel may fragment. The caller must flush the port. */
  send(to: Endpoint, datagram: Uint8Array): void {
    const path = { remote: SocketAddress.of(to), source: null };
    if (!this.#port.families.includes(path.remote.family)) return;
    this.#port.sendBuffer.set(datagram, this.#port.reserve(datagram.length));
    this.#port.commit(datagram.length, datagram.length, path, false, NO_CONNECTION_ID);
  }

  /** Passes on a datagram of at least six bytes. Returns false if it must be dropped instead. */
  receive({ buffer, offset, bytes, from, nowMs }: ReceivedDatagram): boolean {
    const limiter = this.#limitersByAlias.get(readU48(buffer, offset));
    if (bytes > MAX_STREAM_DATAGRAM_BYTES || limiter?.tryTake(nowMs) !== true) return false;
    const datagram = Uint8Array.from(buffer.subarray(offset, offset + bytes));
    this.#onEvent({ type: 'stream-datagram', from: { ip: from.ip, port: from.port }, datagram });
    return true;
  }
}
