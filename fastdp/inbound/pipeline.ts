/**
 * Runs the inbound pipeline for each received datagram: ingest → open → dispatch → write.
 * Source: docs/weave-net-2/wire-protocol.md 10.3.
 */

import type { Secretbox } from '../../lib/core/crypto/datagram-ciphers.js';
import type { DataPlaneCounters } from '../counters.js';
import { DropReason } from '../drop-reason.js';
import type { ForwardingTable } from '../forwarding-table.js';
import type { Link } from '../link/link.js';
import { TCP_SOURCE } from '../link/tcp-fallback.js';
import { forEachEncapsulatedFrame } from '../packet/datagram-layout.js';
import { findSenderLink } from './find-sender-link.js';
import type { InboundFrameDispatcher } from './frame-dispatcher.js';
import { openDatagram } from './open-datagram.js';
import type { ReceivedDatagram } from './received-datagram.js';

export interface InboundPipelineDeps {
  readonly routes: ForwardingTable;
  readonly dispatcher: InboundFrameDispatcher;
  readonly secretbox: Secretbox;
  readonly counters: DataPlaneCounters;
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
    const { routes, dispatcher, secretbox, counters } = this.#deps;
    const link = findSenderLink(routes, datagram);
    if (link === null || link === undefined) {
      counters.countDrop(link === null ? DropReason.datagramTooShort : DropReason.unknownSender);
      return null;
    }
    const reason = openDatagram(link, datagram, secretbox);
    if (reason !== DropReason.none) {
      counters.countDrop(reason);
      return null;
    }
    if (link.isEncrypted) counters.datagramsOpened += 1;
    // This counter shows that the UDP path is alive, so it must not include TCP.
    if (datagram.from !== TCP_SOURCE) link.traffic.datagramsReceived += 1;
    datagram.link = link;
    dispatcher.beginDatagram(datagram);
    const recordBytes = datagram.bytes - link.overheadBytes;
    const recordsAt = datagram.offset + link.headerBytes;
    counters.countDrop(
      forEachEncapsulatedFrame(datagram.buffer, recordsAt, recordBytes, dispatcher),
    );
    return dispatcher.linkMayHaveActions ? link : null;
  }
}
