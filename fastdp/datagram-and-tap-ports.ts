/**
 * The I/O interfaces of the data plane: a UDP port with its send buffers, and the TAP device. The
 * code in the `io` directory implements them with system calls, and tests implement them with
 * arrays. All methods are called on the data plane thread and never block.
 */

import type { Family } from '../lib/core/ip.ts';
import type { UnderlayPath } from '../lib/core/socket-address.ts';
import type { GsoFrame } from './packet/gso-frame.ts';

/** Describes a failed send. `errno` is a positive Linux error number. */
export interface SendFailure {
  /** The connection that the datagram belonged to. */
  readonly connId: number;
  readonly errno: number;
  /** The kernel's path MTU for the destination if the error is EMSGSIZE, or 0 otherwise. */
  readonly pathMtuBytes: number;
}

export interface DatagramPort {
  /** The address families that the port can send to. */
  readonly families: readonly Family[];
  /**
   * The buffer in which outgoing datagrams are built. It does not change during the port's
   * lifetime.
   */
  readonly sendBuffer: Uint8Array;
  /**
   * Scratch memory for assembling outgoing datagrams. It must have room for 16 datagrams of 65,507
   * bytes each. Copying is faster if it is part of the same ArrayBuffer as the send buffer
   * (`sendBuffer`). If omitted, the data plane allocates its own scratch memory.
   */
  readonly scratch?: Uint8Array;
  /** Memory for joining received pieces, REASSEMBLY_BYTES long. It is optional like `scratch`. */
  readonly reassemblyBuffer?: Uint8Array;
  /** Memory for datagrams that arrive early, RESEQUENCER_BYTES long. It is optional too. */
  readonly resequencerBuffer?: Uint8Array;
  /**
   * Reserves up to 65,507 bytes of the send buffer (`sendBuffer`) and returns their offset. Flushes
   * first if the buffer is full. The reservation lasts until `commit` or the next `reserve`.
   */
  reserve(bytes: number): number;
  /**
   * Queues data for sending after the caller has written it to the space returned by `reserve`. The
   * data is `bytes` long and is split into datagrams of `segmentBytes` each, of which the last may
   * be shorter. There must be at most MAX_BATCH_DATAGRAMS datagrams.
   * @param df Whether the datagrams must not be fragmented. Over IPv4, this sets the DF bit.
   * @param ecn The ECN codepoint of the outer IP header. Defaults to 0 (not ECN-capable).
   */
  commit(
    bytes: number,
    segmentBytes: number,
    path: UnderlayPath,
    df: boolean,
    connId: number,
    ecn?: number,
  ): void;
  /** Disables or re-enables UDP GSO for a connection. */
  setGsoDisabled?(connId: number, isDisabled: boolean): void;
  /** Sends all queued datagrams. Failures are reported synchronously through `onSendFailure`. */
  flush(): void;
  onSendFailure: (failure: SendFailure) => void;
}

export interface TapPort {
  /**
   * Writes one Ethernet frame, without FCS, to the bridge. Returns false if the kernel rejected it.
   * The last argument indicates whether the frame may have a partial checksum.
   */
  write(buffer: Uint8Array, offset: number, frameBytes: number, mayBePartial: boolean): boolean;
  /** Writes a TCP GSO frame with a partial checksum. Undefined if the device lacks the offload. */
  readonly writeGsoFrame?: ((frame: GsoFrame) => boolean) | undefined;
  /**
   * Lets the port coalesce the frames in `buffer`, which must not change until the next call. Null
   * selects the receive buffer again.
   */
  coalesceFrom?(buffer: Uint8Array | null): void;
}
