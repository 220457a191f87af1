/**
 * Receives the changes that any process makes to the nftables rules of a network namespace.
 * Source: linux/netfilter/nfnetlink.h, nf_tables.h.
 */

import { NetlinkEventSocket } from './netlink-event-socket.ts';
import {
  NetlinkWriter,
  NLM_F_REQUEST,
  parseNetlinkAttributes,
  parseNetlinkMessages,
  parseStringAttribute,
} from './netlink-message.ts';
import {
  NFGENMSG_BYTES,
  NFNL_SUBSYS_NFTABLES,
  NFT_MESSAGES,
  NFTA_TABLE_NAME,
} from './nftables-attributes.ts';

/** The multicast group NFNLGRP_NFTABLES. */
const NFTABLES_GROUP = 7;
/** The attributes to parse from each event. Only the table name is needed. */
const WANTED: ReadonlySet<number> = new Set([NFTA_TABLE_NAME]);

export interface NftablesTableChange {
  /** The numeric address family, such as 7 for `bridge`. */
  readonly family: number;
  readonly table: string;
  /** The netlink port ID of the socket that made the change. For `nft`, this is its process ID. */
  readonly portId: number;
}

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

export class NftablesEvents {
  /** It is opened in the calling thread's network namespace. */
  readonly socket = NetlinkEventSocket.open([NFTABLES_GROUP]);

  /** Returns the pending changes without blocking, or null if any events were lost. */
  read(): readonly NftablesTableChange[] | null {
    const changes: NftablesTableChange[] = [];
    let isLost = false;
    for (;;) {
      const received = this.socket.receive();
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

  /** Ends a wait for the socket by sending a dummy request, whose response makes it readable. */
  wake(): void {
    const request = new NetlinkWriter(NFT_MESSAGES.getGeneration, NLM_F_REQUEST).u8(0, 0, 0, 0);
    this.socket.send(request.finish(1));
  }
}
