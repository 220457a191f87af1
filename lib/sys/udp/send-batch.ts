/**
 * Sends many UDP datagrams with few system calls. Equal-sized datagrams for one destination are
 * combined into a single UDP GSO message (UDP_SEGMENT), even if they are interleaved with datagrams
 * for other hosts. The packets on the wire are unchanged.
 *
 * The headers for sendmmsg are stored in one buffer. It starts with the mmsghdr array (64 bytes per
 * entry), followed by one metadata block per message. A block has these fields, with byte offsets:
 *
 *    0  the destination sockaddr
 *   32  control messages, each only if needed: PKTINFO, the traffic class and UDP_SEGMENT
 *  128  one 16-byte iovec for each payload fragment
 *
 * Source: sendmmsg(2), udp(7), ip(7) IP_PKTINFO, ipv6(7) IPV6_PKTINFO.
 */
import type { SocketAddress, UnderlayPath } from '../../core/socket-address.ts';
import { Errno, errno } from '../libc.ts';
import { NativeMemory } from '../native-memory.ts';
import { POLLOUT, PollSet } from '../poll.ts';
import { MSG_DONTWAIT, MSG_NOSIGNAL } from '../socket-options.ts';
import { GsoFailureTracker } from './gso-failure-tracker.ts';

const HEADER_BYTES = 64;
const SEND_FLAGS = MSG_DONTWAIT | MSG_NOSIGNAL;
const IPPROTO_IP = 0;
const IP_TOS = 1;
const IP_PKTINFO = 8;
const IPPROTO_IPV6 = 41;
const IPV6_PKTINFO = 50;
const IPV6_TCLASS = 67;
/** Size of `struct cmsghdr`. */
const CMSG_HEADER_BYTES = 16;
/** Padded size of a control message that holds one integer. */
const INTEGER_CMSG_SPACE = 24;
const SOL_UDP = 17;
const UDP_SEGMENT = 103;
/**
 * Maximum number of datagrams in one UDP GSO message. This is the limit of older kernels
 * (UDP_MAX_SEGMENTS); newer kernels allow 128.
 */
const MAX_SEGMENTS = 64;
/** Field offsets in a message's metadata block. */
const CONTROL = 32;
const PIECES = 128;
const METADATA_BYTES = PIECES + 16 * MAX_SEGMENTS;
/**
 * Number of recently queued messages to search when looking for a message to the same destination.
 * If there is a match, the new datagram is appended to that message, provided that it fits.
 */
const LOOK_BACK = 16;
const MAX_MESSAGE_BYTES = 65507;
/** How long to wait for space in a full socket buffer before dropping datagrams. */
const BUFFER_WAIT_MS = 20;

/** Called for each datagram that could not be sent. `tag` is the value that was passed to `add`. */
export type SendFailureHandler = (tag: number, errorNumber: number, path: UnderlayPath) => void;

export interface SendCounters {
  datagrams: number;
  /** Number of messages passed to the kernel. A GSO message contains several datagrams. */
  messages: number;
  failures: number;
  /**
   * Number of GSO messages that the kernel rejected even though it accepted the same datagrams
   * individually.
   */
  groupRefusals: number;
}

export class SendBatch {
  readonly counters: SendCounters = { datagrams: 0, messages: 0, failures: 0, groupRefusals: 0 };
  readonly #fd: number;
  readonly #payloads: NativeMemory;
  readonly #maxMessages: number;
  readonly #memory: NativeMemory;
  readonly #metadataOffset: number;
  readonly #writablePoll: PollSet;
  // The queued messages, stored as parallel arrays.
  readonly #tag: Int32Array;
  readonly #ecn: Uint8Array;
  readonly #paths: (UnderlayPath | null)[];
  readonly #iovecCounts: Int32Array;
  readonly #segmentBytes: Int32Array;
  readonly #totalBytes: Int32Array;
  // The offset and length of each payload fragment of the queued messages. Both arrays have
  // MAX_SEGMENTS entries per message.
  readonly #offsets: Int32Array;
  readonly #bytes: Int32Array;
  #messageCount = 0;
  /** Whether the current flush has timed out waiting for buffer space, and must not wait again. */
  #isStalled = false;
  #isGsoEnabled: boolean;
  /** The connections for which UDP GSO is disabled, identified by the `tag` argument of `add`. */
  readonly #gsoDisabledTags = new Set<number>();
  readonly #gsoFailures = new GsoFailureTracker();
  readonly #nowMs: () => number;

  /**
   * Creates a send queue.
   * @param payloads The buffer in which the caller builds the datagrams.
   * @param limit Maximum number of queued messages.
   * @param grouping Whether to use UDP GSO.
   */
  constructor(
    fd: number,
    payloads: NativeMemory,
    limit: number,
    grouping = true,
    nowMs = () => performance.now(),
  ) {
    this.#nowMs = nowMs;
    this.#fd = fd;
    this.#payloads = payloads;
    this.#maxMessages = limit;
    this.#isGsoEnabled = grouping;
    // Allocate more slots than `limit`. When GSO is disabled, one `add` call can queue up to
    // MAX_SEGMENTS messages. One further slot is used to resend the datagrams of a failed GSO
    // message individually.
    const slots = limit + MAX_SEGMENTS + 1;
    this.#memory = new NativeMemory(slots * (HEADER_BYTES + METADATA_BYTES));
    this.#metadataOffset = slots * HEADER_BYTES;
    this.#writablePoll = new PollSet([-1]);
    this.#writablePoll.setSlot(0, fd, POLLOUT);
    this.#tag = new Int32Array(slots);
    this.#ecn = new Uint8Array(slots);
    this.#paths = new Array<UnderlayPath | null>(slots).fill(null);
    this.#iovecCounts = new Int32Array(slots);
    this.#segmentBytes = new Int32Array(slots);
    this.#totalBytes = new Int32Array(slots);
    this.#offsets = new Int32Array(slots * MAX_SEGMENTS);
    this.#bytes = new Int32Array(slots * MAX_SEGMENTS);
    for (let slot = 0; slot < slots; slot++) this.#initSlot(slot);
  }

  /** Disables GSO for all subsequent datagrams. */
  disableGso(): void {
    this.#isGsoEnabled = false;
  }

  /** Disables or re-enables GSO for datagrams with the given tag. */
  setGsoDisabled(tag: number, isDisabled: boolean): void {
    if (isDisabled) this.#gsoDisabledTags.add(tag);
    else this.#gsoDisabledTags.delete(tag);
  }

  /** Number of messages waiting for `flush`. */
  get messageCount(): number {
    return this.#messageCount;
  }

  get isFull(): boolean {
    return this.#messageCount >= this.#maxMessages;
  }

  /**
   * Queues a payload for sending. A payload longer than `segmentBytes` is split into datagrams of
   * that size, and the last datagram may be shorter. One payload may contain at most MAX_SEGMENTS
   * datagrams. The queue must not be full, and the payload must stay unchanged until `flush`.
   * @param offset The position of the payload in the constructor's `payloads`.
   * @param path The underlay path. Datagrams are combined only if they use the same path object.
   * @param ecn The ECN codepoint of the IP header.
   */
  add(
    offset: number,
    bytes: number,
    segmentBytes: number,
    path: UnderlayPath,
    tag: number,
    ecn = 0,
  ): void {
    const grouping =
      this.#isGsoEnabled &&
      !(this.#gsoDisabledTags.size > 0 && this.#gsoDisabledTags.has(tag)) &&
      !(
        this.#gsoFailures.hasFailures &&
        this.#gsoFailures.isGsoDisabledFor(path.remote.ip, this.#nowMs())
      );
    this.counters.datagrams += bytes > segmentBytes ? Math.ceil(bytes / segmentBytes) : 1;
    const slot = grouping ? this.#findLastMessage(path, tag) : -1;
    const canAppend = slot >= 0 && this.#ecn[slot] === ecn;
    let at = canAppend ? this.#roomInMessage(slot, bytes, segmentBytes) : 0;
    if (at > 0) this.#append(slot, offset, at);
    if (at > 0 && at === bytes) return;
    do {
      const end = grouping ? bytes : Math.min(bytes, at + segmentBytes);
      this.#addMessage(offset + at, end - at, segmentBytes, path, tag, ecn);
      at = end;
    } while (at < bytes);
  }

  /**
   * Returns the slot of the newest queued message with the same path and tag, or −1 if the last
   * LOOK_BACK messages contain no match. A datagram may be appended only to the newest such
   * message, because datagrams would otherwise be reordered.
   */
  #findLastMessage(path: UnderlayPath, tag: number): number {
    const end = Math.max(0, this.#messageCount - LOOK_BACK);
    for (let slot = this.#messageCount - 1; slot >= end; slot--) {
      if (path === this.#paths[slot] && tag === this.#tag[slot]) return slot;
    }
    return -1;
  }

  #append(slot: number, offset: number, bytes: number): void {
    this.#totalBytes[slot] = (this.#totalBytes[slot] as number) + bytes;
    const next = slot * MAX_SEGMENTS + (this.#iovecCounts[slot] as number);
    const lastBytes = this.#bytes[next - 1] as number;
    if (offset === (this.#offsets[next - 1] as number) + lastBytes) {
      this.#bytes[next - 1] = lastBytes + bytes;
      return;
    }
    this.#offsets[next] = offset;
    this.#bytes[next] = bytes;
    this.#iovecCounts[slot] = (this.#iovecCounts[slot] as number) + 1;
  }

  /** Queues a new message. */
  #addMessage(
    offset: number,
    bytes: number,
    segmentBytes: number,
    path: UnderlayPath,
    tag: number,
    ecn: number,
  ): void {
    const slot = this.#messageCount++;
    this.#ecn[slot] = ecn;
    this.#tag[slot] = tag;
    this.#paths[slot] = path;
    this.#segmentBytes[slot] = Math.min(bytes, segmentBytes);
    this.#setIovec(slot, offset, bytes);
  }

  /** Replaces the payload of a queued message with a single contiguous buffer. */
  #setIovec(slot: number, offset: number, bytes: number): void {
    this.#iovecCounts[slot] = 1;
    this.#offsets[slot * MAX_SEGMENTS] = offset;
    this.#bytes[slot * MAX_SEGMENTS] = this.#totalBytes[slot] = bytes;
  }

  /** Sends all queued messages, and calls `onFailure` for each datagram that cannot be sent. */
  flush(onFailure: SendFailureHandler): void {
    const count = this.#messageCount;
    this.#isStalled = false;
    for (let slot = 0; slot < count; slot++) this.#write(slot);
    let done = 0;
    while (done < count) {
      const sent = this.#send(done, count - done);
      if (sent > 0) {
        done += sent;
        continue;
      }
      // sendmmsg could not send the message at index `done`. Resend its datagrams individually if
      // it is a GSO message, or otherwise report the failure. Then continue with the next message.
      if (this.#isGsoMessage(done)) this.#resendIndividually(done, onFailure);
      else this.#fail(done, -sent, onFailure);
      done++;
    }
    this.#messageCount = 0;
  }

  /**
   * Returns how many bytes of a payload can be appended to a GSO message. Only the message's last
   * segment may be shorter than the others.
   */
  #roomInMessage(slot: number, bytes: number, segmentBytes: number): number {
    const segment = this.#segmentBytes[slot] as number;
    const total = this.#totalBytes[slot] as number;
    const fits = bytes > segmentBytes ? segmentBytes === segment : bytes <= segment;
    if (!fits || total % segment !== 0) return 0;
    const room = Math.min(segment * MAX_SEGMENTS, MAX_MESSAGE_BYTES) - total;
    return bytes <= room ? bytes : room - (room % segment);
  }

  #isGsoMessage(slot: number): boolean {
    return (this.#totalBytes[slot] as number) > (this.#segmentBytes[slot] as number);
  }

  /** Initialises a slot's constant pointers from the mmsghdr to its metadata block. */
  #initSlot(slot: number): void {
    const header = slot * HEADER_BYTES;
    const metadata = this.#metadataOffset + slot * METADATA_BYTES;
    this.#memory.setPointer(header, this.#memory, metadata);
    this.#memory.setPointer(header + 16, this.#memory, metadata + PIECES);
    this.#memory.setPointer(header + 32, this.#memory, metadata + CONTROL);
  }

  #write(slot: number): void {
    const memory = this.#memory;
    const metadata = this.#metadataOffset + slot * METADATA_BYTES;
    const pieces = this.#iovecCounts[slot] as number;
    for (let piece = 0; piece < pieces; piece++) {
      const at = slot * MAX_SEGMENTS + piece;
      const iovec = metadata + PIECES + 16 * piece;
      memory.setPointer(iovec, this.#payloads, this.#offsets[at] as number);
      memory.setWord(iovec + 8, this.#bytes[at] as number);
    }
    const { remote, source } = this.#paths[slot] as UnderlayPath;
    const addressBytes = memory.setSocketAddress(metadata, remote);
    let control = metadata + CONTROL;
    if (source !== null) control += this.#writeSource(control, source);
    const ecn = this.#ecn[slot] as number;
    if (ecn !== 0) {
      memory.setWord(control, CMSG_HEADER_BYTES + 4);
      memory.setInt(control + 8, remote.family === 4 ? IPPROTO_IP : IPPROTO_IPV6);
      memory.setInt(control + 12, remote.family === 4 ? IP_TOS : IPV6_TCLASS);
      memory.setInt(control + 16, ecn);
      control += INTEGER_CMSG_SPACE;
    }
    if (this.#isGsoMessage(slot)) {
      memory.setWord(control, CMSG_HEADER_BYTES + 2);
      memory.setInt(control + 8, SOL_UDP);
      memory.setInt(control + 12, UDP_SEGMENT);
      memory.setShort(control + 16, this.#segmentBytes[slot] as number);
      control += INTEGER_CMSG_SPACE;
    }
    memory.setInt(slot * HEADER_BYTES + 8, addressBytes);
    memory.setWord(slot * HEADER_BYTES + 24, pieces);
    memory.setWord(slot * HEADER_BYTES + 40, control - metadata - CONTROL);
  }

  /**
   * Writes the PKTINFO control message that sets the source address, and returns its padded size.
   */
  #writeSource(control: number, source: SocketAddress): number {
    const memory = this.#memory;
    const info = control + CMSG_HEADER_BYTES;
    if (source.family === 4) {
      memory.setWord(control, CMSG_HEADER_BYTES + 12);
      memory.setInt(control + 8, IPPROTO_IP);
      memory.setInt(control + 12, IP_PKTINFO);
      // Fill in the three fields of `struct in_pktinfo`: the interface index (0 for any), the
      // source address, and a destination address that is unused when sending.
      memory.setInt(info, 0);
      memory.view.setInt32(info + 4, source.word0);
      memory.setInt(info + 8, 0);
      return 32;
    }
    memory.setWord(control, CMSG_HEADER_BYTES + 20);
    memory.setInt(control + 8, IPPROTO_IPV6);
    memory.setInt(control + 12, IPV6_PKTINFO);
    // Fill in the two fields of `struct in6_pktinfo`: the source address and the interface index (0
    // for any).
    memory.setIpv6(info, source);
    memory.setInt(info + 16, 0);
    return 40;
  }

  /**
   * Sends `count` queued messages with sendmmsg, starting at `slot`. Returns the number of messages
   * sent. If not even the first message could be sent, returns a negative errno.
   */
  #send(slot: number, count: number): number {
    const offset = slot * HEADER_BYTES;
    for (let waited = false; ;) {
      const sent = this.#memory.sendmmsg(this.#fd, offset, count, SEND_FLAGS);
      if (sent > 0) {
        this.counters.messages += sent;
        return sent;
      }
      const error = errno() || Errno.EAGAIN;
      if (error === Errno.EINTR) continue;
      if (error !== Errno.EAGAIN) return -error;
      this.#isStalled ||= waited;
      if (this.#isStalled) return -error;
      waited = true;
      this.#writablePoll.wait(BUFFER_WAIT_MS);
    }
  }

  /**
   * Resends the datagrams of a failed GSO message individually, to get a separate result for each.
   * The error for the whole message is ambiguous: kernels report an oversized segment as EINVAL or
   * EMSGSIZE, and a path without GSO support as EIO.
   */
  #resendIndividually(group: number, onFailure: SendFailureHandler): void {
    const segment = this.#segmentBytes[group] as number;
    const slot = this.#maxMessages + MAX_SEGMENTS;
    this.#tag[slot] = this.#tag[group] as number;
    this.#ecn[slot] = this.#ecn[group] as number;
    this.#paths[slot] = this.#paths[group] as UnderlayPath;
    let refused = 0;
    for (let piece = 0; piece < (this.#iovecCounts[group] as number); piece++) {
      const start = this.#offsets[group * MAX_SEGMENTS + piece] as number;
      const end = start + (this.#bytes[group * MAX_SEGMENTS + piece] as number);
      for (let at = start; at < end; at += segment) {
        this.#setIovec(slot, at, Math.min(segment, end - at));
        this.#segmentBytes[slot] = this.#totalBytes[slot] as number;
        this.#write(slot);
        const sent = this.#send(slot, 1);
        if (sent > 0) continue;
        refused++;
        this.#fail(slot, -sent, onFailure);
      }
    }
    if (refused > 0) return;
    this.counters.groupRefusals++;
    this.#gsoFailures.recordFailure((this.#paths[group] as UnderlayPath).remote.ip, this.#nowMs());
  }

  #fail(slot: number, errorNumber: number, onFailure: SendFailureHandler): void {
    this.counters.failures++;
    onFailure(this.#tag[slot] as number, errorNumber, this.#paths[slot] as UnderlayPath);
  }
}
