/**
 * Deletes entries from the kernel's conntrack table. Source: linux/netfilter/nfnetlink_conntrack.h.
 */
import { type Family, type Ip, ipBytes, ipFamily, ipFromBytes } from '../../core/ip.js';
import { Errno } from '../libc.js';
import { hasErrno, Netlink } from './netlink.js';
import { NETLINK_NETFILTER } from './netlink-event-socket.js';
import {
  EMPTY,
  type NetlinkMessage,
  NetlinkWriter,
  NLM_F_ACK,
  NLM_F_DUMP,
  NLM_F_REQUEST,
  parseNetlinkAttributes,
} from './netlink-message.js';
import { NFGENMSG_BYTES } from './nftables-attributes.js';
import { ADDRESS_FAMILIES } from './route-messages.js';

const SUBSYSTEM = 1;
const MESSAGE_GET = (SUBSYSTEM << 8) | 1;
const MESSAGE_DELETE = (SUBSYSTEM << 8) | 2;
const ATTRIBUTE = { original: 1, reply: 2, id: 12, zone: 18, filter: 25 } as const;
const TUPLE_IP = 1;
/** Attribute types of a tuple's source address, by address family. */
const SOURCE = { 4: 1, 6: 3 } as const;
const FILTER_BY_SOURCE = 1;
/**
 * Each conntrack entry has two tuples, one for the original direction and one for the reply
 * direction. To find all connections of an address, both tuples must be searched for that source
 * address.
 */
const DIRECTIONS = [ATTRIBUTE.original, ATTRIBUTE.reply] as const;

type Entry = ReadonlyMap<number, Buffer>;

export class Conntrack {
  readonly #netlink = new Netlink(NETLINK_NETFILTER);

  /**
   * Deletes all conntrack entries that involve the given addresses, including connections that
   * reach them through DNAT. Returns the number deleted.
   * @throws {SysError} If the kernel lacks nf_conntrack_netlink, for example.
   */
  deleteEntries(addresses: ReadonlySet<Ip>): number {
    let count = 0;
    /** Address families whose entire table has already been scanned. */
    const done = new Set<Family>();
    for (const address of addresses) {
      const family = ipFamily(address);
      for (const direction of DIRECTIONS) {
        if (done.has(family)) break;
        // Parse entries one at a time, because there may be hundreds of thousands.
        for (const { body } of this.#list(address, direction)) {
          const entry = parseNetlinkAttributes(body.subarray(NFGENMSG_BYTES));
          // If an entry involves none of the requested addresses, the kernel must have ignored the
          // filter, as kernels before Linux 5.8 do. This dump then covers the whole address family,
          // so skip the remaining dumps for that family.
          if (!DIRECTIONS.some((tuple) => isIn(addresses, entry, tuple))) done.add(family);
          else if (this.#delete(body.readUInt8(0), entry)) count += 1;
        }
      }
    }
    return count;
  }

  close(): void {
    this.#netlink.close();
  }

  #list(address: Ip, direction: (typeof DIRECTIONS)[number]): NetlinkMessage[] {
    const family = ipFamily(address);
    const request = new NetlinkWriter(MESSAGE_GET, NLM_F_REQUEST | NLM_F_DUMP)
      .u8(ADDRESS_FAMILIES[family], 0, 0, 0)
      .nest(direction, (tuple) => {
        tuple.nest(TUPLE_IP, (ip) => ip.attribute(SOURCE[family], ipBytes(address)));
      });
    // Ask the kernel to filter the dump only for IPv4. Kernels before late 2026 have a bug in the
    // IPv6 filter, which makes them return the connections that do not match.
    if (family === 4) {
      request.nest(ATTRIBUTE.filter, (filter) => filter.attributeU32(direction, FILTER_BY_SOURCE));
    }
    return this.#netlink.request(request, 'list conntrack entries');
  }

  /** Deletes one conntrack entry. Returns false if it no longer exists. */
  #delete(family: number, entry: Entry): boolean {
    const request = new NetlinkWriter(MESSAGE_DELETE, NLM_F_REQUEST | NLM_F_ACK);
    request.u8(family, 0, 0, 0);
    for (const type of [ATTRIBUTE.original, ATTRIBUTE.id, ATTRIBUTE.zone]) {
      const value = entry.get(type);
      if (type === ATTRIBUTE.original) request.nest(type, (tuple) => tuple.bytes(value ?? EMPTY));
      else if (value !== undefined) request.attribute(type, value);
    }
    try {
      this.#netlink.request(request, 'delete conntrack entry');
      return true;
    } catch (error) {
      if (hasErrno(error, Errno.ENOENT)) return false;
      throw error;
    }
  }
}

function isIn(
  addresses: ReadonlySet<Ip>,
  entry: Entry,
  direction: (typeof DIRECTIONS)[number],
): boolean {
  const tuple = parseNetlinkAttributes(entry.get(direction));
  const ends = parseNetlinkAttributes(tuple.get(TUPLE_IP));
  const source = ends.get(SOURCE[4]) ?? ends.get(SOURCE[6]);
  return source !== undefined && addresses.has(ipFromBytes(source));
}
