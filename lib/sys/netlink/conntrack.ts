/**
 * Lists and deletes entries of the kernel's conntrack table. Source: linux/netfilter/nfnetlink_conntrack.h.
 */
import { readTextOrNull } from '../../core/io/tolerant-read.ts';
import { type Ip, ipBytes, ipFamily, ipFromBytes } from '../../core/ip.ts';
import { Errno } from '../libc.ts';
import { hasErrno, Netlink } from './netlink.ts';
import { NETLINK_NETFILTER } from './netlink-event-socket.ts';
import {
  EMPTY,
  NetlinkWriter,
  NLM_F_ACK,
  NLM_F_DUMP,
  NLM_F_REQUEST,
  parseNetlinkAttributes,
} from './netlink-message.ts';
import { NFGENMSG_BYTES } from './nftables-attributes.ts';
import { ADDRESS_FAMILIES } from './route-messages.ts';

const COUNT_FILE = '/proc/sys/net/netfilter/nf_conntrack_count';
const SUBSYSTEM = 1;
const MESSAGE_GET = (SUBSYSTEM << 8) | 1;
const MESSAGE_DELETE = (SUBSYSTEM << 8) | 2;
const MESSAGE_GET_CPU_STATISTICS = (SUBSYSTEM << 8) | 4;
const STATISTIC = { drop: 10, earlyDrop: 11 } as const;
const ALL_FAMILIES = 0;
const ATTRIBUTE = { original: 1, reply: 2, id: 12, zone: 18, filter: 25 } as const;
const TUPLE_IP = 1;
const TUPLE_PROTOCOL = 2;
const PROTOCOL = { number: 1, sourcePort: 2, destinationPort: 3 } as const;
/** Attribute types of a tuple's source address, by address family. */
const SOURCE = { 4: 1, 6: 3 } as const;
const DESTINATION = { 4: 2, 6: 4 } as const;
const FILTER_BY_SOURCE = 1;
/**
 * Each conntrack entry has two tuples, one for the original direction and one for the reply
 * direction. To find all connections of an address, both tuples must be searched for that source
 * address.
 */
const DIRECTIONS = [ATTRIBUTE.original, ATTRIBUTE.reply] as const;

/**
 * The number of entries that can be parsed here in the time that the two filtered dumps for one
 * address take. Every dump locks each bucket of the kernel's hash table, which takes about 10 ms even
 * if the table is empty. One unfiltered dump for all addresses is therefore usually much cheaper.
 */
const ENTRIES_PER_FILTERED_ADDRESS = 1000;

type Entry = ReadonlyMap<number, Buffer>;
type AddressSet = Pick<ReadonlySet<Ip>, 'has'>;

/** One connection. Most fields are parsed on demand, because the table can be very large. */
export interface ConntrackFlow {
  readonly protocol: number;
  /** The port to which the client opened the connection, or 0 if the protocol has none. */
  readonly port: number;
  from(): Ip;
  to(): Ip;
  /** The source address and port of the replies, which differ from `to` and `port` after DNAT. */
  replyFrom(): Ip;
  replyPort(): number;
  /** The destination of the replies, which differs from the flow's source after SNAT. */
  replyTo(): Ip;
  replyToPort(): number;
}

function describeFlow(entry: Entry): ConntrackFlow {
  const read = (tuple: number, part: number): Entry =>
    parseNetlinkAttributes(parseNetlinkAttributes(entry.get(tuple)).get(part));
  const address = (tuple: number, side: typeof SOURCE | typeof DESTINATION): Ip => {
    const ends = read(tuple, TUPLE_IP);
    return ipFromBytes(ends.get(side[4]) ?? ends.get(side[6]) ?? EMPTY);
  };
  const portOfReply = (side: number): number =>
    read(ATTRIBUTE.reply, TUPLE_PROTOCOL).get(side)?.readUInt16BE() ?? 0;
  const transport = read(ATTRIBUTE.original, TUPLE_PROTOCOL);
  return {
    protocol: transport.get(PROTOCOL.number)?.[0] ?? 0,
    port: transport.get(PROTOCOL.destinationPort)?.readUInt16BE() ?? 0,
    from: () => address(ATTRIBUTE.original, SOURCE),
    to: () => address(ATTRIBUTE.original, DESTINATION),
    replyFrom: () => address(ATTRIBUTE.reply, SOURCE),
    replyPort: () => portOfReply(PROTOCOL.sourcePort),
    replyTo: () => address(ATTRIBUTE.reply, DESTINATION),
    replyToPort: () => portOfReply(PROTOCOL.destinationPort),
  };
}

export class Conntrack {
  readonly #netlink = new Netlink(NETLINK_NETFILTER);

  /**
   * Deletes all conntrack entries that involve the given addresses, including connections that
   * reach them through DNAT. Returns the number deleted.
   * @param entryCount The size of the table. It only decides how the entries are searched.
   * @throws {SysError} If the kernel lacks nf_conntrack_netlink, for example.
   */
  deleteEntries(
    addresses: ReadonlySet<Ip>,
    entryCount = Number(readTextOrNull(COUNT_FILE)),
  ): number {
    let count = 0;
    /** Deletes the matching entries of a dump, and returns whether it contained any others. */
    const sweep = (request: NetlinkWriter): boolean => {
      let hasOthers = false;
      // Parse entries one at a time, because there may be hundreds of thousands.
      for (const { body } of this.#netlink.request(request, 'list conntrack entries')) {
        const entry = parseNetlinkAttributes(body.subarray(NFGENMSG_BYTES));
        if (!DIRECTIONS.some((tuple) => isIn(addresses, entry, tuple))) hasOthers = true;
        else if (this.#delete(body.readUInt8(0), entry)) count += 1;
      }
      return hasOthers;
    };
    const ipv4 = [...addresses].filter((address) => ipFamily(address) === 4);
    if (entryCount < ipv4.length * ENTRIES_PER_FILTERED_ADDRESS) {
      sweep(buildDump(ALL_FAMILIES));
      return count;
    }
    // Ask the kernel to filter the dump only for IPv4. Kernels before late 2026 have a bug in the
    // IPv6 filter, which makes them return the connections that do not match.
    if (ipv4.length < addresses.size) sweep(buildDump(ADDRESS_FAMILIES[6]));
    for (const address of ipv4) {
      // If a dump has other entries, the kernel has ignored the filter, as it does before Linux
      // 5.8. That dump has then covered all addresses.
      if (DIRECTIONS.some((direction) => sweep(buildFilteredDump(address, direction)))) break;
    }
    return count;
  }

  /**
   * Deletes the connections that match, in one pass over the table of the calling thread's network
   * namespace.
   * @throws {SysError} If the kernel lacks nf_conntrack_netlink, for example.
   */
  static deleteFlows(matches: (flow: ConntrackFlow) => boolean): void {
    using conntrack = new Conntrack();
    const dump = conntrack.#netlink.request(buildDump(ALL_FAMILIES), 'list conntrack entries');
    for (const { body } of dump) {
      const entry = parseNetlinkAttributes(body.subarray(NFGENMSG_BYTES));
      if (matches(describeFlow(entry))) conntrack.#delete(body.readUInt8(0), entry);
    }
  }

  /**
   * Returns how many packets conntrack has dropped, plus the entries that it has evicted early.
   * @throws {SysError} If the kernel lacks nf_conntrack_netlink, for example.
   */
  countDrops(): number {
    const request = new NetlinkWriter(MESSAGE_GET_CPU_STATISTICS, NLM_F_REQUEST | NLM_F_DUMP);
    request.u8(ALL_FAMILIES, 0, 0, 0);
    return this.#netlink
      .request(request, 'read conntrack statistics')
      .map(({ body }) => parseNetlinkAttributes(body.subarray(NFGENMSG_BYTES)))
      .flatMap((cpu) => Object.values(STATISTIC).map((type) => cpu.get(type)?.readUInt32BE() ?? 0))
      .reduce((sum, count) => sum + count, 0);
  }

  /**
   * Lists the connections as their clients opened them. The port is 0 if the protocol has none.
   * @throws {SysError} If the kernel lacks nf_conntrack_netlink, for example.
   */
  listConnections(): { from: Ip; to: Ip; protocol: number; port: number }[] {
    return this.#netlink
      .request(buildDump(ALL_FAMILIES), 'list conntrack entries')
      .map(({ body }) => {
        const entry = parseNetlinkAttributes(body.subarray(NFGENMSG_BYTES));
        const { from, to, protocol, port } = describeFlow(entry);
        return { from: from(), to: to(), protocol, port };
      });
  }

  close(): void {
    this.#netlink.close();
  }

  [Symbol.dispose](): void {
    this.close();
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

const buildDump = (family: number): NetlinkWriter =>
  new NetlinkWriter(MESSAGE_GET, NLM_F_REQUEST | NLM_F_DUMP).u8(family, 0, 0, 0);

/** Builds a request for the entries whose source in one direction is the given IPv4 address. */
const buildFilteredDump = (address: Ip, direction: number): NetlinkWriter =>
  buildDump(ADDRESS_FAMILIES[4])
    .nest(direction, (tuple) => {
      tuple.nest(TUPLE_IP, (ip) => ip.attribute(SOURCE[4], ipBytes(address)));
    })
    .nest(ATTRIBUTE.filter, (filter) => filter.attributeU32(direction, FILTER_BY_SOURCE));

function isIn(
  addresses: AddressSet,
  entry: Entry,
  direction: (typeof DIRECTIONS)[number],
): boolean {
  const tuple = parseNetlinkAttributes(entry.get(direction));
  const ends = parseNetlinkAttributes(tuple.get(TUPLE_IP));
  const source = ends.get(SOURCE[4]) ?? ends.get(SOURCE[6]);
  return source !== undefined && addresses.has(ipFromBytes(source));
}
