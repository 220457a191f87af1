/**
 * Runs the inbound pipeline for each received datagram: ingest → open → resequence → dispatch →
 * write.
 * Source: spec/weave-net-2/wire-protocol.md 10.3.
 */

import type { Secretbox } from '../../lib/core/crypto/datagram-ciphers.ts';
import type { DataPlaneCounters } from '../counters.ts';
import type { TapPort } from '../datagram-and-tap-ports.ts';
import { DropReason } from '../drop-reason.ts';
import type { ForwardingTable } from '../forwarding-table.ts';
import type { Link } from '../link/link.ts';
import { TCP_SOURCE } from '../link/tcp-fallback.ts';
import {
  AEAD_NONCE_COUNTER_OFFSET,
  forEachEncapsulatedFrame,
  NACL_SEQUENCE_NUMBER_OFFSET,
  readU32,
} from '../packet/datagram-layout.ts';
import { Ecn } from '../packet/ecn.ts';
import { findSenderLink } from './find-sender-link.ts';
import type { InboundFrameDispatcher } from './frame-dispatcher.ts';
import { openDatagram } from './open-datagram.ts';
import type { PieceReassembler } from './piece-reassembler.ts';
import type { ReceivedDatagram } from './received-datagram.ts';
import { Resequencer } from './resequencer.ts';
import type { StreamDatagrams } from './stream-datagrams.ts';

export interface InboundPipelineDeps {
  readonly routes: ForwardingTable;
  readonly dispatcher: InboundFrameDispatcher;
  readonly secretbox: Secretbox;
  readonly counters: DataPlaneCounters;
  readonly reassembler: PieceReassembler;
  readonly streams: StreamDatagrams;
  readonly tap: TapPort;
  readonly resequencerBuffer?: Uint8Array | undefined;
  /** Called if a link may have queued an action, such as a heartbeat reply. */
  readonly onLinkActions: (link: Link) => void;
}

export class InboundPipeline {
  readonly resequencer: Resequencer;
  readonly #deps: InboundPipelineDeps;

  constructor(deps: InboundPipelineDeps) {
    this.#deps = deps;
    const dispatch = (datagram: ReceivedDatagram): void => this.#dispatch(datagram);
    this.resequencer = new Resequencer(deps.tap, dispatch, deps.resequencerBuffer);
  }

  /** Decrypts one datagram and dispatches its frames. */
  handleDatagram(datagram: ReceivedDatagram): void {
    const { routes, counters, reassembler } = this.#deps;
    const link = findSenderLink(routes, datagram);
    datagram.pieceCount = 0;
    if (link !== null && link !== undefined) {
      this.#open(link, datagram);
      return;
    }
    const cutter = link === null ? undefined : routes.aliasLink(datagram.buffer, datagram.offset);
    if (cutter === undefined) {
      if (link === null) counters.countDrop(DropReason.datagramTooShort);
      else if (!this.#deps.streams.receive(datagram)) counters.countDrop(DropReason.unknownSender);
      return;
    }
    datagram.pieceCount = reassembler.add(cutter.connId, datagram);
    if (datagram.pieceCount > 0) this.#open(cutter, datagram);
  }

  #open(link: Link, datagram: ReceivedDatagram): void {
    const { secretbox, counters } = this.#deps;
    const reason = openDatagram(link, datagram, secretbox);
    if (reason !== DropReason.none) {
      counters.countDrop(reason);
      return;
    }
    if (link.isEncrypted) counters.datagramsOpened += 1;
    const isOverUdp = datagram.from !== TCP_SOURCE;
    // This counter shows that the UDP path is alive, so it must not include TCP.
    if (isOverUdp) link.traffic.datagramsReceived += datagram.pieceCount || 1;
    datagram.link = link;
    if (!isOverUdp || !link.isEncrypted) this.#dispatch(datagram);
    else {
      const sequence = link.sequences[readSequence(link, datagram)];
      this.resequencer.add(sequence, readCounter(link, datagram) | 0, datagram);
    }
  }

  #dispatch(datagram: ReceivedDatagram): void {
    const { dispatcher, counters, onLinkActions } = this.#deps;
    const link = datagram.link as Link;
    const hasDecision = this.#watchForDisturbances(link, datagram);
    dispatcher.beginDatagram(datagram);
    const recordBytes = datagram.bytes - link.overheadBytes;
    const recordsAt = datagram.offset + link.headerBytes;
    counters.countDrop(
      forEachEncapsulatedFrame(datagram.buffer, recordsAt, recordBytes, dispatcher),
    );
    if (hasDecision || dispatcher.linkMayHaveActions) onLinkActions(link);
  }

  /** Returns true if the neighbour must be told whether it may send pieces. */
  #watchForDisturbances(link: Link, datagram: ReceivedDatagram): boolean {
    // Pieces save no work unless the TAP device takes GSO frames.
    const wantsPieces = this.#deps.tap.writeGsoFrame !== undefined;
    if (link.pieces === null || !wantsPieces || datagram.from === TCP_SOURCE) return false;
    const { pieceCount, ecn, nowMs } = datagram;
    const sequence = readSequence(link, datagram);
    const counter = readCounter(link, datagram);
    return link.pieces.handleDatagram(sequence, counter, pieceCount, ecn === Ecn.ce, nowMs);
  }
}

const counterOffset = (link: Link): number =>
  link.secretboxKeys === null ? AEAD_NONCE_COUNTER_OFFSET : NACL_SEQUENCE_NUMBER_OFFSET;

/** Returns 1 for a NaCl datagram with DF, and 0 for any other encrypted datagram. */
const readSequence = (link: Link, { buffer, offset }: ReceivedDatagram): 0 | 1 =>
  ((buffer[offset + counterOffset(link)] as number) >>> 7) as 0 | 1;

/** Returns the low 32 bits of an encrypted datagram's counter. */
const readCounter = (link: Link, { buffer, offset }: ReceivedDatagram): number =>
  readU32(buffer, offset + counterOffset(link) + 4);
