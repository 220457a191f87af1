/**
 * The data plane's real UDP sockets on loopback, with buffers that end at a guard page. A wrong
 * pointer or length then crashes the fuzzer instead of going unnoticed.
 */
import assert from 'node:assert/strict';
import type { DatagramPort, SendFailure } from '../../fastdp/datagram-and-tap-ports.ts';
import { MESSAGES_PER_RECEIVE_CALL, UdpPort } from '../../fastdp/io/udp-port.ts';
import { OUTER_HEADER_BYTES } from '../../fastdp/packet/datagram-layout.ts';
import { type Family, parseIp } from '../../lib/core/ip.ts';
import { SocketAddress, type UnderlayPath } from '../../lib/core/socket-address.ts';
import { declareCFunction, Errno, errnoName } from '../../lib/sys/libc.ts';
import { NativeMemory } from '../../lib/sys/native-memory.ts';
import { PollSet } from '../../lib/sys/poll.ts';
import { MSG_DONTWAIT } from '../../lib/sys/socket-options.ts';
import { RECEIVE_SLOT_BYTES, ReceiveBatch } from '../../lib/sys/udp/receive-batch.ts';
import { UdpSocketPair } from '../../lib/sys/udp/udp-socket-pair.ts';

export const MAX_UDP_PAYLOAD_BYTES = 65_507;
/** The emulated path MTU. With loopback's own MTU, frames would never be fragmented. */
const PATH_MTU = 1500;
const CANARY = Buffer.alloc(64, 0xa5);
const MSG_PEEK_TRUNC = 0x22;
const DELIVERY_TIMEOUT_MS = 5000;

const recv = declareCFunction<(fd: number, to: null, bytes: number, flags: number) => number>(
  'intptr_t recv(int, void*, size_t, int)',
);

/** Provides one buffer at a time, which starts after a canary and ends at a guard page. */
export class GuardedBuffer {
  readonly whole = NativeMemory.map(2 * RECEIVE_SLOT_BYTES);
  #canary: Uint8Array = CANARY;

  /** Returns the last `bytes` bytes, after checking the canary of the previous buffer. */
  take(bytes: number): NativeMemory {
    assert.ok(CANARY.equals(this.#canary), 'the bytes before a buffer were overwritten');
    const start = this.whole.bytes.length - bytes;
    this.#canary = this.whole.bytes.subarray(start - CANARY.length, start);
    this.#canary.set(CANARY);
    return this.whole.subarray(start, bytes);
  }

  copyOf(bytes: Uint8Array): NativeMemory {
    const memory = this.take(bytes.length);
    memory.bytes.set(bytes);
    return memory;
  }
}

/** A `UdpPort` whose datagrams are built, encrypted and decrypted next to a guard page. */
export class GuardedPort implements DatagramPort {
  readonly #sockets = UdpSocketPair.open({ port: 0, address: parseIp('127.0.0.1') });
  readonly #port = new UdpPort([this.#sockets]);
  readonly #readable = new PollSet([this.#sockets.plainFd]);
  readonly #outbound = new GuardedBuffer();
  readonly #inbound = new GuardedBuffer();
  readonly #fullBatch = new ReceiveBatch(
    this.#sockets.plainFd,
    MESSAGES_PER_RECEIVE_CALL,
    NativeMemory.map(MESSAGES_PER_RECEIVE_CALL * RECEIVE_SLOT_BYTES),
  );
  readonly #failures: SendFailure[] = [];
  #reserved: Uint8Array = new Uint8Array(0);
  readonly address = SocketAddress.of({ ip: parseIp('127.0.0.1'), port: this.#sockets.port });
  readonly families: readonly Family[] = [4];
  readonly sendBuffer = this.#outbound.whole.bytes;
  onSendFailure: (failure: SendFailure) => void = () => {};

  constructor() {
    this.#port.onSendFailure = ({ errno }) => assert.fail(`sendmmsg: ${errnoName(errno)}`);
  }

  reserve(bytes: number): number {
    assert.ok(bytes <= MAX_UDP_PAYLOAD_BYTES, `reserved ${bytes} bytes`);
    this.#reserved = this.#outbound.take(bytes).bytes;
    return this.sendBuffer.length - bytes;
  }

  commit(bytes: number, segmentBytes: number, path: UnderlayPath, df: boolean, connId: number) {
    assert.ok(bytes <= this.#reserved.length, 'committed more than was reserved');
    if (df && Math.min(bytes, segmentBytes) + OUTER_HEADER_BYTES[4] > PATH_MTU) {
      this.#failures.push({ connId, errno: Errno.EMSGSIZE, pathMtuBytes: PATH_MTU });
      return;
    }
    this.#port.sendBuffer.set(this.#reserved.subarray(0, bytes), this.#port.reserve(bytes));
    this.#port.commit(bytes, segmentBytes, path, df, connId);
  }

  flush(): void {
    this.#port.flush();
    for (const failure of this.#failures.splice(0)) this.onSendFailure(failure);
  }

  /** Waits for a datagram, because a busy kernel can defer delivery even on loopback. */
  waitForDatagram(): void {
    this.#readable.wait(DELIVERY_TIMEOUT_MS);
    assert.notEqual(this.#readable.readyEvents(0), 0, 'a datagram was lost on loopback');
  }

  /**
   * Returns a batch that receives the waiting datagrams, or null if there are none.
   * @param isExactFit Whether to receive one message into a buffer of exactly its size, instead of
   *   many messages into the slots that a router uses.
   */
  nextBatch(isExactFit: boolean): ReceiveBatch | null {
    const fd = this.#sockets.plainFd;
    const bytes = recv(fd, null, 0, MSG_PEEK_TRUNC | MSG_DONTWAIT);
    if (bytes < 0) return null;
    return isExactFit ? new ReceiveBatch(fd, 1, this.#inbound.take(bytes)) : this.#fullBatch;
  }
}
