/** Implements DatagramPort with one pair of UDP sockets per address family. */
import type { Family } from '../../lib/core/ip.ts';
import type { UnderlayPath } from '../../lib/core/socket-address.ts';
import { Errno } from '../../lib/sys/libc.ts';
import { NativeMemory } from '../../lib/sys/native-memory.ts';
import { RECEIVE_SLOT_BYTES } from '../../lib/sys/udp/receive-batch.ts';
import { SendBatch, type SendCounters } from '../../lib/sys/udp/send-batch.ts';
import { getPathMtu, type UdpSocketPair } from '../../lib/sys/udp/udp-socket-pair.ts';
import type { DatagramPort, SendFailure } from '../datagram-and-tap-ports.ts';
import { REASSEMBLY_BYTES } from '../inbound/piece-reassembler.ts';
import { RESEQUENCER_BYTES } from '../inbound/resequencer.ts';
import { DATAGRAM_BUILDER_POOL_BYTES } from '../outbound/datagram-builder.ts';
import { TAP_QUEUE_BYTES } from './tap-queue.ts';

/**
 * Size of the buffer in which outgoing datagrams are queued. One iteration of the data plane loop
 * typically uses about 100 KiB of it.
 */
const ARENA_BYTES = 512 * 1024;
/**
 * Maximum number of messages per recvmmsg(2) call. With UDP GRO, one message can hold up to 64 KiB
 * of datagrams.
 */
export const MESSAGES_PER_RECEIVE_CALL = 16;
const RECEIVE_BYTES = MESSAGES_PER_RECEIVE_CALL * RECEIVE_SLOT_BYTES;
/** Maximum number of sendmmsg(2) messages that can be queued on each socket between flushes. */
const BATCH_MESSAGES = 64;

/**
 * The two send queues of one address family. `dontFragment` is for datagrams with the DF (don't
 * fragment) bit, and `mayFragment` is for all other datagrams.
 */
interface SendBatchPair {
  readonly dontFragment: SendBatch;
  readonly mayFragment: SendBatch;
}

export class UdpPort implements DatagramPort {
  readonly families: readonly Family[];
  readonly sendBuffer: Uint8Array;
  readonly scratch: Uint8Array;
  readonly reassemblyBuffer: Uint8Array;
  readonly resequencerBuffer: Uint8Array;
  /** Whether the ECN field of the outer IP header is used. */
  carriesEcn = true;
  onSendFailure: (failure: SendFailure) => void = () => {};
  /**
   * Buffer for frames read from the TAP device. It shares an allocation with the send buffer, which
   * makes copying between the two buffers faster.
   */
  readonly captureMemory: NativeMemory;
  /** Buffer for frames that wait to be written to the TAP device, in the same allocation. */
  readonly deliveryMemory: NativeMemory;
  /**
   * Buffer for received datagrams. It shares an allocation with the send buffer, so relaying is
   * cheaper.
   */
  readonly receiveMemory: NativeMemory;
  readonly #memory = NativeMemory.map(
    ARENA_BYTES +
      2 * TAP_QUEUE_BYTES +
      DATAGRAM_BUILDER_POOL_BYTES +
      RECEIVE_BYTES +
      REASSEMBLY_BYTES +
      RESEQUENCER_BYTES,
  );
  readonly #ipv4Batches: SendBatchPair | null;
  readonly #ipv6Batches: SendBatchPair | null;
  readonly #allBatches: readonly SendBatch[];
  readonly #handleFailure = (connId: number, errno: number, path: UnderlayPath): void => {
    const pathMtuBytes = errno === Errno.EMSGSIZE ? this.#pathMtu(path) : 0;
    this.onSendFailure({ connId, errno, pathMtuBytes });
  };
  /**
   * Offset of the first unused byte in the send buffer. All data before it is queued for sending.
   */
  #nextFreeOffset = 0;
  /** Whether any send batch is full. */
  #isAnyBatchFull = false;
  /**
   * The destination of the most recent path MTU lookup, whose result is in `#cachedMtu`. The result
   * is cached until the next flush, because EMSGSIZE errors for one destination come in bursts.
   */
  #cachedMtuPath: UnderlayPath | null = null;
  #cachedMtu = 0;

  /** Creates the port from one socket pair per address family. `grouping` enables UDP GSO. */
  constructor(pairs: readonly UdpSocketPair[], grouping = true) {
    this.sendBuffer = this.#memory.bytes.subarray(0, ARENA_BYTES);
    let at = ARENA_BYTES;
    const take = (bytes: number): NativeMemory => {
      const part = this.#memory.subarray(at, bytes);
      at += bytes;
      return part;
    };
    this.captureMemory = take(TAP_QUEUE_BYTES);
    this.deliveryMemory = take(TAP_QUEUE_BYTES);
    this.reassemblyBuffer = take(REASSEMBLY_BYTES).bytes;
    this.resequencerBuffer = take(RESEQUENCER_BYTES).bytes;
    this.scratch = take(DATAGRAM_BUILDER_POOL_BYTES).bytes;
    this.receiveMemory = take(RECEIVE_BYTES);
    this.families = pairs.map(({ family }) => family);
    const batches = (family: Family): SendBatchPair | null => {
      const pair = pairs.find((each) => each.family === family);
      if (pair === undefined) return null;
      const [dontFragment, mayFragment] = [pair.dfFd, pair.plainFd].map(
        (fd) => new SendBatch(fd, this.#memory, BATCH_MESSAGES, grouping),
      ) as [SendBatch, SendBatch];
      return { dontFragment, mayFragment };
    };
    this.#ipv4Batches = batches(4);
    this.#ipv6Batches = batches(6);
    this.#allBatches = [this.#ipv4Batches, this.#ipv6Batches].flatMap((both) =>
      both === null ? [] : [both.dontFragment, both.mayFragment],
    );
  }

  /** Returns a send counter, summed over all sockets. */
  sumCounter(counter: keyof SendCounters): number {
    return this.#allBatches.reduce((sum, { counters }) => sum + counters[counter], 0);
  }

  /** Disables UDP GSO for all connections. */
  disableUdpGso(): void {
    for (const batch of this.#allBatches) batch.disableGso();
  }

  setGsoDisabled(connId: number, isDisabled: boolean): void {
    for (const batch of this.#allBatches) batch.setGsoDisabled(connId, isDisabled);
  }

  reserve(bytes: number): number {
    if (this.#nextFreeOffset + bytes > ARENA_BYTES || this.#isAnyBatchFull) this.flush();
    return this.#nextFreeOffset;
  }

  commit(
    bytes: number,
    segmentBytes: number,
    path: UnderlayPath,
    dontFragment: boolean,
    connId: number,
    ecn = 0,
  ): void {
    const batches = (
      path.remote.family === 4 ? this.#ipv4Batches : this.#ipv6Batches
    ) as SendBatchPair;
    const batch = dontFragment ? batches.dontFragment : batches.mayFragment;
    batch.add(this.#nextFreeOffset, bytes, segmentBytes, path, connId, this.carriesEcn ? ecn : 0);
    this.#isAnyBatchFull ||= batch.isFull;
    // Leave no gap, so that consecutive datagrams of equal size can form one UDP GSO batch.
    this.#nextFreeOffset += bytes;
  }

  flush(): void {
    if (this.#nextFreeOffset === 0) return;
    this.#cachedMtuPath = null;
    for (const batch of this.#allBatches)
      if (batch.messageCount > 0) batch.flush(this.#handleFailure);
    this.#isAnyBatchFull = false;
    this.#nextFreeOffset = 0;
  }

  /** Returns the kernel's path MTU for a destination, or 0 if it is unavailable. */
  #pathMtu(path: UnderlayPath): number {
    if (path === this.#cachedMtuPath) return this.#cachedMtu;
    this.#cachedMtuPath = path;
    try {
      this.#cachedMtu = getPathMtu(path);
    } catch {
      // The route may have just been removed. The link treats 0 as an unknown path MTU.
      this.#cachedMtu = 0;
    }
    return this.#cachedMtu;
  }
}
