/**
 * What the stages of the data plane need from outside: memory to build and send datagrams from, and
 * the TAP device. io/ implements them with sys/, tests with plain arrays. All are called on the
 * thread that owns the data plane, and never block. Ciphers are in core/crypto/datagram-ciphers.ts.
 */

import type { Family } from '../core/ip.js';
import type { Way } from '../core/socket-address.js';

/** Why a datagram was not sent; the numbers are Linux errnos, positive. */
export interface SendFailure {
  /** Connection whose datagram it was. */
  readonly connId: number;
  readonly errno: number;
  /** For EMSGSIZE (90): the system's path MTU to the destination in bytes of IP packet, else 0. */
  readonly pathMtuBytes: number;
}

export interface DatagramPort {
  /** Of addresses to which it can send. */
  readonly families: readonly Family[];
  /** Datagrams are built here; the same buffer for the port's whole life. */
  readonly arena: Uint8Array;
  /**
   * Memory for datagrams that are being built, 16 times 65,507 bytes. It is part of the same memory
   * as the arena, which makes copies cheapest. Without it the sealer allocates its own.
   */
  readonly scratch?: Uint8Array;
  /**
   * A free region of the arena, flushing first if there is none. It stays the caller's until
   * `commit` or the next `reserve`; several regions may not be open at once.
   * @param bytes at most 65 507. @returns offset of the region in the arena.
   */
  reserve(bytes: number): number;
  /**
   * Queues the first `bytes` bytes of the region reserved last: one datagram, or several of
   * `segmentBytes` each, of which the last may be smaller (at most MAX_GROUP of
   * core/crypto/datagram-ciphers.ts).
   * @param df it must not be fragmented: with IPv4, it carries the don't-fragment bit.
   */
  commit(bytes: number, segmentBytes: number, way: Way, df: boolean, connId: number): void;
  /** Whether each datagram of the connection has to be a message of its own. */
  setSingle?(connId: number, isSingle: boolean): void;
  /** Hands everything queued to the kernel. Failures arrive at `onSendFailure`, during the call. */
  flush(): void;
  onSendFailure: (failure: SendFailure) => void;
}

export interface TapPort {
  /**
   * Writes one Ethernet frame (without FCS) to the bridge.
   * @param mayBeOpen the checksum may be open (packet/open-checksum.ts); the device completes it.
   * @returns false if the kernel did not take it.
   */
  write(buffer: Uint8Array, offset: number, frameBytes: number, mayBeOpen: boolean): boolean;
}
