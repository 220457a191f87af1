/** The data plane's DatagramPort over a pair of UDP sockets for each family. */
import type { Family } from '../../core/ip.js';
import type { Way } from '../../core/socket-address.js';
import { Errno } from '../../sys/libc.js';
import { Memory } from '../../sys/memory.js';
import { SLOT_BYTES } from '../../sys/udp/receive-batch.js';
import { SendBatch, type SendCounters } from '../../sys/udp/send-batch.js';
import { pathMtu, type UdpPair } from '../../sys/udp/udp-pair.js';
import { BUILDER_BYTES } from '../outbound/seal.js';
import type { DatagramPort, SendFailure } from '../port-interfaces.js';
import { CAPTURE_BYTES } from './tap-device.js';

/** Several datagrams of the largest size; a usual round uses the first 100 KiB of it. */
const ARENA_BYTES = 512 * 1024;
/** Messages per receive call; each holds up to 64 KiB of joined datagrams. */
export const RECEIVE_SLOTS = 16;
const RECEIVE_BYTES = RECEIVE_SLOTS * SLOT_BYTES;
/** Messages per class and flush. */
const BATCH_MESSAGES = 64;

/** What waits to be sent from a pair of sockets. */
interface Batches {
  readonly df: SendBatch;
  readonly plain: SendBatch;
}

export class UdpPort implements DatagramPort {
  readonly families: readonly Family[];
  readonly arena: Uint8Array;
  readonly scratch: Uint8Array;
  onSendFailure: (failure: SendFailure) => void = () => {};
  /**
   * For captured frames, used by the owner of the device. It is part of the same memory as the
   * arena, which makes copies cheapest.
   */
  readonly captureMemory: Memory;
  /** For datagrams received, likewise: what is relayed is copied from there. */
  readonly receiveMemory: Memory;
  readonly #memory = Memory.low(ARENA_BYTES + CAPTURE_BYTES + BUILDER_BYTES + RECEIVE_BYTES);
  readonly #ipv4: Batches | null;
  readonly #ipv6: Batches | null;
  readonly #all: readonly SendBatch[];
  readonly #handleFailure = (connId: number, errno: number, way: Way): void => {
    const pathMtuBytes = errno === Errno.EMSGSIZE ? this.#pathMtu(way) : 0;
    this.onSendFailure({ connId, errno, pathMtuBytes });
  };
  /** Start of the region reserved or to be reserved next. Everything before it is queued. */
  #next = 0;
  /** One of the batches takes no more. */
  #isFull = false;
  /** The path MTU asked for last in this flush: failures of one destination come in rows. */
  #askedWay: Way | null = null;
  #askedMtu = 0;

  /** @param pairs one for a family. @param grouping equal datagrams may share a message. */
  constructor(pairs: readonly UdpPair[], grouping = true) {
    this.arena = new Memory(ARENA_BYTES, this.#memory).bytes;
    let at = ARENA_BYTES;
    const take = (bytes: number): Memory => {
      const part = new Memory(bytes, this.#memory, at);
      at += bytes;
      return part;
    };
    this.captureMemory = take(CAPTURE_BYTES);
    this.scratch = take(BUILDER_BYTES).bytes;
    this.receiveMemory = take(RECEIVE_BYTES);
    this.families = pairs.map(({ family }) => family);
    const batches = (family: Family): Batches | null => {
      const pair = pairs.find((each) => each.family === family);
      if (pair === undefined) return null;
      const [df, plain] = [pair.dfFd, pair.plainFd].map(
        (fd) => new SendBatch(fd, BATCH_MESSAGES, grouping),
      ) as [SendBatch, SendBatch];
      return { df, plain };
    };
    this.#ipv4 = batches(4);
    this.#ipv6 = batches(6);
    this.#all = [this.#ipv4, this.#ipv6].flatMap((both) =>
      both === null ? [] : [both.df, both.plain],
    );
  }

  /** The sum over all sockets. */
  count(counter: keyof SendCounters): number {
    return this.#all.reduce((sum, { counters }) => sum + counters[counter], 0);
  }

  /** From now on each datagram of any connection is a message of its own. */
  sendAllSingly(): void {
    for (const batch of this.#all) batch.sendAllSingly();
  }

  setSingle(connId: number, isSingle: boolean): void {
    for (const batch of this.#all) batch.setSingle(connId, isSingle);
  }

  reserve(bytes: number): number {
    if (this.#next + bytes > ARENA_BYTES || this.#isFull) this.flush();
    return this.#next;
  }

  commit(bytes: number, segmentBytes: number, way: Way, df: boolean, connId: number): void {
    const batches = (way.remote.family === 4 ? this.#ipv4 : this.#ipv6) as Batches;
    const batch = df ? batches.df : batches.plain;
    batch.add(this.#memory.address + this.#next, bytes, segmentBytes, way, connId);
    this.#isFull ||= batch.full;
    // Without a gap, so that equal datagrams can travel as one message.
    this.#next += bytes;
  }

  flush(): void {
    if (this.#next === 0) return;
    this.#askedWay = null;
    for (const batch of this.#all) if (batch.count > 0) batch.flush(this.#handleFailure);
    this.#isFull = false;
    this.#next = 0;
  }

  /** 0 if the system does not say. */
  #pathMtu(way: Way): number {
    if (way === this.#askedWay) return this.#askedMtu;
    this.#askedWay = way;
    try {
      this.#askedMtu = pathMtu(way);
    } catch {
      // The route may just have gone; the link treats its path MTU as unknown.
      this.#askedMtu = 0;
    }
    return this.#askedMtu;
  }
}
