/**
 * Fourth outbound stage: packs frames with the same next hop and DF flag into datagrams, and
 * encrypts them.
 * Source: spec/weave-net-2/wire-protocol.md 10.2, 10.4, 10.8.
 *
 * Frames are buffered at most until the end of the current batch. A frame that nearly fills a
 * datagram is written directly to the UDP port's send buffer (the arena). Smaller frames are
 * collected in a fixed pool of datagram builders. Each builder serves one next hop and DF flag.
 */

import { MAX_BATCH_DATAGRAMS, type Secretbox } from '../../lib/core/crypto/datagram-ciphers.ts';
import { MAX_DATAGRAM_BYTES } from '../../lib/core/limits.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { UnderlayPath } from '../../lib/core/socket-address.ts';
import type { DataPlaneCounters } from '../counters.ts';
import type { DatagramPort } from '../datagram-and-tap-ports.ts';
import { DropReason } from '../drop-reason.ts';
import { type Link, NONCE_SEQUENCE_OFFSET } from '../link/link.ts';
import type { PieceNegotiator } from '../link/piece-negotiator.ts';
import { TCP_PATH } from '../link/tcp-fallback.ts';
import { SHARED_FLOW } from '../link/tcp-flow-labeller.ts';
import { BufferCopier } from '../packet/buffer-copier.ts';
import {
  ENCAPSULATION_HEADER_BYTES,
  NACL_SECRETBOX_OFFSET,
  NACL_SEQUENCE_NUMBER_OFFSET,
  SEGMENT_SIZE_BYTES,
  writeEncapsulationHeader,
  writeU16,
  writeU32,
} from '../packet/datagram-layout.ts';
import { Ecn, readEcn } from '../packet/ecn.ts';
import type { FrameBytes } from '../packet/frame.ts';
import type { GsoFrame } from '../packet/gso-frame.ts';
import {
  cutIntoPieces,
  maxCuttableBytes,
  PIECE_HEADER_BYTES,
  pieceOverheadBytes,
} from '../packet/pieces.ts';
import { TCP } from '../packet/transport-protocol.ts';
import { USUAL_SEGMENT_BYTES } from './gso-segment-rate-limiter.ts';
import type { SendTarget } from './send-target.ts';
import { transmit } from './transmit-datagram.ts';

const BUILDER_COUNT = 16;
/** Total memory required by all datagram builders. */
export const DATAGRAM_BUILDER_POOL_BYTES = BUILDER_COUNT * MAX_DATAGRAM_BYTES;
/**
 * Space needed for the smallest common frame, which is a 42-byte ARP message plus its encapsulation
 * header. A datagram with less free space than this is considered full.
 */
const LEAST_RECORD_BYTES = ENCAPSULATION_HEADER_BYTES + 42;
/**
 * Until the path MTU is known, a datagram that holds several frames is limited to this UDP payload
 * size. This size fits within the MTU of any common network.
 */
const CAUTIOUS_PAYLOAD_BYTES = 1200;
/**
 * Sending more than this many bytes in one datagram triggers a path MTU check, because such a
 * datagram could be lost to an MTU problem.
 */
const LARGE_RECORD_BYTES = 512;
/** A smaller GSO frame is cheaper as segments, which share a UDP GSO batch with other frames. */
const MIN_WHOLE_SEGMENTS = 16;
/** The two record headers and the segment size that precede a whole GSO frame. */
const GSO_RECORDS_BYTES = 2 * ENCAPSULATION_HEADER_BYTES + SEGMENT_SIZE_BYTES;
const DF_BIT = 0x8000_0000;

/** Collects the encapsulated frames (records) that will be sent together in one UDP datagram. */
interface PendingDatagram {
  readonly records: Uint8Array;
  recordBytes: number;
  link: Link | null;
  dontFragment: boolean;
  /** The label that all the frames share. See `Link.labelFlow`. */
  flow: number;
  /** The ECN codepoint that all the frames share, or `notEct` if they differ. */
  ecn: number;
}

export interface OutboundDatagramBuilderDeps {
  readonly datagramPort: DatagramPort;
  readonly secretbox: Secretbox;
  readonly counters: DataPlaneCounters;
}

export class OutboundDatagramBuilder {
  /** Receives a copy of each datagram that must be sent over the connection's TCP session. */
  onTcpDatagram: (connId: number, datagram: Uint8Array, flow: number) => void = () => {};
  readonly #localPeer: PeerName;
  readonly #datagramPort: DatagramPort;
  readonly #secretbox: Secretbox;
  readonly #counters: DataPlaneCounters;
  readonly #sendBufferView: DataView;
  /** The local peer name that starts every datagram, split into its high 16 and low 32 bits. */
  readonly #localPeerHigh: number;
  readonly #localPeerLow: number;
  /** The encapsulation header that is copied in front of each segment of the current GSO frame. */
  readonly #recordHeader = new Uint8Array(16);
  readonly #recordHeaderWords = new Int32Array(this.#recordHeader.buffer);
  readonly #copier: BufferCopier;
  /**
   * The pool of buffers in which outgoing datagrams are assembled. The first `#pendingCount`
   * entries are in use, ordered from oldest to newest.
   */
  readonly #pendingDatagrams: PendingDatagram[] = [];
  #pendingCount = 0;

  constructor(options: { readonly localPeer: PeerName }, deps: OutboundDatagramBuilderDeps) {
    this.#localPeer = options.localPeer;
    this.#localPeerHigh = Math.floor(options.localPeer / 0x1_0000_0000);
    this.#localPeerLow = options.localPeer | 0;
    this.#datagramPort = deps.datagramPort;
    this.#secretbox = deps.secretbox;
    this.#counters = deps.counters;
    const { sendBuffer } = deps.datagramPort;
    this.#sendBufferView = new DataView(
      sendBuffer.buffer,
      sendBuffer.byteOffset,
      sendBuffer.byteLength,
    );
    this.#copier = new BufferCopier(sendBuffer);
    const room = deps.datagramPort.scratch ?? new Uint8Array(DATAGRAM_BUILDER_POOL_BYTES);
    for (let i = 0; i < BUILDER_COUNT; i++) {
      const start = i * MAX_DATAGRAM_BYTES;
      const records = room.subarray(start, start + MAX_DATAGRAM_BYTES);
      this.#pendingDatagrams.push({
        records,
        recordBytes: 0,
        link: null,
        dontFragment: false,
        flow: SHARED_FLOW,
        ecn: 0,
      });
    }
  }

  /**
   * Adds a frame to a datagram. The datagram is queued no later than the next `sealAll`. Frames
   * with the same next hop and DF flag stay in order. Returns `none` or `exceedsDatagram`.
   * @param target The source, destination and link. The link's address must be known.
   */
  append(target: SendTarget, df: boolean, frame: FrameBytes): DropReason {
    const { buffer, offset, bytes: frameBytes } = frame;
    const link = target.link as Link;
    const source = target.source as PeerName;
    const destination = target.destination as PeerName;
    const recordBytes = ENCAPSULATION_HEADER_BYTES + frameBytes;
    const maxPayload = link.lifecycle.maxPayloadBytes;
    const hardLimit = (df ? maxPayload : MAX_DATAGRAM_BYTES) - link.overheadBytes;
    if (recordBytes > hardLimit) return DropReason.exceedsDatagram;
    const gatherLimit =
      (link.lifecycle.isMtuKnown ? maxPayload : CAUTIOUS_PAYLOAD_BYTES) - link.overheadBytes;
    const flow = link.labelFlow(buffer, offset, frameBytes);
    let builder = this.#findPending(link, df, flow);
    if (builder !== null && builder.recordBytes + recordBytes > gatherLimit) {
      this.#seal(builder);
      builder = null;
    }
    link.traffic.framesSent += 1;
    link.traffic.bytesSent += frameBytes;
    const ecn = outerEcn(link, buffer, offset, frameBytes);
    if (builder === null) {
      if (recordBytes + LEAST_RECORD_BYTES > gatherLimit) {
        const at = this.#reserve(link, recordBytes);
        const frameAt = writeEncapsulationHeader(
          this.#datagramPort.sendBuffer,
          at + link.headerBytes,
          source,
          destination,
          frameBytes,
        );
        this.#copier.copy(buffer, offset, this.#datagramPort.sendBuffer, frameAt, frameBytes);
        this.#sealAndTransmit(link, df, ecn, flow, at, recordBytes);
        noteSize(link, recordBytes);
        return DropReason.none;
      }
      builder = this.#beginDatagram(link, df);
      builder.flow = flow;
      builder.ecn = ecn;
    } else if (builder.ecn !== ecn) builder.ecn = Ecn.notEct;
    const records = builder.records;
    const at = writeEncapsulationHeader(
      records,
      builder.recordBytes,
      source,
      destination,
      frameBytes,
    );
    this.#copier.copy(buffer, offset, records, at, frameBytes);
    builder.recordBytes += recordBytes;
    return DropReason.none;
  }

  /**
   * Sends a GSO frame whole if the link allows that, or else each segment in its own datagram.
   * Returns false without sending anything if the segments are too large for a datagram, or so
   * small that they should share datagrams.
   */
  appendGsoFrame(target: SendTarget, df: boolean, frame: GsoFrame): boolean {
    const link = target.link as Link;
    const { headerBytes, segmentBytes, segmentCount } = frame;
    const fullBytes = ENCAPSULATION_HEADER_BYTES + headerBytes + segmentBytes;
    const maxPayload = link.lifecycle.maxPayloadBytes;
    const hardLimit = (df ? maxPayload : MAX_DATAGRAM_BYTES) - link.overheadBytes;
    const isWhole = target.destination === link.remotePeer && canSendWhole(link, frame);
    const sharesDatagrams =
      link.lifecycle.isOverTcp || 2 * fullBytes <= maxPayload - link.overheadBytes;
    if (fullBytes > hardLimit || (sharesDatagrams && !isWhole)) return false;
    const flow = link.labelFlow(frame.buffer, frame.offset, headerBytes + frame.payloadBytes);
    this.#sealPending(link, df);
    link.traffic.framesSent += segmentCount;
    link.traffic.bytesSent += frame.segmentedBytes;
    noteSize(link, fullBytes);
    const ecn = outerEcn(link, frame.buffer, frame.offset, headerBytes);
    if (isWhole) {
      for (let next = 0; next < segmentCount;)
        next += this.#sendWhole(link, df, ecn, flow, frame, next);
      return true;
    }
    const datagramBytes = link.overheadBytes + fullBytes;
    const perGroup = Math.min(MAX_BATCH_DATAGRAMS, Math.floor(MAX_DATAGRAM_BYTES / datagramBytes));
    const { source, destination } = target;
    writeEncapsulationHeader(this.#recordHeader, 0, source as PeerName, destination as PeerName, 0);
    for (let first = 0; first < segmentCount; first += perGroup) {
      const group = Math.min(perGroup, segmentCount - first);
      const start = this.#datagramPort.reserve(group * datagramBytes);
      const end = this.#buildSegments(link, df, frame, first, first + group, start);
      transmit(this.#datagramPort, link, end - start, datagramBytes, df, ecn);
    }
    return true;
  }

  /**
   * Seals the segments from index `first` as one GSO frame, and sends it in pieces or over TCP.
   * Returns the number of segments, which is limited by the largest datagram.
   */
  #sendWhole(
    link: Link,
    df: boolean,
    ecn: number,
    flow: number,
    frame: GsoFrame,
    first: number,
  ): number {
    const { sendBuffer } = this.#datagramPort;
    const { headerBytes, segmentBytes } = frame;
    const fixedBytes = GSO_RECORDS_BYTES + headerBytes;
    const room = maxWholeRecordBytes(link) - fixedBytes;
    const remaining = frame.payloadBytes - first * segmentBytes;
    const payload = remaining <= room ? remaining : room - (room % segmentBytes);
    const datagram = this.#reserveWhole(link, fixedBytes + payload);
    const from = this.#localPeer;
    const to = link.remotePeer;
    let at = datagram + link.headerBytes;
    at = writeEncapsulationHeader(sendBuffer, at, from, to, SEGMENT_SIZE_BYTES);
    writeU16(sendBuffer, at, segmentBytes);
    at = writeEncapsulationHeader(
      sendBuffer,
      at + SEGMENT_SIZE_BYTES,
      from,
      to,
      headerBytes + payload,
    );
    frame.writeHeader(this.#sendBufferView, at, first, payload);
    this.#copier.copy(
      frame.buffer,
      frame.payloadOffsetOf(first),
      sendBuffer,
      at + headerBytes,
      payload,
    );
    this.#transmitWhole(link, df, ecn, flow, datagram, fixedBytes + payload);
    return Math.ceil(payload / segmentBytes);
  }

  /**
   * Sends a large sealed frame in its own datagram, in pieces or over TCP. Call this only if
   * `canCarryWhole` is true.
   */
  sendWholeSealed(target: SendTarget, df: boolean, { buffer, offset, bytes }: FrameBytes): void {
    const link = target.link as Link;
    const { sendBuffer } = this.#datagramPort;
    const flow = link.labelFlow(buffer, offset, bytes);
    this.#sealPending(link, df);
    link.traffic.framesSent += 1;
    link.traffic.bytesSent += bytes;
    const recordBytes = ENCAPSULATION_HEADER_BYTES + bytes;
    const datagram = this.#reserveWhole(link, recordBytes);
    const at = writeEncapsulationHeader(
      sendBuffer,
      datagram + link.headerBytes,
      target.source as PeerName,
      target.destination as PeerName,
      bytes,
    );
    this.#copier.copy(buffer, offset, sendBuffer, at, bytes);
    this.#transmitWhole(link, df, Ecn.notEct, flow, datagram, recordBytes);
    noteSize(link, recordBytes);
  }

  /** Reserves room for a datagram and the headers of its pieces. Returns the datagram's offset. */
  #reserveWhole(link: Link, recordBytes: number): number {
    const bytes = link.overheadBytes + recordBytes;
    const totalBytes = bytes + pieceOverheadBytes(bytes, link.lifecycle.maxPayloadBytes);
    return this.#datagramPort.reserve(totalBytes) + PIECE_HEADER_BYTES;
  }

  /** Encrypts the datagram that `#reserveWhole` placed at `at`. Sends it in pieces or over TCP. */
  #transmitWhole(
    link: Link,
    df: boolean,
    ecn: number,
    flow: number,
    at: number,
    recordBytes: number,
  ): void {
    const { isOverTcp, maxPayloadBytes: pieceBytes } = link.lifecycle;
    const bytes = link.overheadBytes + recordBytes;
    this.#sealInPlace(link, df, at, recordBytes);
    if (isOverTcp) {
      this.#sendOverTcp(link, flow, at, bytes);
      return;
    }
    const port = this.#datagramPort;
    const pieces = link.pieces as PieceNegotiator;
    const start = at - PIECE_HEADER_BYTES;
    const number = pieces.takeDatagramNumber();
    cutIntoPieces(port.sendBuffer, start, bytes, pieceBytes, pieces.sendAlias, number);
    transmit(port, link, bytes + pieceOverheadBytes(bytes, pieceBytes), pieceBytes, df, ecn);
  }

  /**
   * Builds one datagram for each GSO segment from index `first` up to, but excluding, `last`. The
   * datagrams are written to the send buffer at offset `start`, and the end offset is returned. The
   * caller must fill in `#recordHeader` first.
   */
  #buildSegments(
    link: Link,
    df: boolean,
    frame: GsoFrame,
    first: number,
    last: number,
    start: number,
  ): number {
    const { sendBuffer } = this.#datagramPort;
    const view = this.#sendBufferView;
    const names = this.#recordHeaderWords;
    const { headerBytes } = frame;
    const keys = link.sendKeys;
    const keepsPartial = link.allowsPartialChecksums && frame.allowsPartialChecksum;
    let recordBytes = 0;
    let at = start;
    for (let index = first; index < last; index++) {
      const payload = frame.payloadBytesOf(index);
      const record = at + link.headerBytes;
      view.setInt32(record, names[0] as number, true);
      view.setInt32(record + 4, names[1] as number, true);
      view.setInt32(record + 8, names[2] as number, true);
      view.setUint16(record + 12, headerBytes + payload);
      const frameAt = record + ENCAPSULATION_HEADER_BYTES;
      frame.writeHeader(view, frameAt, index, payload);
      const from = frame.payloadOffsetOf(index);
      this.#copier.copy(frame.buffer, from, sendBuffer, frameAt + headerBytes, payload);
      if (!keepsPartial) frame.completeChecksum(view, frameAt, payload);
      recordBytes = ENCAPSULATION_HEADER_BYTES + headerBytes + payload;
      if (keys === null) this.#sealInPlace(link, df, at, recordBytes);
      else this.#writeSender(at);
      at += link.overheadBytes + recordBytes;
    }
    if (keys === null) return at;
    const segmentCount = last - first;
    const fullBytes = ENCAPSULATION_HEADER_BYTES + headerBytes + frame.segmentBytes;
    const stride = link.overheadBytes + fullBytes;
    keys.sealBatch(
      sendBuffer,
      start,
      segmentCount,
      stride,
      segmentCount > 1 ? fullBytes : recordBytes,
      recordBytes,
    );
    this.#counters.datagramsSealed += segmentCount;
    return at;
  }

  /**
   * Sends a control frame, such as a heartbeat or probe, to the neighbour in its own datagram.
   * @param uidHigh The value for bytes 14 to 17 of the frame. `uidLow` fills bytes 18 to 21, and
   *   all other bytes are zero.
   * @param count Number of frames to send as one UDP GSO batch. `uidLow` is incremented for each
   *   frame.
   * @param payload The bytes that follow `uidLow` instead of zeros.
   */
  sendControlFrame(
    link: Link,
    df: boolean,
    frameBytes: number,
    uidHigh: number,
    uidLow: number,
    segmentCount = 1,
    way = link.lifecycle.sendPath as UnderlayPath,
    payload?: Uint8Array,
    ecn: number = Ecn.notEct,
  ): void {
    const recordBytes = ENCAPSULATION_HEADER_BYTES + frameBytes;
    const sendBuffer = this.#datagramPort.sendBuffer;
    // Flush first so that the probe is not merged into a UDP GSO batch with other datagrams.
    // Virtual interfaces forward such a batch without checking the MTU, which would make an
    // oversized probe appear to fit.
    this.#datagramPort.flush();
    const bytes = link.overheadBytes + recordBytes;
    const start = this.#datagramPort.reserve(segmentCount * bytes);
    for (let i = 0; i < segmentCount; i++) {
      const at = start + i * bytes;
      const records = at + link.headerBytes;
      const to = link.remotePeer;
      const frameAt = writeEncapsulationHeader(
        sendBuffer,
        records,
        this.#localPeer,
        to,
        frameBytes,
      );
      sendBuffer.fill(0, frameAt, frameAt + frameBytes);
      if (frameBytes >= 22) {
        writeU32(sendBuffer, frameAt + 14, uidHigh);
        writeU32(sendBuffer, frameAt + 18, uidLow + i);
        if (payload !== undefined) sendBuffer.set(payload, frameAt + 22);
      }
      this.#sealInPlace(link, df, at, recordBytes);
      if (way === TCP_PATH) this.#sendOverTcp(link, SHARED_FLOW, at, bytes);
    }
    if (way === TCP_PATH) return;
    transmit(this.#datagramPort, link, segmentCount * bytes, bytes, df, ecn, way);
    this.#datagramPort.flush();
  }

  /** Encrypts and queues all pending datagrams. Call this at the end of a batch. */
  sealAll(): void {
    while (this.#pendingCount > 0) this.#seal(this.#pendingDatagrams[0] as PendingDatagram);
  }

  /** Discards the buffered frames of a closed connection. */
  discard(link: Link): void {
    for (let i = this.#pendingCount - 1; i >= 0; i--) {
      const builder = this.#pendingDatagrams[i] as PendingDatagram;
      if (builder.link === link) this.#returnToPool(i, builder);
    }
  }

  /** Seals the datagrams whose frames must stay ahead of one that bypasses the builders. */
  #sealPending(link: Link, df: boolean): void {
    for (let i = 0; i < this.#pendingCount;) {
      const builder = this.#pendingDatagrams[i] as PendingDatagram;
      if (builder.link === link && builder.dontFragment === df) this.#seal(builder);
      else i++;
    }
  }

  #findPending(link: Link, df: boolean, flow: number): PendingDatagram | null {
    for (let i = 0; i < this.#pendingCount; i++) {
      const builder = this.#pendingDatagrams[i] as PendingDatagram;
      if (builder.link === link && builder.dontFragment === df && builder.flow === flow)
        return builder;
    }
    return null;
  }

  #beginDatagram(link: Link, df: boolean): PendingDatagram {
    if (this.#pendingCount === BUILDER_COUNT)
      this.#seal(this.#pendingDatagrams[0] as PendingDatagram);
    const builder = this.#pendingDatagrams[this.#pendingCount] as PendingDatagram;
    this.#pendingCount += 1;
    builder.link = link;
    builder.dontFragment = df;
    return builder;
  }

  #seal(builder: PendingDatagram): void {
    const { dontFragment: df, ecn, flow, recordBytes, records } = builder;
    const link = builder.link as Link;
    // Release the builder before sending, so that its frames are dropped if sending throws.
    // Otherwise they would be retried forever.
    this.#returnToPool(this.#pendingDatagrams.indexOf(builder), builder);
    const at = this.#reserve(link, recordBytes);
    this.#copier.copy(
      records,
      0,
      this.#datagramPort.sendBuffer,
      at + link.headerBytes,
      recordBytes,
    );
    this.#sealAndTransmit(link, df, ecn, flow, at, recordBytes);
    noteSize(link, recordBytes);
  }

  #returnToPool(index: number, builder: PendingDatagram): void {
    builder.link = null;
    builder.recordBytes = 0;
    this.#pendingCount -= 1;
    // Make the released builder the first free entry in the pool, so that it is reused while its
    // memory is still in the CPU cache. A loop is used because `splice` would allocate an array.
    const builders = this.#pendingDatagrams;
    for (let i = index; i < this.#pendingCount; i++)
      builders[i] = builders[i + 1] as PendingDatagram;
    builders[this.#pendingCount] = builder;
  }

  #reserve(link: Link, recordBytes: number): number {
    return this.#datagramPort.reserve(link.overheadBytes + recordBytes);
  }

  /**
   * Encrypts the datagram at offset `at` in the send buffer and queues it for sending. The caller
   * must already have written its frames.
   */
  #sealAndTransmit(
    link: Link,
    df: boolean,
    ecn: number,
    flow: number,
    at: number,
    recordBytes: number,
  ): void {
    this.#sealInPlace(link, df, at, recordBytes);
    const datagramBytes = link.overheadBytes + recordBytes;
    if (link.lifecycle.isOverTcp) this.#sendOverTcp(link, flow, at, datagramBytes);
    else transmit(this.#datagramPort, link, datagramBytes, datagramBytes, df, ecn);
  }

  #sendOverTcp(link: Link, flow: number, at: number, bytes: number): void {
    this.onTcpDatagram(
      link.connId,
      new Uint8Array(this.#datagramPort.sendBuffer.subarray(at, at + bytes)),
      flow,
    );
  }

  #sealInPlace(link: Link, df: boolean, at: number, recordBytes: number): void {
    const sendBuffer = this.#datagramPort.sendBuffer;
    this.#writeSender(at);
    if (link.sendKeys !== null) link.sendKeys.seal(sendBuffer, at, recordBytes);
    else if (link.secretboxKeys !== null) {
      this.#sealWithSecretbox(link, link.secretboxKeys.sendKey, df, at, recordBytes);
    }
    if (link.isEncrypted) this.#counters.datagramsSealed += 1;
  }

  #writeSender(at: number): void {
    this.#sendBufferView.setUint16(at, this.#localPeerHigh);
    this.#sendBufferView.setInt32(at + 2, this.#localPeerLow);
  }

  #sealWithSecretbox(
    link: Link,
    key: Uint8Array,
    df: boolean,
    at: number,
    recordBytes: number,
  ): void {
    const sendBuffer = this.#datagramPort.sendBuffer;
    // Consume the sequence number even if the send fails, so that a nonce is never reused.
    const sequence = df ? link.nextDfSequence++ : link.nextNonDfSequence++;
    const high = Math.floor(sequence / 0x1_0000_0000) | (df ? DF_BIT : 0);
    const nonce = link.sendNonce;
    writeU32(sendBuffer, at + NACL_SEQUENCE_NUMBER_OFFSET, high);
    writeU32(sendBuffer, at + NACL_SEQUENCE_NUMBER_OFFSET + 4, sequence >>> 0);
    writeU32(nonce, NONCE_SEQUENCE_OFFSET, high);
    writeU32(nonce, NONCE_SEQUENCE_OFFSET + 4, sequence >>> 0);
    this.#secretbox.seal(sendBuffer, at + NACL_SECRETBOX_OFFSET, recordBytes, nonce, key);
  }
}

/** Returns whether a GSO frame may be sealed once, instead of segment by segment. */
export function canSendWhole(link: Link, frame: GsoFrame): boolean {
  if (frame.transport !== TCP || !frame.allowsPartialChecksum) return false;
  if (frame.segmentCount < MIN_WHOLE_SEGMENTS || frame.segmentBytes < USUAL_SEGMENT_BYTES)
    return false;
  return link.welcomesWholeFrames;
}

/** Returns whether a link is able to carry a frame in pieces or over TCP, even if it is lossy. */
export function canCarryWhole(link: Link, frameBytes: number): boolean {
  if (link.pieces?.areUnderstood !== true || link.lifecycle.sendPath === null) return false;
  return ENCAPSULATION_HEADER_BYTES + frameBytes <= maxWholeRecordBytes(link);
}

function maxWholeRecordBytes({ lifecycle, overheadBytes }: Link): number {
  const { isOverTcp, maxPayloadBytes } = lifecycle;
  return (isOverTcp ? MAX_DATAGRAM_BYTES : maxCuttableBytes(maxPayloadBytes)) - overheadBytes;
}

/** Returns the ECN codepoint for a datagram that carries the frame (RFC 6040 section 4.1). */
function outerEcn(link: Link, buffer: Uint8Array, offset: number, frameBytes: number): number {
  const ecn = readEcn(buffer, offset, frameBytes);
  return ecn !== Ecn.notEct && link.ecnValidator?.admitFrame() === true ? ecn : Ecn.notEct;
}

/**
 * Triggers path MTU verification if a large datagram was sent. Call this only for workload traffic,
 * because otherwise each MTU probe would trigger another probe.
 */
function noteSize(link: Link, recordBytes: number): void {
  if (recordBytes <= LARGE_RECORD_BYTES || link.lifecycle.isOverTcp) return;
  link.lifecycle.noteLargeTraffic();
  link.rttProber.noteLargeTraffic();
}
