/**
 * DHCP for IPv4, as whole Ethernet frames: a machine asks before it has an address. Source: RFC
 * 791, 951, 2131, 2132.
 */
import { ByteReader, ByteWriter, fromUtf8, utf8 } from '../../core/bytes.js';
import { DecodeError } from '../../core/errors.js';
import { type Ip, ipBytes, ipFromBytes, networkOf } from '../../core/ip.js';
import { ETHERNET_HEADER_BYTES } from '../../core/limits.js';
import { BROADCAST_MAC, type Mac } from '../../core/mac.js';
import { foldSum, sumWords } from '../../fastdp/packet/checksum.js';

/** Option 53. */
export const DhcpType = {
  discover: 1,
  offer: 2,
  request: 3,
  decline: 4,
  ack: 5,
  nak: 6,
  release: 7,
  inform: 8,
} as const;

const Option = {
  mask: 1,
  gateway: 3,
  nameServer: 6,
  hostName: 12,
  domain: 15,
  mtu: 26,
  wanted: 50,
  leaseTime: 51,
  type: 53,
  server: 54,
  renewal: 58,
  rebinding: 59,
  vendor: 60,
  client: 61,
  end: 255,
} as const;

const [SERVER_PORT, CLIENT_PORT] = [67, 68];
const ETHERNET_IPV4 = 0x0800;
const [UDP, TTL] = [17, 64];
const [IP_BYTES, UDP_BYTES] = [20, 8];
const COOKIE = 0x6382_5363;
/** Server name and boot file, which nobody uses here. */
const UNUSED_BYTES = 64 + 128;
/** Older clients refuse shorter ones. */
const MIN_BOOTP_BYTES = 300;
const FOR_EVERYBODY = 0x8000;
const ANY = '0.0.0.0' as Ip;
const EVERYBODY = '255.255.255.255' as Ip;
/** A stopped router costs nobody the address. */
const LEASE_S = 24 * 3600;
/** Machines renew their lease in these intervals. */
const RENEWAL_S = 600;
/**
 * For which all routers search for other servers; locally administered. A server that pings each
 * address before it offers it then does so once, and one answer serves all routers.
 */
export const SEARCH_CARD = 0x02_57_4e_44_00_00 as Mac;
/** For people who read the log of that server. */
const SEARCH_VENDOR = 'weave-net-search';

export interface DhcpMessage {
  /** One of `DhcpType`. */
  readonly type: number;
  readonly isReply: boolean;
  readonly transaction: number;
  /** Of the machine. */
  readonly card: Mac;
  /** Address that the machine uses already; null: none. */
  readonly current: Ip | null;
  /** Address that it would like to have; null: any. */
  readonly wanted: Ip | null;
  /** Address of the server that is meant; null: all are. */
  readonly server: Ip | null;
  /** What the machine calls itself; empty: nothing. */
  readonly hostName: string;
  /** To be repeated in the answer (RFC 6842); empty: none. */
  readonly client: Uint8Array;
}

/** What a machine is told, beside its address. */
export interface NetworkSettings {
  readonly prefixLength: number;
  readonly gateway: Ip | null;
  readonly nameServer: Ip | null;
  readonly domain: string | null;
  readonly mtuBytes: number;
}

export interface Sender {
  readonly mac: Mac;
  readonly address: Ip;
}

/** @param frame UDP in IPv4 without options, in Ethernet. @throws {DecodeError} */
export function parseDhcp(frame: Uint8Array): DhcpMessage {
  const reader = new ByteReader(frame, ETHERNET_HEADER_BYTES + IP_BYTES + UDP_BYTES);
  const isReply = reader.u8() === 2;
  // Kind and size of the hardware address, and hops.
  reader.bytes(3);
  const transaction = reader.u32be();
  reader.bytes(4);
  const current = known(reader.bytes(4));
  reader.bytes(12);
  const card = reader.u48be() as Mac;
  reader.bytes(10 + UNUSED_BYTES);
  if (reader.u32be() !== COOKIE) throw new DecodeError('dhcp', 'BOOTP without options');
  const options = readOptions(reader);
  const address = (option: number): Ip | null => {
    const bytes = options.get(option);
    return bytes?.length === 4 ? known(bytes) : null;
  };
  return {
    isReply,
    transaction,
    card,
    current,
    type: options.get(Option.type)?.[0] ?? 0,
    wanted: address(Option.wanted),
    server: address(Option.server),
    hostName: fromUtf8(options.get(Option.hostName) ?? new Uint8Array()),
    client: options.get(Option.client) ?? new Uint8Array(),
  };
}

const known = (bytes: Uint8Array): Ip | null => {
  const address = ipFromBytes(bytes);
  return address === ANY ? null : address;
};

function readOptions(reader: ByteReader): Map<number, Uint8Array> {
  const options = new Map<number, Uint8Array>();
  while (reader.remaining > 0) {
    const option = reader.u8();
    if (option === Option.end) break;
    if (option !== 0) options.set(option, reader.bytes(reader.u8()));
  }
  return options;
}

/**
 * The frame goes to the machine alone, also where the packet is for everybody: it can't answer ARP
 * yet. @param address null: the machine must give up the one that it asks for.
 */
export function dhcpReply(
  { type, transaction, card, current, client }: DhcpMessage,
  from: Sender,
  address: Ip | null,
  settings: NetworkSettings,
): Uint8Array {
  const granted = type === DhcpType.discover ? DhcpType.offer : DhcpType.ack;
  const { prefixLength, gateway, nameServer, domain, mtuBytes } = settings;
  const mask = networkOf({ address: EVERYBODY, prefixLength }).address;
  const options: Options = [
    [Option.type, Uint8Array.of(address === null ? DhcpType.nak : granted)],
    [Option.server, ipBytes(from.address)],
    [Option.client, client.length > 0 ? client : null],
  ];
  const lease: Options = [
    [Option.leaseTime, seconds(LEASE_S)],
    // So that it soon asks the host beside it after a move.
    [Option.renewal, seconds(RENEWAL_S)],
    [Option.rebinding, seconds(2 * RENEWAL_S)],
    [Option.mask, ipBytes(mask)],
    [Option.gateway, gateway && ipBytes(gateway)],
    [Option.nameServer, nameServer && ipBytes(nameServer)],
    [Option.domain, domain === null ? null : utf8(domain)],
    [Option.mtu, new ByteWriter(2).u16be(mtuBytes).finish()],
  ];
  const head = { isReply: true, transaction, card, given: address, current: address && current };
  const message = bootp(head, address === null ? options : [...options, ...lease]);
  const to = (address && current) ?? EVERYBODY;
  return inFrame(message, { from, to, mac: card, ports: [SERVER_PORT, CLIENT_PORT] });
}

/** Asks whether there is a server, without wanting an address. The answer goes to everybody. */
export function dhcpSearch(mac: Mac, transaction: number): Uint8Array {
  const head = { isReply: false, transaction, card: SEARCH_CARD, current: null, given: null };
  const message = bootp(head, [
    [Option.type, Uint8Array.of(DhcpType.discover)],
    [Option.vendor, utf8(SEARCH_VENDOR)],
  ]);
  const from = { mac, address: ANY };
  const ports = [CLIENT_PORT, SERVER_PORT] as const;
  return inFrame(message, { from, to: EVERYBODY, mac: BROADCAST_MAC, ports });
}

const seconds = (value: number): Uint8Array => new ByteWriter(4).u32be(value).finish();

type Options = readonly (readonly [option: number, value: Uint8Array | null])[];

interface Head extends Pick<DhcpMessage, 'isReply' | 'transaction' | 'card' | 'current'> {
  readonly given: Ip | null;
}

/** @param options those without a value are left out. */
function bootp(head: Head, options: Options): Uint8Array {
  const { isReply, transaction, card, current, given } = head;
  const writer = new ByteWriter(512)
    .bytes(Uint8Array.of(isReply ? 2 : 1, 1, 6, 0))
    .u32be(transaction)
    .u32be(given === null ? FOR_EVERYBODY : 0)
    .bytes(ipBytes(current ?? ANY))
    .bytes(ipBytes(given ?? ANY))
    .u64be(0n)
    .u48be(card)
    .bytes(new Uint8Array(10 + UNUSED_BYTES))
    .u32be(COOKIE);
  for (const [option, value] of options) {
    if (value !== null) writer.u8(option).u8(value.length).bytes(value);
  }
  return writer.u8(Option.end).finish();
}

interface Way {
  readonly from: Sender;
  readonly to: Ip;
  readonly mac: Mac;
  readonly ports: readonly [from: number, to: number];
}

/** Without a UDP checksum, which IPv4 doesn't ask for. */
function inFrame(message: Uint8Array, { from, to, mac, ports }: Way): Uint8Array {
  const padding = new Uint8Array(Math.max(0, MIN_BOOTP_BYTES - message.length));
  const bytes = UDP_BYTES + message.length + padding.length;
  const frame = new ByteWriter(1024)
    .u48be(mac)
    .u48be(from.mac)
    .u16be(ETHERNET_IPV4)
    .u16be(0x4500)
    .u16be(IP_BYTES + bytes)
    .u32be(0)
    .bytes(Uint8Array.of(TTL, UDP, 0, 0))
    .bytes(ipBytes(from.address))
    .bytes(ipBytes(to))
    .u16be(ports[0])
    .u16be(ports[1])
    .u16be(bytes)
    .u16be(0)
    .bytes(message)
    .bytes(padding)
    .finish();
  const view = new DataView(frame.buffer);
  const header = ETHERNET_HEADER_BYTES;
  view.setUint16(header + 10, ~foldSum(sumWords(view, header, IP_BYTES)) & 0xffff);
  return frame;
}
