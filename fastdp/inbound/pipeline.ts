/**
 * Runs the inbound pipeline for each received datagram: ingest → open → dispatch → write.
 * Source: spec/weave-net-2/wire-protocol.md 10.3.
 */

import type { Secretbox } from '../../lib/core/crypto/datagram-ciphers.js';
import type { DataPlaneCounters } from '../counters.js';
import { DropReason } from '../drop-reason.js';
import type { ForwardingTable } from '../forwarding-table.js';
import type { Link } from '../link/link.js';
import { TCP_SOURCE } from '../link/tcp-fallback.js';
import {
  AEAD_NONCE_COUNTER_OFFSET,
  forEachEncapsulatedFrame,
  NACL_SEQUENCE_NUMBER_OFFSET,
  readU32,
} from '../packet/datagram-layout.js';
import { Ecn } from '../packet/ecn.js';
import { findSenderLink } from './find-sender-link.js';
import type { InboundFrameDispatcher } from './frame-dispatcher.js';
import { openDatagram } from './open-datagram.js';
import type { PieceReassembler } from './piece-reassembler.js';
import type { ReceivedDatagram } from './received-datagram.js';
import type { StreamDatagrams } from './stream-datagrams.js';

export interface InboundPipelineDeps {
  readonly routes: ForwardingTable;
  readonly dispatcher: InboundFrameDispatcher;
  readonly secretbox: Secretbox;
  readonly counters: DataPlaneCounters;
  readonly reassembler: PieceReassembler;
  readonly streams: StreamDatagrams;
  /** Whether the TAP device takes GSO frames. Otherwise, pieces would save no work. */
  readonly wantsPieces: boolean;
}

export class InboundPipeline {
  readonly #deps: InboundPipelineDeps;

  constructor(deps: InboundPipelineDeps) {
    this.#deps = deps;
  }

  /**
   * Decrypts one datagram and dispatches its frames. Returns the sender's link if the caller needs
   * to check that link for queued actions, such as a heartbeat reply. Otherwise returns null.
   */
  handleDatagram(datagram: ReceivedDatagram): Link | null {
    const { routes, counters, reassembler } = this.#deps;
    const link = findSenderLink(routes, datagram);
    if (link !== null && link !== undefined) return this.#openAndDispatch(link, datagram, 0);
    const cutter = link === null ? undefined : routes.aliasLink(datagram.buffer, datagram.offset);
    if (cutter === undefined) {
      if (link === null) counters.countDrop(DropReason.datagramTooShort);
      else if (!this.#deps.streams.receive(datagram)) counters.countDrop(DropReason.unknownSender);
      return null;
    }
    const pieceCount = reassembler.add(cutter.connId, datagram);
    return pieceCount === 0 ? null : this.#openAndDispatch(cutter, datagram, pieceCount);
  }

  /** @param pieceCount The number of pieces, or 0 if the datagram arrived uncut. */
  #openAndDispatch(link: Link, datagram: ReceivedDatagram, pieceCount: number): Link | null {
    const { dispatcher, secretbox, counters } = this.#deps;
    const reason = openDatagram(link, datagram, secretbox);
    if (reason !== DropReason.none) {
      counters.countDrop(reason);
      return null;
    }
    if (link.isEncrypted) counters.datagramsOpened += 1;
    // This counter shows that the UDP path is alive, so it must not include TCP.
    if (datagram.from !== TCP_SOURCE) link.traffic.datagramsReceived += pieceCount || 1;
    const hasDecision = this.#watchForDisturbances(link, datagram, pieceCount);
    datagram.link = link;
    dispatcher.beginDatagram(datagram);
    const recordBytes = datagram.bytes - link.overheadBytes;
    const recordsAt = datagram.offset + link.headerBytes;
    counters.countDrop(
      forEachEncapsulatedFrame(datagram.buffer, recordsAt, recordBytes, dispatcher),
    );
    return hasDecision || dispatcher.linkMayHaveActions ? link : null;
  }

  /** Returns true if the neighbour must be told whether it may send pieces. */
  #watchForDisturbances(link: Link, datagram: ReceivedDatagram, pieceCount: number): boolean {
    if (link.pieces === null || !this.#deps.wantsPieces || datagram.from === TCP_SOURCE)
      return false;
    const { buffer, offset, ecn, nowMs } = datagram;
    const at =
      offset +
      (link.secretboxKeys === null ? AEAD_NONCE_COUNTER_OFFSET : NACL_SEQUENCE_NUMBER_OFFSET);
    const sequence = (buffer[at] as number) >>> 7;
    const counter = readU32(buffer, at + 4);
    return link.pieces.handleDatagram(sequence, counter, pieceCount, ecn === Ecn.ce, nowMs);
  }
}
