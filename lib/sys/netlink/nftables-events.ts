/**
 * Receives the changes that any process makes to the nftables rules of a network namespace.
 * Source: linux/netfilter/nfnetlink.h, nf_tables.h.
 */

import { NetlinkEventSocket, waitReadable } from './netlink-event-socket.js';
import {
  NetlinkWriter,
  NLM_F_REQUEST,
  parseNetlinkAttributes,
  parseNetlinkMessages,
  parseStringAttribute,
} from './netlink-message.js';
import {
  NFGENMSG_BYTES,
  NFNL_SUBSYS_NFTABLES,
  NFT_MESSAGES,
  NFTA_TABLE_NAME,
} from './nftables-attributes.js';

/** The multicast group NFNLGRP_NFTABLES. */
export const NFTABLES_GROUP = 7;
/** The attributes to parseChanges from each event. Only the table name is needed. */
const WANTED: ReadonlySet<number> = new Set([NFTA_TABLE_NAME]);

interface NftablesTableChange {
  /** The numeric address family, such as 7 for `bridge`. */
  readonly family: number;
  readonly table: string;
  /** The netlink port ID of the socket that made the change. For `nft`, this is its process ID. */
  readonly portId: number;
}

/**
 * Maximum duration of one wait for events. The duration is limited because a pending wait occupies
 * a thread of the thread pool and can delay process exit.
 */
const WAIT_MS = 10_000;

/** Extracts the table changes from a datagram. Throws a DecodeError if it is malformed. */
const parseChanges = (datagram: Buffer): NftablesTableChange[] =>
  parseNetlinkMessages(datagram).flatMap(({ type, portId, body }) => {
    if (type >> 8 !== NFNL_SUBSYS_NFTABLES || type === NFT_MESSAGES.newGeneration) return [];
    const attributes = parseNetlinkAttributes(body.subarray(NFGENMSG_BYTES), WANTED);
    return [
      {
        family: body.readUInt8(0),
        table: parseStringAttribute(attributes.get(NFTA_TABLE_NAME)),
        portId,
      },
    ];
  });

export class NftablesChangeMonitor {
  readonly #socket = NetlinkEventSocket.open([NFTABLES_GROUP]);
  readonly #wake = (): void => this.wake();

  /** Subscribes to nftables events in the calling thread's network namespace. */
  constructor() {
    process.once('exit', this.#wake);
  }

  /** Returns the pending changes without blocking, or null if any events were lost. */
  readChanges(): readonly NftablesTableChange[] | null {
    const changes: NftablesTableChange[] = [];
    let isLost = false;
    for (;;) {
      const received = this.#socket.receive();
      if (received === 'nothing') return isLost ? null : changes;
      if (received === 'lost') {
        isLost = true;
        continue;
      }
      try {
        changes.push(...parseChanges(Buffer.from(received)));
      } catch {
        isLost = true;
      }
    }
  }

  /** Waits on the thread pool until events may be available or `wake` is called. */
  wait(): Promise<void> {
    return waitReadable([this.#socket], WAIT_MS);
  }

  /** Ends a pending `wait` by sending a dummy request, whose response makes the socket readable. */
  wake(): void {
    const request = new NetlinkWriter(NFT_MESSAGES.getGeneration, NLM_F_REQUEST).u8(0, 0, 0, 0);
    this.#socket.send(request.finish(1));
  }

  /** Closes the socket. This must not be called while `wait` is pending. */
  close(): void {
    process.off('exit', this.#wake);
    this.#socket.close();
  }
}
